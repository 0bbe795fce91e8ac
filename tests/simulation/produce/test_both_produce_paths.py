"""Two brokers get the same seeded history and the same Produce frames. One recognises them by their bytes and
appends in passes. The other decodes each, and appends batch by batch.

They must give the same bytes as answers, at the same step, and leave the same files, audit the same
decisions, and count and throttle alike. The history changes rights, data rules, leaders, quotas, settings and
topics, also while a request waits for its commit round. Odd seeds run on a node of a cluster.
"""

import errno
from collections import Counter
from dataclasses import replace
from functools import partial
from random import Random
from types import SimpleNamespace

import pytest

from rivven.api import produce_fast_path, topic_log_access
from rivven.api.api_table import Row, Table
from rivven.api.authorization_gate import Gate
from rivven.api.dispatch import Dispatch
from rivven.api.permissions import Reach
from rivven.api.produce import PRODUCE_RULES, ProduceHandler
from rivven.api.produce_fast_path import prepare_produce
from rivven.api.throttling import RealmLimits, Throttling
from rivven.config.settings import LONG_MAX
from rivven.core.tasks import Tasks
from rivven.core.time_slices import TimeSlice
from rivven.features.data_rules import enforcer
from rivven.features.data_rules.topic_rules import TopicRules
from rivven.log.bulk_append import NOT_APPENDED, AppendPass
from rivven.log.producers import Producers
from rivven.protocol import messages as m
from rivven.protocol.api import APIS, ApiKey
from rivven.records.batch import Record, build_batch
from rivven.records.compression import CODECS
from rivven.rights.quotas import PRODUCE_BYTES, Quotas, RequestRates
from rivven.rights.request_access import Access
from rivven.rights.tenant_meters import Meters
from rivven.rules.rule import DataRule, Validate
from rivven.telemetry import Metrics
from rivven.testing.files import Fault
from rivven.types import Operation, Principal
from tests.seeds import seeds
from tests.simulation.fetch.world import NAMES, PARTITIONS, World, version_for
from tests.unit.cluster.data_plane import NOW_MS
from tests.unit.log.logged import contents
from tests.unit.rights.chains import new_chain
from tests.unit.server.prepared import AtOnce
from tests.unit.server.world import Wired, framed, no_raw_tokens

STEPS = 250
VERSIONS = range(produce_fast_path.VERSIONS.start, APIS[ApiKey.PRODUCE].max + 1)
"""Older versions have no fast path. A new one fails here until it has."""
SEEDS = seeds(len(VERSIONS))
ONLY_JSON = DataRule("json", ("*",), Validate())
SETTINGS = [
    {},
    {},
    {"flush.messages": str(LONG_MAX)},
    {"flush.messages": str(LONG_MAX)},
    {"flush.messages": "3"},
    {"message.timestamp.type": "LogAppendTime"},
    {"max.message.bytes": "200"},
]


class Broker(World):
    """A node with real logs and a real handler. `answers` gets each response's bytes by its request."""

    def __init__(self, seed, *, fast):
        super().__init__(Random(seed), clustered=seed % 2)
        plane, self.tasks, self.requests = self.plane, Tasks(), 0
        self.answers, self.decisions, self.throttles, self.quotas = {}, [], [], (0, {})
        self.metrics = Metrics({int(key): key.name for key in ApiKey})
        quotas = Quotas(lambda: self.quotas, RequestRates())
        throttling = Throttling(quotas, plane.clock, self)
        self.meter = Meters(plane.clock.monotonic, self.throttled, print).open("acme", 1, {}, None)
        throttling.start_metering_tenants(lambda _realm: RealmLimits(self.meter, quotas))
        handles = self.handles
        handles.throttling, handles.workers, handles.clustered = throttling, AtOnce(), bool(self.topology)
        handles.produced = self.metrics.produced
        handles.rules_of = lambda name, *_: (
            self.rules.get(name) and TopicRules(self.enforcer, name, [ONLY_JSON])
        )
        writes = ProduceHandler(handles, self.tasks, self.topology)
        prepare = partial(prepare_produce, writes)
        rows = [Row(m.ProduceRequest, Reach.DATA, PRODUCE_RULES, start=writes.start, prepare=prepare)]
        gate = Gate(new_chain({"world": self}, observer=self), image=lambda: plane.image)
        self.dispatch = Dispatch(Table(rows), gate, plane.clock, self.metrics, no_raw_tokens, throttling)
        self.dispatch.prepares = fast
        self.wired = Wired(dispatch=self.dispatch, observer=self.metrics)
        principal = Principal("User", "alice", "acme" if seed % 4 > 1 else "")
        self.wired.session.subject = replace(self.wired.session.subject, principal=principal)

    def serve(self, number, frame):
        def produced(buffers):
            self.answers[number] = b"".join(buffers) if buffers else b"none"

        self.requests += 1
        session, view = self.wired.session, memoryview(bytearray(frame[4:]))
        assert self.dispatch.serve(session, view, produced, self.throttles.append, pytest.fail) is None

    def decided(self, _subject, action, decision):
        self.decisions.append((action, decision.allowed))

    def throttled(self, quota, seconds):
        self.throttles.append((quota, round(seconds, 6)))

    def took(self, path):
        [family] = [each for each in self.metrics.families() if each.name == "rivven_request_paths_total"]
        return family.labelled(ApiKey.PRODUCE.name, path).value

    def effects(self):
        partitions = [
            (each.topic_name, each.high_watermark, each.traffic.produced_records, each.traffic.produced_bytes)
            for each in self.plane.replicas
        ]
        return {
            "answers": self.answers,
            "closing": self.wired.session.closing,
            "decisions": self.decisions,
            "throttles": Counter(self.throttles),
            "traffic": self.metrics.traffic(),
            "partitions": partitions,
            "tenant's bytes and records": (self.meter.produced.total, self.meter.records.total),
            # The fast path counts a request when it arrives, and the general path when it is answered.
            "tenant's requests": self.meter.requests if len(self.answers) == self.requests else None,
        }

    def files(self):
        return contents(self.plane.files, "/data/partitions")

    async def close(self):
        self.wired.connection.abort("")
        self.wired.peer.close()
        await self.tasks.cancel_all()
        self.enforcer.reports.flush()

    def assign(self, replica, row):
        super().assign(replica, row)
        replica.manager = SimpleNamespace(
            alive=self.plane.image.nodes.alive, holds_lease=lambda _: True, on_replica_progress=lambda _: None
        )

    async def change_right(self):
        self.denied = set() if self.denied else {(Operation.WRITE, self.random.choice(NAMES))}

    async def change_settings(self):
        if view := self.plane.image.topics.get(self.random.choice(NAMES)):
            await self.commit_metadata(new=replace(view, configs=self.random.choice(SETTINGS)))

    async def change_quotas(self):
        entity = self.random.choice((("user", None), ("topic", self.random.choice(NAMES))))
        self.quotas = self.quotas[0] + 1, self.random.choice(({}, {(entity,): {PRODUCE_BYTES: 2_000.0}}))
        self.handles.throttling.refresh()
        self.handles.invalidate_all()

    async def pass_time(self):
        self.plane.clock.ms += self.random.choice((100, 2_000))

    async def refuse_a_write(self):
        await self.plane.settle()
        # Whether an empty log is open may differ, because the fast path checks before it authorises.
        for partition in self.some(lambda each: each.log.size_bytes and not each.log.loaded.dirty):
            self.plane.files.faults[:] = [Fault("write", errno.EFBIG, partition.log.loaded.active.data.path)]

    async def heal(self):
        """Undo what keeps the fast path from serving, or the history would soon leave it no request."""
        self.denied.clear()
        self.rules.clear()
        self.handles.invalidate_all()
        for replica in self.plane.replicas if self.topology else ():
            if not replica.leads and not replica.soft_deleted and replica.online:
                self.assign(replica, type(replica.row)((1, 2), (1, 2), 1, replica.row.leader_epoch + 1))


CHANGES = {
    Broker.replicate: 25,
    Broker.heal: 12,
    Broker.pass_time: 6,
    Broker.change_settings: 5,
    Broker.change_role: 4,
    Broker.change_right: 2,
    Broker.change_masks: 3,
    Broker.change_quotas: 2,
    Broker.move_start: 2,
    Broker.refuse_a_write: 2,
    Broker.delete: 1,
    Broker.restore: 1,
    Broker.create: 3,
    Broker.fail: 1,
}


def random_batch(random, partition):
    """Mostly the producer's next batch, and at times a duplicate, a gap, or a record that a rule refuses."""
    fields = {"codec": CODECS["gzip"]} if random.random() < 0.1 else {}
    if random.random() < 0.8:
        entry = partition.log.loaded.producers.get(7) if partition and partition.log.loaded else None
        sequence = entry.batches[-1].last_sequence + 1 if entry else 0
        if random.random() < 0.04:
            sequence = max(0, sequence + random.choice((-1, 1)))
        fields |= {"producer_id": 7, "producer_epoch": 0, "base_sequence": sequence}
    value = b"no JSON" if random.random() < 0.1 else b'{"n":%s}' % (b"4" * random.randrange(1, 150))
    return bytes(build_batch([Record(0, NOW_MS, b"k", value)], **fields))


def random_request(random, broker):
    topics = []
    views = [view for name, view in broker.plane.image.topics.items() if name in NAMES]
    for view in random.sample(views, min(len(views), random.choice((1, 1, 2)))):
        online = [each.index for each in broker.plane.replicas.partitions_of(view.name) if each.online]
        indexes = random.sample(online, random.randint(min(1, len(online)), len(online)))
        if random.random() < 0.05:
            indexes.append(random.randint(0, PARTITIONS))  # One that is offline, unknown or listed twice.
        entries = [
            m.ProduceRequest.PartitionProduceData(
                index=index, records=random_batch(random, broker.plane.replicas.partition(view.name, index))
            )
            for index in indexes
        ]
        topics.append(
            m.ProduceRequest.TopicProduceData(name=view.name, topic_id=view.topic_id, partition_data=entries)
        )
    acks = random.choice((-1, -1, -1, -1, 1, 1, 0))
    return m.ProduceRequest(acks=acks, timeout_ms=600_000, topic_data=topics)


async def end_tasks(brokers):
    """The brokers share an event loop. Without this, one's tasks would run while it is the other's turn."""
    for broker in brokers:
        await broker.tasks.wait_all()


async def run_history(seed):
    """Returns how many requests took each path on the fast broker, and how many batches took a pass."""
    random, seen, version = Random(f"history {seed}"), Counter(), version_for(seed, VERSIONS)
    brokers = fast, general = Broker(seed, fast=True), Broker(seed, fast=False)

    def can_bulk_append(context, config, real=topic_log_access.can_bulk_append):
        return context is fast.plane.directory.context and real(context, config)

    def append(usual, *arguments, real=AppendPass.append):
        real(usual, *arguments)
        seen["passed"] += len(usual.bases) - usual.bases.count(NOT_APPENDED)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(topic_log_access, "can_bulk_append", can_bulk_append)
        patch.setattr(AppendPass, "append", append)
        patch.setattr(enforcer, "LOOP_SECONDS_MAX", 1e9)
        # On a busy machine one broker's data rule would pause, and refuse its batch after another is stored.
        patch.setattr(TimeSlice, "over", lambda _: False)
        patch.setattr("rivven.api.produce_fast_path.PAUSE_REQUESTS", 0)  # Every frame is offered to it.
        try:
            for broker in brokers:
                await broker.create()
            for number in range(STEPS):
                if random.random() < 0.65:
                    frame = framed(ApiKey.PRODUCE, version, random_request(random, fast), number)
                    for broker in brokers:
                        broker.serve(number, frame)
                    assert fast.answers == general.answers, "the answers before the round differ"
                    if random.random() < 0.4:
                        continue  # The next step meets a request that waits.
                else:
                    await end_tasks(brokers)
                    change = random.choices(list(CHANGES), CHANGES.values())[0]
                    for broker in brokers:
                        await change(broker)
                await end_tasks(brokers)
                for broker in brokers:
                    await broker.plane.settle()
                for (what, found), wanted in zip(
                    fast.effects().items(), general.effects().values(), strict=True
                ):
                    assert found == wanted, f"the {what} differ"
            assert fast.files() == general.files(), "the files differ"
        finally:
            for broker in brokers:
                await broker.close()
    assert general.took("fast") == 0
    return seen + Counter(fast=fast.took("fast"), general=fast.took("general"))


@pytest.mark.parametrize("seed", [pytest.param(n, marks=[pytest.mark.slow] * (n > 0)) for n in SEEDS])
async def test_fast_and_general_produce_give_the_same_answers_effects_and_files(seed):
    seen = await run_history(seed)
    assert min(seen["fast"], seen["general"], seen["passed"]) > 0, seen


def _any_sequence(producers, producer_id, *_):
    return producers.get(producer_id)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "name", "broken", "symptom"),
    [
        (Access, "grants", lambda *_: True, "decisions|answers"),
        (Access, "grants_one", lambda *_: True, "decisions|answers"),
        (Producers, "entry_after", _any_sequence, "answers|partitions"),
        (topic_log_access.TopicHandle, "quotas_for_topics", lambda *_: None, "throttles|tenant|answers"),
        (AppendPass, "synced", lambda _: None, "answers"),
    ],
)
async def test_comparison_of_both_produce_paths_detects_a_missing_guard(
    owner, name, broken, symptom, monkeypatch
):
    monkeypatch.setattr(owner, name, broken)
    with pytest.raises(AssertionError, match=rf"the ({symptom}).* differ"):
        for seed in range(20):
            await run_history(seed)
