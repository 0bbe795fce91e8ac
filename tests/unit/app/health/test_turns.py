"""No number of readers multiplies a costly check."""

import asyncio

from rivven.app.health.turns import Turns
from rivven.core.tasks import Tasks


class Check:
    """A costly check that runs until the test lets it end, and the clock of its queue."""

    def __init__(self):
        self.now, self.cost, self.runs = 0.0, 0.0, []
        self.may_end = asyncio.Event()
        self.turns = Turns(self, Tasks())

    def monotonic(self):
        return self.now

    async def ask(self, reader, tenant="", seconds=600):
        async def run():
            self.runs.append(reader)
            number = len(self.runs)
            await self.may_end.wait()
            self.now += self.cost
            return number

        asking = asyncio.create_task(self.turns.take(tenant, reader, seconds, run))
        for _ in range(5):
            await asyncio.sleep(0)
        return asking


async def test_equal_readers_share_only_a_run_that_has_not_begun():
    check = Check()
    readers = [await check.ask("ann") for _ in range(50)]
    assert check.runs == ["ann"]
    check.may_end.set()
    assert await asyncio.gather(*readers) == [1] + [2] * 49


async def test_tenant_with_many_readers_has_one_place_in_the_queue():
    check = Check()
    readers = [await check.ask(name, "acme") for name in "abc"] + [await check.ask("operator")]
    check.may_end.set()
    await asyncio.gather(*readers)
    assert check.runs == ["a", "operator", "b", "c"]


async def test_check_rests_as_long_as_it_ran_and_a_reader_gives_up():
    check = Check()
    check.cost = 3600
    check.may_end.set()
    assert await (await check.ask("ann")) == 1
    assert await (await check.ask("bob", seconds=0.01)) is None
    check.now += 3600
    assert await (await check.ask("bob")) == 2


async def test_reader_who_leaves_ends_no_run_of_another():
    check = Check()
    first, leaving, staying = [await check.ask("ann") for _ in range(3)]
    leaving.cancel()
    check.may_end.set()
    assert await asyncio.gather(first, staying) == [1, 2]
