"""A replica's log is replaced or shortened, and the process ends at each step. A power cut follows later.

The start in between reads what the page cache has. Nothing that it builds on may be gone after the power cut.
"""

from __future__ import annotations

import asyncio
import dataclasses
import errno
import itertools
import random
from contextlib import contextmanager, suppress

import pytest

from rivven.errors import StorageFailed
from rivven.log.checkpoint import ENDS_NAME
from rivven.log.epochs import LeaderEpochs
from rivven.testing.files import CrashFiles, Fault, PowerCut
from tests.unit.log.harness import DIRECTORY, LIMITS, TOPIC, Broker, batch_of
from tests.unit.log.logged import FILE_BYTES, has_wal, want_wal


class LosesAllUnsynced(random.Random):
    """Makes a simulated power cut keep nothing that was not synced."""

    def random(self):
        return 0.0


@contextmanager
def member(files):
    """One process of a node in a cluster. It is killed at the end, which leaves the page cache as it is."""
    b = Broker(files, limits=dataclasses.replace(LIMITS, wal_file_bytes=FILE_BYTES))
    b.directory.become_replicated()
    try:
        yield b
    finally:
        b.kill()
        files.restart()


def fill(b, wal=False):
    """Writes the old log, and saves its end durably."""
    b.commit(batch_of(b"old"), batch_of(b"old"))
    if wal:
        b.log.context.wal._entropy = random.Random(1).randbytes  # Salts must differ.
        want_wal(b)
    b.commit(batch_of(b"old"))
    assert has_wal(b.files) == wal
    b.log.high_watermark = lambda: 0
    b.run(b.log.context.checkpoints.save(b.log))
    b.log.context.durable_ends.sync()


async def replace_damaged(b):
    b.log.take_offline("by the test")
    await b.directory.renew(b.log, 0, LeaderEpochs())


async def restart_later(b):
    await b.directory.renew(b.log, 10, LeaderEpochs([(0, 0)]))


async def move_away_and_back(b):
    await b.directory.delete_partition(TOPIC, 0)
    await b.directory.open_partition(TOPIC, 0, b.config)


async def truncate(b):
    await b.log.replica_writer.truncate_to(1)


def kill(b, operation, step):
    """Ends the process at that file operation. Returns whether the operation had ended before."""
    b.files.cut_power_at = b.files.operations + step
    with suppress(PowerCut):
        b.run(operation(b))
        b.settle()
    return b.files.powered


def cut_power(b, operation, step):
    ended = kill(b, operation, step)
    b.files.crash(random.Random(step))
    return ended


def stop_cleanly(b, operation, step):
    """A stop cancels the operation after that many jobs of the threads."""
    task = b.loop.create_task(operation(b))
    for _ in range(step):
        b.loop.run_until_complete(asyncio.sleep(0))
        b.threads.step()
    ended = not task.cancel()
    b.run(b.directory.close())
    return ended


def assert_next_run_survives_a_power_cut(files):
    with member(files) as b:
        if not b.log.online:
            # The old log was removed, but not its offsets. The cluster copies such a replica anew.
            assert not files.exists(DIRECTORY), b.log.offline_reason
            return
        b.commit(batch_of(b"new"))
        acknowledged = b.read_all()
    files.crash(LosesAllUnsynced())
    with member(files) as b:
        assert b.log.online, b.log.offline_reason
        assert b.read_all() == acknowledged


@pytest.mark.slow_variants
@pytest.mark.parametrize("wal", [False, True])
@pytest.mark.parametrize("end_process", [stop_cleanly, kill, cut_power])
@pytest.mark.parametrize("operation", [replace_damaged, restart_later, move_away_and_back, truncate])
def test_power_cut_after_an_interrupted_operation_neither_loses_records_nor_reports_a_loss(
    operation, end_process, wal
):
    for step in itertools.count(1):
        files = CrashFiles()
        files.syncfs = False  # It would hide a missing sync from each start that follows a crash.
        with member(files) as b:
            fill(b, wal)
            ended = end_process(b, operation, step)
        assert_next_run_survives_a_power_cut(files)
        if ended:
            break
    assert step > 5


def test_removal_that_a_failed_sync_has_left_only_in_the_page_cache_survives_a_power_cut():
    files = CrashFiles()
    with member(files) as b:
        fill(b)
        files.faults.append(Fault("sync", errno.EIO, ENDS_NAME))
        with pytest.raises(StorageFailed):
            b.run(move_away_and_back(b))
    assert_next_run_survives_a_power_cut(files)


def test_power_cut_after_a_killed_start_does_not_bring_back_the_mark_of_a_clean_stop():
    for step in itertools.count(1):
        files = CrashFiles()
        files.syncfs = False
        with member(files) as b:
            fill(b)
            b.run(b.directory.close())
        killed_at = files.cut_power_at = files.operations + step
        with suppress(PowerCut), member(files):
            pass
        files.restart()
        ended = files.operations < killed_at
        assert_next_run_survives_a_power_cut(files)
        if ended:
            break
    assert step > 5
