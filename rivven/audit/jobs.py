"""Searches, reads and verifies the files of a running broker's trail, as bounded jobs of a worker process."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict
from itertools import takewhile
from typing import Any

from msgspec import msgpack

from rivven.audit.chain import line_hash
from rivven.audit.event_reader import EventFilter, parse
from rivven.audit.events import json_line
from rivven.audit.pasted_tokens import tokens_in
from rivven.audit.tail import read_first
from rivven.audit.verify import READ_BYTES, UNFINISHED, Verifier, chain_files
from rivven.log.files import File, Files, OsFiles

SEARCH_BYTES_MAX = 32 << 20
TOKENS_MAX = 1_000
PAGE_BYTES = 2 << 20
VERIFY_BYTES_MAX = 512 << 20


def search_trail(path: str, conditions: bytes, text: str, limit: int, cursor: str) -> dict[str, Any]:
    """The newest matching events before `cursor`. `next` is the cursor for older ones."""
    wanted, needle = msgpack.decode(conditions, type=EventFilter), text.encode().lower()
    # Parsing is the main cost, so skip lines that do not contain the wanted result word.
    word = wanted.result.encode() if wanted.result.isascii() and wanted.result.isalpha() else b""
    items, searched = [], 0
    for first, position, line in _lines_before(OsFiles(), path, cursor):
        if word in line and needle in line.lower() and (event := parse(line)) and wanted.matches(event):
            items.append(event)
        searched += len(line) + 1
        if len(items) == limit or searched >= SEARCH_BYTES_MAX:
            return {"items": items, "next": f"{first}-{position}"}
    return {"items": items, "next": None}


def find_tokens(path: str, cursor: str) -> dict[str, Any]:
    """What looks like a token in the lines before `cursor`. `next` is the cursor for older ones."""
    found: set[str] = set()
    searched = 0
    for first, position, line in _lines_before(OsFiles(), path, cursor):
        found |= tokens_in(line.decode("ascii", "replace"))
        searched += len(line)
        if len(found) >= TOKENS_MAX or searched >= SEARCH_BYTES_MAX:
            return {"items": list(found), "next": f"{first}-{position}"}
    return {"items": list(found), "next": None}


def _lines_before(files: Files, path: str, cursor: str) -> Iterator[tuple[int, int, bytes]]:
    """Yield lines backwards from `cursor`: a file's first sequence number, and a position in that file."""
    newest, end = map(int, cursor.split("-")) if cursor else (1 << 63, 0)
    for name in reversed(chain_files(files, path)):
        with suppress(FileNotFoundError):
            file = files.open(name, "read")
            if (first := read_first(file)) is not None and first.sequence <= newest:
                size = min(end, file.size()) if first.sequence == newest else file.size()
                for position, line in _backwards(file, size):
                    yield first.sequence, position, line


def _backwards(file: File, end: int) -> Iterator[tuple[int, bytes]]:
    while end > 0:
        start = max(0, end - READ_BYTES)
        lines = file.read(end - start, start).splitlines(keepends=True)
        if not lines:
            return
        for line in reversed(lines[1:] if start and len(lines) > 1 else lines):
            end -= len(line)
            yield end, line


def read_trail(path: str, since: str, cursor: str, root_only: bool) -> dict[str, Any]:
    """The lines from `cursor` on, or from the file that holds the time `since`. `next` is None at the end."""
    files = OsFiles()
    while True:
        paths = chain_files(files, path)
        with suppress(FileNotFoundError):
            lines, following = _page(files, paths, since, cursor)
            if paths == chain_files(files, path):  # A rotation would make it skip lines.
                shown = _without_tenants(lines) if root_only else lines
                return {"lines": b"\n".join(shown).decode("ascii", "replace"), "next": following}
        if paths == chain_files(files, path):
            return {"lines": "", "next": None}


def _page(files: Files, paths: list[str], since: str, cursor: str) -> tuple[list[bytes], str | None]:
    firsts = [(first, name) for name in paths if (first := read_first(files.open(name, "read")))]
    older = takewhile(lambda each: each[0].timestamp < since, firsts)  # A wrong clock may date later ones so.
    begun = max((first.sequence for first, _ in older), default=0)
    sequence, position = map(int, cursor.split("-")) if cursor else (begun, 0)
    for first, name in firsts:
        if first.sequence >= sequence:
            start = position if first.sequence == sequence else 0
            data = files.open(name, "read").read(PAGE_BYTES, start)
            if end := data.rfind(b"\n") + 1:
                last = name == firsts[-1][1] and len(data) < PAGE_BYTES
                return data[: end - 1].split(b"\n"), None if last else f"{first.sequence}-{start + end}"
    return [], None


def _without_tenants(lines: list[bytes]) -> Iterator[bytes]:
    """Replaces each unbroken run of tenants' lines by one that says how it continues the chain."""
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
    """Check the newest files against the signatures, and against a head from the broker's memory."""
    files = OsFiles()
    while True:
        paths = chain_files(files, path)
        try:
            report = _verified(files, paths, keys_path, head)
        except (FileNotFoundError, ValueError) as error:
            report = {"findings": [{"file": "", "line": 0, "reason": str(error)}]}
        if not report["findings"] or paths == chain_files(files, path):  # A rotation looks like damage.
            return report


def _verified(files: Files, paths: list[str], keys_path: str, head: str) -> dict[str, Any]:
    chosen, size = [], 0
    for name in reversed(paths):
        chosen.append(name)
        size += files.open(name, "read").size()
        if size >= VERIFY_BYTES_MAX:
            break
    whole = len(chosen) == len(paths)
    keys = files.open(keys_path, "read").read(READ_BYTES, 0)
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
        "head": report.head.hash,
    }
