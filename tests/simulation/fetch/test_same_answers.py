"""Fetch and its reference get the same seeded histories, and must answer alike and at the same moments.

Both read the same partitions. They must also report the same decisions about rights to the audit trail. Odd
seeds run on a node of a cluster, whose roles the history assigns as `Replication.review` does.
"""

import asyncio
from collections import Counter
from dataclasses import replace
from itertools import groupby
from random import Random
from types import SimpleNamespace

import pytest

from rivven.api.fetch import MAX_WAIT_MS
from rivven.api.fetch_sessions import WantedPartition
from rivven.api.name_authorization import Names
from rivven.cluster.replication.replica import Replica
from rivven.core.time_slices import Scheduler
from rivven.errors import ErrorCode as E
from rivven.features.data_rules import enforcer, topic_rules
from rivven.protocol import messages as m
from rivven.protocol.api import APIS, ApiKey
from rivven.protocol.codec import parse_response, write_response
from rivven.records.batch import iterate_batches
from rivven.rights.request_access import Access
from tests.seeds import seeds
from tests.simulation.fetch.reference import Reference
from tests.simulation.fetch.world import World
from tests.unit.api.requests import context
from tests.unit.rights.chains import new_chain

SEEDS = seeds(2)
STEPS = 250
Asked = m.FetchRequest.FetchPartition


EVENTS = {
    World.append: 24,
    World.replicate: 3,
    World.end_transaction: 4,
    World.move_start: 5,
    World.change_role: 6,
    World.change_lease: 1,
    World.change_right: 3,
    World.change_masks: 2,
    World.delete: 1,
    World.restore: 3,
    World.create: 3,
    World.fail: 1,
}


class Consumer:
    """Sends each request to both. It mostly follows the answers, and drops partitions that have errors."""

    def __init__(self, world, in_session):
        self.world, self.random, self.in_session = world, world.random, in_session
        self.version = self.random.choice((10, 12, APIS[ApiKey.FETCH].max))
        self.rack = self.random.choice(("", "here", "here", "there")) if self.version > 10 else ""
        self.reference, self.connection = Reference(world.handles, world.topology), context().session
        self.positions, self.sent, self.session_id, self.epoch, self.isolation = {}, {}, 0, 0, 0
        self.pending, self.decisions = [], (Counter(), Counter())

    def join(self, partition):
        random, end = self.random, partition.high_watermark
        offset = random.choice((end, end, end, partition.log_start_offset, random.randint(0, end + 1)))
        epochs = [-1] * 4 + [partition.leader_epoch] * 4 + [random.randint(0, 3)]
        asked = Asked(
            partition=partition.index, fetch_offset=offset, current_leader_epoch=random.choice(epochs)
        )
        asked.last_fetched_epoch = random.choice(epochs) if self.version >= 12 else -1
        asked.partition_max_bytes = random.choice((1, 400, 1 << 20, 1 << 20))
        self.positions[self.key(partition), partition.index] = asked

    def key(self, topic):
        return topic.topic_id if self.version >= 13 else getattr(topic, "topic_name", None) or topic.topic

    def named(self, key):
        return {"topic_id" if self.version >= 13 else "topic": key}

    def request(self):
        random = self.random
        for _ in range(random.choice((0, 0, 0, 1, 2)) if len(self.positions) > 5 else 12):
            for partition in self.world.some():
                self.join(partition)
        if self.positions and random.random() < 0.1:
            del self.positions[random.choice(list(self.positions))]
        if random.random() < 0.03:
            self.isolation ^= 1
        if not (self.in_session and self.session_id) or random.random() < 0.02:
            self.epoch, self.sent = 0 if self.in_session else -1, {}
        listed = [
            (key, asked) for (key, at), asked in self.positions.items() if self.sent.get((key, at)) != asked
        ]
        if random.random() < 0.3:
            listed += random.sample(listed, min(len(listed), random.randrange(2)))
            random.shuffle(listed)
        gone, self.sent = [place for place in self.sent if place not in self.positions], dict(self.positions)
        return m.FetchRequest(
            session_id=self.session_id,
            session_epoch=self.epoch,
            isolation_level=self.isolation,
            rack_id=self.rack,
            max_wait_ms=random.choice((0, MAX_WAIT_MS)),
            min_bytes=random.choice((0, 1, 1, 1, 1, 600)),
            max_bytes=random.choice((1, 700, 1 << 20, 1 << 20)),
            topics=[
                m.FetchRequest.FetchTopic(partitions=[asked for _, asked in run], **self.named(key))
                for key, run in groupby(listed, key=lambda each: each[0])
            ],
            forgotten_topics_data=[
                m.FetchRequest.ForgottenTopic(partitions=[at], **self.named(key)) for key, at in gone
            ],
        )

    def send(self):
        request, world = self.request(), self.world

        async def serve(fetch, decisions, slice_s):
            Scheduler(slice_s).begin()
            observer = SimpleNamespace(
                decided=lambda _, action, how: decisions.update([(action, how.allowed)])
            )
            access = Access(self.connection.subject, new_chain({"world": world}, observer=observer))
            names = Names(access, lambda: world.plane.image, self.version)
            return await fetch(
                replace(context(self.version), session=self.connection, access=access, names=names), request
            )

        fetches = self.reference.fetch, world.handler.fetch
        self.pending = [
            asyncio.ensure_future(serve(*each, 1e9)) for each in zip(fetches, self.decisions, strict=True)
        ]

    def compare(self, seen):
        old, new = self.pending
        assert old.done() == new.done(), "only one of them has answered"
        if not old.done():
            seen["parked"] += 1
            return
        (entries, endpoints), response, self.pending = old.result(), new.result(), []
        assert response.error_code == 0
        expected = m.FetchResponse(node_endpoints=endpoints)
        expected.responses = [
            expected.FetchableTopicResponse(partitions=[entry], **self.named(key)) for key, entry in entries
        ]
        told = self.on_the_wire(response)
        assert told == self.on_the_wire(expected), "the answers differ"
        assert self.decisions[0] == self.decisions[1]
        assert bool(response.session_id) == bool(self.reference.session)
        self.session_id, self.epoch = response.session_id, self.epoch + 1
        for key, entry in told[0]:
            place = key, entry.partition_index
            seen[
                E(entry.error_code).name if entry.error_code else "records" if entry.records else "offsets"
            ] += 1
            if entry.error_code or entry.diverging_epoch or entry.preferred_read_replica >= 0:
                if self.random.random() < 0.7:
                    self.positions.pop(place, None)
            elif entry.records and place in self.positions and self.random.random() < 0.9:
                fields = {
                    field.name: getattr(self.positions[place], field.name) for field in Asked.__fields__
                }
                end = max(header.last_offset + 1 for _, header in iterate_batches(entry.records))
                self.positions[place] = Asked(**fields | {"fetch_offset": end})

    def on_the_wire(self, response):
        read = parse_response(
            ApiKey.FETCH, self.version, write_response(ApiKey.FETCH, self.version, response)
        )
        entries = [(self.key(topic), entry) for topic in read.responses for entry in topic.partitions]
        return entries, read.node_endpoints


@pytest.fixture
async def timers(monkeypatch):
    """The timers of parked fetches, which only the history fires."""
    loop, parked = asyncio.get_running_loop(), {}

    def call_later(delay, callback, *more, real=loop.call_later, **options):
        if delay != MAX_WAIT_MS / 1000:
            return real(delay, callback, *more, **options)
        parked[callback] = None
        return SimpleNamespace(cancel=lambda: parked.pop(callback))

    monkeypatch.setattr(loop, "call_later", call_later)
    monkeypatch.setattr(enforcer, "LOOP_SECONDS_MAX", 1e9)
    monkeypatch.setattr(topic_rules, "READ_SECONDS_MAX", 1e9)
    monkeypatch.setattr("rivven.api.fetch.REMEMBERED_FROM", 4)
    return parked


async def run_history(seed, timers):
    random, seen = Random(seed), Counter()
    world = World(random, clustered=seed % 2)
    consumers = [Consumer(world, in_session) for in_session in (True, True, False)]
    await world.create()
    try:
        for _ in range(STEPS):
            idle, roll = [each for each in consumers if not each.pending], random.random()
            if idle and roll < 0.6:
                random.choice(idle).send()
            elif roll > 0.93:
                for time_out in list(timers):
                    time_out()
            else:
                await random.choices(list(EVENTS), EVENTS.values())[0](world)
            await world.plane.settle()
            while sum(not task.done() for each in consumers for task in each.pending) > len(timers):
                await world.plane.settle()
            for consumer in consumers:
                if consumer.pending:
                    consumer.compare(seen)
    finally:
        tasks = [task for consumer in consumers for task in consumer.pending]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        world.enforcer.reports.flush()
    for consumer in consumers:
        ending = m.FetchRequest(session_id=consumer.session_id, session_epoch=-1)
        await world.handler.fetch(replace(context(12), session=consumer.connection), ending)
    assert not any(partition._fetch_waiters for partition in world.plane.replicas)
    return seen


@pytest.mark.medium
@pytest.mark.parametrize("seed", SEEDS)
async def test_fetch_answers_match_the_reference_implementation(seed, timers):
    seen = await run_history(seed, timers)
    assert seen["records"] and seen["offsets"], seen


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "change"),
    [
        (World, "append"),
        (World, "move_start"),
        (Replica, "adopt_partition_state"),
        (Replica, "stop_serving"),
    ],
)
async def test_fetch_simulation_detects_a_change_that_wakes_no_session(owner, change, timers, monkeypatch):
    real, wake, deaf = getattr(owner, change), WantedPartition.wake, []

    def unheard(*arguments):
        deaf.append(True)
        real(*arguments)
        deaf.clear()

    async def unheard_event(world):
        deaf.append(True)
        await real(world)
        await world.plane.settle()
        deaf.clear()

    monkeypatch.setattr(WantedPartition, "wake", lambda *arguments: deaf or wake(*arguments))
    if owner is World:
        monkeypatch.setitem(EVENTS, unheard_event, EVENTS[real])
    else:
        monkeypatch.setattr(owner, change, unheard)
    with pytest.raises(AssertionError, match=r"the answers differ|only one of them has answered"):
        for seed in range(1, 40, 2):
            await run_history(seed, timers)
