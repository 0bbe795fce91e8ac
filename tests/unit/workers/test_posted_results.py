"""The results of threads run once and in order, whether the loop gets to them or `run_posted` does."""

import asyncio
import random
from contextvars import ContextVar
from functools import partial

import pytest

from rivven.testing.threads import StepThreads
from rivven.workers.threads import LoopThreads


async def _let_the_loop_run():
    for _ in range(3):
        await asyncio.sleep(0)


async def test_posted_results_run_at_once_in_order_and_not_again():
    threads, ran = LoopThreads(asyncio.get_running_loop()), []
    threads.soon(partial(ran.append, "scheduled"))
    for number in range(3):
        threads.post(partial(ran.append, number))
    threads.run_posted()
    assert ran == [0, 1, 2]
    await _let_the_loop_run()
    assert ran == [0, 1, 2, "scheduled"]


async def test_results_that_keep_coming_do_not_hold_the_loop():
    threads, ran = LoopThreads(asyncio.get_running_loop()), []

    def result():
        ran.append(len(ran))
        if len(ran) < 3:
            threads.post(result)

    threads.post(result)
    threads.run_posted()
    assert ran == [0]
    await _let_the_loop_run()
    assert ran == [0, 1, 2]


async def test_result_that_fails_does_not_lose_the_later_ones():
    threads, ran = LoopThreads(asyncio.get_running_loop()), []
    threads.post(lambda: 1 / 0)
    threads.post(partial(ran.append, "later"))
    with pytest.raises(ZeroDivisionError):
        threads.run_posted()
    await _let_the_loop_run()
    assert ran == ["later"]


async def test_result_neither_sees_nor_changes_the_context_of_the_request_before_it():
    threads, seen = LoopThreads(asyncio.get_running_loop()), []
    caller = ContextVar("caller", default="nobody")
    caller.set("alice")
    threads.post(partial(caller.set, "bob"))
    threads.post(lambda: seen.append(caller.get()))
    threads.run_posted()
    assert (seen, caller.get()) == (["nobody"], "alice")


def test_simulated_results_overtake_scheduled_callbacks_but_never_each_other():
    orders = set()
    for seed in range(100):
        threads, ran = StepThreads(random.Random(seed)), []
        threads.overtaking = True
        threads.soon(partial(ran.append, "s"))
        threads.post(partial(ran.append, "1"))
        threads.post(partial(ran.append, "2"))
        threads.run_until_idle()
        orders.add("".join(ran))
    assert orders == {"s12", "1s2", "12s"}
