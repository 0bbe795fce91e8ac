"""Principals are served in turn, and none of them occupies every worker."""

from __future__ import annotations

import asyncio
import threading

from rivven.core.fair_queue import FairQueue
from rivven.core.time_slices import Scheduler
from rivven.workers.threads import LoopThreads, run_on_worker


def test_fair_queue_delays_a_principal_by_only_one_job_of_another_with_a_long_backlog():
    queue = FairQueue(1)
    for number in range(100):
        queue.put("greedy", number)
    assert queue.take() == ("greedy", 0)
    queue.put("other", "x")
    queue.put("other", "y")
    queue.done("greedy")
    order = []
    for _ in range(5):
        who, job = queue.take()
        order.append(job)
        queue.done(who)
    assert order == ["x", 1, "y", 2, 3]


def test_fair_queue_starts_no_more_jobs_for_a_principal_at_its_concurrency_limit():
    queue = FairQueue(2)
    for number in range(3):
        queue.put(None, number)
    assert (queue.take(), queue.take(), queue.take(), queue.demand) == ((None, 0), (None, 1), None, 2)
    queue.put("other", "x")
    assert (queue.demand, queue.take()) == (3, ("other", "x"))
    for who in (None, None, "other"):
        queue.done(who)
    assert (queue.demand, queue.take(), queue.waiting.used) == (1, (None, 2), 0)


async def test_hanging_jobs_of_one_principal_leave_a_worker_thread_for_another():
    threads, release = LoopThreads(asyncio.get_running_loop()), threading.Event()
    worker = threads.worker("test", 2)

    async def run(who, function):
        Scheduler().begin(who)
        return await run_on_worker(threads, worker, function)

    hanging = asyncio.gather(*(run("greedy", release.wait) for _ in range(10)))
    try:
        await asyncio.sleep(0)
        assert await asyncio.wait_for(run("other", lambda: "served"), 30) == "served"
    finally:
        release.set()
        worker.close()
    assert await hanging == [True] * 10
