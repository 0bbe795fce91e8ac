"""The assignors, and the rules of the new protocol that need a clock, other settings or many members."""

import asyncio
import random
from uuid import UUID

import pytest
from msgspec.structs import replace

from rivven.clock import SystemClock
from rivven.cluster.metadata.topics import TopicCreated
from rivven.core.tasks import Tasks
from rivven.errors import RivvenError
from rivven.groups import commands as c
from rivven.groups.consumer.assignors import TopicPool, by_range, uniform
from rivven.groups.consumer.target_assignment import TARGETS_AT_ONCE
from rivven.groups.groups import GroupMachine
from rivven.groups.service import GroupCoordinator
from rivven.groups.settings import GroupSettings
from rivven.machine.state_machine import Wake
from tests.simulation.groups.consumer_world import World, flat, new_image, run_to_completion, subscription
from tests.unit.groups.store import MemoryStore
from tests.unit.moments import at

A, B = UUID(int=1), UUID(int=2)
NAMES = frozenset("a")


@pytest.mark.parametrize("assignor", [uniform, by_range])
def test_assignors_give_every_partition_to_one_subscriber_and_are_sticky(assignor):
    luck, targets = random.Random(1), [{}] * 6
    for _ in range(200):
        pools = [
            TopicPool(
                {UUID(int=n): luck.randint(1, 12) for n in (first, first + 1)},
                luck.sample(range(6), luck.randint(1, 6)),
            )
            for first in (0, 2, 4)
        ]
        targets = run_to_completion(assignor(pools, targets))
        loads = [len(flat(target)) for target in targets]
        assert sum(loads) == sum(sum(pool.sizes.values()) for pool in pools)
        assert run_to_completion(assignor(pools, targets)) == targets
        for sizes, members in pools:
            for key, size in sizes.items():
                assert sorted(index for each in members for index in targets[each].get(key, ())) == list(
                    range(size)
                )
                most = max(loads[each] for each in members if key in targets[each])
                assert assignor is by_range or most - min(loads[each] for each in members) <= 1


def test_uniform_assignor_moves_only_a_newcomers_share_and_range_splits_topics_alike():
    before = run_to_completion(uniform([TopicPool({A: 6, B: 6}, range(2))], [{}] * 2))
    *after, new = run_to_completion(uniform([TopicPool({A: 6, B: 6}, range(3))], [*before, {}]))
    assert all(flat(now) < flat(old) for now, old in zip(after, before, strict=True))
    assert len(new[A]) == len(new[B]) == 2
    assert run_to_completion(by_range([TopicPool({A: 3, B: 3}, range(2))], before)) == [
        {A: {0, 1}, B: {0, 1}},
        {A: {2}, B: {2}},
    ]


def join(member_id):
    return c.ConsumerHeartbeat("g", member_id, 0, "", "", rebalance_timeout_ms=1, names=NAMES, owned={})


@pytest.mark.medium
async def test_many_group_joins_share_one_assignment_that_is_written_in_parts():
    image, tasks, written = new_image(), Tasks(), []
    image.apply(TopicCreated("a", A, 2_000, {}, False))
    groups = GroupCoordinator(
        1, lambda _: MemoryStore(), GroupSettings(), SystemClock(), tasks, bool, lambda: image
    )
    groups.start()
    await groups.wait_loaded()
    groups._shards[0].runner.on_commit.append(lambda events: written.append(len(events)))

    async def joined(member_id):
        request = c.MemberRequest(join(member_id), 0, c.Resolved(0, c.Subscription(NAMES), NAMES), True)
        await groups.submit_to(0, request)
        await groups.assign("g")
        return (await groups.submit_to(0, request)).assignment

    assignments = await asyncio.gather(*(joined(str(number)) for number in range(1_000)))
    assert {len(each[A]) for each in assignments} == {2}
    assert max(written) <= TARGETS_AT_ONCE and len(written) < 2_020
    await groups.close()
    await tasks.cancel_all()


class Calm(World):
    def __init__(self, **settings):
        super().__init__(0)
        self.faults = False
        self.machine = GroupMachine(GroupSettings(initial_delay_ms=0, **settings), lambda: self.image)

    def moment(self):
        return at(self.now)

    def decide(self, command, ticket):
        super().decide(command, ticket)
        self.settle(1)

    def classic_join(self, assignor="range"):
        protocols = ((assignor, subscription(NAMES)),)
        return run_to_completion(
            self.ask(c.JoinGroup("g", "", "1", "", "", 9_000, 9_000, "consumer", protocols, "i"))
        )


def test_group_upgrade_is_prevented_by_the_migration_policy_or_custom_assignor_data():
    for world, data, reason in (
        (Calm(upgrades=False), b"", "policy"),
        (Calm(), bytes(9) + b"\1x", "their own"),
    ):
        world.classic_join("stream")
        run_to_completion(world.ask(c.SyncGroup("g", 1, "i-1", assignments=(("i-1", data),))))
        with pytest.raises(RivvenError, match=reason):
            run_to_completion(world.ask(join("m")))
        assert world.consumers is None


def test_static_member_that_switches_group_protocol_leaves_no_stale_session_timer():
    world = Calm()
    world.classic_join()
    run_to_completion(world.ask(c.SyncGroup("g", 1, "i-1", assignments=(("i-1", b""),))))
    run_to_completion(world.ask(replace(join("m"), instance_id="i")))
    much_later = at(2**50)
    for event in world.machine.decide(Wake(), None, much_later).events:
        world.machine.apply(event)
    assert not world.consumers.members
    assert not world.machine.decide(Wake(), None, much_later).events


def test_oversized_classic_group_is_not_upgraded_to_the_consumer_protocol(monkeypatch):
    monkeypatch.setattr("rivven.groups.consumer.migration.GROUP_BYTES_MAX", 1)
    world = Calm()
    world.classic_join()
    with pytest.raises(RivvenError, match="too large"):
        run_to_completion(world.ask(join("m")))


@pytest.mark.parametrize("downgrades", [True, False])
def test_migration_policy_decides_whether_a_consumer_group_is_downgraded(downgrades):
    world = Calm(downgrades=downgrades)
    run_to_completion(world.ask(join("m")))
    generation = world.classic_join().generation
    run_to_completion(world.submit(c.LeaveGroup("g", (("m", None),))))
    assert run_to_completion(world.ask(c.Heartbeat("g", generation, "i-1"))).name == "REBALANCE_IN_PROGRESS"
    assert (world.consumers is None) == downgrades


def test_offsets_of_subscribed_topics_expire_only_after_the_group_is_empty():
    world = Calm(retention_ms=100)

    def expired_after(ms):
        world.now += ms
        return run_to_completion(world.submit(c.ExpireOffsets(("g",))))

    run_to_completion(
        world.submit(c.CommitOffsets("g", tuple(c.OffsetToCommit(name, 0, 1, 0, "") for name in "ab")))
    )
    run_to_completion(world.ask(join("m")))
    assert (expired_after(100), list(world.machine.offsets["g"])) == (1, ["a"])
    run_to_completion(world.submit(c.LeaveGroup("g", (("m", None),))))
    assert (expired_after(99), expired_after(1)) == (0, 1)
    assert not world.replayed().group_ids()


def test_while_the_group_journal_is_unwritable_members_stay_and_nobody_joins():
    world, resolved = Calm(), c.Resolved(0, c.Subscription(NAMES), NAMES)
    beat = c.ConsumerHeartbeat("g", "m", run_to_completion(world.ask(join("m"))).epoch, "", "")
    stays = run_to_completion(world.submit(c.MemberRequest(beat, 0, resolved, writable=False)))
    assert stays.epoch == beat.epoch
    with pytest.raises(RivvenError, match="cannot write"):
        run_to_completion(world.submit(c.MemberRequest(join("n"), 0, resolved, writable=False)))
    assert list(world.members) == ["m"]


def test_classic_members_with_malformed_or_oversized_subscriptions_are_refused():
    world = Calm()
    run_to_completion(world.ask(join("m")))

    def joined(member_id, metadata):
        return run_to_completion(
            world.ask(
                c.JoinGroup("g", member_id, "", "", "", 9_000, 9_000, "consumer", (("range", metadata),))
            )
        )

    assert joined("x" * 40_000, subscription(NAMES)).error.name == "INVALID_REQUEST"
    for metadata in (b"", b"\xff" * 12, subscription(NAMES)[:-1], subscription(map(str, range(20_001)))):
        with pytest.raises(RivvenError, match="not a consumer"):
            joined("x", metadata)
    assert joined("x", b"\0\x09" + subscription(NAMES)[2:] + bytes(6) + b"a newer field").error == 0
