"""Long work gets one piece in each turn of the loop, whoever asks for how much."""

import asyncio
import gc
import itertools
import sys
import weakref
from types import SimpleNamespace

import pytest

from rivven.core import time_slices
from rivven.core.time_slices import Scheduler, current_time_slice
from tests.unit.waiting import until

PIECES = 5

needs_generations = pytest.mark.skipif(
    sys.version_info < (3, 14, 5),
    reason="up to 3.14.4, Python's collector ignores the oldest generation's threshold",
)


async def work(turns: Scheduler, whose: str, done: list[str], pieces: int = PIECES) -> None:
    turn = turns.begin(whose)
    for _ in range(pieces):
        await turn.next()
        done.append(whose)


async def test_scheduler_runs_one_time_slice_per_event_loop_turn_and_alternates_principals() -> None:
    turns, done, seen = Scheduler(seconds=0), list[str](), list[int]()
    many = [asyncio.ensure_future(work(turns, "greedy", done)) for _ in range(20)]
    one = asyncio.ensure_future(work(turns, "modest", done))
    while not one.done():
        seen.append(len(done))
        await asyncio.sleep(0)
    assert max(after - before for before, after in itertools.pairwise(seen)) == 1
    assert done.count("greedy") <= PIECES + 2, "the others' number does not count"
    await asyncio.gather(*many)
    assert len(done) == 21 * PIECES


async def test_cancelled_scheduler_waiter_blocks_nobody() -> None:
    turns, done = Scheduler(seconds=0), list[str]()
    gone = asyncio.ensure_future(work(turns, "a", done))
    stays = asyncio.ensure_future(work(turns, "b", done))
    await asyncio.sleep(0)
    gone.cancel()
    await stays
    assert done == ["b"] * PIECES


async def test_scheduler_time_slice_ends_only_when_used_up_and_restarts_after_another_wait() -> None:
    turn = Scheduler(seconds=60).begin()
    assert current_time_slice() is turn
    assert not turn.over() and turn.pieces == 1
    hurried = Scheduler(seconds=0).begin()
    assert hurried.over()
    await hurried.next()
    assert hurried.pieces == 2
    hurried.again()
    assert hurried.pieces == 2, "others were not waited for"


async def test_busy_time_of_a_slice_leaves_out_the_wait_for_its_turn(monkeypatch) -> None:
    passed = []
    monkeypatch.setattr(time_slices, "time", SimpleNamespace(perf_counter=lambda: sum(passed)))
    turn = Scheduler(seconds=0).begin()
    passed.append(1)
    asyncio.get_running_loop().call_soon(passed.append, 100)
    await turn.next()
    passed.append(2)
    assert (sum(passed), turn.busy_s) == (103, 3)


async def test_scheduler_runs_a_generator_to_its_return_value_and_splits_a_sequence_in_order() -> None:
    turn = Scheduler(seconds=0).begin()

    def steps():
        for _ in range(3):
            yield
        return "value"

    assert await turn.through(steps()) == "value"
    assert turn.pieces == 4
    assert [some async for some in turn.slices(range(5), 2)] == [[0, 1], [2, 3], [4]]


@needs_generations
async def test_full_garbage_collections_resume_after_two_schedulers_have_suspended_them(monkeypatch) -> None:
    monkeypatch.setattr("rivven.core.time_slices.QUIET_SECONDS", 0.001)
    before, usual = gc.get_threshold(), (700, 10, 10)
    first, second = Scheduler(), Scheduler()
    gc.set_threshold(*usual)
    try:
        await asyncio.gather(first.wait(None), second.wait(None))
        await until(lambda: not (first._collector._threshold or second._collector._threshold))
        assert gc.get_threshold() == usual
    finally:
        gc.set_threshold(*before)


@pytest.mark.parametrize("work", ["one request after another", "one endless task"])
@needs_generations
async def test_garbage_is_collected_although_long_work_never_rests(monkeypatch, work) -> None:
    class Cycle:
        def __init__(self):
            self.itself = self

    monkeypatch.setattr("rivven.core.time_slices.QUIET_SECONDS", 0.01)
    monkeypatch.setattr("rivven.core.time_slices.POSTPONED_SECONDS", 0.02)
    is_endless = work == "one endless task"
    monkeypatch.setattr("rivven.core.time_slices.OVERDUE_SECONDS", 0.02 if is_endless else 3600)
    before, turns, cycle = gc.get_threshold(), Scheduler(), Cycle()
    alive = weakref.ref(cycle)
    gc.set_threshold(700, 10, 10)
    gc.collect(1)  # From now on only a full collection finds it.

    async def never_rest():
        turn = turns.begin()
        while True:
            await (turn if is_endless else turns.begin()).next()

    working = asyncio.ensure_future(never_rest())
    try:
        await until(lambda: gc.get_threshold()[2] == time_slices.NEVER)
        del cycle
        await until(lambda: alive() is None)
        assert gc.get_threshold()[2] == time_slices.NEVER
    finally:
        working.cancel()
        gc.set_threshold(*before)


def test_garbage_is_collected_although_long_work_rests_only_for_moments() -> None:
    class Cycle:
        def __init__(self):
            self.itself = self

    now, timers = 0.0, []
    loop = SimpleNamespace(time=lambda: now, call_later=lambda _seconds, call, _loop: timers.append(call))
    before, collector, cycle = gc.get_threshold(), time_slices._PatientCollector(), Cycle()
    alive = weakref.ref(cycle)
    gc.set_threshold(0, 10, 10)  # Python itself collects nothing, as in a rest with few allocations.
    gc.collect(1)
    del cycle
    try:
        while now < 2 * time_slices.POSTPONED_SECONDS:
            collector.wait(loop, is_new=True)
            while timers:
                now += time_slices.QUIET_SECONDS
                timers.pop()(loop)
            assert gc.get_threshold()[2] != time_slices.NEVER
        assert alive() is None
    finally:
        gc.set_threshold(*before)
