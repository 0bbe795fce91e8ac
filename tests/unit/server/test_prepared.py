"""A prepared request has the answer, the effect and the audited decisions of one that is decoded."""

import asyncio
import random
from functools import partial
from itertools import count
from types import SimpleNamespace
from uuid import UUID

import pytest

from rivven.api.dispatch import Dispatch
from rivven.api.fetch import FETCH_RULES, FetchHandler, fetch_failed
from rivven.api.fetch_sessions import FetchSessions
from rivven.api.gate import Gate
from rivven.api.idle_fetch import IdleFetch
from rivven.api.memory import MemoryBudget
from rivven.api.produce import PRODUCE_RULES, ProduceHandler
from rivven.api.repeated_produce import prepare_produce
from rivven.api.table import Row, Table
from rivven.audit.requests import current_request_id
from rivven.core.timer_wheel import TimerWheel
from rivven.errors import ErrorCode as E
from rivven.identity.authenticator import Authenticated
from rivven.protocol.api import ApiKey
from rivven.protocol.codec import parse_response, parse_response_header
from rivven.protocol.exceptions import ProtocolError
from rivven.rights.chain import AuthorizerChain
from rivven.testing.files import Fault
from rivven.types import Principal
from tests.unit.api.requests import fetch, produce
from tests.unit.api.test_fetch import DenyLater
from tests.unit.cluster.data_plane import DataPlane, View, append, batch_of
from tests.unit.server.world import Silent, Wired, framed, no_raw_tokens

ID = UUID(int=7)
RELAXED = {"flush.messages": "1000"}


class Node:
    """Real handlers and a real log behind one connection."""

    async def start(self, configs, prepares):
        self.plane, self.engine, self.decisions, self.decoded = DataPlane(), DenyLater(), [], 0
        plane, image = self.plane, self.plane.image
        image.topics["t"] = View("t", 2, configs, topic_id=ID)
        await plane.run(plane.replicas.ensure(image.topics["t"]))
        self.partition, self.sessions = plane.replicas.leader("t", 0), FetchSessions(count(1).__next__)
        writes = ProduceHandler(plane.replicas, None, None, lambda *_: None)
        reads = FetchHandler(
            plane.replicas,
            lambda: image.topics_by_id,
            self.sessions,
            MemoryBudget(1 << 20),
            1 << 20,
            Silent(),
        )
        start, prepare = partial(self.counting, writes.start), partial(prepare_produce, writes)
        rows = [
            Row(ApiKey.PRODUCE, PRODUCE_RULES, start=start, prepare=prepare, topic_name={ID: "t"}.get),
            Row(ApiKey.FETCH, FETCH_RULES, partial(self.counting, reads.fetch), failed=fetch_failed),
        ]
        gate = Gate(AuthorizerChain({"engine": self.engine}, observer=self))
        self.quotas = SimpleNamespace(active=False, begin=lambda *_: None)
        self.dispatch = Dispatch(Table(rows), gate, plane.clock, Silent(), no_raw_tokens, self.quotas)
        self.dispatch.prepares = prepares
        self.wired = Wired(dispatch=self.dispatch)
        return self

    def counting(self, handler, *arguments):
        self.decoded += 1
        return handler(*arguments)

    def decided(self, subject, action, decision):
        self.decisions.append((subject.principal, action, decision.allowed, current_request_id()))

    def send(self, frame):
        """The connection has read it when this returns, and no timer has run."""
        self.wired.peer.sendall(frame)
        self.wired.connection._on_readable()

    async def answer(self, api, version):
        await self.wired.answers(1)
        return parse_response(
            api, version, self.wired.last, parse_response_header(api, version, self.wired.last)[1]
        )

    def outcome(self, frame):
        """What a Produce leads to, without the connection, which would close at the first malformed one."""
        session, answers = self.wired.session, []
        try:
            later = self.dispatch.serve(session, memoryview(bytearray(frame[4:])), answers.append, None, None)
        except ProtocolError as error:
            return str(error)
        before_the_sync = len(answers)
        self.plane.threads.run_until_idle()
        closing, session.closing = session.closing, ""
        return later is None, before_the_sync, answers, closing, self.partition.log_end_offset


@pytest.fixture
async def nodes():
    made = []

    async def start(configs=RELAXED, prepares=True):
        made.append(await Node().start(configs, prepares))
        return made[-1]

    yield start
    for node in made:
        node.wired.connection.abort("")
        node.wired.peer.close()
        await node.wired.tasks.cancel_all()


def produce_frame(version, batch, number=1, index=0, **arguments):
    request = produce("t", batch, **arguments)
    request.topic_data[0].topic_id, request.topic_data[0].partition_data[0].index = ID, index
    return framed(ApiKey.PRODUCE, version, request, number)


def fetch_frame(version, offset, number=1, **arguments):
    request = fetch("t", offset, max_wait_ms=2, **arguments)
    request.topics[0].topic_id = ID
    if request.session_epoch > 1:
        request.topics = []
    return framed(ApiKey.FETCH, version, request, number)


@pytest.mark.parametrize("version", range(5, 14))
@pytest.mark.parametrize("configs", [{}, RELAXED | {"message.timestamp.type": "LogAppendTime"}])
async def test_produce_requests_whole_and_damaged_end_alike(nodes, version, configs):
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
                node.wired.session.become(Authenticated(Principal("User", str(number))), "PLAIN")
            if number == 240:
                node.plane.files.faults.append(Fault("sync", path=".log"))
        assert fast.outcome(frame) == plain.outcome(frame), number
    assert fast.decisions == plain.decisions
    assert plain.decoded - fast.decoded > 40


async def test_a_prepared_produce_that_timed_out_is_answered_once(nodes):
    node = await nodes({})
    for _ in range(2):
        node.send(produce_frame(9, batch_of(b"a"), timeout_ms=1))
        [entry] = (await node.answer(ApiKey.PRODUCE, 9)).responses[0].partition_responses
        assert (entry.error_code, entry.base_offset, entry.error_message) == (E.REQUEST_TIMED_OUT, -1, None)
    await node.plane.settle()
    assert (node.decoded, node.partition.high_watermark) == (1, 2)
    assert node.wired.nothing_to_read() and not node.wired.closed


async def test_quotas_and_the_end_of_a_login_are_not_passed_by(nodes):
    node, frame = await nodes(), produce_frame(9, batch_of(b"a"))
    for node.quotas.active, decoded in ((False, 1), (False, 1), (True, 2), (False, 2)):
        node.outcome(frame)
        assert node.decoded == decoded
    node.wired.session.expires_at_ms = 0
    assert node.outcome(frame) == "PRODUCE after the session expired"


@pytest.mark.parametrize(("version", "in_session"), [(4, 0), (7, 1), (12, 0), (14, 1), (15, 1), (18, 0)])
async def test_idle_fetches_end_alike(nodes, version, in_session):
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


async def parked_again(nodes):
    node = await nodes()
    for epoch in range(3):
        node.send(fetch_frame(12, 0, session_id=min(epoch, 1), session_epoch=epoch))
        await node.wired.answers(1)
    node.send(fetch_frame(12, 0, session_id=1, session_epoch=3))
    assert isinstance(node.wired.connection._exclusive, IdleFetch)
    return node


@pytest.mark.parametrize("denied", [False, True])
async def test_a_record_wakes_an_idle_fetch_and_needs_the_right(nodes, denied):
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
    node.sessions.opened(node.wired.session.subject.principal, False, fetch("t", 0, session_id=1))
    assert (await node.answer(ApiKey.FETCH, 12)).error_code == E.FETCH_SESSION_ID_NOT_FOUND


@pytest.mark.parametrize("end", [lambda each: each.drain(), lambda each: each.session.end("revoked")])
async def test_an_idle_fetch_is_dropped_with_its_connection(nodes, end):
    node = await parked_again(nodes)
    end(node.wired.connection)
    await node.wired.turn()
    assert node.wired.closed and not node.partition._fetch_waiters


async def test_the_wheel_runs_what_was_not_cancelled_and_has_few_slots():
    wheel, events = TimerWheel(), [asyncio.Event() for _ in range(200)]
    slots = [wheel.add(1, event.set) for event in events]
    del slots[0][events[0].set]
    await asyncio.gather(*(event.wait() for event in events[1:]))
    assert not events[0].is_set()
    assert len({id(wheel.add(delay, print)) for delay in range(1 << 30, 1 << 31, 1 << 18)}) <= 34
