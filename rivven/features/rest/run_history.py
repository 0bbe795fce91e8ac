"""Where a single node's logs ended at its recent starts, which shows a cursor that a disk was rolled back.

A *run* lasts from a start to the next stop, and is numbered by the time of its start. A restored disk reuses
offsets and leader epochs, but it always begins a new run. A cursor names the run that gave it out, so its
records must all have been there at the next start. Whatever lies beyond that start's ends is new to the
reader. ADR 0040 has the alternatives and the limits.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Sequence
from typing import NamedTuple
from uuid import UUID

from msgspec import DecodeError, Raw, msgpack

from rivven.cluster.partition import Partition
from rivven.log import framed_file
from rivven.log.files import Files

FILE_NAME, MAGIC, VERSION = "run-history", b"RVRN", 1

RUNS_KEPT = 32
"""Starts without a write between them count as one, so a crash loop displaces nothing."""

_Ends = dict[int, int | None]
"""The log end of each partition of a topic. That of an offline log is not known."""

_log = logging.getLogger("rivven.http")


class Run(NamedTuple):
    number: int
    ends: Raw
    """`_Ends` by topic id. They stay encoded, because only a reader's first request of a run needs them."""


def encode_ends(partitions: Iterable[Partition]) -> Raw:
    ends: dict[bytes, _Ends] = {}
    for partition in partitions:
        end = partition.log.log_end_offset if partition.online else None
        ends.setdefault(partition.topic_id.bytes, {})[partition.index] = end
    return Raw(msgpack.encode(dict(sorted(ends.items()))))


def record_run(files: Files, directory: str, now_ms: int, ends: Raw) -> list[Run]:
    """Adds a run to the file, and returns all runs in order. It blocks. A full disk must not stop a start."""
    path = f"{directory}/{FILE_NAME}"
    runs = _read_runs(files, path)
    number = max(now_ms, runs[-1].number + 1) if runs else now_ms
    if runs and runs[-1].ends == ends:
        runs.pop()
    runs = [*runs, Run(number, ends)][-RUNS_KEPT:]
    try:
        framed_file.replace(files, path, framed_file.encode(MAGIC, VERSION, msgpack.encode(runs)))
    except OSError as error:
        _log.warning("%s cannot be saved, so HTTP cursors may not notice a restore: %s", path, error)
    return runs


def _read_runs(files: Files, path: str) -> list[Run]:
    try:
        found = framed_file.read(files, path, MAGIC, VERSION)
        return msgpack.decode(found[1], type=list[Run]) if found else []
    except (framed_file.FramedFileDamaged, framed_file.FormatTooNew, DecodeError, OSError) as error:
        _log.warning("%s is replaced, so HTTP cursors may not notice an earlier restore: %s", path, error)
        return []


def surviving_ends(
    runs: Sequence[Run], number: int, topic_id: UUID, indexes: Iterable[int]
) -> dict[int, int]:
    """Returns how far each partition still has the records of an earlier run, where that is known.

    The current run follows every other: also one without a number, and one whose clock was ahead.
    """
    later = [run for run in runs if 0 < number < run.number] or runs[-1:]
    found: dict[int, int] = {}
    unknown = set(indexes)
    for run in later:
        encoded = msgpack.decode(run.ends, type=dict[bytes, Raw]).get(topic_id.bytes)
        if encoded is None:
            continue
        ends = msgpack.decode(encoded, type=_Ends)
        for index in unknown:
            if (end := ends.get(index, 0)) is not None:  # A partition that was added later had no records.
                found[index] = end
        unknown -= found.keys()
        if not unknown:
            break
    return found
