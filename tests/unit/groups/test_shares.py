"""Whatever one principal brings to the group machines, it gets most of a pool and another finds room."""

import gc
import itertools
import tracemalloc
from uuid import UUID

import pytest
from msgspec.structs import replace

from rivven.cluster.metadata.topics import PartitionsAdded, TopicCreated
from rivven.errors import ErrorCode as E
from rivven.groups import commands as c
from rivven.groups.consumer.assignors import run_to_completion
from rivven.groups.consumer.target_assignment import PlanTargets
from rivven.groups.groups import GroupMachine
from rivven.groups.memory_charges import Pool
from rivven.groups.settings import GroupSettings
from rivven.groups.share.commands import Beat, SetWindows
from rivven.groups.share.delivery import Window
from rivven.groups.streams.commands import StreamsHeartbeat, TaskOffsets
from rivven.groups.streams.topology import InternalTopic, StreamsTopology, Subtopology
from rivven.machine.state_machine import Wake
from rivven.records.control import Marker
from rivven.shards.transactional_records import ProducerEpoch, TransactionEnded
from tests.simulation.groups.consumer_world import new_image
from tests.unit.moments import at

BOUND = 400_000
WIDE = UUID(int=2)
FULL = {E.GROUP_MAX_SIZE_REACHED, E.INVALID_COMMIT_OFFSET_SIZE}


class Node:
    """Two shards, each with a deciding and a committed machine. Every method returns an error code."""

    def __init__(self, bound=BOUND):
        self.image, self.now, self.logs, self.numbers = new_image(), 1, ([], []), itertools.count()
        self.image.apply(TopicCreated("t", UUID(int=1), 1, {}, False))
        self.image.apply(TopicCreated("wide", WIDE, 100, {}, False))
        self.restart(bound)

    def restart(self, bound=BOUND):
        bounds = {f"{pool}_bytes_max": bound for pool in ("members", "offsets", "pending")}
        settings = GroupSettings(initial_delay_ms=0, **bounds)
        machines = [GroupMachine(settings, lambda: self.image, lambda: self.deciding) for _ in range(4)]
        self.deciding, self.committed = machines[:2], machines[2:]
        for index, machine in enumerate(machines):
            for record in self.logs[index % 2]:
                machine.apply(machine.decode(record))
        self.wait(0)

    def wait(self, ms):
        self.now += ms
        for shard in (0, 1):
            while (self.decide(shard, Wake(), None).wake_at or float("inf")) <= self.now:
                pass

    def decide(self, shard, command, ticket):
        machine = self.deciding[shard]
        outcome = machine.decide(command, ticket, at(self.now))
        for event in outcome.events + outcome.volatile:
            machine.apply(event)
        for event in outcome.events:
            self.committed[shard].apply(event)
            if self.logs:
                self.logs[shard].append(machine.encode(event))
        return outcome

    def submit(self, group, command):
        ticket = next(self.numbers)
        return dict(self.decide(sum(group.encode()) % 2, command, ticket).replies).get(ticket)

    def ask(self, user, command):
        group, resolved, assigned = command.group_id, None, False
        while True:
            reply = self.reply = self.submit(
                group, c.MemberRequest(command, 0, resolved, assigned, principal=user)
            )
            if isinstance(reply, c.Subscription):
                resolved = c.Resolved(0, reply, reply.names)
            elif isinstance(reply, c.Unassigned):
                plan = self.submit(group, PlanTargets(group))
                for part in run_to_completion(plan.steps()) if plan else ():
                    self.submit(group, part)
                command, assigned = reply.command, True
            else:
                return reply if isinstance(reply, E) else getattr(reply, "error", 0)

    def classic(self, user, group, data=b"", **fields):
        join = c.JoinGroup(
            group, "", str(next(self.numbers)), "c", "", 9_000, 9_000, "consumer", (("range", data),)
        )
        return self.ask(user, replace(join, **{"require_member_id": False} | fields))

    def pending_id(self, user):
        error = self.classic(user, user, require_member_id=True)
        return 0 if error == E.MEMBER_ID_REQUIRED else error

    def stable(self, user, group, assignment=b""):
        if error := self.classic(user, group):
            return error
        member = self.reply.member_id
        return self.ask(user, c.SyncGroup(group, 1, member, assignments=((member, assignment),)))

    def consumer(self, user, group, kind=c.ConsumerHeartbeat, **fields):
        usual = {"client_id": "", "client_host": "", "names": frozenset("t"), "owned": {}}
        member = f"m{next(self.numbers)}"
        return self.ask(user, kind(group, member, 0, rebalance_timeout_ms=1, **usual | fields))

    def streams(self, user, group, configs=(), **fields):
        topology = StreamsTopology(
            0, {"0": Subtopology(("t",), changelogs=(InternalTopic("log", configs=configs),))}
        )
        return self.consumer(user, group, StreamsHeartbeat, topology=topology, process_id="p", **fields)

    def share(self, user, group, command):
        return getattr(self.submit(group, c.ShareRequest(group, command, principal=user)), "error", 0)

    def commit(self, user, group, partition=0, text="", topic="t", producer=None):
        offsets = (c.OffsetToCommit(topic, partition, 1_000 + self.now, 0, text),)
        return self.submit(group, c.CommitOffsets(group, offsets, producer=producer, principal=user))[0]

    def held(self, user):
        return [sum(each.charges.ledgers[pool].held(user) for each in self.deciding) for pool in Pool]

    def fill(self, take):
        """Returns how often it succeeded."""
        for number in range(BOUND):
            if error := take(self, "greedy", number):
                assert error in FULL
                return number
        raise AssertionError("nothing was refused")


def long(number, size=10_000, letter="x"):
    return str(number).ljust(size, letter)


def names(number):
    return frozenset(f"{number}-{each}" for each in range(100))


KINDS = {
    "classic groups": lambda node, user, n: node.stable(user, f"{user}{n}"),
    "waiting joins": lambda node, user, n: node.classic(user, user),
    "pending ids": lambda node, user, n: node.pending_id(user),
    "classic metadata": lambda node, user, n: node.classic(user, user, long(n).encode()),
    "client ids": lambda node, user, n: node.classic(user, user, client_id=long(n, 2_000, "😀")),
    "assignors": lambda node, user, n: node.classic(
        user, f"{user}{n}", protocols=tuple((x, b"") for x in names(n))
    ),
    "classic assignments": lambda node, user, n: node.stable(user, f"{user}{n}", long(n).encode()),
    "consumer groups": lambda node, user, n: node.consumer(user, f"{user}{n}"),
    "subscriptions": lambda node, user, n: node.consumer(user, user, names=names(n)),
    "patterns": lambda node, user, n: node.consumer(user, user, pattern=long(n, 4_000)),
    "racks": lambda node, user, n: node.consumer(user, user, rack_id=long(n)),
    "assigned partitions": lambda node, user, n: node.consumer(user, f"{user}{n}", names=frozenset({"wide"})),
    "topologies": lambda node, user, n: node.streams(user, f"{user}{n}", tuple((x, x * 2) for x in names(n))),
    "tags": lambda node, user, n: node.streams(user, user, tags=tuple((x, long(n, 50)) for x in names(n))),
    "task offsets": lambda node, user, n: node.streams(
        user, user, offsets=TaskOffsets({(x, 0): 1 for x in names(n)})
    ),
    "share members": lambda node, user, n: node.share(user, user, Beat(f"m{n}", 0, tuple(names(n)))),
    "share groups": lambda node, user, n: node.share(user, f"{user}{n}", Beat("m", 0, ("t",))),
    "share partitions": lambda node, user, n: node.share(
        user, f"{user}{n}", SetWindows({(WIDE, x): Window(n) for x in range(20)})
    ),
    "offsets": lambda node, user, n: node.commit(user, user, n),
    "offsets of topics": lambda node, user, n: node.commit(user, user, topic=f"t{n}"),
    "offsets of groups": lambda node, user, n: node.commit(user, f"{user}{n}"),
    "names of groups": lambda node, user, n: node.commit(user, user + long(n, 5_000)),
    "texts of offsets": lambda node, user, n: node.commit(user, user, n, long(n, 4_000)),
    "pending offsets": lambda node, user, n: node.commit(user, user, producer=ProducerEpoch(n, 0)),
}


@pytest.mark.parametrize("take", KINDS.values(), ids=KINDS)
def test_one_user_cannot_use_up_the_group_coordinators_memory_for_other_users(take):
    node = Node()
    node.fill(take)
    assert 0.8 * BOUND < max(node.held("greedy")) <= 1.125 * BOUND
    assert take(node, "other", 0) == 0
    assert node.held("") == [0, 0, 0]
    node.restart()
    assert node.held("") == [0, 0, 0]
    node.wait(2**40), node.wait(2**40)
    for shard, machine in enumerate(node.deciding):
        for producer in {staged.producer for staged in machine.pending}:
            node.decide(shard, TransactionEnded(producer, Marker(False, 0)), None)
        for group in machine.group_ids():
            assert node.submit(group, c.DeleteGroup(group)) == 0
    for machine in node.deciding + node.committed:
        assert not any(ledger.holdings for ledger in machine.charges.ledgers.values())


@pytest.mark.slow
@pytest.mark.parametrize("take", KINDS.values(), ids=KINDS)
def test_charged_group_memory_covers_the_memory_really_used(take):
    take(Node(), "imports", 0)
    node = Node()
    node.logs = None
    tracemalloc.start()
    try:
        node.fill(take)
        gc.collect()
        used = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert used < 1.25 * sum(node.held("greedy")), (used, node.held("greedy"))


@pytest.mark.parametrize(
    "kind", ["classic groups", "subscriptions", "topologies", "share members", "offsets", "pending offsets"]
)
def test_users_group_coordinator_memory_limit_still_applies_after_a_restart(kind):
    node = Node()
    count = node.fill(KINDS[kind])
    node.restart()
    assert {KINDS[kind](node, "greedy", count + more) for more in range(1, count // 3 + 3)} & FULL
    assert KINDS[kind](node, "other", 0) == 0


@pytest.mark.medium
def test_existing_groups_keep_working_when_their_user_is_far_above_its_coordinator_memory_limit():
    node = Node(10 * BOUND)
    assert node.stable("greedy", "classic") == 0
    (classic,) = node.deciding[sum(b"classic") % 2].stored["classic"].members
    assert node.commit("greedy", "plain") == node.consumer("greedy", "new") == 0
    ((member, now),) = node.deciding[sum(b"new") % 2].consumer_groups["new"].assignments.items()
    (
        node.fill(KINDS["texts of offsets"]),
        node.fill(lambda node, user, n: node.consumer(user, "new", rack_id=long(n))),
    )
    node.restart()
    assert min(node.held("greedy")[:2]) > 8 * BOUND
    assert (
        node.commit("greedy", "plain", 1)
        == node.commit("greedy", "plain", 0, long(0, 100))
        == E.INVALID_COMMIT_OFFSET_SIZE
    )
    assert (
        node.commit("greedy", "plain", 0, "short")
        == node.commit("greedy", "plain", producer=ProducerEpoch(1, 0))
        == 0
    )
    assert node.ask("greedy", c.Heartbeat("classic", 1, classic.member_id)) == 0
    assert node.classic("greedy", "classic", member_id=classic.member_id) == 0
    assert node.ask("greedy", c.SyncGroup("classic", 2, classic.member_id)) == 0
    assert node.ask("greedy", c.ConsumerHeartbeat("new", member, now.epoch, "", "")) == 0
    assert node.ask("greedy", c.ConsumerHeartbeat("new", member, -1, "", "")) == 0
    assert node.commit("other", "a") == node.stable("other", "b") == node.consumer("other", "c") == 0


def test_user_above_its_offset_storage_limit_can_rejoin_its_groups_but_not_create_one():
    node = Node(10 * BOUND)
    assert node.stable("greedy", "classic") == node.consumer("greedy", "new") == 0
    node.fill(KINDS["texts of offsets"])
    node.wait(2**20)
    node.restart()
    assert node.classic("greedy", "classic") == node.consumer("greedy", "new") == 0
    assert node.classic("greedy", "another") == E.GROUP_MAX_SIZE_REACHED


def test_assignments_that_grow_with_a_topic_count_against_the_group_memory_limit():
    node = Node()
    node.fill(KINDS["consumer groups"])
    node.image.apply(PartitionsAdded(UUID(int=1), 200))
    for machine in node.deciding:
        for name, group in machine.consumer_groups.items():
            ((member, now),) = group.assignments.items()
            node.ask("greedy", c.ConsumerHeartbeat(name, member, now.epoch, "", ""))
    assert BOUND < node.held("greedy")[0] <= 1.125 * BOUND
    assert node.stable("other", "g") == 0


def test_user_in_another_users_group_is_charged_for_its_own_members_and_offsets():
    node = Node()
    assert node.commit("host", "g") == node.consumer("host", "h") == 0
    before = node.held("host")
    node.fill(lambda node, user, n: node.commit(user, "g", n + 1))
    node.fill(lambda node, user, n: node.consumer(user, "h", rack_id=long(n)))
    assert all(now <= then for now, then in zip(node.held("host"), before, strict=True))
    assert node.commit("host", "g", topic="wide") == node.consumer("host", "h") == 0


def test_group_state_stored_without_an_owner_is_charged_to_the_first_user_that_uses_it():
    node = Node()
    assert node.commit("", "offsets") == node.consumer("", "g") == 0
    node.restart()
    ((member, now),) = node.deciding[sum(b"g") % 2].consumer_groups["g"].assignments.items()
    assert (
        node.commit("user", "offsets")
        == node.ask("user", c.ConsumerHeartbeat("g", member, now.epoch, "", ""))
        == 0
    )
    assert min(node.held("user")[:2]) > 0 == node.held("")[0]


def test_group_members_are_charged_once_for_a_subscription_that_they_share():
    node, shared = Node(), frozenset(map(str, range(500)))
    assert node.fill(lambda node, user, n: node.consumer(user, "g", names=shared)) > 40


@pytest.mark.parametrize("take", KINDS.values(), ids=KINDS)
def test_groups_of_a_deleted_namespace_are_removed_with_their_members(take):
    node = Node()
    assert [take(node, "ending", number) for number in range(3)] == [0, 0, 0]
    for machine in node.deciding:
        for group in machine.group_ids():
            assert node.submit(group, c.DeleteGroup(group, with_members=True)) == 0
    for _ in range(2):
        for machine in node.deciding + node.committed:
            assert not machine.group_ids()
            assert not any(ledger.holdings for ledger in machine.charges.ledgers.values())
        node.wait(2**40)
        node.restart()
