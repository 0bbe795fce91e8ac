"""Searches, reads and verifies the files of a running broker's trail, as bounded jobs of a worker process."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict
from itertools import takewhile
from typing import Any

from msgspec import msgpack

from rivven.audit.chain import line_hash
from rivven.audit.compressed_format import DamagedFile
from rivven.audit.event_reader import EventFilter, lines_before, parse, search_page
from rivven.audit.events import json_line
from rivven.audit.file_tail import read_first
from rivven.audit.leaked_tokens import find_token_candidates
from rivven.audit.rotated_files import chain_files, first_sequence, open_lines
from rivven.audit.verify import UNFINISHED, Verifier
from rivven.log.files import Files, OsFiles

SEARCH_BYTES_MAX = 32 << 20
TOKENS_MAX = 1_000
KEYS_BYTES_MAX = 1 << 20
PAGE_BYTES = 2 << 20
VERIFY_BYTES_MAX = 512 << 20


def search_trail(path: str, conditions: bytes, text: str, limit: int, cursor: str) -> dict[str, Any]:
    """The newest matching events before `cursor`. `next` is the cursor for older ones."""
    wanted = msgpack.decode(conditions, type=EventFilter)
    page = search_page(OsFiles(), path, wanted, limit, cursor, text, SEARCH_BYTES_MAX)
    return {"items": page.items, "next": page.next}


def find_tokens(path: str, cursor: str) -> dict[str, Any]:
    """Search the audit lines before `cursor` for texts that look like a token. The result's `next` is the
    cursor for older lines.
    """
    found: set[str] = set()
    searched = 0
    for line in lines_before(OsFiles(), path, cursor):
        found |= find_token_candidates(line.data.decode("ascii", "replace"))
        searched += len(line.data)
        if len(found) >= TOKENS_MAX or searched >= SEARCH_BYTES_MAX:
            return {"items": list(found), "next": line.cursor}
    return {"items": list(found), "next": None}


def read_trail(path: str, since: str, cursor: str, root_only: bool) -> dict[str, Any]:
    """Returns the audit lines from `cursor` on, or from the file that holds the time `since`.

    The result's `next` is None at the end.
    """
    files = OsFiles()
    while True:
        paths = chain_files(files, path)
        with suppress(FileNotFoundError):
            lines, following = _read_page(files, paths, since, cursor)
            if paths == chain_files(files, path):  # A rotation would make it skip lines.
                shown = _hide_tenant_lines(lines) if root_only else lines
                return {"lines": b"\n".join(shown).decode("ascii", "replace"), "next": following}
        if paths == chain_files(files, path):
            return {"lines": "", "next": None}


def _read_page(files: Files, paths: list[str], since: str, cursor: str) -> tuple[list[bytes], str | None]:
    sequence, position = map(int, cursor.split("-")) if cursor else (_first_file(files, paths, since), 0)
    for path in paths:
        if (named := first_sequence(path)) is not None and named < sequence:
            continue
        file = open_lines(files, path)
        first = read_first(file)
        if first is None or first.sequence < sequence:
            continue
        start = position if first.sequence == sequence else 0
        data = file.read(PAGE_BYTES, start)
        if end := data.rfind(b"\n") + 1:
            last = path == paths[-1] and len(data) < PAGE_BYTES
            return data[: end - 1].split(b"\n"), None if last else f"{first.sequence}-{start + end}"
    return [], None


def _first_file(files: Files, paths: list[str], since: str) -> int:
    """The first sequence number of the file that holds the time `since`."""
    firsts = filter(None, (read_first(open_lines(files, path)) for path in paths))
    older = takewhile(lambda first: first.timestamp < since, firsts)  # A wrong clock may date later ones so.
    return max((first.sequence for first in older), default=0)


def _hide_tenant_lines(lines: list[bytes]) -> Iterator[bytes]:
    """Replaces each unbroken run of tenants' audit lines by one placeholder line, which says how the hash
    chain continues after the run.
    """
    of_root, run = EventFilter(root_only=True), dict[str, Any]()
    for line in lines:
        event = parse(line) or {}
        shown, link = bool(event) and of_root.matches(event), (event.get("sequence"), event.get("previous"))
        if run and (shown or link != (run["next_sequence"], run["hash"])):
            yield json_line(run)
            run = {}
        if shown or type(link[0]) is not int:
            yield line if shown else b"?"
        else:
            run = run or {"event_type": "hidden", "sequence": link[0], "previous": link[1]}
            run |= {"next_sequence": link[0] + 1, "hash": line_hash(line)}
    if run:
        yield json_line(run)


def verify_trail(path: str, keys_path: str, head: str) -> dict[str, Any]:
    """Verify the newest audit files against their signatures, and against `head`, the hash of a recent line
    from the broker's memory.
    """
    files = OsFiles()
    while True:
        paths = chain_files(files, path)
        try:
            report = _verify_files(files, paths, keys_path, head)
        except (FileNotFoundError, ValueError) as error:
            report = {"findings": [{"file": "", "line": 0, "reason": str(error)}]}
        if not report["findings"] or paths == chain_files(files, path):  # A rotation looks like damage.
            return report


def _verify_files(files: Files, paths: list[str], keys_path: str, head: str) -> dict[str, Any]:
    chosen, size = [], 0
    for name in reversed(paths):
        chosen.append(name)
        with suppress(DamagedFile):  # The verifier reports it.
            size += open_lines(files, name).size()
        if size >= VERIFY_BYTES_MAX:
            break
    whole = len(chosen) == len(paths)
    keys = files.open(keys_path, "read").read(KEYS_BYTES_MAX, 0)
    report = Verifier(files, keys, [head]).verify(chosen, whole=whole)
    # The broker may be writing the last line. If anything before it is cut off, the head is missing.
    findings = [found for found in report.findings if (found.file, found.reason) != (paths[-1], UNFINISHED)]
    return {
        "findings": [asdict(found) for found in findings],
        "whole": whole,
        "files": report.files,
        "lines": report.lines,
        "checkpoints": report.checkpoints,
        "dropped_events": report.dropped_events,
        "removed": report.removed,
        "head": report.head.hash,
    }
