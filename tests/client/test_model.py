"""Random programs that copy a topic in transactions, while everything that can go wrong does.

Workers of one group send, consume, commit, abort, are cancelled at any `await` and replaced, and the broker
is paused and killed. In the end every input has exactly one committed output, and no failure was untyped.
A program names each new consumer in an empty block first, as docs/reference/python-client.md advises.
The seed fixes each program's choices, but not how threads interleave.
"""

from __future__ import annotations

import asyncio
import random
import signal
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import confluent_kafka
import pytest

from rivven_client import Consumer, OutcomeUnknown, Producer, Refused, Unavailable, sync
from rivven_client.producer import transactions
from tests.seeds import seeds
from tests.shipped.broker import ShippedBroker
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

SEEDS = seeds(1)

PARTITIONS, WORKERS = 3, 2
TROUBLES = ("pause", "kill", "join", "pause a commit", "kill a commit", "join")
TOO_LARGE = bytes(1_100_000)
EXPECTED = (Unavailable, OutcomeUnknown)


class Mishap(Exception):
    """The program's own reason to abort."""


class World:
    """The topics of one run, and what has happened in it."""

    def __init__(self, broker, name, seed):
        self.broker, self.name, self.seed = broker, name, seed
        self.source, self.sink = f"{name}-in", f"{name}-out"
        self.login = {"servers": broker.connection("plaintext").bootstrap, "tls": False}
        self.calm, self.done = threading.Event(), threading.Event()
        self.ambush, self.sprung = threading.Semaphore(0), threading.Event()
        self.inputs, self.outputs, self.seen = [], Counter(), Counter()
        with sync.Admin(**self.login) as admin:
            admin.create_topic(self.source, partitions=PARTITIONS)
            admin.create_topic(self.sink, partitions=2)

    def consuming(self):
        assignors = [{}, {"partition.assignment.strategy": "cooperative-sticky"}]
        settings = {"heartbeat.interval.ms": 100, "session.timeout.ms": 6000} | assignors[self.seed // 2 % 2]
        if self.seed % 2:
            settings = {"group.protocol": "consumer"}
        return {"group": self.name, "commit": "manual", "settings": settings | {"fetch.wait.max.ms": 50}}

    def plan(self, choices):
        """What one block does: how many records it reads before and inside, and what goes wrong."""
        faults = [None] * 6 + ["abort", "early abort", "too large", "no partition", "no value", "cancel"]
        fault = None if self.calm.is_set() else choices.choice([*faults, "cancel"])
        return choices.randrange(1, 4), choices.choice([0, 0, 2]), fault, choices.random() < 0.3

    def feed(self):
        with sync.Producer(unreachable_after_s=120, **self.login) as producer:
            while not self.calm.wait(0.03):
                self.inputs.append(value := str(len(self.inputs)).encode())
                producer.send(self.source, value, partition=len(self.inputs) % PARTITIONS)

    def before_commit(self):
        if self.ambush.acquire(blocking=False):
            self.broker.signal(signal.SIGSTOP)
            self.sprung.set()

    def trouble(self, what, choices):
        if what.endswith("a commit"):  # By chance few faults would meet one.
            self.sprung.clear()
            self.ambush.release()
            assert self.sprung.wait(60), f"seed {self.seed}: nobody commits any more"
            time.sleep(1.5)
        if what.startswith("pause"):
            self.broker.signal(signal.SIGSTOP)
            time.sleep(choices.uniform(0.1, 1.5))
            self.broker.signal(signal.SIGCONT)
        elif what.startswith("kill"):
            self.broker.kill()
            self.broker.start()
        else:
            with suppress(*EXPECTED), sync.Consumer(self.source, **self.consuming(), **self.login) as guest:
                next(guest)

    def copied(self, reader):
        self.outputs.update(message.value() for message in reader.consume(1000, 0.1) if not message.error())
        return set(self.inputs) <= self.outputs.keys()


def spoil(producer, world, fault):
    """A send that fails, of which the program takes no notice."""
    with suppress(Refused):
        if fault == "too large":
            producer.send(world.sink, TOO_LARGE)
        elif fault == "no partition":
            producer.send(world.sink, b"lost", partition=7)
        elif fault == "no value":
            producer.send(world.sink, 7)
    if fault == "abort":
        raise Mishap


def note(world, failure, fault):
    """Only a block with a bad send may be refused: no producer here is ever fenced."""
    if isinstance(failure, Refused) and fault not in ("too large", "no partition", "no value"):
        raise failure
    world.seen[type(failure).__name__] += 1


class AsyncProgram:
    def __init__(self, world, choices, name):
        self.world, self.choices, self.name = world, choices, name
        self.consumer = None

    def run(self):
        asyncio.run(self.main())

    def stop(self):
        """Its reads have time limits, so it notices by itself."""

    async def main(self):
        world = self.world
        async with Producer(transactional_id=self.name, **world.login) as producer:
            while not world.done.is_set():
                with suppress(*EXPECTED):
                    async with Consumer(world.source, **world.consuming(), **world.login) as self.consumer:
                        async with producer.transaction() as transaction:
                            transaction.consumed(self.consumer)
                        while not world.done.is_set() and (
                            world.calm.is_set() or self.choices.random() > 0.02
                        ):
                            await self.round(producer)

    async def read(self, count):
        records = []
        with suppress(TimeoutError):
            while len(records) < count:
                async with asyncio.timeout(self.choices.uniform(0, 0.05 if records else 0.3)):
                    records.append(await anext(self.consumer))
        return records

    async def round(self, producer):
        before, inside, fault, late = self.world.plan(self.choices)
        if not (records := await self.read(before)):
            return
        limit_s = 10 ** self.choices.uniform(-4, -1) if fault == "cancel" else None
        try:
            async with asyncio.timeout(limit_s), producer.transaction() as transaction:
                if not late:
                    transaction.consumed(self.consumer)
                if fault == "early abort":
                    raise Mishap
                for record in records + await self.read(inside):
                    sent = producer.send(self.world.sink, record.value)
                    if self.choices.random() < 0.3:
                        await sent
                spoil(producer, self.world, fault)
                transaction.consumed(self.consumer)
        except (Mishap, TimeoutError, Refused, *EXPECTED) as failure:
            note(self.world, failure, fault)
        else:
            assert fault in (None, "cancel"), f"{fault} was committed"


class SyncProgram:
    """A thread cannot be cancelled, so Ctrl-C comes from the program's own code."""

    def __init__(self, world, choices, name):
        self.world, self.choices, self.name = world, choices, name
        self.consumer = None

    def stop(self):
        """Ends a wait for records, which has no time limit. `close` belongs to the consumer's own thread."""
        if self.consumer is not None:
            self.consumer._reading.closed = True

    def run(self):
        world = self.world
        with sync.Producer(transactional_id=self.name, **world.login) as producer:
            while not world.done.is_set():
                consumer = self.consumer = sync.Consumer(world.source, **world.consuming(), **world.login)
                with suppress(StopIteration, *EXPECTED), consumer:
                    with producer.transaction() as transaction:
                        transaction.consumed(consumer)
                    while not world.done.is_set() and (world.calm.is_set() or self.choices.random() > 0.02):
                        self.round(producer)

    def round(self, producer):
        before, inside, fault, late = self.world.plan(self.choices)
        records = next(self.consumer.batches(before))
        try:
            with producer.transaction() as transaction:
                if not late:
                    transaction.consumed(self.consumer)
                if fault == "early abort":
                    raise Mishap
                if inside and any(self.consumer.lag().values()) and not self.world.calm.is_set():
                    records += self.more()
                for record in records:
                    producer.send(self.world.sink, record.value)
                spoil(producer, self.world, fault)
                if fault == "cancel":
                    raise KeyboardInterrupt
                transaction.consumed(self.consumer)
        except (Mishap, KeyboardInterrupt, Refused, *EXPECTED) as failure:
            note(self.world, failure, fault)
        else:
            assert fault is None, f"{fault} was committed"

    def more(self):
        """A poll inside the block, which may bring a rebalance, and the record that is there after it."""
        reading = self.consumer._reading
        reading.fetch(0.1)
        return reading.buffer.take_batch(1) or []


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {
        "group.consumer.heartbeat.interval.ms": 500,
        "group.consumer.session.timeout.ms": 6000,
        "group.consumer.min.session.timeout.ms": 6000,
    }
    with ShippedBroker(
        tmp_path_factory.mktemp("model"), protocols=("plaintext",), settings=settings
    ) as running:
        yield running


@pytest.mark.timeout(300)
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("program", [SyncProgram, AsyncProgram])
@pytest.mark.nightly_variants
def test_transactional_copy_under_random_faults_commits_one_output_per_input(
    broker, program, seed, monkeypatch
):
    print(f"seed {seed}")
    monkeypatch.setattr(transactions, "TRANSACTION_S_MAX", 0.5)  # So that a pause outlasts a commit.
    world, choices = World(broker, f"{program.__name__}-{seed}", seed), random.Random(seed)
    commit = transactions.ProducerTransactions.commit
    monkeypatch.setattr(
        transactions.ProducerTransactions, "commit", lambda own: (world.before_commit(), commit(own))
    )
    names = [f"{world.name}-{number}" for number in range(WORKERS)]
    programs = [program(world, random.Random(name), name) for name in names]
    reader = confluent_kafka.Consumer({"bootstrap.servers": world.login["servers"], "group.id": "reader"})
    with ThreadPoolExecutor(WORKERS + 1) as threads:
        feeding, running = threads.submit(world.feed), [threads.submit(each.run) for each in programs]
        try:
            for what in choices.sample(TROUBLES, len(TROUBLES)):
                time.sleep(choices.uniform(0.1, 0.7))
                world.trouble(what, choices)
            until(lambda: world.seen.total() > 10 or any(each.done() for each in running))
            world.calm.set()
            feeding.result()
            reader.assign([confluent_kafka.TopicPartition(world.sink, number, 0) for number in (0, 1)])
            until(
                lambda: world.copied(reader) or any(each.done() for each in running),
                90,
                lambda: (
                    f"seed {seed}: no output of {set(world.inputs) - world.outputs.keys()} "
                    f"of {len(world.inputs)}; {[vars(each.consumer.input) for each in programs]}"
                ),
            )
        finally:
            world.calm.set()
            world.done.set()
            until(lambda: [each.stop() for each in programs] and all(each.done() for each in running), 90)
            reader.close()
            for each in running:
                each.result()
    print(f"{len(world.inputs)} inputs, failures: {dict(world.seen)}")
    assert committed(world.login["servers"], world.sink) == Counter(world.inputs), f"seed {seed}"


def committed(servers, topic):
    """What a client that is not ours reads, once nobody writes any more."""
    settings = {"bootstrap.servers": servers, "group.id": "reader", "enable.partition.eof": True}
    reader, found, ends = confluent_kafka.Consumer(settings), Counter(), set()
    reader.assign([confluent_kafka.TopicPartition(topic, number, 0) for number in (0, 1)])
    while len(ends) < 2:
        message = reader.poll(60)
        if message.error():
            ends.add(message.partition())
        else:
            found[message.value()] += 1
    reader.close()
    return found
