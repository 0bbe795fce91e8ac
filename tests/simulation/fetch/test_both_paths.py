"""Two brokers get the same seeded history and the same frames. One has its fast paths, and the other has not.

They must give the same bytes as answers, audit the same decisions, and count and throttle alike. The history
changes rights, masks, leaders, quotas and topics, and truncates logs at both ends, also while a fetch waits.
Odd seeds run on a node of a cluster. `rivven_request_paths_total` must show that the fast path was taken.

A fetch on the fast path has no effect until it is answered or given up, and then behaves as if it had just
arrived. So the general broker gets the frame at that moment (`History.catch_up`).

To extend it
------------
- A new kind of change is a method of `Broker` without arguments, with a weight in `CHANGES`. Each broker runs
  it with a random generator of its own, and both are seeded alike.
- A new kind of request, such as Produce, is a method of `History` that `History.step` picks. It builds one
  frame, sends it to a connection of each broker (`Broker.connect`), and compares the answers.
- Whatever else must be equal, such as the files, belongs in `Broker.effects`, which is compared whenever no
  request is pending. `run_history` returns the counts of the paths, for the test to assert.
"""

import asyncio
from collections import Counter
from dataclasses import replace
from functools import partial
from itertools import groupby
from random import Random
from types import SimpleNamespace

import pytest

from rivven.api.api_table import Row, Table
from rivven.api.authorization_gate import Gate
from rivven.api.dispatch import Dispatch
from rivven.api.fetch import FETCH_RULES, MAX_WAIT_MS, FetchHandler, fetch_failed
from rivven.api.fetch_fast_path import TailFetch, prepare_fetch
from rivven.api.fetch_sessions import FetchSession, FetchSessions, WantedPartition
from rivven.api.memory_budget import MemoryBudget
from rivven.api.permissions import Reach
from rivven.api.throttling import RealmLimits, Throttling
from rivven.api.topic_log_access import TopicHandle
from rivven.audit.request_context import CURRENT
from rivven.features.data_rules import enforcer, topic_rules
from rivven.protocol import messages as m
from rivven.protocol.api import APIS, ApiKey
from rivven.protocol.codec import parse_response, parse_response_header
from rivven.records.batch import iterate_batches
from rivven.rights.quotas import FETCH_BYTES, Quotas, RequestRates
from rivven.rights.request_access import Access
from rivven.rights.tenant_meters import Meters
from rivven.telemetry import Metrics
from rivven.types import Principal
from tests.seeds import seeds
from tests.simulation.fetch.world import NAMES, World, version_for
from tests.unit.rights.chains import new_chain
from tests.unit.server.world import Wired, framed, no_raw_tokens

STEPS = 300
VERSIONS = range(APIS[ApiKey.FETCH].min, APIS[ApiKey.FETCH].max + 1)
USUAL_SEEDS = len(VERSIONS)
SEEDS = seeds(USUAL_SEEDS)
Asked = m.FetchRequest.FetchPartition


class Broker(World):
    """A node with real logs, handlers and connections. Its waits for records end only by `end_waits`."""

    def __init__(self, seed, *, fast):
        super().__init__(Random(seed), clustered=seed % 2)
        plane, self.wires, self.waits = self.plane, [], {}
        self.decisions, self.throttles, self.quotas = [], [], (0, {})
        self.metrics = Metrics({int(key): key.name for key in ApiKey})
        quotas = Quotas(lambda: self.quotas, RequestRates())
        self.throttling = self.handles.throttling = Throttling(quotas, plane.clock, self)
        self.meter = Meters(plane.clock.monotonic, self.throttled, print).open(
            "acme", 1, {FETCH_BYTES: 600}, None
        )
        self.throttling.start_metering_tenants(lambda _realm: RealmLimits(self.meter, quotas))
        if seed % 5 == 4:  # The pool is full, so that the client asks for a session in vain.
            self.sessions = FetchSessions(self.ids.__next__, sessions_max=1)
            other = FetchSession(Principal("User", "other"), False)
            other.size, other.busy = 1, True
            self.sessions.keep(other, 0)
        self.budget = MemoryBudget(1 << 30)
        reads = FetchHandler(self.handles, self.sessions, self.budget, 1 << 30, self.metrics, self.topology)
        reads.timers = SimpleNamespace(add=lambda _ms, callback: self.wait(callback))
        prepare = partial(prepare_fetch, reads)
        rows = [
            Row(
                m.FetchRequest,
                Reach.DATA,
                FETCH_RULES,
                reads.fetch,
                failed=fetch_failed,
                prepare_fetch=prepare,
            )
        ]
        gate = Gate(new_chain({"world": self}, observer=self), image=lambda: plane.image)
        self.dispatch = Dispatch(Table(rows), gate, plane.clock, self.metrics, no_raw_tokens, self.throttling)
        self.dispatch.prepares = fast

    def connect(self, realm=""):
        wired = Wired(dispatch=self.dispatch, observer=self.metrics)
        wired.session.subject = replace(wired.session.subject, principal=Principal("User", "alice", realm))
        wired.connection._mute = SimpleNamespace(
            active=False, extend=lambda ms, _: self.throttles.append(ms), cancel=list
        )
        self.wires.append(wired)
        return wired

    def wait(self, callback):
        self.waits[callback] = None
        return self.waits

    def end_waits(self):
        while self.waits:
            self.waits.popitem()[0]()

    def decided(self, _subject, action, decision):
        self.decisions.append((CURRENT.get().correlation_id, action, decision.allowed))

    def throttled(self, quota, seconds):
        self.throttles.append((quota, round(seconds, 6)))

    def took(self, api, path):
        [family] = [each for each in self.metrics.families() if each.name == "rivven_request_paths_total"]
        return family.labelled(api.name, path).value

    def effects(self):
        """Everything beside the answers that both brokers must agree on. It empties the lists of events."""
        decisions, throttles = sorted(self.decisions), self.throttles[:]
        self.decisions.clear()
        self.throttles.clear()
        return {
            "decisions": decisions,
            "throttles": throttles,
            "traffic": self.metrics.traffic(),
            "topics": [(each.topic_name, each.traffic.fetched_bytes) for each in self.plane.replicas],
            "tenant": (self.meter.requests, self.meter.fetched.total),
            "memory": self.budget.used_bytes,
        }

    async def close(self):
        for wired in self.wires:
            wired.connection.abort("")
            wired.peer.close()
            await wired.tasks.cancel_all()
        self.enforcer.reports.flush()

    async def change_quotas(self):
        entity = self.random.choice((("user", None), ("topic", self.random.choice(NAMES))))
        table = self.random.choice(({}, {(entity,): {FETCH_BYTES: 200.0}}))
        self.quotas = self.quotas[0] + 1, table
        self.throttling.refresh()
        self.handles.invalidate_all()

    async def pass_time(self):
        self.plane.clock.ms += self.random.choice((100, 2_000))

    async def truncate(self):
        """A follower cuts its log, as after an unclean election, and may then become the leader again."""
        for replica in self.some() if self.topology else ():
            row = replace_row(replica.row, leader=2)
            self.assign(replica, row)
            offset = self.random.randint(replica.log_start_offset, replica.log_end_offset)
            replica.high_watermark = min(replica.high_watermark, offset)
            await self.plane.run(replica.log.replica_writer.truncate_to(offset))
            self.sequences[replica] = next_sequence(replica)
            self.assign(replica, replace_row(row, leader=1))

    async def drop_cache(self):
        for partition in self.some():
            partition.log.drop_tail()

    async def heal(self):
        """Undo what keeps the fast path from serving, or the history would soon leave it no request."""
        self.denied.clear()
        if any(self.rules.values()):
            self.rules.clear()
            self.handles.invalidate_all()
        for replica in self.plane.replicas if self.topology else ():
            if not replica.leads and not replica.soft_deleted and replica.online:
                self.assign(replica, replace_row(replica.row, leader=1))


def replace_row(row, leader):
    return type(row)((1, 2), (1, 2), leader, row.leader_epoch + 1)


def next_sequence(replica):
    entry = replica.log.usable().producers.get(7)
    return entry.batches[-1].last_sequence + 1 if entry and entry.batches else 0


CHANGES = {
    Broker.append: 60,
    Broker.pass_time: 8,
    Broker.heal: 10,
    Broker.replicate: 4,
    Broker.end_transaction: 4,
    Broker.move_start: 4,
    Broker.drop_cache: 2,
    Broker.truncate: 2,
    Broker.change_role: 3,
    Broker.change_lease: 1,
    Broker.change_right: 2,
    Broker.change_masks: 3,
    Broker.change_quotas: 2,
    Broker.delete: 1,
    Broker.restore: 1,
    Broker.create: 2,
    Broker.fail: 1,
}


class Consumer:
    """Builds the fetches of a client that mostly follows its answers, and often adds and drops partitions."""

    def __init__(self, seed, world):
        self.random, self.world = Random(f"consumer {seed}"), world
        self.version = version_for(seed, VERSIONS)
        self.in_session = self.version >= 7 and seed % 3 > 0
        self.positions, self.sent = {}, {}
        self.session_id = self.epoch = self.isolation = 0

    def key(self, topic):
        return topic.topic_id if self.version >= 13 else getattr(topic, "topic_name", None) or topic.topic

    def named(self, key):
        return {"topic_id" if self.version >= 13 else "topic": key}

    def sometimes(self, usual, *unusual):
        return usual if self.random.random() < 0.95 else self.random.choice(unusual)

    def join(self):
        usable = [
            each for each in self.world.plane.replicas if not each.soft_deleted and each.online and each.leads
        ]
        if self.random.random() < 0.1:  # These include the partitions of deleted topics, by their kept names.
            usable = list(self.world.plane.replicas)
        for partition in self.random.sample(usable, min(len(usable), 1)):
            end, epoch = partition.high_watermark, partition.leader_epoch
            self.positions[self.key(partition), partition.index] = {
                "partition": self.sometimes(partition.index, partition.index, 99),
                "fetch_offset": self.sometimes(end, partition.log_start_offset, max(end - 1, 0), end + 1),
                "current_leader_epoch": self.sometimes(self.random.choice((-1, epoch)), epoch + 1),
                "last_fetched_epoch": self.sometimes(-1, epoch, 0),
                "partition_max_bytes": self.sometimes(1 << 20, 1, 400),
            }

    def request(self):
        random = self.random
        for _ in range(random.choice((0, 0, 0, 1)) if len(self.positions) > 3 else 9):
            self.join()
        if self.positions and random.random() < 0.15:
            del self.positions[random.choice(list(self.positions))]
        if random.random() < 0.03:
            self.isolation ^= 1
        if not (self.in_session and self.session_id) or random.random() < 0.01:
            self.epoch, self.sent = 0 if self.in_session else -1, {}
        listed = [(place[0], row) for place, row in self.positions.items() if self.sent.get(place) != row]
        if listed and random.random() < 0.3:  # librdkafka begins each request at another partition.
            first = random.randrange(len(listed))
            listed = listed[first:] + listed[:first] + self.sometimes([], listed[:1])
        gone = [
            (key, row["partition"]) for (key, at), row in self.sent.items() if (key, at) not in self.positions
        ]
        self.sent = dict(self.positions)
        return m.FetchRequest(
            session_id=self.session_id,
            session_epoch=self.epoch if random.random() < 0.99 else self.epoch + 2,
            isolation_level=self.isolation,
            rack_id=self.sometimes("", "", "", "here"),
            max_wait_ms=random.choice((0, MAX_WAIT_MS, MAX_WAIT_MS, MAX_WAIT_MS)),
            min_bytes=self.sometimes(1, 0, 2),
            max_bytes=self.sometimes(1 << 20, 1, 700),
            topics=[
                m.FetchRequest.FetchTopic(partitions=[Asked(**row) for _, row in run], **self.named(key))
                for key, run in groupby(listed, key=lambda each: each[0])
            ],
            forgotten_topics_data=[
                m.FetchRequest.ForgottenTopic(partitions=[at], **self.named(key)) for key, at in gone
            ],
        )

    def parse(self, answer):
        body_at = parse_response_header(ApiKey.FETCH, self.version, answer[4:])[1]
        return parse_response(ApiKey.FETCH, self.version, answer[4:], body_at)

    def follow(self, response):
        self.session_id, self.epoch = response.session_id, self.epoch + 1
        for topic in response.responses:
            for entry in topic.partitions:
                place = self.key(topic), entry.partition_index
                if entry.error_code or entry.diverging_epoch or entry.preferred_read_replica >= 0:
                    for each, row in list(self.positions.items()):
                        if (each[0], row["partition"]) == place:
                            del self.positions[each]
                elif entry.records and place in self.positions and self.random.random() < 0.9:
                    end = max(header.last_offset + 1 for _, header in iterate_batches(entry.records))
                    self.positions[place] = self.positions[place] | {"fetch_offset": end}


class History:
    """Drives both brokers in lockstep. Its consumer has at most one fetch pending."""

    def __init__(self, seed):
        self.random, self.seen = Random(f"history {seed}"), Counter()
        self.brokers = self.fast, self.general = Broker(seed, fast=True), Broker(seed, fast=False)
        self.wires = [broker.connect("acme" if seed % 4 > 1 else "") for broker in self.brokers]
        self.consumer = Consumer(seed, self.fast)
        self.number = 0
        self.pending = False
        self.withheld = None
        """The frame that the general broker has not got yet, because it waits on the fast path."""
        self.held_looks = None
        """During a change, the looks that the fast path has scheduled. Both brokers must see it finished."""

    async def step(self):
        roll = self.random.random()
        if not self.pending and roll < 0.7:
            await self.fetch()
        elif self.pending and roll < 0.15:
            await self.end_waits()
        else:
            await self.change(self.random.choices(list(CHANGES), CHANGES.values())[0])
        await self.catch_up()
        self.compare()

    async def settle(self):
        """Run until each broker has answered or waits for records."""
        while True:
            for broker in self.brokers:
                await broker.plane.settle()
            if all(
                wired.connection._exclusive is None or broker.waits or self.held_looks
                for broker, wired in zip(self.brokers, self.wires, strict=True)
            ):
                return

    async def fetch(self):
        self.number += 1
        self.withheld = framed(ApiKey.FETCH, self.consumer.version, self.consumer.request(), self.number)
        self.pending, self.fast_before = True, self.fast.took(ApiKey.FETCH, "fast")
        await self.send(self.wires[0], self.withheld)

    async def send(self, wired, frame):
        wired.peer.sendall(frame)
        wired.connection._on_readable()
        await self.settle()

    async def change(self, change):
        self.held_looks = []
        for broker in self.brokers:
            await change(broker)
        await self.settle()
        looks, self.held_looks = self.held_looks, None
        for look in looks:
            look()
        await self.settle()

    async def end_waits(self):
        on_fast_path = self.withheld is not None
        self.fast.end_waits()
        await self.settle()
        await self.catch_up()
        self.general.end_waits()
        await self.settle()
        response = self.compare()
        if on_fast_path:
            entries = [entry for topic in response.responses for entry in topic.partitions]
            assert not any(entry.records for entry in entries), "records did not end the wait"

    async def catch_up(self):
        if self.withheld is not None and not isinstance(self.wires[0].connection._exclusive, TailFetch):
            frame, self.withheld = self.withheld, None
            await self.send(self.wires[1], frame)

    def compare(self):
        """Compare the answers, if there are any, and then the effects. Returns the response."""
        fast, general = map(received, self.wires)
        assert bool(fast) == bool(general), "only one broker has answered"
        response = None
        if fast:
            response = self.consumer.parse(fast)
            assert response == self.consumer.parse(general), "the answers differ"
            assert fast == general, "the answers differ"
            self.pending = False
            self.consumer.follow(response)
            if self.fast.took(ApiKey.FETCH, "fast") > self.fast_before:
                entries = [entry for topic in response.responses for entry in topic.partitions]
                self.seen["fast with records"] += any(entry.records for entry in entries)
        if not self.pending:
            assert self.fast.effects() == self.general.effects(), "the effects differ"
            for session in self.fast.sessions._sessions.values():
                wants = [want for topic in session.topics.values() for want in topic.partitions.values()]
                assert not any(want.settled for want in wants), "a request has left a partition settled"
        return response


def received(wired):
    try:
        return wired.peer.recv(1 << 20)
    except BlockingIOError:
        return b""


async def whole_limit(_wanted, limit, _committed_only):
    return limit


async def run_history(seed):
    """Returns how many requests of the fast broker took each path, by API and path."""
    history, loop = History(seed), asyncio.get_running_loop()
    real_call_later, real_look = loop.call_later, TailFetch._poll

    def call_later(delay, callback, *more, **options):
        if delay < MAX_WAIT_MS / 2000:
            return real_call_later(delay, callback, *more, **options)
        broker = history.brokers[CURRENT.get().session is history.wires[1].session]
        return SimpleNamespace(cancel=partial(broker.wait(callback).pop, callback, None))

    def look(fetch, **options):
        if history.held_looks is None:
            real_look(fetch, **options)
        else:
            history.held_looks.append(partial(real_look, fetch, **options))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(loop, "call_later", call_later)
        patch.setattr(TailFetch, "_poll", look)
        patch.setattr(enforcer, "LOOP_SECONDS_MAX", 1e9)
        patch.setattr(topic_rules, "READ_SECONDS_MAX", 1e9)
        patch.setattr("rivven.api.fetch.REMEMBERED_FROM", 5)
        patch.setattr("rivven.api.fast_paths.SKIPS_MAX", 0)  # Every frame is offered to the fast path.
        # Without a cache the handler estimates its memory by the index, and may then leave a batch for later.
        patch.setattr("rivven.api.fetch._estimate_fetch_bytes", whole_limit)
        try:
            for broker in history.brokers:
                await broker.create()
            for _ in range(STEPS):
                await history.step()
        finally:
            for broker in history.brokers:
                await broker.close()
    assert history.general.took(ApiKey.FETCH, "fast") == 0
    for path in ("fast", "general"):
        history.seen[ApiKey.FETCH, path] = history.fast.took(ApiKey.FETCH, path)
    return history.seen


@pytest.mark.parametrize(
    "seed",
    [pytest.param(n, marks=[pytest.mark.medium] * (n > 0) + [pytest.mark.slow] * (n > 1)) for n in SEEDS],
)
async def test_fast_and_general_path_give_the_same_answers_and_effects(seed, caplog):
    seen = await run_history(seed)
    assert "unexpected error" not in caplog.text
    if seed < USUAL_SEEDS:  # A few others keep their consumer lagging or over its quota throughout.
        assert seen["fast with records"] and seen[ApiKey.FETCH, "general"], seen


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "name", "broken"),
    [
        (Access, "grants", lambda *_: True),
        (TopicHandle, "_is_sent_as_stored", True),
        (
            TailFetch,
            "_version",
            property(lambda own: own._handles.commits + own._handles.replicas.version, print),
        ),
        (TailFetch, "wake", lambda *_: None),
        (WantedPartition, "may_read", lambda want, _topic: want.role is not None),
        (TailFetch, "_charge", lambda *_: 0),
    ],
)
async def test_comparison_of_both_paths_detects_a_missing_guard(owner, name, broken, monkeypatch):
    monkeypatch.setattr(owner, name, broken, raising=False)
    with pytest.raises(AssertionError, match=r"differ|only one broker has answered|did not end the wait"):
        for seed in range(30):
            await run_history(seed)
