"""Those who wait for a high watermark are released in offset order, once, or told of the failure."""

from rivven.cluster.partition_waiters import TIMED_OUT, CommitWaiters, FetchWaiter, RequestWait
from rivven.core.timer_wheel import TimerWheel
from rivven.errors import RivvenError, StorageFailed


def _recorder(log: list[tuple[str, RivvenError | None]], name: str):
    return lambda error: log.append((name, error))


def test_produce_waiters_are_released_once_the_high_watermark_passes_their_offset() -> None:
    waiters, log = CommitWaiters(), []
    waiters.add(4, _recorder(log, "a"))
    waiters.add(9, _recorder(log, "b"))
    waiters.committed(5)
    assert log == [("a", None)]
    waiters.committed(9)
    assert len(log) == 1, "offset 9 is committed only above 9"
    waiters.committed(10)
    assert log[1] == ("b", None)
    assert len(waiters) == 0


def test_commit_waiter_of_a_duplicate_batch_is_released_before_those_of_later_offsets() -> None:
    waiters, log = CommitWaiters(), []
    waiters.add(20, _recorder(log, "later"))
    waiters.add(7, _recorder(log, "duplicate"))
    waiters.add(20, _recorder(log, "last"))
    waiters.committed(8)
    assert [name for name, _ in log] == ["duplicate"]
    waiters.committed(21)
    assert [name for name, _ in log] == ["duplicate", "later", "last"]


def test_partition_failure_reaches_every_high_watermark_waiter_once() -> None:
    waiters, log = CommitWaiters(), []
    waiters.add(1, _recorder(log, "a"))
    waiters.add(2, _recorder(log, "b"))
    error = StorageFailed("gone")
    waiters.fail(error)
    waiters.fail(error)
    assert log == [("a", error), ("b", error)]


def test_append_rollback_fails_only_the_produce_waiters_at_or_above_its_offset() -> None:
    waiters, log = CommitWaiters(), []
    for offset in (1, 5, 9):
        waiters.add(offset, _recorder(log, str(offset)))
    waiters.fail(StorageFailed("disk full"), from_offset=5)
    assert [name for name, _ in log] == ["5", "9"]
    waiters.committed(10)
    assert log[2] == ("1", None)


async def test_fetch_wakeup_between_arming_and_waiting_is_not_lost() -> None:
    waiter = FetchWaiter()
    moved = waiter.arm()
    waiter.wake()
    waiter.wake()
    await moved


async def test_produce_request_is_answered_once_with_the_outcome_of_each_batch() -> None:
    first, second, wait, answers = CommitWaiters(), CommitWaiters(), RequestWait(3), []
    base_offset, error = 3, StorageFailed("disk full")
    first.add(4, (wait, 0, base_offset))
    second.add(4, (wait, 1, base_offset))
    first.add(9, (wait, 2, base_offset))
    wait.then(lambda: answers.append(list(wait.outcomes)), TimerWheel(), 60_000)
    first.fail(error, from_offset=5)
    first.committed(10)  # Other batches have taken the offsets of the failed one.
    assert answers == [] and wait.outcomes == [base_offset, TIMED_OUT, error]
    second.committed(5)
    wait.end()
    assert answers == [[base_offset, base_offset, error]]
