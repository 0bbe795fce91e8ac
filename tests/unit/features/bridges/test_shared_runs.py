"""Requests for a bridge's status share their work, and none gets a result from before it arrived."""

import asyncio
from types import SimpleNamespace

from rivven.features.bridges.shared_runs import SharedRuns

STILL_CLOCK = SimpleNamespace(monotonic=float)


class Work:
    def __init__(self):
        self.runs = 0
        self.has_begun, self.may_end = asyncio.Event(), asyncio.Event()

    async def __call__(self):
        self.runs += 1
        number = self.runs
        self.has_begun.set()
        await self.may_end.wait()
        return number


async def arrive_during_a_run(count):
    work = Work()
    shared = SharedRuns(work, STILL_CLOCK, 0)
    first = asyncio.create_task(shared.get_result())
    await work.has_begun.wait()
    later = [asyncio.create_task(shared.get_result()) for _ in range(count)]
    await asyncio.sleep(0)
    return work, first, later


async def test_callers_that_arrive_during_a_run_share_the_next():
    work, first, later = await arrive_during_a_run(50)
    work.may_end.set()
    assert await asyncio.gather(first, *later) == [1] + [2] * 50


async def test_cancelled_caller_fails_no_other():
    work, first, later = await arrive_during_a_run(2)
    first.cancel()
    work.may_end.set()
    assert await asyncio.gather(*later) == [2, 2]


async def test_run_waits_for_the_interval():
    work = Work()
    work.may_end.set()
    shared = SharedRuns(work, STILL_CLOCK, 3600)
    assert await shared.get_result() == 1
    second = asyncio.create_task(shared.get_result())
    await asyncio.wait([second], timeout=0.01)
    assert work.runs == 1 and second.cancel()
