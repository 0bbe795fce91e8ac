"""The cost, bounds and timing of the fast path of Fetch, which the comparison of both paths cannot see."""

import asyncio
import socket
import sys
from dataclasses import replace
from types import SimpleNamespace

import pytest

from rivven.api import fetch_fast_path
from rivven.api.fast_paths import SKIPS_MAX
from rivven.api.fetch_fast_path import TailFetch
from rivven.api.topic_log_access import TopicHandle
from rivven.api.tracing import RequestTracing
from rivven.cluster.metadata.topic_names import soft_deleted_name
from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.protocol.codec import parse_response, parse_response_header
from rivven.protocol.fetch_layout import FetchLayout
from tests.unit.cluster.data_plane import View, append, batch_of
from tests.unit.server.prepared import ID, RELAXED, produce_frame
from tests.unit.server.prepared import nodes as nodes
from tests.unit.server.world import framed

Request = m.FetchRequest


def frame(offsets, epoch=-1, topic="t", forget=(), **fields):
    """A Fetch 12 for the `offsets` of partitions by their indexes. From epoch 1 on, it is in session 1."""
    rows = [
        Request.FetchPartition(partition=index, fetch_offset=offset, partition_max_bytes=1 << 20)
        for index, offset in offsets.items()
    ]
    request = Request(
        **{"min_bytes": 1, "max_bytes": 1 << 20} | fields,
        session_id=int(epoch > 0),
        session_epoch=epoch,
        topics=[Request.FetchTopic(topic=topic, partitions=rows)] if rows else [],
        forgotten_topics_data=[Request.ForgottenTopic(topic=topic, partitions=[*forget])] if forget else [],
    )
    return framed(ApiKey.FETCH, 12, request, 1)


async def fetched(node, *arguments, **fields):
    node.send(frame(*arguments, **fields))
    return await node.answer(ApiKey.FETCH, 12)


def paths(node):
    return {path: node.took(ApiKey.FETCH, path) for path in ("fast", "general")}


@pytest.fixture
async def node(nodes):
    """A node whose connection has had its first fetch, which is always decoded, and has opened session 1."""
    made = await nodes()
    await fetched(made, {0: 0, 1: 0}, 0)
    return made


async def test_session_forgets_and_adds_partitions_on_the_fast_path(node):
    append(node.partition, b"a")
    assert (await fetched(node, {}, 1, forget=[0])).responses == []
    [topic] = (await fetched(node, {0: 0}, 2, forget=[1])).responses
    assert [(each.partition_index, bool(each.records)) for each in topic.partitions] == [(0, True)]
    assert paths(node) == {"fast": 2, "general": 1}


async def test_connection_that_the_fast_path_cannot_serve_rarely_tries_it_and_returns_to_it(
    node, monkeypatch
):
    made, tried, accept, prepare = [], [], TailFetch.accept, TailFetch.__init__
    monkeypatch.setattr(TailFetch, "__init__", lambda *given: made.append(prepare(*given)))
    monkeypatch.setattr(TailFetch, "accept", lambda *given: tried.append(1) or accept(*given))
    for _ in range(200):
        [topic] = (await fetched(node, {0: 99})).responses
        assert topic.partitions[0].error_code == ErrorCode.OFFSET_OUT_OF_RANGE
    assert (len(made), len(tried)) == (1, 10)
    for _ in range(SKIPS_MAX + 3):
        await fetched(node, {0: 0})
    assert paths(node)["fast"] >= 3


async def test_deleted_topic_is_not_found_under_its_kept_name_after_the_fast_path_has_given_up(node):
    image, name = node.plane.image, soft_deleted_name("t", ID)
    image.version += 1
    image.topics[name] = replace(image.topics.pop("t"), name=name, kept=True, version=image.version)
    await node.plane.run(node.plane.replicas.sync_with(image))
    assert node.partition.soft_deleted
    [topic] = (await fetched(node, {0: 0}, topic=name)).responses
    assert topic.partitions[0].error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


async def test_answer_that_waits_for_the_socket_holds_a_memory_lease(node):
    node.wired.connection.transport.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    append(node.partition, bytes(30_000))
    node.send(frame({0: 0}))
    await node.wired.turn()
    assert paths(node)["fast"] == 1 and node.budget.used_bytes > 30_000
    await node.wired.answers(1)
    assert node.budget.used_bytes == 0


async def test_answer_beyond_its_share_of_the_memory_budget_is_left_to_the_handler(nodes):
    node = await nodes(RELAXED | {"max.message.bytes": "2000"})
    await fetched(node, {0: 0})
    for _ in range(5):
        append(node.partition, bytes(1000))
    whole = (await fetched(node, {0: 0})).responses[0].partitions[0].records
    node.budget.total_bytes = 4000
    part = (await fetched(node, {0: 0})).responses[0].partitions[0].records
    assert (len(part) * 5, paths(node)) == (len(whole), {"fast": 1, "general": 2})


async def test_pipelined_fetches_get_one_loop_iteration_each(node):
    node.send(frame({0: 0}) * 6)
    for turns in range(4):
        assert paths(node)["fast"] <= turns
        await asyncio.sleep(0)
    await node.wired.answers(6)
    assert paths(node) == {"fast": 6, "general": 1}


async def test_short_waits_share_a_timer_and_each_gets_its_whole_time(node):
    timers = []
    node.reads.timers = SimpleNamespace(add=lambda ms, callback: timers.append((ms, callback)) or {})
    for offset in range(3):
        node.send(frame({0: offset}, max_wait_ms=900))
        append(node.partition, b"a")
        await node.wired.answers(1)
    node.send(frame({0: 3}, max_wait_ms=900))
    [(_, earlier)] = timers
    earlier()
    await node.wired.turn()
    assert node.wired.nothing_to_read() and len(timers) == 2
    timers[1][1]()
    assert (await node.answer(ApiKey.FETCH, 12)).responses[0].partitions[0].high_watermark == 3


async def test_fetch_whose_login_would_expire_during_its_wait_is_left_to_the_handler(node):
    node.wired.session.now_ms, node.wired.session.expires_at_ms = lambda: 0, 10_000
    await fetched(node, {0: 0})
    node.send(frame({0: 0}, max_wait_ms=20_000))
    assert paths(node) == {"fast": 1, "general": 2}


async def test_unexpected_error_on_the_fast_path_is_logged_and_the_handler_answers(node, monkeypatch, caplog):
    monkeypatch.setattr(TopicHandle, "read_to_high_watermark", None)
    append(node.partition, b"a")
    assert (await fetched(node, {0: 0})).responses[0].partitions[0].records
    assert (await fetched(node, {}, 1)).error_code == ErrorCode.FETCH_SESSION_ID_NOT_FOUND
    assert caplog.text.count("unexpected error in the fast path of FETCH") == 2


async def test_fetch_of_too_many_partitions_is_left_to_the_handler(node, monkeypatch):
    monkeypatch.setattr(fetch_fast_path, "PARTITIONS_MAX", 1)
    await fetched(node, {0: 0, 1: 0})
    await fetched(node, {0: 0})
    assert paths(node) == {"fast": 1, "general": 2}


async def test_fast_and_general_path_record_the_same_span(nodes):
    spans = []
    for prepares in (True, False):
        node = await nodes(prepares=prepares)
        recorder = SimpleNamespace(record=lambda *span: spans.append(span))
        node.dispatch._rows = RequestTracing(recorder, lambda: True).wrap(node.table).rows
        await fetched(node, {0: 0, 1: 0})
        append(node.partition, b"a")
        await fetched(node, {0: 0, 1: 0})
        await fetched(node, {0: 1})  # An answer without records has no span.
        assert paths(node)["fast"] == 2 * prepares
    fast, general = spans
    assert fast == general and fast[2]["rivven.bytes"] > 0


@pytest.mark.parametrize("epochs", [range(4), [-1] * 4], ids=["session", "none"])
async def test_fast_fetch_makes_no_call_for_a_partition_without_news(nodes, epochs):
    async def calls(partitions):
        node, made, wide = await nodes(), [], View("wide", partitions, RELAXED)
        node.plane.image.topics["wide"] = wide
        await node.plane.run(node.plane.replicas.ensure(wide))
        for offset, epoch in enumerate(epochs):
            append(node.plane.replicas.leader("wide", 0), b"a")
            sent = frame(dict.fromkeys(range(partitions * (epoch < 1)), 0) | {0: offset}, epoch, "wide")
            made.clear()
            sys.setprofile(lambda at, event, _: event == "call" and made.append(at.f_code.co_filename))
            try:
                node.send(sent)
            finally:
                sys.setprofile(None)
            await node.plane.run(node.wired.answers(1))
        assert paths(node) == {"fast": 3, "general": 1}
        return sum("/rivven/" in name and "/protocol/" not in name for name in made)

    assert await calls(10) == await calls(40)


async def test_partition_that_once_had_an_error_is_read_by_the_handler_after_fast_fetches(node, monkeypatch):
    other = node.plane.replicas.leader("t", 1)
    [topic] = (await fetched(node, {1: 5}, 1, forget=[0])).responses
    assert topic.partitions[0].error_code == ErrorCode.OFFSET_OUT_OF_RANGE
    for epoch in (2, 3, 4):
        await fetched(node, {1: 0}, epoch)
    assert paths(node)["fast"] > 0
    monkeypatch.setattr(TailFetch, "accept", lambda *_: False)
    node.send(frame({}, 5, max_wait_ms=10_000))
    await node.plane.settle()
    append(other, b"a")
    [topic] = (await node.answer(ApiKey.FETCH, 12)).responses
    assert [(each.partition_index, bool(each.records)) for each in topic.partitions] == [(1, True)]


async def test_fetch_that_the_fast_path_declines_does_not_stay_in_memory(node):
    await fetched(node, {0: 0}, topic="unknown" * 1000)
    assert not hasattr(node.wired.session.prepared.fetch, "_request")


async def test_idle_consumer_without_a_session_is_not_read_again_and_still_gets_the_next_record(
    node, monkeypatch
):
    first = await fetched(node, {0: 0, 1: 0}, max_wait_ms=1)
    monkeypatch.setattr(FetchLayout, "read", None)
    assert await fetched(node, {0: 0, 1: 0}, max_wait_ms=1) == first
    append(node.partition, b"a")
    [topic] = (await fetched(node, {0: 0, 1: 0}, max_wait_ms=1)).responses
    assert [(each.high_watermark, bool(each.records)) for each in topic.partitions] == [(1, True), (0, False)]
    assert paths(node) == {"fast": 3, "general": 1}


async def test_fetch_that_is_pipelined_behind_a_synced_produce_sees_its_record(nodes):
    node = await nodes({})
    for offset in range(2):
        append(node.partition, b"a")
        await node.plane.settle()
        await fetched(node, {0: offset})
    node.send(produce_frame(9, batch_of(b"a")) + frame({0: 2}))
    await node.plane.settle()
    await node.wired.answers(2)
    body_at = parse_response_header(ApiKey.FETCH, 12, node.wired.last)[1]
    [entry] = parse_response(ApiKey.FETCH, 12, node.wired.last, body_at).responses[0].partitions
    assert (entry.high_watermark, bool(entry.records)) == (3, True)
    assert paths(node) == {"fast": 2, "general": 1}
