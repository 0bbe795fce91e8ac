"""Where a node's logs ended at its recent starts, which shows a cursor that a disk was rolled back.

A *run* lasts from a start to the next stop. A restored disk reuses offsets and leader epochs, but it always
begins a new run. The records before a cursor were committed, so every in-sync replica must have had them at
its next start. Whatever lies beyond that start's ends is new to the reader. ADR 0040 has the alternatives.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple
from uuid import UUID

from msgspec import DecodeError, Raw, msgpack

from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.partition import Partition
from rivven.cluster.questions import Question
from rivven.log import framed_file
from rivven.log.files import Files

FILE_NAME, MAGIC, VERSION = "run-history", b"RVRN", 1

RUNS_KEPT = 32
"""Starts without a write between them count as one, so a crash loop displaces nothing."""

_Ends = dict[int, int | None]
"""The log end of each partition of a topic. It is known only of an online, in-sync replica."""

_log = logging.getLogger("rivven.http")


class Run(NamedTuple):
    started_ms: int
    ends: Raw
    """`_Ends` by topic id. They stay encoded, because only a reader's first request of a run needs them."""


class EndsSince(Question[dict[int, int] | None], tag="ends-since"):
    """Asks for a node's `surviving_ends`. The answer is None if it has not started since that time."""

    known_from = "0.9.0"
    seconds = 3.0

    valid_ms: int
    topic_id: UUID
    indexes: list[int]

    def answer(self, runs: Sequence[Run]) -> dict[int, int] | None:
        if runs[-1].started_ms <= self.valid_ms:
            return None
        return surviving_ends(runs, self.valid_ms, self.topic_id, self.indexes)


def encode_ends(partitions: Iterable[Partition], topics: Mapping[UUID, Topic], node_id: int) -> Raw:
    ends: dict[bytes, _Ends] = {}
    for partition in partitions:
        topic = topics.get(partition.topic_id)
        if topic is None or not partition.online:
            continue
        if topic.rows and node_id not in topic.rows[partition.index].synced:
            continue
        key = partition.topic_id.bytes
        if key not in ends:
            ends[key] = dict.fromkeys(range(topic.partitions))
        ends[key][partition.index] = partition.log.log_end_offset
    return Raw(msgpack.encode(dict(sorted(ends.items()))))


def record_run(files: Files, directory: str, run: Run) -> list[Run]:
    """Adds a run to the file, and returns all runs in order. It blocks. A full disk must not stop a start."""
    path = f"{directory}/{FILE_NAME}"
    # A start that a wrong clock has dated ahead would seem to follow cursors that are newer.
    runs = [each for each in _read_runs(files, path) if each.started_ms < run.started_ms]
    if runs and runs[-1].ends == run.ends:
        runs.pop()
    runs = [*runs, run][-RUNS_KEPT:]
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
    runs: Sequence[Run], valid_ms: int, topic_id: UUID, indexes: Iterable[int]
) -> dict[int, int]:
    """Returns how far each partition still has the records of an earlier time, where that is known.

    The current run follows every time: also 0, and that of a clock that was ahead.
    """
    later = [run for run in runs if 0 < valid_ms < run.started_ms] or runs[-1:]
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
