"""A runner wakes its machine on time, whatever the wall clock does meanwhile."""

import asyncio
import random

import pytest

from rivven.core.tasks import Tasks
from rivven.testing.journal import MemoryJournal
from tests.seeds import seeds
from tests.simulation.membership.machines import Loop
from tests.unit.machine.register import started
from tests.unit.moments import RestlessClock

SEEDS = seeds(5)


async def history(seed):
    loop, chance = asyncio.get_running_loop(), random.Random(seed)
    clock = RestlessClock(lambda: 1000 * loop.time(), seed)
    runner = await started(MemoryJournal(), Tasks(), clock)
    for count in range(20):
        clock.wander()
        seconds = chance.uniform(1, 60)
        await runner.submit(("alarm", round(1000 * (loop.time() + seconds))))
        for _ in range(3):
            clock.wander()
            if chance.random() < 0.5:
                runner.wake()
            await asyncio.sleep((seconds - 0.01) / 3)
        assert len(runner.committed.values) == count, "too early"
        await asyncio.sleep(0.02)
        assert len(runner.committed.values) == count + 1, "too late"
    await runner.close()


@pytest.mark.parametrize("seed", SEEDS)
def test_state_machine_timer_fires_on_time_despite_wall_clock_jumps(seed):
    with asyncio.Runner(loop_factory=Loop) as runner:
        runner.run(history(seed))
