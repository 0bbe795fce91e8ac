"""Gathers and writes the archive of `rivven debug bundle`. The nodes leave out secrets before they answer."""

from __future__ import annotations

import io
import os
import platform
import sys
import tarfile
from collections.abc import Mapping
from datetime import datetime
from typing import IO, Any, Final

import click

from rivven.text import hide_tokens, json_text
from rivven_cli.debug.nodes import DebugNodes
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.times import time_text
from rivven_client.admin import rest
from rivven_client.failures import FailureKind

_JSON_PARTS: Final = ("versions", "configuration", "settings", "health", "loggers", "stalls")


def check_target(file: str) -> None:
    """Refuses an unusable output file for the support bundle, before any node is asked."""
    if file == "-":
        if sys.stdout.isatty():
            raise click.UsageError("--file - writes an archive: redirect it to a file.")
    elif os.path.lexists(file):
        raise CommandFailed(f"{file} exists already", "name another with --file", Exit.EXISTS)


def gather(nodes: DebugNodes, now: datetime) -> tuple[dict[str, Any], dict[str, bytes]]:
    """Collects a support bundle from the nodes, and returns its summary and its files by name.

    Raises ClientFailed if the caller is denied.
    """
    from rivven import __version__

    answers, failures = nodes.ask(rest.diagnostics)
    for failure in failures.values():
        if failure.kind is FailureKind.DENIED and not answers:
            raise failure
    # A node that isolation has stopped still serves its metrics.
    metrics, _ = nodes.ask_directly(failures, rest.metrics)
    files, rows = {"cluster.json": hide_tokens(_json(nodes.status))}, []
    for node in nodes.ids:
        own, problems, member = {}, [], nodes.members.get(node)
        if member is not None and member["state"] != "up":
            problems.append(f"it counts as {member['state']}")
        if status := nodes.statuses.get(node):
            own["status.json"] = _json(status)
            if not status["quorum"]:
                problems.append("it has no quorum, so its status may be outdated")
        if found := answers.get(node):
            own |= {f"{part}.json": _json(found[part]) for part in _JSON_PARTS}
            own |= {f"{part}.txt": found[part].encode() for part in ("metrics", "log")}
        else:
            problems.append(f"its log and configuration are missing: {failures[node].reason}")
            if (text := metrics.get(node)) is not None:
                own["metrics.txt"] = text
        files |= {f"node-{node:d}/{name}": hide_tokens(content) for name, content in own.items()}
        version = None if member is None else member.get("version")
        rows.append({"id": node, "version": version, "problems": problems, "files": sorted(own)})
    summary = {
        "created": time_text(int(now.timestamp()) * 1000),
        "command": {"rivven": __version__, "python": platform.python_version()},
        "cluster_id": nodes.status["cluster_id"],
        "nodes": rows,
    }
    return summary, {"summary.json": _json(summary), **files}


def write(file: str, files: Mapping[str, bytes], now: datetime) -> None:
    """Writes the support bundle to a new file that only its owner may read.

    After a failure no file is left.
    """
    try:
        if file == "-":
            _pack(sys.stdout.buffer, files, now)
            return
        descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        try:
            with os.fdopen(descriptor, "wb") as target:
                _pack(target, files, now)
        except BaseException:
            os.unlink(file)
            raise
    except OSError as error:
        raise CommandFailed(f"cannot write {file}: {error.strerror}", "name another with --file") from None


def _pack(target: IO[bytes], files: Mapping[str, bytes], now: datetime) -> None:
    with tarfile.open(fileobj=target, mode="w|gz") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(f"rivven-debug-{now:%Y%m%dT%H%M%SZ}/{name}")
            member.size, member.mode, member.mtime = len(content), 0o600, int(now.timestamp())
            archive.addfile(member, io.BytesIO(content))
    target.flush()


def _json(value: Any) -> bytes:
    return (json_text(value, indent=2) + "\n").encode()
