"""A prepared request has the answer, the effect and the audited decisions of one that is decoded."""

import asyncio
import random
import sys
from dataclasses import replace
from types import SimpleNamespace
from uuid import UUID

import pytest

from rivven.api.authorization_gate import Gate
from rivven.api.fetch_fast_path import TailFetch
from rivven.api.produce_fast_path import BATCHES_MAX
from rivven.api.throttling import RealmLimits
from rivven.api.topic_log_access import HANDLES_MAX, CheckedBatches, TopicHandle
from rivven.core.timer_wheel import TimerWheel
from rivven.errors import ErrorCode as E
from rivven.errors import InvalidRecord
from rivven.features.tenants.isolation import TenantIsolation
from rivven.identity.authenticator import Authenticated
from rivven.protocol.api import ApiKey
from rivven.protocol.codec import parse_response, parse_response_header
from rivven.protocol.namespaces import Translation
from rivven.records.batch import Record, build_batch, patch_max_timestamp
from rivven.records.compression import CODECS
from rivven.records.limits import NO_LIMITS, RecordLimits
from rivven.records.record_checks import has_native_checks
from rivven.rights.quotas import (
    FETCH_BYTES,
    PRODUCE_BYTES,
    REQUEST_PERCENT,
    Quotas,
    RequestRate,
    RequestRates,
)
from rivven.rights.tenant_meters import Meters
from rivven.testing.files import Fault
from rivven.types import Principal
from tests.effort import sample
from tests.skips import NO_COMPILER
from tests.unit.api.requests import context, fetch, produce
from tests.unit.cluster.data_plane import NOW_MS, View, append, batch_of
from tests.unit.rights.chains import new_chain
from tests.unit.server.prepared import (
    ID,
    NO_RATES,
    RELAXED,
    calls_of_a_repeated_produce,
    produce_frame,
)
from tests.unit.server.prepared import nodes as nodes
from tests.unit.server.world import framed

pytestmark = pytest.mark.medium


def fetch_frame(version, offset, number=1, **arguments):
    request = fetch("t", offset, max_wait_ms=2, **arguments)
    request.topics[0].topic_id = ID
    if request.session_epoch > 1:
        request.topics = []
    return framed(ApiKey.FETCH, version, request, number)


@pytest.mark.parametrize("version", sample(range(5, 14)))
@pytest.mark.parametrize("configs", [{}, RELAXED | {"message.timestamp.type": "LogAppendTime"}])
async def test_prepared_and_decoded_produce_give_the_same_result_even_when_damaged(nodes, version, configs):
    chance = random.Random(version)
    fast, plain = await nodes(configs), await nodes(configs, prepares=False)
    for number in range(250):
        producer = {"producer_id": 5, "producer_epoch": 0, "base_sequence": chance.randrange(4)}
        batch = batch_of(bytes(chance.choice((1, 100, 20_000))), **chance.choice(({}, {}, producer)))
        index, acks = chance.choice((0, 0, 0, 1, 2)), chance.choice((-1, -1, 1, 0))
        frame = bytearray(produce_frame(version, batch, number, index, acks=acks))
        if chance.random() < 0.2:
            frame[chance.choice((*range(12, 70), -1, -2, -3))] ^= 1 << chance.randrange(8)
        elif chance.random() < 0.05:
            frame = chance.choice((frame[:-1], frame + b"\0"))
        fast.engine.denied = plain.engine.denied = chance.random() < 0.03
        for node in (fast, plain):
            if number % 25 == 0:
                node.wired.session.set_identity(Authenticated(Principal("User", str(number))), "PLAIN")
            if number == 240:
                node.plane.files.faults.append(Fault("sync", path=".log"))
        assert fast.outcome(frame) == plain.outcome(frame), number
    assert fast.decisions == plain.decisions
    assert plain.decoded - fast.decoded > 40


def frame_of_many(version, batches, indexes, number=1):
    request = produce("t", *batches)
    request.topic_data[0].topic_id = ID
    for data, index in zip(request.topic_data[0].partition_data, indexes, strict=True):
        data.index = index
    return bytearray(framed(ApiKey.PRODUCE, version, request, number))


@pytest.mark.parametrize(("version", "configs"), [(5, {}), (8, RELAXED), (9, {}), (13, RELAXED)])
async def test_prepared_and_decoded_produce_of_many_batches_give_the_same_result(nodes, version, configs):
    chance = random.Random(version)
    fast, plain = await nodes(configs), await nodes(configs, prepares=False)
    for number in range(60):
        size = {30: 130, 31: BATCHES_MAX}.get(number) or chance.randrange(1, 6)
        producers = [{"producer_id": 5, "producer_epoch": 0, "base_sequence": n} for n in range(4)]
        batches = [
            batch_of(bytes(chance.choice((1, 100, 20_000 // size))), **chance.choice([{}, *producers]))
            for _ in range(size)
        ]
        frame = frame_of_many(version, batches, [chance.randrange(2) for _ in batches], number)
        if size < 6 and chance.random() < 0.3:  # The bytes between two batches are the likeliest to matter.
            frame[frame.rindex(batches[-1]) - chance.randrange(1, 10)] ^= 1 << chance.randrange(8)
        for prepared in fast.wired.session.prepared.produces if fast.wired.session.prepared else ():
            prepared._pause = 0
        assert fast.outcome(frame) == plain.outcome(frame), number
    assert await fast.stored_batches() == await plain.stored_batches()
    assert fast.decisions == plain.decisions
    assert plain.decoded - fast.decoded > 30


def entry_of(outcome):
    frame = b"".join(outcome[2][0])[4:]
    response = parse_response(ApiKey.PRODUCE, 9, frame, parse_response_header(ApiKey.PRODUCE, 9, frame)[1])
    return response.responses[0].partition_responses[0]


def unusual_batches():
    """Batches that some settings refuse or rewrite."""
    usual = Record(0, NOW_MS, b"k", b"v", [])
    changes = [
        {},
        {"key": None},
        {"key": b"a long key"},
        {"value": None},
        {"value": bytes(2_000)},
        {"timestamp": NOW_MS - 5_000},
        {"timestamp": NOW_MS + 5_000},
        {"headers": [("a", b"1"), ("b", b"2")]},
    ]
    batches = [build_batch([usual._replace(**change)]) for change in changes]
    batches += [build_batch([usual], codec=CODECS[name]) for name in ("gzip", "snappy", "lz4", "zstd")]
    batches.append(build_batch([usual._replace(offset=offset) for offset in range(50)]))
    batches.append(build_batch([usual]))
    patch_max_timestamp(batches[-1], NOW_MS + 1)
    return batches


SETTINGS = [
    {},
    {"cleanup.policy": "compact"},
    {"cleanup.policy": "compact,delete", "compression.type": "zstd"},
    *({"compression.type": name} for name in ("uncompressed", "gzip", "snappy", "lz4", "zstd")),
    {"max.message.bytes": "1000"},
    {"max.message.bytes": "1000", "compression.type": "uncompressed"},
    {"message.timestamp.before.max.ms": "1000"},
    {"message.timestamp.after.max.ms": "1000"},
    {"message.timestamp.type": "LogAppendTime", "message.timestamp.after.max.ms": "1000"},
    {"min.insync.replicas": "2"},
]


@pytest.mark.parametrize(
    ("configs", "limits"),
    [
        *((configs, NO_LIMITS) for configs in SETTINGS),
        (RELAXED, RecordLimits(key_required=True)),
        (RELAXED, RecordLimits(key_bytes_max=4, headers_max=1)),
    ],
    ids=str,
)
async def test_prepared_and_decoded_requests_agree_after_a_later_settings_change(nodes, configs, limits):
    fast, plain = await nodes({}, limits=limits), await nodes({}, prepares=False, limits=limits)
    for node in (fast, plain):
        node.outcome(produce_frame(9, batch_of(b"a")))
        changed = replace(node.plane.image.topics["t"], configs=configs, version=2)
        await node.plane.run(node.plane.replicas.ensure(changed))
    [prepared] = fast.wired.session.prepared.produces
    for number, batch in enumerate(unusual_batches()):
        prepared._pause = 0  # Each batch is offered to the fast way, whatever became of the last one.
        frame = produce_frame(9, memoryview(batch), number)
        assert await fast.whole_outcome(frame) == await plain.whole_outcome(frame), number
    assert await fast.stored_batches() == await plain.stored_batches()
    assert fast.decisions == plain.decisions
    assert fast.decoded < plain.decoded


async def test_topic_handle_follows_the_settings_of_its_topic_and_of_the_broker(nodes):
    node, frame = await nodes({}), produce_frame(9, batch_of(bytes(2_000)))
    replicas, image = node.plane.replicas, node.plane.image
    assert [entry_of(node.outcome(frame)).error_code for _ in range(2)] == [0, 0]
    await replicas.reconfigure_all({**replicas._defaults, "max.message.bytes": "1000"}, image)
    assert entry_of(node.outcome(frame)).error_code == E.MESSAGE_TOO_LARGE
    larger = replace(image.topics["t"], configs={"max.message.bytes": "9000"}, version=2)
    await node.plane.run(replicas.ensure(larger))
    assert entry_of(node.outcome(frame)).error_code == 0


async def test_connection_caches_few_topic_handles_and_none_for_an_unknown_name(nodes):
    node, asking = await nodes(), context()
    handle = node.handles.get(asking, "t")
    assert (handle.name, handle.topic_id, handle.config) == ("t", ID, node.partition.log.config)
    node.handles.get(asking, "invented")
    assert node.handles.get(asking, "t") is handle and list(asking.session.topics) == ["t"]
    for number in range(HANDLES_MAX + 1):
        await node.plane.topic(str(number))
        node.handles.get(asking, str(number))
    assert len(asking.session.topics) == HANDLES_MAX


async def test_check_added_to_a_topic_handle_applies_to_prepared_and_decoded_requests(nodes, monkeypatch):
    fast, plain, shipped = await nodes(), await nodes(prepares=False), TopicHandle.check
    for node in (fast, plain):
        node.outcome(produce_frame(9, batch_of(b"good")))

    def check(self, indexes, batches, *more, **named):
        if b"bad" in bytes(batches[0]):
            return CheckedBatches([None], batches, [None], {0: InvalidRecord("it does not match the schema")})
        return shipped(self, indexes, batches, *more, **named)

    monkeypatch.setattr(TopicHandle, "check", check)
    for node in (fast, plain):
        answers = [entry_of(node.outcome(produce_frame(9, batch_of(value)))) for value in (b"good", b"bad")]
        assert [entry.error_code for entry in answers] == [0, E.INVALID_RECORD]
        assert node.partition.log_end_offset == 2
    assert (fast.decoded, plain.decoded) == (2, 3)


USER, TWO = (("user", "ANONYMOUS"),), RequestRate(2, 2)
RATES = [RequestRates(**{name: TWO}) for name in ("everybody", "per_client", "per_topic", "per_address")]


def limits_of(key):
    """Every kind of quota and rate limit that a request with bytes of this kind meets, and all together."""
    tables = [{entity: {key: 100.0}} for entity in (USER, (("client-id", None),), (("topic", "t"),))]
    together = ({**tables[0], (("topic", None),): {key: 90.0}}, RequestRates(TWO, TWO, TWO, TWO))
    return [*((table, NO_RATES) for table in tables), *(({}, rates) for rates in RATES), together]


@pytest.mark.parametrize(("version", "configs"), [(8, RELAXED), (13, {})])
@pytest.mark.parametrize(("table", "rates"), limits_of(PRODUCE_BYTES))
async def test_prepared_and_decoded_produce_are_throttled_and_muted_alike(
    nodes, version, configs, table, rates
):
    fast, plain = await nodes(configs, rates=rates), await nodes(configs, prepares=False, rates=rates)
    for number in range(18):
        gap = {"producer_id": 5, "producer_epoch": 0, "base_sequence": number} if number % 4 == 3 else {}
        frame = produce_frame(version, batch_of(b"a", **gap), number, acks=(-1, 1, 0)[number % 3])
        for node in (fast, plain):
            node.plane.clock.ms += 100
            if number in (3, 14):
                node.set_quotas(table if number == 3 else {})
        assert fast.outcome(frame) == plain.outcome(frame), number
        assert sorted(fast.mutes) == sorted(plain.mutes), number
    assert fast.throttles == plain.throttles != []
    assert fast.decoded == 3  # One for each value of acks.


async def test_topic_handle_does_not_carry_the_quota_of_another_user(nodes):
    node = await nodes()
    node.set_quotas({(("user", "other"),): {PRODUCE_BYTES: 1.0, REQUEST_PERCENT: 1e-9}})
    for _ in range(3):
        node.outcome(produce_frame(9, batch_of(b"a")))
    assert (node.decoded, node.mutes, node.wired.session.topics["t"].quotas) == (1, [], None)


async def test_prepared_requests_count_against_the_request_time_quota(nodes):
    """The quota is so small that any time at all leads to the longest wait."""
    node, frame = await nodes(), produce_frame(9, batch_of(b"a"))
    node.outcome(frame)
    node.set_quotas({USER: {REQUEST_PERCENT: 1e-12}})
    node.outcome(frame)
    assert (node.decoded, node.mutes) == (1, [10_000])
    node = await parked_again(nodes)
    node.set_quotas({USER: {REQUEST_PERCENT: 1e-12}})
    assert (await node.answer(ApiKey.FETCH, 12)).throttle_time_ms == 10_000
    assert node.wired.connection._mute.active


@pytest.mark.parametrize(("version", "in_session"), [(11, 0), (12, 1), (16, 0)])
@pytest.mark.parametrize(("table", "rates"), limits_of(FETCH_BYTES))
async def test_prepared_and_decoded_idle_fetches_are_throttled_and_muted_alike(
    nodes, monkeypatch, version, in_session, table, rates
):
    monkeypatch.setattr("rivven.server.mute.MuteTimer.extend", lambda _, ms, _ended: mutes[-1].append(ms))
    fast, plain = await nodes(rates=rates), await nodes(prepares=False, rates=rates)
    mutes, answers = [], []
    for node in (fast, plain):
        node.set_quotas(table)
        append(node.partition, bytes(100))  # Its debt outlasts some idle fetches.
        mutes.append([])
        answers.append([])
        for number in range(9):
            session = {"session_id": min(number, 1), "session_epoch": number} if in_session else {}
            node.plane.clock.ms += 100 if number < 7 else 9_000
            node.send(fetch_frame(version, min(number, 1), number, **session))
            await node.wired.answers(1)
            answers[-1].append(node.wired.last)
    assert (answers[0], mutes[0], fast.throttles) == (answers[1], mutes[1], plain.throttles)
    # The empty answer in a session names no topic, so a topic's rate does not count it.
    assert mutes[0] or (in_session and rates.per_topic)
    assert fast.decoded <= 3


async def test_a_prepared_produce_that_timed_out_is_answered_once(nodes):
    node = await nodes({})
    for _ in range(2):
        node.send(produce_frame(9, batch_of(b"a"), timeout_ms=1))
        [entry] = (await node.answer(ApiKey.PRODUCE, 9)).responses[0].partition_responses
        assert (entry.error_code, entry.base_offset, entry.error_message) == (E.REQUEST_TIMED_OUT, -1, None)
    await node.plane.settle()
    assert (node.decoded, node.partition.high_watermark) == (1, 2)
    assert node.wired.nothing_to_read() and not node.wired.closed


@pytest.mark.parametrize(("version", "in_session"), [(4, 0), (7, 1), (12, 0), (14, 1), (15, 1), (18, 0)])
async def test_prepared_and_decoded_idle_fetches_give_the_same_result(nodes, version, in_session):
    fast, plain = await nodes(), await nodes(prepares=False)
    for number in range(30):
        session = {"session_id": min(number, 1), "session_epoch": number} if in_session else {}
        for node in (fast, plain):
            node.engine.denied = number == 10
            if number == 20:
                append(node.partition, b"a")
            node.send(fetch_frame(version, int(number > 20), number, **session))
            await node.wired.answers(1)
        assert fast.wired.last == plain.wired.last, number
    assert fast.decisions == plain.decisions
    assert plain.decoded - fast.decoded > 10


async def in_namespace(node, realm=""):
    """Serve the node's connection behind the wall of a namespace that has a topic `t` too."""
    translation, image = Translation("@acme/prod.7/"), node.plane.image
    name = translation.stored("t")
    image.topics[name] = View(name, 1, RELAXED, topic_id=UUID(int=8))
    await node.plane.run(node.plane.replicas.ensure(image.topics[name]))
    chain = new_chain({"engine": node.engine})
    chain.wall = TenantIsolation(realm, translation, chain)
    node.dispatch._realms = SimpleNamespace(exist=True)
    node.dispatch._route_to_realm = lambda _realms, row, *_: (row, Gate(chain), translation)
    return node.plane.replicas.leader(name, 0)


async def test_prepared_requests_are_also_used_inside_a_namespace(nodes):
    node = await nodes()
    partition = await in_namespace(node)
    for number in range(5):
        node.send(produce_frame(9, batch_of(b"a"), number))
        [topic] = (await node.answer(ApiKey.PRODUCE, 9)).responses
        assert (topic.name, topic.partition_responses[0].base_offset) == ("t", number)
    for number in range(5):
        node.send(fetch_frame(12, 5, number))
        [topic] = (await node.answer(ApiKey.FETCH, 12)).responses
        assert (topic.topic, topic.partitions[0].high_watermark) == ("t", 5)
    assert (node.decoded, partition.log_end_offset, node.partition.log_end_offset) == (1, 5, 0)
    assert (node.took(ApiKey.PRODUCE, "general"), node.took(ApiKey.PRODUCE, "fast")) == (1, 4)
    assert (node.took(ApiKey.FETCH, "general"), node.took(ApiKey.FETCH, "fast")) == (0, 5)


async def test_repeated_produce_under_tenant_quotas_makes_few_extra_calls(nodes):
    root, beside, inside = await nodes(), await nodes(), await nodes()
    meters = Meters(lambda: 0.0, inside.throttled, print)
    quotas = {"producer_byte_rate": 1e6, "producer_record_rate": 1e4, "request_percentage": 1e6}
    meter = meters.open("acme/prod", 7, quotas, meters.open("acme", 6, quotas, None))
    limits = RealmLimits(meter, Quotas(lambda: (0, {}), NO_RATES))
    for node in beside, inside:
        node.throttling.start_metering_tenants(lambda _realm: limits)
    await in_namespace(inside, "acme/prod")
    inside.wired.session.sessions.realm_validators.clear()  # The tenant exists.
    inside.wired.session.set_identity(Authenticated(Principal("User", "alice", "acme/prod")), "PLAIN")
    plain = await calls_of_a_repeated_produce(root)
    assert await calls_of_a_repeated_produce(beside) == plain
    more = await calls_of_a_repeated_produce(inside) - plain
    of_the_wall = {name for name in more if name.startswith(("TenantIsolation.", "Unobserved."))}
    assert more.keys() - of_the_wall == {"MeteredProduce.charge"} and more.total() <= 5, more
    assert (meter.requests, meter.records.total) == (4, 4)


@pytest.mark.skipif(not has_native_checks(), reason=NO_COMPILER)
@pytest.mark.parametrize("prepares", [True, False])
async def test_each_additional_batch_in_a_produce_costs_few_calls_outside_the_log(nodes, prepares):
    node, calls = await nodes({}, prepares), []
    for size in (1, 1, 10, 30):
        frame = frame_of_many(9, [batch_of(bytes(1024))] * size, [0, 1][:size] * (size // 2 or 1))
        calls.append(files := [])
        sys.setprofile(lambda at, event, _, to=files: event == "call" and to.append(at.f_code.co_filename))
        try:
            node.outcome(frame)
        finally:
            sys.setprofile(None)
        # Both compared requests must report to the memory pool, which is no cost of a batch.
        node.wired.session.produce_account.step_bytes = 1
    above = tuple(f"/rivven/{layer}/" for layer in ("api", "cluster", "protocol", "records"))
    few, many = (sum(layer in name for name in files for layer in above) for files in calls[2:])
    assert many - few <= 20 * 4


async def parked_again(nodes):
    node = await nodes()
    for epoch in range(3):
        node.send(fetch_frame(12, 0, session_id=min(epoch, 1), session_epoch=epoch))
        await node.wired.answers(1)
    node.send(fetch_frame(12, 0, session_id=1, session_epoch=3))
    assert isinstance(node.wired.connection._exclusive, TailFetch)
    return node


@pytest.mark.parametrize("denied", [False, True])
async def test_new_record_wakes_a_prepared_idle_fetch_which_still_needs_read_permission(nodes, denied):
    node = await parked_again(nodes)
    node.engine.denied = denied
    append(node.partition, b"a")
    [entry] = (await node.answer(ApiKey.FETCH, 12)).responses[0].partitions
    assert (entry.error_code, bool(entry.records)) == (E.TOPIC_AUTHORIZATION_FAILED * denied, not denied)


async def test_an_idle_fetch_learns_that_its_topic_or_its_session_is_gone(nodes):
    node = await parked_again(nodes)
    node.partition.retire()
    [entry] = (await node.answer(ApiKey.FETCH, 12)).responses[0].partitions
    assert entry.error_code == E.UNKNOWN_TOPIC_OR_PARTITION
    node = await parked_again(nodes)
    node.sessions.open_or_continue(node.wired.session.subject.principal, False, fetch("t", 0, session_id=1))
    assert (await node.answer(ApiKey.FETCH, 12)).error_code == E.FETCH_SESSION_ID_NOT_FOUND


@pytest.mark.parametrize("end", [lambda each: each.drain(), lambda each: each.session.end("revoked")])
async def test_an_idle_fetch_is_dropped_with_its_connection(nodes, end):
    node = await parked_again(nodes)
    end(node.wired.connection)
    await node.wired.turn()
    assert node.wired.closed and TailFetch not in map(type, node.partition._fetch_waiters)
    node.sessions.open_or_continue(node.wired.session.subject.principal, False, fetch("t", 0, session_id=1))
    assert not node.partition._fetch_waiters, "only the session, which outlives its connection, was left"


async def test_fetches_without_a_session_are_forgotten_with_their_connection(nodes, monkeypatch):
    monkeypatch.setattr("rivven.api.fetch.REMEMBERED_FROM", 1)
    node = await nodes()
    node.send(fetch_frame(12, 0))
    await node.wired.answers(1)
    assert node.partition._fetch_waiters
    node.wired.connection.abort("")
    assert not node.partition._fetch_waiters


async def test_timer_wheel_runs_uncancelled_timers_and_uses_few_slots():
    wheel, events = TimerWheel(), [asyncio.Event() for _ in range(200)]
    slots = [wheel.add(1, event.set) for event in events]
    del slots[0][events[0].set]
    await asyncio.gather(*(event.wait() for event in events[1:]))
    assert not events[0].is_set()
    assert len({id(wheel.add(delay, print)) for delay in range(1 << 30, 1 << 31, 1 << 18)}) <= 34
