"""Producers that overlap share commit rounds, and nobody else waits."""

from __future__ import annotations

import errno

import pytest

from rivven.log.committer import Committer
from rivven.log.round_pacing import ROUND_INTERVAL_SECONDS
from rivven.testing.files import CrashFiles
from rivven.testing.threads import StepThreads


class Write:
    def __init__(self):
        self.outcome = None

    def begin_sync(self, plan):
        pass

    def synced(self):
        self.outcome = "synced"

    def sync_failed(self, error):
        self.outcome = "failed"


class Disk:
    """Its clock stands still unless a test moves it, so a pause never ends by itself."""

    def __init__(self):
        self.now, self.rounds = 0.0, 0
        self.threads = StepThreads()
        self.committer = Committer(
            CrashFiles(), "/", self.threads, lambda _error: None, self._count, monotonic=lambda: self.now
        )

    def _count(self, _files, _seconds):
        self.rounds += 1

    def write(self, producer):
        write = Write()
        self.committer.mark_dirty(write)
        if producer is not None:
            self.committer.note_producer(producer)
        return write

    def outcomes(self, *producers):
        """These write in one iteration of the loop. Returns what became of them without any time passing."""
        writes = [self.write(producer) for producer in producers]
        self.threads.run_until_idle()
        return [write.outcome for write in writes]

    def pass_time(self, seconds):
        self.now += seconds
        self.threads.advance(seconds)


def test_lone_producer_never_waits_with_many_partitions_and_requests_in_flight():
    disk = Disk()
    for _ in range(5):
        disk.write("a")
        disk.threads.step()
        assert disk.committer.running
        assert disk.outcomes("a", "a", "a") == ["synced"] * 3
    assert disk.rounds == 10


def test_producers_that_take_turns_without_overlapping_never_wait():
    disk = Disk()
    for producer in "ababcabc":
        assert disk.outcomes(producer) == ["synced"]


def test_round_waits_for_the_producers_of_the_last_round_and_begins_when_all_are_back():
    disk = Disk()
    assert disk.outcomes("a", "b", "c") == ["synced"] * 3
    first = disk.write("a")
    assert disk.outcomes("b") == [None]
    assert disk.outcomes("d") == [None]
    assert disk.outcomes("c") == ["synced"]
    assert (first.outcome, disk.rounds) == ("synced", 2)


def test_producer_that_writes_during_the_round_of_another_shares_the_next_with_it():
    disk = Disk()
    disk.write("a")
    disk.threads.step()
    assert disk.outcomes("b") == [None]
    assert disk.outcomes("a") == ["synced"]
    assert disk.rounds == 2


def test_producer_that_is_left_alone_waits_once_and_no_longer_than_the_interval():
    disk = Disk()
    disk.outcomes("a", "b")
    write = disk.write("a")
    disk.threads.run_until_idle()
    assert write.outcome is None
    disk.pass_time(ROUND_INTERVAL_SECONDS)
    assert write.outcome == "synced"
    assert disk.outcomes("a") == ["synced"]


def test_nobody_waits_after_a_round_that_took_longer_than_the_interval():
    disk = Disk()
    disk.write("a")
    disk.threads.step()
    disk.now += ROUND_INTERVAL_SECONDS
    assert disk.outcomes("b") == ["synced"]


def test_writes_of_the_broker_itself_wait_for_no_producer():
    disk = Disk()
    disk.outcomes("a", "b")
    assert disk.outcomes(None) == ["synced"]


@pytest.mark.parametrize("then", ["time passes", "the producer returns"])
def test_writes_fail_if_the_directory_fails_during_a_pause(then):
    disk = Disk()
    disk.outcomes("a", "b")
    write = disk.write("a")
    disk.threads.run_until_idle()
    disk.committer.fail(OSError(errno.EIO, "lost"))
    if then == "time passes":
        disk.pass_time(ROUND_INTERVAL_SECONDS)
    else:
        assert disk.outcomes("b") == ["failed"]
    assert (write.outcome, disk.rounds) == ("failed", 1)
