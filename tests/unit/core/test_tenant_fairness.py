"""A tenant with a thousand users gets no more of a pool, a queue or the loop than a tenant with one."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from rivven.api.memory_budget import MemoryBudget
from rivven.core.fair_queue import FairQueue
from rivven.core.fair_share import Ledger, tenant_of_holder
from rivven.core.time_slices import Scheduler
from rivven.shards.memory_pools import ShardLedger, room_on_node
from rivven.types import Principal

CROWD = [Principal("User", f"u{n}", f"acme/ns{n % 7}") for n in range(1000)]
LONE, ROOT = Principal("User", "u0", "zeta/prod"), Principal("User", "u0")


def fill(ledger, principals, bound=10_000):
    for who in principals:
        ledger.add(who, ledger.room(who, bound))


def test_resource_pool_finds_the_tenant_of_a_principal_object_or_principal_string():
    holders = LONE, LONE.qualified, Principal("User", "a/b", "zeta").qualified, ROOT, "User:@a/b", "::1", None
    assert list(map(tenant_of_holder, holders)) == ["zeta"] * 3 + [""] * 4


def test_thousand_users_of_a_tenant_together_get_as_much_of_a_resource_pool_as_one_global_user():
    of_tenant, of_root = Ledger(), Ledger()
    fill(of_tenant, CROWD)
    fill(of_root, [ROOT])
    assert of_tenant.used == of_root.used == 9000
    assert of_tenant.room(LONE, 10_000) > 800


def test_one_user_cannot_take_its_tenants_entire_share_of_a_resource_pool():
    ledger = Ledger()
    fill(ledger, CROWD[:1])
    assert ledger.room(CROWD[0], 10_000) == 0 and ledger.room(CROWD[1], 10_000) > 800


@pytest.mark.parametrize(("others", "share"), [([LONE], 5000), ([LONE, ROOT], 4998)])
def test_tenant_cannot_fill_a_shared_resource_pool_beyond_its_fair_share(others, share):
    ledger = Ledger()
    for who in others:
        ledger.add(who)
    fill(ledger, CROWD)
    assert ledger.tenants["acme"] == share
    fill(ledger, [LONE])
    assert 2900 < ledger.held(LONE) <= 10_000 // (len(others) + 1)


def test_resource_pool_forgets_a_tenant_that_has_returned_everything():
    ledger = Ledger()
    ledger.add(LONE, 5)
    copy = ledger.copy()
    ledger.add(LONE, -5)
    assert (ledger.tenants, ledger.of_tenants, copy.tenants, copy.of_tenants) == ({}, 0, {"zeta": 5}, 5)


def test_coordinator_shards_of_a_node_share_one_memory_limit_per_tenant():
    ledgers = [ShardLedger(), ShardLedger()]
    ledgers[1].add(LONE.qualified)
    for n, who in enumerate(CROWD[:50]):
        ledgers[n % 2].add(who.qualified, room_on_node(ledgers, who.qualified, 10_000))
    assert sum(each.tenants["acme"] for each in ledgers) == 5000
    assert room_on_node(ledgers, LONE.qualified, 10_000) > 4000


def test_fair_queue_serves_tenants_round_robin_and_their_users_round_robin():
    queue, served = FairQueue[int](1), []
    for who in [*CROWD[:50], *CROWD[:50], *[LONE] * 10]:
        queue.put(who, 0)
    assert queue.demand == 2
    for _ in range(10):
        running = [queue.take()[0], queue.take()[0]]
        assert queue.take() is None
        for who in running:
            queue.done(who)
        served += running
    assert served[1::2] == [LONE] * 10 and served[::2] == CROWD[:10]
    assert queue.demand == 1


async def test_event_loop_scheduler_gives_time_slices_to_tenants_round_robin():
    scheduler, order = Scheduler(), []

    async def work(who):
        for _ in range(10):
            await scheduler.wait(who)
            order.append(tenant_of_holder(who))

    await asyncio.gather(*map(work, [*CROWD[:30], *[LONE] * 5]))
    assert Counter(order[:40]) == {"acme": 20, "zeta": 20}


def test_freed_request_memory_goes_to_waiting_tenants_round_robin():
    budget, leases, order = MemoryBudget(100), [], []
    budget.lease_exactly(100, leases.append, ROOT)
    for who in [*CROWD[:20], *[LONE] * 3]:
        budget.lease_exactly(60, lambda lease, who=who: (leases.append(lease), order.append(who)), who)
    for _ in range(6):
        leases.pop().release()
    assert order[1::2] == [LONE] * 3
