"""Each repetition of a Produce or Fetch is authorized for every topic, on the fast and the general path."""

from dataclasses import replace
from uuid import UUID

import pytest

from rivven.api.fetch_fast_path import TailFetch
from rivven.errors import ErrorCode
from rivven.protocol.api import ApiKey
from rivven.rights.authorizer import Action, Decision
from rivven.types import Operation, Principal, ResourceType
from tests.unit.api.requests import fetch, produce
from tests.unit.cluster.data_plane import View, append, batch_of
from tests.unit.server.prepared import RELAXED
from tests.unit.server.prepared import nodes as nodes
from tests.unit.server.world import framed

IDS = {name: UUID(int=ord(name)) for name in "abc"}
DENIED = ErrorCode.TOPIC_AUTHORIZATION_FAILED
EACH_POSITION = pytest.mark.parametrize(
    ("topics", "denied"), [("a", "a"), *(("abc", name) for name in "abc")]
)
BY_NAME_AND_ID = pytest.mark.parametrize("version", [12, 13])


@pytest.fixture(params=["fast", "general"])
async def node(nodes, request):
    node = await nodes(prepares=request.param == "fast")
    for name, topic_id in IDS.items():
        topic = node.plane.image.topics[name] = View(name, 1, RELAXED, topic_id=topic_id)
        await node.plane.run(node.plane.replicas.ensure(topic))
    return node


def deny(node, operation, topic):
    """Denies only this action, and only to the present subject."""
    denied = node.wired.session.subject, Action(operation, ResourceType.TOPIC, topic)
    node.engine.authorize = lambda subject, actions: [
        Decision.deny("no") if (subject, action) == denied else Decision.allow("yes") for action in actions
    ]


async def produce_codes(node, version, topics):
    request = produce("", acks=1)
    request.topic_data = [produce(name, batch_of(b"v")).topic_data[0] for name in topics]
    for topic in request.topic_data:
        topic.topic_id = IDS[topic.name]
    node.send(framed(ApiKey.PRODUCE, version, request, 1))
    await node.plane.settle()
    answer = await node.answer(ApiKey.PRODUCE, version)
    return sorted(topic.partition_responses[0].error_code for topic in answer.responses)


async def repeat_produce(node, version, topics):
    for _ in range(3):
        assert not any(await produce_codes(node, version, topics))
    assert (node.decoded < 3) is node.dispatch.prepares


@BY_NAME_AND_ID
@EACH_POSITION
async def test_repeated_produce_needs_write_on_every_topic(node, version, topics, denied):
    await repeat_produce(node, version, topics)
    deny(node, Operation.WRITE, denied)
    assert await produce_codes(node, version, topics) == [0] * (len(topics) - 1) + [DENIED]
    for name in topics:
        assert node.plane.replicas.leader(name, 0).log_end_offset == (3 if name == denied else 4)


async def test_repeated_produce_has_the_rights_of_the_latest_login(node):
    await repeat_produce(node, 12, "ab")
    session = node.wired.session
    session.subject = replace(session.subject, principal=Principal("User", "another"))
    deny(node, Operation.WRITE, "a")
    for _ in range(2):
        assert await produce_codes(node, 12, "ab") == [0, DENIED]


def send_fetch(node, version, topics, epoch, max_wait_ms):
    request = fetch("", 0, max_wait_ms=max_wait_ms, session_id=int(epoch > 0), session_epoch=epoch)
    # The later requests of a session name no topic.
    request.topics = [fetch(name, 0).topics[0] for name in topics if epoch <= 0]
    for topic in request.topics:
        topic.topic_id = IDS[topic.topic]
    node.send(framed(ApiKey.FETCH, version, request, 1))


@EACH_POSITION
@pytest.mark.parametrize("is_parked", [False, True], ids=["before", "parked"])
@pytest.mark.parametrize(("version", "epochs"), [(12, [-1] * 4), (13, range(4))], ids=["names", "session"])
async def test_repeated_fetch_needs_read_on_every_topic(node, version, epochs, topics, denied, is_parked):
    for epoch in epochs[:-1]:
        send_fetch(node, version, topics, epoch, max_wait_ms=1)
        await node.wired.answers(1)
    if is_parked:
        send_fetch(node, version, topics, epochs[-1], max_wait_ms=60_000)
        await node.wired.turn()
        assert isinstance(node.wired.connection._exclusive, TailFetch) is node.dispatch.prepares
    deny(node, Operation.READ, denied)
    append(node.plane.replicas.leader(denied, 0), b"secret")
    if not is_parked:
        send_fetch(node, version, topics, epochs[-1], max_wait_ms=1)
    answer = await node.answer(ApiKey.FETCH, version)
    entries = [topic.partitions[0] for topic in answer.responses]
    assert [entry.error_code for entry in entries if entry.error_code] == [DENIED]
    assert not any(entry.records for entry in entries)
