"""Three nodes with the real coordinators, markers and verification, in simulated time.

Replication is a model: a leader commits its batches late, and its successor keeps any part of the rest. A
replaced leader goes on for a while, but commits nothing. Calls between nodes are lost, or arrive after their
caller has given up. Producers of both protocols commit, abort, vanish and fence each other. The wall
clock of each node drifts and leaps.
"""

import asyncio
import itertools
import random
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
from types import SimpleNamespace
from uuid import NAMESPACE_OID, uuid5

from rivven.cluster.metadata.topic_names import GROUP_TOPIC, TRANSACTION_TOPIC
from rivven.cluster.partition import Partition
from rivven.cluster.peer_interfaces import Call, Unanswered
from rivven.core.tasks import Tasks
from rivven.errors import ErrorCode as E
from rivven.errors import NotLeaderOrFollower, RivvenError
from rivven.groups.commands import CommitOffsets, OffsetToCommit
from rivven.groups.service import GroupCoordinator
from rivven.groups.settings import GroupSettings
from rivven.log.batch_search import ReadResult
from rivven.log.partition_notes import PartitionNotes
from rivven.log.producers import Producers
from rivven.machine.state_machine import JournalRecord
from rivven.records.batch import Record, build_batch, parse_header, patch_offset_and_epoch, read_records
from rivven.records.control import read_marker
from rivven.telemetry import Metrics
from rivven.transactions import stored_records
from rivven.transactions.markers import Markers
from rivven.transactions.service import Transactions
from rivven.transactions.state import NOBODY, AddPartitions, EndTransaction, InitProducer, State
from tests.conformance.transactional import PASSING
from tests.simulation.membership.machines import Loop
from tests.simulation.shard_loads import frequent_indexes
from tests.unit.moments import RestlessClock

WRITTEN = ("a", "b", GROUP_TOPIC)
TOPICS = (*WRITTEN, TRANSACTION_TOPIC)
"""Each has one partition."""
TIMEOUT_MS = 20_000
METRICS = Metrics()


class Broken(AssertionError):
    """A promise of transactions does not hold."""


class Leader(Partition):
    """One leader epoch of a partition. The rules for producers and markers are the real ones."""

    def __init__(self, world, topic, node, epoch, batches):
        log = SimpleNamespace(producers=Producers(999), leader_epoch=epoch, online=True, usable=lambda: log)
        log.offline_reason, log.deleted, log.drop_tail = None, False, lambda: None
        log.notes, log.writer = PartitionNotes(), SimpleNamespace(syncing=False)
        log.acknowledgeable_end = log.log_start_offset = log.log_end_offset = log.written_end = 0
        super().__init__(topic, uuid5(NAMESPACE_OID, topic), 0, log)
        self.world, self.leader, self.batches = world, node, []
        self.load = object()
        """Another one whenever a coordinator has read the log."""
        for batch in batches:
            self.store(batch)
        self.high_watermark = log.written_end

    def store(self, batch):
        header, log = parse_header(batch), self.log
        if header.is_control:
            log.producers.record_marker(header, read_marker(batch, 0, header), header.base_offset, 0, 0)
        elif header.is_transactional:
            log.producers.record(header, header.base_offset, -1, 0)
        self.batches.append(batch)
        log.log_end_offset = log.written_end = header.last_offset + 1

    def append_internal(self, batch, now_ms):
        if not self.leads:
            raise NotLeaderOrFollower
        if not (header := parse_header(batch)).is_control:
            self.log.producers.check(header)
        patch_offset_and_epoch(batch, self.log_end_offset, self.leader_epoch)
        self.store(batch)
        for record in read_records(batch, 0, header) if self.topic_name == TRANSACTION_TOPIC else ():
            if record.key == stored_records.INDEX_KEY:
                continue
            known = stored_records.decode(JournalRecord(record.key, record.value))
            self.world.time_transaction(known, self.load)
        self.world.loop.call_later(self.world.delay(0.01), self.commit, self.log_end_offset)
        return self.log_end_offset - 1

    def check_online(self):
        """A real partition lives on and shows its new epoch to a guard. This one would show the old."""
        if not self.leads:
            raise NotLeaderOrFollower

    def commit(self, end):
        if self.world.leaders[self.topic_name] is self:
            self._advance(self.log, end)

    def resign(self):
        self.leads = False
        if self._commit_waiters:
            self._commit_waiters.fail(NotLeaderOrFollower())

    async def read_from(self, offset, max_bytes):
        self.load = object()
        rest = [batch for batch in self.batches if parse_header(batch).last_offset >= offset]
        return ReadResult(rest, len(rest), offset, self.log_end_offset)


class Node:
    """One process. It stands for the metadata, replicas, links and membership of the real parts."""

    def __init__(self, world, node_id):
        self.world, self.node_id, self.epoch = world, node_id, next(world.numbers)
        self.tasks, self.handlers, self.on_role, self.alive = Tasks(), {}, [], True
        self.image = SimpleNamespace(
            topics={},
            deleted_under=lambda _name: [],
            realms=SimpleNamespace(last_number=0),
        )
        self.static_broker_values = defaultdict(lambda: 10**9)
        clock = self.clock = RestlessClock(lambda: 1000 * world.loop.time(), f"{world.seed} {self.epoch}")
        clock.wander()
        self.groups = GroupCoordinator(1, None, GroupSettings(), clock, self.tasks, bool)
        markers = Markers(self, self, self.groups.submit_to, self, self, clock, METRICS)
        self.transactions = Transactions(self, self, markers, self, clock, self.tasks, METRICS)
        self.transactions.start()
        self.learn()

    def learn(self):
        for name, new in self.world.leaders.items():
            old = self.partitions_of(name)
            if old == [new] or not self.alive:
                continue
            self.image.topics[name] = SimpleNamespace(
                name=name, topic_id=new.topic_id, partitions=1, rows=[new]
            )
            for partition in old:
                partition.resign()
            for partition in old + self.partitions_of(name):
                (self.groups.follow_role if name == GROUP_TOPIC else self.on_role[0])(partition)

    def partitions_of(self, name):
        topic = self.image.topics.get(name)
        return topic.rows if topic and topic.rows[0].leader == self.node_id else []

    def is_mirror(self, _name):
        return False

    async def wait_to_open(self, topic, index):
        """All logs of this world are open."""

    def leader(self, name, _index=0, soft_deleted=False):
        if not self.partitions_of(name):
            raise NotLeaderOrFollower
        return self.partitions_of(name)[0]

    async def next_producer_id(self):
        return next(self.world.numbers)

    async def create_internal_topic(self, *_):
        pass

    ensure = create_internal_topic

    def serve(self, call, handler):
        self.handlers[call] = handler

    async def call(self, node_id, call, request, seconds):
        if not self.alive:
            raise Unanswered
        return (await self.world.call(node_id, lambda node: node.handlers[call](self, request[0]), seconds))[
            0
        ]

    async def write(self, name, producer, topic, value, protocol):
        partition = self.leader(topic)
        await self.transactions.admit(name, producer, partition, add=protocol == 2)
        if topic == GROUP_TOPIC:
            await self.groups.submit(
                CommitOffsets(value, (OffsetToCommit("a", 0, 1, 0, ""),), producer=producer)
            )
            return
        records = [Record(0, 0, None, value.encode())]
        batch = build_batch(
            records, producer_id=producer.id, producer_epoch=producer.epoch, transactional=True
        )
        await partition.wait_committed(partition.append_internal(batch, 0))


@dataclass
class Attempt:
    topics: set = field(default_factory=set)
    commit_asked: bool = False
    committed: bool = False


class World:
    def __init__(self, seed):
        self.seed, self.random, self.numbers = seed, random.Random(seed), itertools.count(1)
        self.attempts, self.stormy, self.tasks = {}, True, Tasks()
        self.began, self.states, self.given_up, self.mistimed = {}, {}, set(), []

    def run(self):
        """Returns the number of acknowledged commits. Raises Broken."""
        with frequent_indexes(self.seed), asyncio.Runner(loop_factory=Loop) as runner:
            self.loop = runner.get_loop()
            runner.run(self.history())
        return sum(attempt.committed for attempt in self.attempts.values())

    def delay(self, chance=0.08):
        slow = self.stormy and self.random.random() < chance
        return self.random.uniform(0, 10 if slow else 0.1)

    async def call(self, node_id, work, seconds):
        node, answer = self.nodes[node_id], self.loop.create_future()

        async def travel():
            await asyncio.sleep(self.delay())
            if node.alive:
                try:
                    result = await work(node)
                except RivvenError as error:
                    result = error
                await asyncio.sleep(self.delay())
                answer.set_result(result)

        task = node.tasks.spawn(travel(), "call")
        await asyncio.wait([task], timeout=seconds)
        if not answer.done():
            raise Unanswered
        if isinstance(answer.result(), RivvenError):
            raise answer.result()
        return answer.result()

    # -- faults ----------------------------------------------------------------------------------------------

    def elect(self, topic):
        old = self.leaders[topic]
        end = self.random.randint(old.high_watermark, old.log_end_offset)
        kept = [batch for batch in old.batches if parse_header(batch).last_offset < end]
        self.leaders[topic] = Leader(self, topic, self.random.randrange(3), old.leader_epoch + 1, kept)
        for node in self.nodes:
            self.loop.call_later(self.delay(0.4), node.learn)

    async def crash(self, node):
        node.alive = False
        for topic in TOPICS:
            if self.leaders[topic].leader == node.node_id:
                self.elect(topic)
        self.nodes[node.node_id] = Node(self, node.node_id)
        await node.transactions.close()
        await node.groups.close()
        await node.tasks.cancel_all()

    # -- producers -------------------------------------------------------------------------------------------

    async def ask(self, topic, work, seconds):
        while True:
            try:
                return await self.call(self.leaders[topic].leader, work, seconds)
            except RivvenError as error:
                if error.code not in {*PASSING, E.REQUEST_TIMED_OUT}:
                    raise
            await asyncio.sleep(0.5)

    async def produce(self, name, protocol):
        async def submit(command):
            # The first protocol cannot tell a late EndTxn from that of the next transaction.
            seconds = 3 if protocol == 2 else None
            return await self.ask(TRANSACTION_TOPIC, lambda node: node.transactions.submit(command), seconds)

        async def write(producer, topic, value):
            if protocol == 1:
                await submit(AddPartitions(name, producer, frozenset({(topic, 0)})))
            await self.ask(topic, lambda node: node.write(name, producer, topic, value, protocol), 1)

        with suppress(RivvenError):
            producer = await submit(InitProducer(name, TIMEOUT_MS, NOBODY))
            for _ in range(self.random.randint(1, 4)):
                value = f"{name}-{next(self.numbers)}"
                attempt = self.attempts[value] = Attempt()
                for topic in self.random.sample(WRITTEN, self.random.randint(1, 3)):
                    await write(producer, topic, value)
                    attempt.topics.add(topic)
                await asyncio.sleep(self.random.choice([0, 0, 0, 1, 2, 3, 4, 25]))
                attempt.commit_asked = self.random.random() < 0.7
                if not attempt.commit_asked:
                    self.given_up.add(producer)
                producer = await submit(EndTransaction(name, producer, attempt.commit_asked, protocol))
                attempt.committed = attempt.commit_asked
                if protocol == 1 and not attempt.committed:
                    # Clients raise their epoch when they abort with requests that were never answered.
                    producer = await submit(InitProducer(name, TIMEOUT_MS, producer))

    async def history(self):
        self.leaders = {name: Leader(self, name, self.random.randrange(3), 0, []) for name in TOPICS}
        self.nodes = [Node(self, node_id) for node_id in range(3)]
        for _ in range(12):
            self.tasks.spawn(
                self.produce(f"id{self.random.randrange(12)}", self.random.choice([1, 1, 2])), "producer"
            )
            await asyncio.sleep(self.random.uniform(0, 5))
            for node in self.nodes:
                node.clock.wander(0.5)
            if (luck := self.random.random()) < 0.15:
                await self.crash(self.random.choice(self.nodes))
            elif luck < 0.7:
                self.elect(self.random.choice([*TOPICS, TRANSACTION_TOPIC, TRANSACTION_TOPIC]))
        self.stormy = False
        await asyncio.sleep(120)
        self.check()

    # -- promises --------------------------------------------------------------------------------------------

    def time_transaction(self, known, load):
        """No timeout comes early. None comes late either, unless a coordinator has loaded it since."""
        key = known.transactional_id, known.started_ms
        before = self.states.get((known.transactional_id, load), State.ONGOING)
        self.states[known.transactional_id, load] = known.state
        if known.state is State.ONGOING:
            # Dates stand still after a clock has leapt back, so two transactions may have one key.
            if key not in self.began or before is not State.ONGOING:
                self.began[key] = self.loop.time(), known.producer, load
        elif known.ending and key in self.began:
            began, producer, first_load = self.began[key]
            age_ms = 1000 * (self.loop.time() - began)
            timed_out = not known.commits and known.former == producer and producer not in self.given_up
            if (timed_out and age_ms < TIMEOUT_MS - 5) or (load is first_load and age_ms > TIMEOUT_MS + 5):
                self.mistimed.append(f"{known.transactional_id} has ended after {age_ms:.0f} ms")

    def visible(self, topic):
        leader = self.leaders[topic]
        if any(entry.in_transaction for _, entry in leader.log.producers):
            raise Broken(f"seed {self.seed}: a transaction hangs in {topic}")
        if topic == GROUP_TOPIC:
            return set(filter(self.nodes[leader.leader].groups.committed_offsets, self.attempts))
        values, waiting = set(), defaultdict(set)
        for batch in leader.batches:
            header = parse_header(batch)
            if not header.is_control:
                waiting[header.producer_id].update(
                    record.value.decode() for record in read_records(batch, 0, header)
                )
            elif (ended := waiting.pop(header.producer_id, None)) and read_marker(batch, 0, header).commit:
                values |= ended
        return values

    def check(self):
        visible = {topic: self.visible(topic) for topic in WRITTEN}
        for value, attempt in self.attempts.items():
            found = {topic for topic in WRITTEN if value in visible[topic]}
            whole = attempt.commit_asked and found == attempt.topics
            if not whole and (found or attempt.committed):
                raise Broken(f"seed {self.seed}: {value} is visible in {found}, but was {attempt}")
        if self.mistimed:
            raise Broken(f"seed {self.seed}: {self.mistimed}")
        if self.tasks:
            raise Broken(f"seed {self.seed}: a producer still waits")


class Scripted(World):
    """Histories that chance seldom finds. Node 0 coordinates, and node 1 leads the partition."""

    def __init__(self, script):
        super().__init__(0)
        self.script, self.stormy = script, False

    async def history(self):
        self.leaders = {name: Leader(self, name, int(name == "a"), 0, []) for name in TOPICS}
        self.nodes = [Node(self, node_id) for node_id in range(3)]
        self.producer = await self.submit(InitProducer("x", TIMEOUT_MS))
        await self.begin("first")
        self.attempts["first"] = Attempt({"a"}, commit_asked=True, committed=True)
        await self.script(self)
        await asyncio.sleep(120)
        self.check()

    async def submit(self, command):
        return await self.ask(TRANSACTION_TOPIC, lambda node: node.transactions.submit(command), None)

    async def begin(self, value):
        self.attempts[value] = Attempt({"a"})
        await self.submit(AddPartitions("x", self.producer, frozenset({("a", 0)})))
        await self.nodes[1].write("x", self.producer, "a", value, 1)

    def move(self, topic, node_id, informed):
        old = self.leaders[topic]
        self.leaders[topic] = Leader(self, topic, node_id, old.leader_epoch + 1, old.batches)
        for node in informed:
            node.learn()

    async def late_marker(self, leader_moves=False):
        handlers, held = self.nodes[1].handlers, []
        serve = handlers[Call.MARKERS]

        def hold(*call):
            held.extend(call)
            handlers[Call.MARKERS] = serve
            if leader_moves:
                self.move("a", 2, self.nodes)
            raise Unanswered

        handlers[Call.MARKERS] = hold
        await self.submit(EndTransaction("x", self.producer, True))
        if leader_moves:
            self.move("a", 1, self.nodes)
        await self.begin("never committed")
        with suppress(RivvenError):
            await serve(*held)

    async def verdict_of_a_replaced_coordinator(self):
        self.move(TRANSACTION_TOPIC, 2, self.nodes[2:])
        await self.submit(EndTransaction("x", self.producer, True))
        with suppress(RivvenError):
            await self.nodes[1].write("x", self.producer, "a", "first", 1)
