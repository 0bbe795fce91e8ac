"""A node with real handlers behind one connection, and repeated requests to it."""

import sys
from collections import Counter
from functools import partial
from itertools import count
from uuid import UUID

import pytest

from rivven.api.api_table import Row, Table
from rivven.api.authorization_gate import Gate
from rivven.api.dispatch import Dispatch
from rivven.api.fetch import FETCH_RULES, FetchHandler, fetch_failed
from rivven.api.fetch_fast_path import prepare_fetch
from rivven.api.fetch_sessions import FetchSessions
from rivven.api.memory_budget import MemoryBudget
from rivven.api.permissions import Reach
from rivven.api.produce import PRODUCE_RULES, ProduceHandler
from rivven.api.produce_fast_path import prepare_produce
from rivven.api.throttling import Throttling
from rivven.audit.request_context import current_request_id
from rivven.core.tasks import Tasks
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.protocol.codec import parse_response, parse_response_header
from rivven.protocol.exceptions import ProtocolError
from rivven.records.limits import NO_LIMITS
from rivven.records.validation import open_and_validate
from rivven.rights.quotas import Quotas, RequestRates
from rivven.telemetry import Metrics
from tests.unit.api.fetching import DenyLater
from tests.unit.api.requests import handles_of, produce
from tests.unit.cluster.data_plane import DataPlane, View, batch_of
from tests.unit.rights.chains import new_chain
from tests.unit.server.world import Silent, Wired, framed, no_raw_tokens

ID = UUID(int=7)
RELAXED = {"flush.messages": "1000"}
NO_RATES = RequestRates()


class AtOnce:
    """Runs the jobs of worker processes here, so that both compared nodes end them in the same turn."""

    async def run_on_thread(self, job):
        return job()

    async def run(self, _name, *arguments):
        return open_and_validate(*arguments)


class Node:
    """Real handlers and a real log behind one connection."""

    async def start(self, configs, prepares, rates=NO_RATES, limits=NO_LIMITS):
        self.plane, self.engine, self.decisions, self.decoded = DataPlane(), DenyLater(), [], 0
        plane, image = self.plane, self.plane.image
        image.topics["t"] = View("t", 2, configs, topic_id=ID)
        await plane.run(plane.replicas.ensure(image.topics["t"]))
        self.partition, self.sessions = plane.replicas.leader("t", 0), FetchSessions(count(1).__next__)
        self.stored, self.throttles, self.mutes = (0, {}), [], []
        self.throttling = Throttling(Quotas(lambda: self.stored, rates), plane.clock, self)
        self.handles = handles_of(plane.replicas, AtOnce(), throttling=self.throttling, limits=limits)
        writes = ProduceHandler(self.handles, Tasks())
        self.budget = MemoryBudget(1 << 20)
        reads = self.reads = FetchHandler(
            self.handles,
            self.sessions,
            self.budget,
            1 << 20,
            Silent(),
        )
        start, prepare = partial(self.counting, writes.start), partial(prepare_produce, writes)
        rows = [
            Row(m.ProduceRequest, Reach.DATA, PRODUCE_RULES, start=start, prepare=prepare),
            Row(
                m.FetchRequest,
                Reach.DATA,
                FETCH_RULES,
                partial(self.counting, reads.fetch),
                failed=fetch_failed,
                prepare_fetch=partial(prepare_fetch, reads),
            ),
        ]
        gate = Gate(new_chain({"engine": self.engine}, observer=self), image=lambda: image)
        self.metrics = Metrics({int(key): key.name for key in ApiKey})
        self.table = Table(rows)
        self.dispatch = Dispatch(self.table, gate, plane.clock, self.metrics, no_raw_tokens, self.throttling)
        self.dispatch.prepares = prepares
        self.wired = Wired(dispatch=self.dispatch, observer=self.metrics)
        return self

    def took(self, api, path):
        """How many requests of an API have taken the fast or the general path, by the metric."""
        [family] = [each for each in self.metrics.families() if each.name == "rivven_request_paths_total"]
        return family.labelled(api.name, path).value

    def set_quotas(self, table):
        self.stored = self.stored[0] + 1, table
        self.throttling.refresh()
        self.handles.invalidate_all()

    def throttled(self, quota, seconds):
        self.throttles.append((quota, seconds))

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
            later = self.dispatch.serve(
                session, memoryview(bytearray(frame[4:])), answers.append, self.mutes.append, None
            )
        except ProtocolError as error:
            return str(error)
        before_the_sync = len(answers)
        self.plane.threads.run_until_idle()
        closing, session.closing = session.closing, ""
        return later is None, before_the_sync, answers, closing, self.partition.log_end_offset

    async def whole_outcome(self, frame):
        """As `outcome`, after a batch that is opened off the loop has ended too."""
        outcome = self.outcome(frame)
        await self.plane.settle()
        return outcome, self.partition.log_end_offset

    async def stored_batches(self):
        return b"".join((await self.plane.run(self.partition.read_from(0, 1 << 24))).buffers)


@pytest.fixture
async def nodes():
    made = []

    async def start(configs=RELAXED, prepares=True, **more):
        made.append(await Node().start(configs, prepares, **more))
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


async def calls_of_a_repeated_produce(node):
    calls = []
    for number in range(4):
        frame = memoryview(bytearray(produce_frame(9, batch_of(b"a"), number)[4:]))
        calls.clear()
        sys.setprofile(lambda at, event, _: calls.append(at.f_code) if event == "call" else None)
        try:
            node.dispatch.serve(node.wired.session, frame, [].append, node.mutes.append, None)
        finally:
            sys.setprofile(None)
    assert node.decoded == 1
    return Counter(code.co_qualname for code in calls if "/rivven/" in code.co_filename)
