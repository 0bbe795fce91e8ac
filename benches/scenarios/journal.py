"""Whether one journal for all partitions would make small batches durable sooner than `syncfs` does.

This models the commit thread alone, without a broker. Batches are due at a fixed rate, each for a random
partition. A round writes all batches that are due to their partitions' files. It then calls `syncfs`, or
appends them to a journal and syncs only that file. The journal is written once beforehand, so that its
syncs change no metadata, and a second thread calls `syncfs` each second, so that its space can be reused.
"""

from __future__ import annotations

import os
import random
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path

from rivven.log.files import OsFiles

BATCH = os.urandom(1100)
JOURNAL_BYTES = 32 << 20
LOADS = ((100, 200), (100, 5_000), (1_000, 5_000))
"""Partitions, and batches a second."""

NEIGHBOUR = """
import sys, time
with open(sys.argv[1], "wb", buffering=0) as file:
    block = bytes(range(256)) * 2048
    while True:
        file.write(block)
        time.sleep(0.01)
"""
"""Another program, which writes about 50 MB a second to the same disk and never syncs."""


@contextmanager
def _neighbour(home: Path) -> Iterator[None]:
    with subprocess.Popen([sys.executable, "-c", NEIGHBOUR, home / "neighbour"]) as process:
        try:
            yield
        finally:
            process.kill()
    (home / "neighbour").unlink(missing_ok=True)


def _median_delay(home: Path, segments: list[int], journal: int | None, rate: int, seconds: float) -> float:
    """Returns the median milliseconds from when a batch is due until it is durable."""
    files, choose, delays = OsFiles(), random.Random(1).choice, []
    if not files.sync_all(str(home)):
        raise RuntimeError("this file system has no reliable syncfs")
    ended = threading.Event()

    def checkpoints() -> None:
        while journal is not None and not ended.wait(1):
            files.sync_all(str(home))

    thread = threading.Thread(target=checkpoints)
    thread.start()
    began, done, position = time.perf_counter(), 0, 0
    while (elapsed := time.perf_counter() - began) < seconds:
        if (due := int(elapsed * rate) + 1) == done:
            time.sleep(max(done / rate - elapsed, 0))
            continue
        for _ in range(done, due):
            os.write(choose(segments), BATCH)
        if journal is None:
            files.sync_all(str(home))
        else:
            position = (position + os.pwrite(journal, BATCH * (due - done), position)) % JOURNAL_BYTES
            os.fdatasync(journal)
        durable = time.perf_counter() - began
        delays += [durable - number / rate for number in range(done, due)]
        done = due
    ended.set()
    thread.join()
    return 1000 * statistics.median(delays)


def delays(rounds: int = 3, seconds: float = 1.2) -> Iterator[tuple[str, float, float]]:
    """Yields each load's name, and its median delay in milliseconds with `syncfs` and with the journal."""
    for partitions, rate in LOADS:
        with ExitStack() as stack:
            home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            segments = []
            for number in range(partitions):
                (home / str(number)).mkdir()
                segments.append(stack.enter_context(open(home / str(number) / "log", "ab")).fileno())
            journal = stack.enter_context(open(home / "journal", "wb", buffering=0))
            journal.write(bytes(JOURNAL_BYTES))
            for beside in (False, True):
                taken: dict[int | None, list[float]] = {None: [], journal.fileno(): []}
                for number in range(rounds):
                    for way in list(taken)[:: -1 if number % 2 else 1]:
                        with _neighbour(home) if beside else nullcontext():
                            taken[way].append(_median_delay(home, segments, way, rate, seconds))
                name = f"{partitions:,} partitions, {rate:,} batches/s{', beside a writer' * beside}"
                with_syncfs, with_journal = map(statistics.median, taken.values())
                yield name, with_syncfs, with_journal
