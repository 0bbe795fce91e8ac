"""Gives a write-ahead log to every log directory of a simulation, whichever world opens it."""

from __future__ import annotations

import random
from dataclasses import replace

from rivven.log.context import LogLimits
from rivven.log.directory import LogDirectory
from rivven.log.wal import _State
from rivven.log.wal_format import WAL_NAMES
from tests.simulation.log.wal_rules import with_wal

OPEN = LogDirectory.open


def with_wal_everywhere(monkeypatch, seed: int = 0) -> list[int]:
    """Returns a list that gets the number of frames of each replay that had any."""
    chance = random.Random(f"wal {seed}")

    def want(context) -> None:
        if context.wal._state is not _State.STOPPED:
            # An idle one ends, and one partition would not bring it back.
            context.wal.count_missed_sync()
            context.threads.later(chance.uniform(0.5, 3), lambda: want(context))

    def open_logged(*arguments, limits=None, **more) -> LogDirectory:
        limits = replace(limits or LogLimits(), wal_file_bytes=chance.choice((4, 8, 40)) << 12)
        # Some worlds have constant entropy, and an unchanged salt retires no frame.
        directory = OPEN(*arguments, **more | {"limits": limits, "entropy": chance.randbytes})
        want(directory._context)
        return directory

    monkeypatch.setattr(LogDirectory, "open", open_logged)
    return with_wal(monkeypatch)


def in_wal(files, text: bytes) -> bool:
    paths = (f"/data/{name}" for name in WAL_NAMES)
    return any(text in files.content(path) for path in paths if files.exists(path))
