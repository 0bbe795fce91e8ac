"""What the device can sync for Java's producer of large batches, without a broker.

That producer has five requests in flight, each with a batch of 16 KiB for each of 12 partitions, and sends no
more until they are durable. No broker can do better than to write all five at once and sync them once.
`limit` is the rate of that with a growing file for each partition, which a broker has to keep. The scenario
also overwrites one file, to show what those files cost.
"""

from __future__ import annotations

import mmap
import os
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from itertools import cycle
from pathlib import Path

from benches.harness.report import Report
from rivven.log.files import OsFiles, start_write_back

PARTITIONS, BATCH_BYTES, REQUESTS = 12, 16 << 10, 5
PARTITION_BYTES = REQUESTS * BATCH_BYTES
IN_FLIGHT_BYTES = PARTITIONS * PARTITION_BYTES
FILE_SYNCS = 32
"""An overwritten file has room for the bytes of so many syncs."""
GROUP = "the device's limit"

Step = Callable[[], None]
"""Makes `IN_FLIGHT_BYTES` durable."""


def limit(directory: Path, seconds: float) -> float:
    """The MB/s on the device of an existing directory."""
    with tempfile.TemporaryDirectory(dir=directory) as home:
        return _rate(_appended(Path(home), os.urandom(PARTITION_BYTES)), seconds)


def rates(directory: Path, seconds: float) -> dict[str, float]:
    """The MB/s of each way that the file system offers."""
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=directory)))
        content = stack.enter_context(mmap.mmap(-1, IN_FLIGHT_BYTES))  # Direct writes need whole pages.
        content.write(os.urandom(IN_FLIGHT_BYTES))
        ways = {"one file, overwritten": _overwritten(stack, home / "cached", content, 0)}
        if _writes_directly(home):
            ways["one file, overwritten directly"] = _overwritten(
                stack, home / "direct", content, os.O_DIRECT
            )
        ways[f"{PARTITIONS} files, appended"] = _appended(home, content[:PARTITION_BYTES])
        return {name: _rate(step, seconds) for name, step in ways.items()}


def measure(report: Report, directory: Path, seconds: float) -> None:
    for name, rate in rates(directory, seconds).items():
        report.add(GROUP, name, f"{IN_FLIGHT_BYTES >> 10} KiB for each sync", rate, "MB/s")


def _writes_directly(home: Path) -> bool:
    try:
        os.close(os.open(home / "probe", os.O_CREAT | os.O_WRONLY | os.O_DIRECT))
    except AttributeError, OSError:
        return False
    return True


def _overwritten(stack: ExitStack, path: Path, content: mmap.mmap, flags: int) -> Step:
    """The file has all its blocks before, so a sync writes nothing but the bytes."""
    descriptor = os.open(path, os.O_CREAT | os.O_WRONLY | flags)
    stack.callback(os.close, descriptor)
    positions = cycle(range(0, FILE_SYNCS * IN_FLIGHT_BYTES, IN_FLIGHT_BYTES))
    sync = getattr(os, "fdatasync", os.fsync)

    def step() -> None:
        os.pwrite(descriptor, content, next(positions))
        sync(descriptor)

    for _ in range(FILE_SYNCS):
        step()
    return step


def _appended(home: Path, content: bytes) -> Step:
    """With the calls of a commit round that bypasses the write-ahead log."""
    files = OsFiles()
    segments = [files.open(f"{home}/{partition}", "create") for partition in range(PARTITIONS)]

    def step() -> None:
        for segment in segments:
            segment.write((content,), segment.size())
        if not files.sync_all(str(home)):
            start_write_back(segments)
            for segment in segments:
                segment.sync()

    step()  # This also writes what others have left unsynced.
    return step


def _rate(step: Step, seconds: float) -> float:
    began, steps = time.monotonic(), 0
    while not steps or time.monotonic() - began < seconds:
        step()
        steps += 1
    return steps * IN_FLIGHT_BYTES / (time.monotonic() - began) / 1e6
