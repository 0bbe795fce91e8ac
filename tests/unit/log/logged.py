"""A log directory in memory that has a write-ahead log, and what a power failure leaves of it."""

from __future__ import annotations

import dataclasses
import random
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from rivven.log.checkpoint import ENDS_NAME
from rivven.log.identity import mark_as_cluster_member
from rivven.log.wal import WANTED_SYNCS
from rivven.log.wal_format import FRAME_HEAD, WAL_NAMES, WITNESS_NAME
from rivven.log.wal_inspection import inspect_wal
from rivven.testing.files import CrashFiles
from tests.unit.log.harness import LIMITS, ROOT, TOPIC, Broker, batch_of, broker

FILE_BYTES = 32 << 12
WAL_PATHS = [f"{ROOT}/{name}" for name in WAL_NAMES]
WITNESS = f"{ROOT}/{WITNESS_NAME}"
ENDS = f"{ROOT}/{ENDS_NAME}"
ROUNDS = (0, 1, 0, 1, 0, 0)
"""The partition of each frame, unless a segment rolls. Both have one synced record before, so they end at
offsets 5 and 3."""


@contextmanager
def logging_broker(*args: Any, reserve_bytes: int = 0, seed: int = 1, **kwargs: Any) -> Iterator[Broker]:
    limits = dataclasses.replace(LIMITS, wal_file_bytes=FILE_BYTES, reserve_bytes=reserve_bytes)
    with broker(*args, limits=limits, **kwargs) as b:
        b.log.context.wal._entropy = random.Random(seed).randbytes  # Salts must differ.
        yield b


def want_wal(b: Broker) -> None:
    """Let the directory see enough syncs that a write-ahead log would have saved."""
    for _ in range(WANTED_SYNCS):
        b.log.context.wal.count_missed_sync()
    b.settle()


def has_wal(files: CrashFiles) -> bool:
    return any(map(files.exists, [*WAL_PATHS, WITNESS]))


def contents(files: CrashFiles, directory: str = ROOT) -> dict[str, bytes]:
    found = {}
    for path in (f"{directory}/{name}" for name in files.list(directory)):
        try:
            found[path] = files.content(path)
        except FileNotFoundError:
            found |= contents(files, path)
    return found


def directory_of(partition: int) -> str:
    return f"{ROOT}/partitions/{TOPIC}-{partition}"


def ends_version(files: CrashFiles) -> int:
    return int.from_bytes(files.content(ENDS)[4:6])


def counts_after_start(files: CrashFiles) -> list[int]:
    with broker(files) as b:
        assert not has_wal(files) and ends_version(files) == 1
        return [len(b.read_all(b.open(partition))) for partition in (0, 1)]


def crashed(
    *, power_lost: bool = True, member: bool = False, seconds_later: int = 0, **kwargs: Any
) -> CrashFiles:
    """The disk after `ROUNDS`. With `power_lost`, only the write-ahead log has their records."""
    with logging_broker(**kwargs) as b:
        if member:
            mark_as_cluster_member(b.files, ROOT, b.directory.identity)
        logs = [b.log, b.open(1)]
        for log in logs:
            b.append(batch_of(b"synced"), log)
        b.settle()
        want_wal(b)
        for number, partition in enumerate(ROUNDS):
            b.append(batch_of(b"logged %d" % number * 10), logs[partition])
            b.settle()
        assert [log.durable_end for log in logs] == [5, 3]
        b.threads.advance(seconds_later)
        files = b.stop(clean=False)
    for path in contents(files) if power_lost else ():
        if path.endswith(".log"):
            files.put(path, bytes(files._file(path).stable))
    return files


def flip(files: CrashFiles, path: str, position: int) -> None:
    content = bytearray(files.content(path))
    content[position] ^= 1
    files.put(path, bytes(content))


def damage_frames(files: CrashFiles, *indexes: int) -> None:
    frames = inspect_wal(files, ROOT).frames
    for index in indexes:
        flip(files, frames[index].path, frames[index].position + FRAME_HEAD.size + 60)
