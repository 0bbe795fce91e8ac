"""Gathers secrets, and the places in which they must not appear."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path


@dataclass
class Gathered:
    """What was secret, and what was said."""

    secrets: list[str | bytes] = field(default_factory=list)
    outputs: dict[str, bytes] = field(default_factory=dict)

    def hear(self, name: str, said: str | bytes) -> None:
        text = said.encode() if isinstance(said, str) else said
        self.outputs[name] = self.outputs.get(name, b"") + text


def command_lines(pid: int) -> bytes:
    """What `ps` shows of a process and everything it started."""
    told, waiting = b"", [pid]
    while waiting:
        one = waiting.pop()
        with suppress(FileNotFoundError, ProcessLookupError):
            told += Path(f"/proc/{one}/cmdline").read_bytes().replace(b"\0", b" ") + b"\n"
            for task in Path(f"/proc/{one}/task").iterdir():
                waiting += map(int, (task / "children").read_text().split())
    return told
