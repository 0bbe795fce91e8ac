"""A connection keeps order, reads no more than it may hold, and closes once with everything given back."""

import asyncio
import gc
import weakref
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

from rivven.api.dispatch import PIECES_WAITING, PRODUCE_PIECE, Dispatch
from rivven.api.memory_budget import MemoryBudget
from rivven.api.request_context import RequestContext
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.server import connection
from rivven.server.connection import ConnectionState
from rivven.server.transport import PlainTransport, TlsTransport, WouldBlock
from tests.unit.server.world import Wired, framed, metadata, produce
from tests.unit.waiting import until

MIB = 1 << 20


@pytest.fixture
async def wired() -> AsyncIterator[Wired]:
    made = Wired()
    yield made
    await made.end()


@pytest.mark.parametrize(("batches", "overlaps"), [(250, True), (2_500, False)])
async def test_connection_handles_the_next_request_during_a_large_produce_unless_that_is_very_large(
    wired: Wired, batches, overlaps
) -> None:
    started = []

    def hold(context, _request, respond):
        started.append(context.correlation_id)
        wired.produced.append(respond)

    def release(count):
        for respond in wired.produced[:count]:
            respond(m.ProduceResponse())
        del wired.produced[:count]

    wired.produce = hold
    entries = [m.ProduceRequest.PartitionProduceData(index=index, records=b"r") for index in range(batches)]
    topic = m.ProduceRequest.TopicProduceData(name="t", partition_data=entries)
    long = framed(ApiKey.PRODUCE, 9, m.ProduceRequest(acks=-1, topic_data=[topic]), 1)
    await wired.send(long + produce(2) + metadata(3))
    if not overlaps:
        await until(lambda: len(started) == PIECES_WAITING, 10)
        release(PIECES_WAITING)
        await until(lambda: len(started) == batches // PRODUCE_PIECE, 10)
        await wired.turn()
        assert 2 not in started
        release(len(wired.produced))
    await until(lambda: 2 in started, 10)
    assert started == [1] * -(-batches // PRODUCE_PIECE) + [2]
    wired.produced.pop()(m.ProduceResponse())
    assert wired.nothing_to_read() or not overlaps
    release(len(wired.produced))
    assert await wired.answers(3) == [1, 2, 3]
    assert wired.connection.idle


async def test_produce_requests_overlap_on_a_connection_while_other_requests_run_in_turn(
    wired: Wired,
) -> None:
    await wired.send(produce(1) + produce(2) + metadata(3) + produce(4))
    assert len(wired.produced) == 2, "the one behind Metadata has to wait for it"
    wired.produced[1](m.ProduceResponse())
    await wired.turn()
    assert wired.nothing_to_read(), "an answer waits for the one before it"
    wired.produced[0](m.ProduceResponse())
    assert await wired.answers(3) == [1, 2, 3]
    wired.produced[2](m.ProduceResponse())
    assert await wired.answers(1) == [4]
    assert wired.connection.idle


@pytest.mark.parametrize("first", [True, False])
async def test_first_response_of_an_event_loop_turn_is_sent_at_once_and_later_ones_are_batched(
    wired: Wired, first: bool
) -> None:
    waited = []

    def answer(_context: RequestContext, _request: Any, respond: Callable[[Any], None]) -> None:
        if not first:
            wired.first_answer.take(asyncio.get_running_loop())
        respond(m.ProduceResponse())
        waited.append(wired.nothing_to_read())

    wired.produce = answer
    for number in range(2):
        await wired.send(produce(number))
        assert await wired.answers(1) == [number]
    assert waited == [not first] * 2


@pytest.mark.parametrize("leased", [False, True])
async def test_handlers_that_end_together_send_all_responses_but_the_first_after_the_last_handler(
    wired: Wired, leased: bool
) -> None:
    other, synced, responses = Wired(), asyncio.Event(), MemoryBudget(MIB)
    other.connection._first_answer = wired.first_answer
    started = []

    async def commit(context: RequestContext, _request: Any) -> Any:
        context.access.used = True
        context.lease = responses.lease_fair_share(1000, 1) if leased else None
        started.append(context)
        await synced.wait()
        return m.MetadataResponse()

    for number, each in enumerate((wired, other), 1):
        each.metadata = commit
        await each.send(metadata(number))
        await until(lambda number=number: len(started) == number)
    asyncio.get_running_loop().call_soon(synced.set)
    await synced.wait()  # This goes on right after both handlers.
    assert [wired.nothing_to_read(), other.nothing_to_read()] == [False, not leased]
    assert len(wired.tasks) == len(other.tasks) == 0
    other.connection.drain()  # A response that waits for the end of the iteration is not lost.
    assert await wired.answers(1) + await other.answers(1) == [1, 2]
    assert other.is_closed
    await other.end()


async def test_connection_reads_no_more_requests_than_may_be_in_flight() -> None:
    wired = Wired(in_flight=3)
    for number in range(3):
        await wired.send(produce(number))
    await wired.send(produce(3))
    assert len(wired.produced) == 3
    wired.produced[0](m.ProduceResponse())
    await wired.turn()
    assert len(wired.produced) == 4
    await wired.end()


async def test_connection_stops_reading_from_a_peer_that_reads_no_responses(wired: Wired) -> None:
    async def large(context: RequestContext, _request: Any) -> Any:
        context.access.used = True
        return m.MetadataResponse(cluster_id="c" * 30_000)

    wired.metadata = large
    await wired.send(b"".join(metadata(number) for number in range(100)))
    await until(lambda: wired.connection._out_bytes > MIB)
    await asyncio.sleep(0.03)  # More would be answered now.
    held = wired.connection._out_bytes
    assert MIB < held < MIB + 40_000
    assert await wired.answers(100) == list(range(100))


async def test_large_request_frame_counts_against_the_memory_budget_until_it_is_answered(
    wired: Wired,
) -> None:
    whole = produce(1, 5 * MIB)
    await wired.send(whole)
    await wired.arrived(1)
    assert wired.requests.used_bytes == len(whole) - 4
    wired.produced[0](m.ProduceResponse())
    assert wired.requests.used_bytes == 0


@pytest.mark.medium
async def test_each_queued_large_frame_holds_its_own_memory(wired: Wired) -> None:
    release = asyncio.Event()

    async def parked(context: RequestContext, _request: Any) -> Any:
        context.access.used = True
        await release.wait()
        return m.MetadataResponse()

    wired.metadata = parked
    whole = produce(2, 5 * MIB)
    await wired.send(metadata(1))
    sending = asyncio.ensure_future(wired.send(whole * 12))
    await until(lambda: wired.requests.used_bytes >= 7 * (len(whole) - 4), 60)
    await asyncio.sleep(0.3)  # An eighth frame would be taken now.
    assert wired.produced == []
    assert wired.requests.used_bytes == 7 * (len(whole) - 4), "seven of 5 MiB fit 40 MiB"
    release.set()
    for number in range(12):
        await wired.arrived(number + 1)
        wired.produced[number](m.ProduceResponse())
    await sending
    assert wired.requests.used_bytes == 0


async def test_connection_reads_only_a_few_small_frames_behind_a_parked_request(wired: Wired) -> None:
    release = asyncio.Event()

    async def parked(context: RequestContext, _request: Any) -> Any:
        context.access.used = True
        await release.wait()
        return m.MetadataResponse()

    wired.metadata = parked
    await wired.send(metadata(1))
    sending = asyncio.ensure_future(wired.send(produce(2, 100_000) * 40))
    await until(lambda: not wired.connection._reader_on, 30)
    assert len(wired.connection._queue) < 5
    release.set()
    await wired.arrived(40)
    await sending


async def test_lost_connection_releases_all_its_memory(wired: Wired) -> None:
    whole = produce(1, 5 * MIB)
    await wired.send(whole)
    await wired.send(whole[: 2 * MIB])
    assert wired.requests.used_bytes > 8 * MIB
    wired.peer.close()
    await until(lambda: wired.requests.used_bytes == len(whole) - 4)
    wired.produced[0](m.ProduceResponse())  # the commit comes later and finds nobody
    await until(lambda: wired.is_closed)
    assert wired.requests.used_bytes == 0


async def test_pending_memory_lease_is_cancelled_with_its_connection(wired: Wired) -> None:
    wired.requests.lease_exactly(39 * MIB, lambda lease: None)
    await wired.send(produce(1, 5 * MIB)[:200_000])
    assert wired.requests.waiting == 1
    wired.connection.abort("")
    assert wired.requests.waiting == 0
    assert wired.requests.used_bytes == 39 * MIB


async def test_unauthenticated_connections_have_a_separate_memory_budget() -> None:
    wired = Wired(known=False)
    await wired.send((400_000).to_bytes(4, "big") + bytes(1000))
    assert (wired.unauthenticated.used_bytes, wired.requests.used_bytes) == (400_000, 0)
    wired.connection.abort("")
    assert wired.unauthenticated.used_bytes == 0
    await wired.end()


async def test_cancelled_request_releases_the_memory_reserved_for_its_response(wired: Wired) -> None:
    responses = MemoryBudget(MIB)

    async def reading(context: RequestContext, _request: Any) -> Any:
        context.lease = responses.lease_fair_share(1000, 1)
        await asyncio.Event().wait()

    wired.metadata = reading
    await wired.send(metadata(1))
    assert responses.used_bytes == 1000
    wired.peer.close()
    await wired.turn()
    wired.connection.check_progress(wired.connection.last_activity + connection.HUNG_UP_SECONDS + 1)
    await until(lambda: wired.is_closed and responses.used_bytes == 0)


async def test_memory_of_a_response_is_held_until_it_is_sent(wired: Wired) -> None:
    responses = MemoryBudget(8 * MIB)

    async def large(context: RequestContext, _request: Any) -> Any:
        context.access.used = True
        context.lease = responses.lease_fair_share(1000, 1)
        return m.MetadataResponse(topics=[m.MetadataResponse.MetadataResponseTopic(name="t" * 30_000)] * 40)

    wired.metadata = large
    await wired.send(metadata(1))
    assert responses.used_bytes == 1000
    assert await wired.answers(1) == [1]
    await wired.turn()
    assert responses.used_bytes == 0


async def test_response_that_cannot_be_written_closes_the_connection(wired: Wired) -> None:
    async def wrong(context: RequestContext, _request: Any) -> Any:
        context.access.used = True
        return m.MetadataResponse(controller_id="not a number")  # type: ignore[arg-type]

    wired.metadata = wrong
    await wired.send(metadata(1))
    await until(lambda: wired.is_closed)


async def test_unexpected_error_in_produce_closes_the_connection(
    wired: Wired, caplog: pytest.LogCaptureFixture
) -> None:
    def broken(*_call: Any) -> None:
        raise RuntimeError("boom")

    wired.produce = broken
    await wired.send(produce(1))
    assert wired.is_closed
    assert "unexpected error in PRODUCE" in caplog.text
    with pytest.raises(EOFError):
        await wired.answers(1)


async def test_requests_before_malformed_bytes_are_still_answered(wired: Wired) -> None:
    await wired.send(produce(1) + b"\x80\0\0\0")
    assert wired.connection.state is ConnectionState.CLOSING
    wired.produced[0](m.ProduceResponse())
    assert await wired.answers(1) == [1]
    assert wired.is_closed


async def test_draining_a_connection_finishes_requests_in_flight_and_drops_the_rest(wired: Wired) -> None:
    await wired.send(produce(1) + produce(2) + metadata(3))
    wired.connection.drain()
    assert not wired.is_closed
    wired.produced[0](m.ProduceResponse())
    wired.produced[1](m.ProduceResponse())
    assert await wired.answers(2) == [1, 2]
    assert wired.is_closed


async def test_draining_an_idle_connection_closes_it(wired: Wired) -> None:
    await wired.send(metadata(1))
    assert await wired.answers(1) == [1]
    wired.connection.drain()
    assert wired.is_closed


async def test_draining_does_not_wait_for_a_connection_that_has_not_logged_in(monkeypatch) -> None:
    """Its request may wait for seconds, as the answer to a wrong password does."""
    monkeypatch.setattr(Wired, "_answer", lambda *_: asyncio.Event().wait())
    wired = Wired(known=False)
    await wired.send(framed(ApiKey.API_VERSIONS, 0, m.ApiVersionsRequest(), 1))
    assert wired.connection.busy
    wired.connection.drain()
    assert wired.is_closed
    await wired.end()


async def test_socket_read_that_would_block_keeps_no_buffer_alive() -> None:
    """A shared exception would keep the frames, and so the buffers, of every time it was raised."""
    wired = Wired()

    class Buffer(bytearray):
        pass

    def read_into(transport: PlainTransport) -> weakref.ref[Buffer]:
        buffer = Buffer(16)
        with pytest.raises(WouldBlock):
            transport.receive_into(memoryview(buffer))
        return weakref.ref(buffer)

    kept = read_into(wired.connection.transport)  # type: ignore[arg-type]
    gc.collect()
    assert kept() is None
    await wired.end()


async def test_terminated_session_gets_responses_only_to_requests_already_begun(
    wired: Wired, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "ENDED_SECONDS_MAX", 600)  # That deadline has a test of its own.
    await wired.send(produce(1) + metadata(2))
    wired.session.end("the user is gone")
    assert wired.connection.state is ConnectionState.CLOSING
    await wired.send(produce(3))
    wired.produced[0](m.ProduceResponse())
    assert await wired.answers(1) == [1]
    assert wired.is_closed
    assert len(wired.produced) == 1


async def test_terminated_session_closes_its_idle_connection_at_once(wired: Wired) -> None:
    await wired.send(metadata(1))
    assert await wired.answers(1) == [1]
    wired.session.end("the user is gone")
    assert wired.is_closed


async def test_terminated_session_waits_only_briefly_for_pending_responses(
    wired: Wired, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "ENDED_SECONDS_MAX", 0.01)
    await wired.send(produce(1))
    wired.session.end("the user is gone")
    await asyncio.sleep(0.05)
    assert wired.is_closed
    wired.produced[0](m.ProduceResponse())  # the commit comes later and finds nobody


async def parked(_context: RequestContext, _request: Any) -> Any:
    await asyncio.Event().wait()


async def test_terminated_session_drops_its_long_polls_and_closes(
    wired: Wired, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "_PARKED", frozenset({ApiKey.METADATA}))
    wired.metadata = parked
    await wired.send(metadata(1))
    wired.session.end("the user is gone")
    await wired.turn()
    assert wired.is_closed


async def test_shutdown_drops_a_long_poll_whose_task_has_not_begun(
    wired: Wired, monkeypatch: pytest.MonkeyPatch
) -> None:
    def serve_and_stop(*arguments: Any, serve: Any = Dispatch.serve) -> Any:
        asyncio.get_running_loop().call_soon(wired.connection.drain)
        return serve(*arguments)

    monkeypatch.setattr(connection, "_PARKED", frozenset({ApiKey.METADATA}))
    monkeypatch.setattr(Dispatch, "serve", serve_and_stop)
    wired.metadata = parked
    await wired.send(metadata(1))
    await wired.turn()
    assert wired.is_closed


async def test_closing_connection_stops_waiting_once_its_session_is_ended(
    wired: Wired, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "_PARKED", frozenset({ApiKey.METADATA}))
    wired.metadata = parked
    await wired.send(metadata(1))
    wired.connection.close_after_answers("the session expired")
    assert not wired.is_closed, "what was begun before the end is answered"
    wired.session.end("the user is gone")
    await wired.turn()
    assert wired.is_closed
    assert wired.session.closing == "the session expired", "the first reason is the one that is recorded"


async def test_connection_yields_the_event_loop_after_a_few_socket_reads_with_hardly_any_data(
    wired: Wired,
) -> None:
    """As of a peer that puts a byte between messages of TLS, which cost as much as data."""
    reads = 0

    class Dribbling(PlainTransport):
        tls = True
        read_turn_bytes = TlsTransport.read_turn_bytes
        read_least_bytes = TlsTransport.read_least_bytes

        def receive_into(self, buffer: memoryview) -> int:
            nonlocal reads
            reads += 1
            if reads > 1000:
                raise WouldBlock(needs_write=False)
            return super().receive_into(buffer[:1])

    wired.connection.transport = Dribbling(wired.connection.transport.socket)
    wired.peer.send((4000).to_bytes(4, "big") + bytes(2000))
    wired.connection._on_readable()
    assert reads == 4
