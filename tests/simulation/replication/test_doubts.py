"""Nodes lose their power, and some disks damage the last second's records, which no start can notice.

Nothing committed is lost as long as one whole replica comes back within `ABSENT_SECONDS` of the others.
"""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from rivven.cluster.metadata import partition_state
from rivven.cluster.metadata.partition_state import NO_LEADER, PartitionRow
from rivven.cluster.metadata.placement import SettleRows
from rivven.cluster.replication import follower_truncation, post_crash_elections
from rivven.cluster.replication.post_crash_elections import ABSENT_SECONDS
from rivven.log.checkpoint import CHECKPOINT_NAME, ENDS_NAME
from rivven.log.retention import delete_records_before
from tests.seeds import seeds
from tests.simulation.replication.nodes import World, table

SEEDS = seeds(20)
SEEDS_PER_TEST = 10
REPLICAS = ((1, 2, 3), (2, 3, 1), (3, 1, 2))
LAGGING_FILES = (f"/data/{ENDS_NAME}", f"/data/{CHECKPOINT_NAME}")


class Doubting(World):
    async def begin(self, *replicas, **configs):
        await self.topic(*replicas, **configs)
        self.committed = [[] for _ in replicas]
        await self.write()

    async def write(self):
        for index, values in enumerate(self.committed):
            values.append(b"%d" % len(values))
            await self.produce((b"key", values[-1]), index=index)
        await self.whole()

    def segments(self, node):
        copies = filter(None, (self.copy(node, index) for index in range(len(self.committed))))
        return [copy.log.usable().active.data.path for copy in copies]

    async def lose_power(self, nodes, damaged):
        """The last write is acknowledged, and the `damaged` disks keep no trace of it."""
        before = {
            node: {path: self.disks[node].content(path) for path in (*LAGGING_FILES, *self.segments(node))}
            for node in damaged
        }
        await self.write()
        for node in nodes:
            self.kill(node)
        for node, contents in before.items():
            for path, content in contents.items():
                self.disks[node].put(path, content)

    async def settled(self):
        rows = range(len(self.committed))
        await self.until(lambda: all(self.row(index).leader in self.up for index in rows), 2 * ABSENT_SECONDS)
        await self.until(lambda: not any(self.up.keys() & self.row(index).doubted for index in rows))
        await self.whole()

    async def check(self):
        await self.settled()
        for index, values in enumerate(self.committed):
            for node in self.up.keys() & self.row(index).replicas:
                records = await self.read(self.copy(node, index))
                assert [value for _, value in records.values()] == values, "a committed record is lost"


async def random_outages(world):
    chance = world.random
    unclean = chance.choice(("true", "false"))
    await world.begin(
        *REPLICAS, min_insync_replicas=chance.choice((1, 2)), unclean_leader_election_enable=unclean
    )
    for _ in range(3):
        down = chance.sample(world.ids, chance.choice((1, 2, 3, 3)))
        damaged = chance.sample(down, chance.randint(1, min(2, len(down))))
        await world.lose_power(down, damaged)
        # The controller notices each death before the node registers again, or not at all.
        steps = [(world.spawn, node) for node in chance.sample(down, len(down))]
        for node in down:
            if chance.random() < 0.5:
                steps.insert(chance.randint(0, steps.index((world.spawn, node))), (world.fence, node))
        if unclean == "true":  # An unclean election may lose anything, so none must become due.
            steps = [step for step in steps if step[0] == world.spawn]
        world.loss = 0.03
        for step, node in steps:
            step(node)
            world.decide(SettleRows())
            await asyncio.sleep(chance.choice((0.001, 0.05, 1.5)))
        world.loss = 0
        await world.start(*world.ids)
        await world.check()


def simulate(numbers):
    for seed in numbers:
        print(f"seed {seed}")
        Doubting(seed).run(random_outages)


@pytest.mark.medium
@pytest.mark.parametrize("first", SEEDS[::SEEDS_PER_TEST])
@pytest.mark.slow_variants
def test_outages_with_unnoticed_damage_lose_no_committed_record(first):
    simulate(range(first, first + SEEDS_PER_TEST))


def _trusting(row, node, rules, *, clean, restarted=partition_state.after_restart):
    return restarted(row, node, rules, clean=clean or rules.durable)


def _first_leads(row, ends, may_join, rules, compared=partition_state.after_log_comparison):
    return compared(row, [replace(each, last_epoch=0, end=0) for each in ends], may_join, rules)


RULES = {
    "a crashed node is in doubt": (partition_state, "after_restart", _trusting),
    "the longest log leads": (partition_state, "after_log_comparison", _first_leads),
    "late replicas are waited for": (post_crash_elections, "ABSENT_SECONDS", 0),
    "replicas outside the ISR count": (PartitionRow, "election_candidates", property(lambda row: row.synced)),
}


@pytest.mark.parametrize("rule", RULES)
@pytest.mark.slow
def test_outage_simulation_loses_a_committed_record_with_a_safety_rule_disabled(rule, monkeypatch):
    monkeypatch.setattr(*RULES[rule])
    with pytest.raises(AssertionError, match="a committed record is lost"):
        simulate(range(100))


def test_after_an_outage_a_cleanly_stopped_isr_member_is_elected_over_the_crashed_leader():
    async def scenario(world):
        await world.begin((1, 2))
        await world.lose_power([1], damaged=[1])
        await world.stop(2)
        await world.start(1)
        await asyncio.sleep(ABSENT_SECONDS / 2)
        assert world.row().leader == NO_LEADER
        await world.start(2)
        assert world.row().leader == 2
        await world.check()

    Doubting().run(scenario)


def test_after_a_full_outage_two_of_three_replicas_elect_a_leader_although_the_third_never_returns():
    async def scenario(world):
        await world.begin((1, 2, 3))
        await world.lose_power(world.ids, damaged=[1])
        await world.start(1, 2)
        world.fence(3)
        await world.until(lambda: world.row().leader != NO_LEADER, 2 * ABSENT_SECONDS)
        assert world.row().leader == 2
        await world.check()
        await world.write()

    Doubting().run(scenario)


def test_after_a_full_outage_the_only_returning_replica_leads_after_a_wait_and_logs_a_warning(caplog):
    async def scenario(world):
        await world.begin((1, 2))
        await world.lose_power([1, 2], damaged=[])
        await world.start(1)
        world.fence(2)
        await world.until(lambda: world.row().leader == 1, 2 * ABSENT_SECONDS)
        await world.until(lambda: "t-0: after its crash this node leads without a comparison" in caplog.text)

    Doubting().run(scenario)


@pytest.mark.medium
@pytest.mark.parametrize("minimum", [1, 2])
def test_election_after_an_outage_waits_indefinitely_for_a_live_but_unreachable_isr_member(minimum):
    async def scenario(world):
        await world.begin((1, 2), min_insync_replicas=minimum)
        await world.lose_power([1, 2], damaged=[2])
        world.cut = {(1, 2), (2, 1)}
        await world.start(1)
        await world.start(2)
        await asyncio.sleep(3 * ABSENT_SECONDS)
        assert world.row().leader == NO_LEADER
        world.cut = set()
        await world.check()

    Doubting().run(scenario)


def test_election_after_an_outage_does_not_wait_for_a_member_whose_replica_is_offline():
    async def scenario(world):
        await world.begin((1, 2))
        segment = world.segments(1)[0]
        world.kill(1, power=False)
        world.kill(2, power=False)
        world.disks[1].put(segment, b"")
        await world.start(1, 2)
        await world.until(lambda: world.row().leader == 2, ABSENT_SECONDS / 2)
        await world.check()

    Doubting().run(scenario)


def test_after_an_outage_a_longer_replica_that_missed_a_record_deletion_is_not_elected():
    async def scenario(world):
        await world.begin((1, 2, 3))
        await world.write()
        world.cut = {(2, 1), (3, 1)}
        world.up[1].handlers = {}
        await asyncio.sleep(1)
        world.append(world.copy(1), (b"key", b"never committed"))
        await world.copy(1).log.writer.flush()
        for node in world.ids:
            world.kill(node)
        world.cut = set()
        await world.start(2, 3)
        world.fence(1)
        await world.until(
            lambda: world.row().leader == 2 and world.row().synced == (2, 3), 2 * ABSENT_SECONDS
        )
        await world.whole()
        await delete_records_before(world.copy(2).log, 2)
        await world.whole()
        await asyncio.sleep(1)
        for node in (2, 3):
            world.kill(node)
        await world.start(2, 3)
        await world.start(1)
        await world.settled()
        assert not await world.read(world.copy(world.row().leader))

    Doubting().run(scenario)


def test_crashed_isr_member_that_must_be_copied_anew_is_not_elected_with_a_part_of_the_log(monkeypatch):
    async def scenario(world):
        await world.topic((1, 2), cleanup_policy="compact", min_insync_replicas=2)
        await world.produce((b"kept", b"1"), (b"deleted", b"2"))
        await world.whole()
        files = (*LAGGING_FILES, world.copy(2).log.usable().active.data.path)
        before = {path: world.disks[2].content(path) for path in files}
        await world.produce((b"deleted", None))
        await world.whole()
        world.kill(2)
        for path, content in before.items():
            world.disks[2].put(path, content)
        for _ in range(2):
            await world.compact(world.copy(1).log)

        # The leader orders a new copy, because it has dropped the tombstone, and dies before it sends one.
        async def restart_and_lose_the_leader(*arguments, restart=follower_truncation.restart):
            await restart(*arguments)
            monkeypatch.undo()
            world.kill(1)

        monkeypatch.setattr(follower_truncation, "restart", restart_and_lose_the_leader)
        await world.start(2)
        await world.until(lambda: 1 not in world.up)
        world.fence(1)
        await asyncio.sleep(3 * ABSENT_SECONDS)
        assert world.row().leader == NO_LEADER

        await world.start(1)
        await world.whole()
        assert world.row().synced == (1, 2)
        for node in (1, 2):
            assert table(await world.read(world.copy(node))) == {b"kept": b"1"}

    Doubting().run(scenario)


def test_crashed_isr_member_with_a_full_disk_is_electable_again_once_it_has_caught_up():
    async def scenario(world):
        await world.begin((1, 2))
        world.kill(2)
        world.spawn(2)
        world.up[2].directory.context.accepting = False
        await world.until(lambda: world.up[2].epoch)
        await world.check()
        assert not world.up[2].directory.accepting

    Doubting().run(scenario)


def test_offline_last_isr_member_is_reported_with_the_node_that_has_an_intact_replica(caplog):
    async def scenario(world):
        await world.begin((1, 2, 3))
        segments = {node: world.segments(node)[0] for node in (1, 2)}
        for node in world.ids:
            world.kill(node, power=False)
        for node, segment in segments.items():
            world.disks[node].put(segment, b"")
        world.fence(3)
        await world.start(1)
        await world.until(lambda: 1 in world.row().failed)
        await world.start(2)
        await world.until(
            lambda: "The replicas on node 3 are outside the ISR, but may have more" in caplog.text
        )
        await world.start(3)
        await world.elect_uncleanly()
        await world.check()

    Doubting().run(scenario)
