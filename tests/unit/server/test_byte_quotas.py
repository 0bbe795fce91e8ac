"""Byte quotas hold over time, on the fast and the general paths. The tests set the clock and count bytes."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest

from rivven.api.dispatch import PRODUCE_PIECE
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.protocol.codec import parse_response, parse_response_header
from rivven.records.batch import iterate_batches
from rivven.types import Principal
from tests.unit.api.requests import fetch, produce
from tests.unit.cluster.data_plane import View, append, batch_of
from tests.unit.server.prepared import RELAXED, produce_frame
from tests.unit.server.prepared import nodes as nodes
from tests.unit.server.world import Wired, framed
from tests.unit.waiting import until

RATE = 100
USER, TOPIC = (("user", None),), (("topic", "t"),)
CLIENT_ID = (("client-id", None),)
LONGEST_FETCH_THROTTLE_S = 10

entities = pytest.mark.parametrize("entity", [USER, TOPIC], ids=["user", "topic"])
paths = pytest.mark.parametrize("fast", [True, False], ids=["fast", "general"])


class Reader:
    """A consumer with a connection of its own, which fetches again as soon as the broker reads it."""

    def __init__(self, node, topics, in_session):
        self.node, self.wired = node, Wired(dispatch=node.dispatch, observer=node.metrics)
        self.wired.connection._mute = SimpleNamespace(active=False, extend=self.mute, cancel=list)
        self.offsets, self.bytes = dict.fromkeys(topics, 0), dict.fromkeys(topics, 0)
        self.session_id, self.epoch = 0, 0 if in_session else -1
        self.ready_ms = node.plane.clock.ms

    def mute(self, milliseconds, _ended):
        self.ready_ms = self.node.plane.clock.ms + milliseconds

    async def fetch(self):
        request = fetch("t", 0, session_id=self.session_id, session_epoch=self.epoch)
        request.topics = [fetch(topic, offset).topics[0] for topic, offset in self.offsets.items()]
        self.ready_ms = self.node.plane.clock.ms + 1
        await self.wired.send(framed(ApiKey.FETCH, 12, request, 1))
        await self.node.plane.settle()
        await self.wired.answers(1)
        body_at = parse_response_header(ApiKey.FETCH, 12, self.wired.last)[1]
        response: m.FetchResponse = parse_response(ApiKey.FETCH, 12, self.wired.last, body_at)
        assert response.throttle_time_ms <= 1000 * LONGEST_FETCH_THROTTLE_S
        if self.epoch >= 0:
            self.session_id, self.epoch = response.session_id, self.epoch + 1
        for topic in response.responses:
            records = topic.partitions[0].records or b""
            self.bytes[topic.topic] += len(records)
            self.offsets[topic.topic] += len(list(iterate_batches(memoryview(records))))
        return response


@pytest.fixture
async def readers():
    made = []

    def connect(node, topics=("t",), in_session=False):
        made.append(Reader(node, topics, in_session))
        return made[-1]

    yield connect
    for reader in made:
        reader.wired.connection.abort("")
        reader.wired.peer.close()
        await reader.wired.tasks.cancel_all()


async def limited(nodes, entity, fast=True, key="consumer_byte_rate"):
    node = await nodes(prepares=fast)
    node.set_quotas({entity: {key: float(RATE)}})
    return node


def fill(node, batches, batch_bytes):
    for _ in range(batches):
        append(node.partition, bytes(batch_bytes))


async def read_for(seconds, node, *readers, before_each=lambda: None):
    """Lets the readers fetch. Of those that are ready at the same time, the same one is always first."""
    clock = node.plane.clock
    end_ms = clock.ms + 1000 * seconds
    for _ in range(400):
        reader = min(readers, key=lambda each: each.ready_ms)
        if reader.ready_ms >= end_ms:
            return
        clock.ms = reader.ready_ms
        before_each()
        await reader.fetch()
    raise AssertionError("the readers fetch again and again, without being throttled")


@pytest.mark.medium
@paths
@entities
async def test_consumer_of_a_topic_that_outgrows_its_quota_gets_the_rate(nodes, readers, entity, fast):
    node = await limited(nodes, entity, fast)
    reader = readers(node)
    await reader.fetch()
    await reader.fetch()
    assert node.took(ApiKey.FETCH, "fast") == fast
    await read_for(100, node, reader, before_each=lambda: fill(node, 10, RATE))
    assert 95 * RATE <= reader.bytes["t"] <= 111 * RATE


@entities
@pytest.mark.parametrize("in_session", [False, True])
async def test_consumer_gets_batches_larger_than_any_throttle_at_the_rate(nodes, readers, entity, in_session):
    node = await limited(nodes, entity)
    fill(node, 10, 50 * RATE)
    reader = readers(node, in_session=in_session)
    await read_for(180, node, reader)
    assert reader.offsets["t"] == 4


@pytest.mark.medium
@entities
@pytest.mark.parametrize(("batch_s", "seconds"), [(1, 100), (30, 400)], ids=["small", "large"])
async def test_consumers_that_share_a_quota_all_get_a_part_of_it(nodes, readers, entity, batch_s, seconds):
    node = await limited(nodes, entity)
    fill(node, 2 * seconds // batch_s, batch_s * RATE)
    three = [readers(node) for _ in range(3)]
    await read_for(seconds, node, *three)
    sizes = [reader.bytes["t"] for reader in three]
    assert sum(sizes) <= (seconds + 11 + 3 * batch_s) * RATE
    assert min(sizes) >= seconds * RATE / 6


@entities
async def test_consumer_gains_nothing_by_connecting_anew(nodes, readers, entity):
    node = await limited(nodes, entity)
    fill(node, 1, 50 * RATE)
    batches = []
    for _ in range(5):
        reader = readers(node)
        await reader.fetch()
        batches.append(reader.offsets["t"])
        node.plane.clock.ms += 1000
    assert batches == [1, 0, 0, 0, 0]


async def test_topics_quota_does_not_bound_the_bytes_of_another_topic_in_the_same_fetch(nodes, readers):
    node = await limited(nodes, TOPIC)
    free = node.plane.image.topics["free"] = View("free", 1, RELAXED)
    await node.plane.run(node.plane.replicas.ensure(free))
    for _ in range(50):
        append(node.plane.replicas.leader("free", 0), bytes(RATE))
    fill(node, 50, RATE)
    reader = readers(node, ("t", "free"))
    await reader.fetch()
    assert reader.offsets == {"t": 1, "free": 50}


async def test_relayed_fetch_is_never_emptied_because_the_console_would_take_it_for_the_end(nodes, readers):
    node = await limited(nodes, USER)
    fill(node, 1, 50 * RATE)
    await readers(node).fetch()
    console = readers(node)
    console.wired.session.may_overdraw_fetch_quota = True
    assert (await console.fetch()).throttle_time_ms and console.offsets["t"] == 1


@paths
@entities
async def test_producer_of_requests_worth_a_minute_of_its_quota_gets_the_rate(nodes, entity, fast):
    node = await limited(nodes, entity, fast, "producer_byte_rate")
    clock, batch = node.plane.clock, batch_of(bytes(60 * RATE))
    end_ms = clock.ms + 600_000
    while clock.ms < end_ms:
        node.outcome(produce_frame(9, batch))
        clock.ms += node.mutes[-1]
    assert node.partition.log_end_offset == 10
    assert node.took(ApiKey.PRODUCE, "fast") == 9 * fast


class Writer:
    """A producer with a connection of its own, whose mutes last until the test ends them."""

    def __init__(self, node, user):
        self.node, self.wired = node, Wired(dispatch=node.dispatch, observer=node.metrics)
        self.wired.session.subject = replace(self.wired.session.subject, principal=Principal("User", user))
        self.mute = self.wired.connection._mute = SimpleNamespace(
            active=False, extend=self.extend, cancel=list
        )
        self.muted_ms = 0

    def extend(self, milliseconds, _ended):
        self.mute.active, self.muted_ms = True, milliseconds

    async def send(self, worth_s):
        """Sends a Produce for which the quota needs about this many seconds."""
        await self.wired.send(produce_frame(9, batch_of(bytes(worth_s * RATE))))
        await self.node.plane.settle()

    async def wait(self):
        """Lets the current mute pass, and returns its seconds."""
        muted_ms, self.muted_ms, self.mute.active = self.muted_ms, 0, False
        self.node.plane.clock.ms += muted_ms
        self.wired.connection._resume()
        await self.node.plane.settle()
        return muted_ms / 1000


@pytest.fixture
async def writers():
    made = []

    def connect(node, user):
        made.append(Writer(node, user))
        return made[-1]

    yield connect
    for writer in made:
        writer.wired.connection.abort("")
        writer.wired.peer.close()
        await writer.wired.tasks.cancel_all()


@paths
@pytest.mark.parametrize(
    ("entity", "other_user"),
    [(TOPIC, "cron"), (CLIENT_ID, "cron"), (USER, "app")],
    ids=["topic", "client id", "user"],
)
async def test_producer_waits_more_than_ten_seconds_only_for_its_own_bytes(
    nodes, writers, entity, other_user, fast
):
    node = await limited(nodes, entity, fast, "producer_byte_rate")
    quiet = writers(node, "app")
    await quiet.send(0)
    await writers(node, other_user).send(1000)
    await quiet.send(0)
    assert await quiet.wait() == 10
    await quiet.send(40)
    assert await quiet.wait() == pytest.approx(81, abs=1), "two producers have half of the rate each"
    await quiet.send(0)
    assert await quiet.wait() == 10
    assert node.took(ApiKey.PRODUCE, "fast") == 3 * fast


@paths
async def test_first_produce_of_a_user_deep_in_debt_is_stored_once_after_ten_seconds(nodes, writers, fast):
    node = await limited(nodes, USER, fast, "producer_byte_rate")
    await writers(node, "cron").send(100)
    again = writers(node, "cron")
    await again.send(1)
    assert node.partition.log_end_offset == 1
    assert await again.wait() == 10
    assert node.partition.log_end_offset == 2
    await again.wired.answers(1)
    await again.wait()
    await again.send(1)
    assert node.partition.log_end_offset == 3, "a later Produce has waited in the throttle before it"


@pytest.mark.parametrize(
    ("entity", "debt_s", "user"),
    [(USER, 9, "cron"), (USER, 100, "app"), (TOPIC, 100, "app"), (CLIENT_ID, 100, "app")],
    ids=["small debt", "another user's quota", "topic", "client id"],
)
async def test_first_produce_does_not_wait_for_a_small_debt_or_another_users(
    nodes, writers, entity, debt_s, user
):
    node = await limited(nodes, entity, key="producer_byte_rate")
    await writers(node, "cron").send(debt_s)
    await writers(node, user).send(0)
    assert node.partition.log_end_offset == 2


async def test_postponed_produce_without_acks_is_stored_after_its_producer_has_left(nodes, writers):
    node = await limited(nodes, USER, key="producer_byte_rate")
    await writers(node, "cron").send(100)
    leaving = writers(node, "cron")
    leaving.wired.peer.sendall(produce_frame(9, batch_of(b"a"), acks=0))
    leaving.wired.peer.close()
    await until(lambda: leaving.mute.active, 30)
    await node.plane.settle()
    assert node.partition.log_end_offset == 1
    await leaving.wait()
    assert node.partition.log_end_offset == 2


async def test_long_produce_is_throttled_for_the_bytes_of_all_its_pieces(nodes, writers):
    node = await limited(nodes, USER, key="producer_byte_rate")
    batch = batch_of(b"a")
    request = produce("t", batch)
    request.topic_data = [produce(f"t{number}", batch).topic_data[0] for number in range(3 * PRODUCE_PIECE)]
    writer = writers(node, "app")
    await writer.wired.send(framed(ApiKey.PRODUCE, 9, request, 1))
    await node.plane.settle()
    await writer.wired.answers(1)
    assert await writer.wait() == pytest.approx(3 * PRODUCE_PIECE * len(batch) / RATE - 1)


async def test_long_produce_is_throttled_for_a_topic_that_is_not_its_last(nodes):
    node = await limited(nodes, TOPIC, key="producer_byte_rate")
    mutes = []
    node.wired.connection._mute = SimpleNamespace(
        active=False, extend=lambda ms, _: mutes.append(ms), cancel=list
    )
    request = produce("t", batch_of(bytes(60 * RATE)))
    others = [produce(f"other-{number}", batch_of(b"a")) for number in range(2 * PRODUCE_PIECE)]
    request.topic_data += [each.topic_data[0] for each in others]
    await node.wired.send(framed(ApiKey.PRODUCE, 9, request, 1))
    await node.plane.settle()
    response = await node.answer(ApiKey.PRODUCE, 9)
    assert response.throttle_time_ms >= 59_000
    assert mutes == [response.throttle_time_ms]


@pytest.mark.parametrize("unread", [0, 2])
async def test_long_throttle_frees_the_connection_of_a_producer_that_has_left(nodes, monkeypatch, unread):
    monkeypatch.setattr("rivven.server.mute.WAIT_MAX_S", 0.001)
    node = await limited(nodes, USER, key="producer_byte_rate")
    frame = produce_frame(9, batch_of(bytes(1000 * RATE)), acks=0)
    for _ in range(1 + unread):
        await node.wired.send(frame)
    await asyncio.sleep(0.02)  # The throttle of a producer that stays outlasts these looks at its socket.
    assert node.partition.log_end_offset == 1
    node.wired.peer.close()
    await until(lambda: node.wired.is_closed, 30)
    assert node.partition.log_end_offset == 1 + unread
