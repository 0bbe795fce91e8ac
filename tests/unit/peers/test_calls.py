"""Calls and casts between members, and what becomes of them when a connection fails."""

from __future__ import annotations

import asyncio
import os
import time
from pathlib import Path
from typing import cast

import pytest

from rivven.cluster.peer_interfaces import Buffers, Call, Peer, Unanswered, Unreachable
from rivven.errors import ErrorCode, RivvenError
from rivven.peers.outgoing_connections import QUEUED_CASTS_MAX
from tests.unit.peers.nodes import PATIENCE_S, Node, Nodes
from tests.unit.waiting import until


def held_calls(node: Node) -> list[asyncio.Future[Buffers]]:
    """Make the node answer QUORUM only when the test does."""
    held: list[asyncio.Future[Buffers]] = []

    def hold(peer: Peer, request: memoryview) -> asyncio.Future[Buffers]:
        held.append(asyncio.Future())
        return held[-1]

    node.links.serve(Call.QUORUM, hold)
    return held


@pytest.mark.medium
@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_peer_frames_of_all_sizes_arrive_and_stay_valid_after_the_call(loop: str, tmp_path: Path) -> None:
    async def run() -> None:
        async with Nodes(tmp_path) as nodes:
            one, two = nodes.start(1), nodes.start(2)
            bodies = [os.urandom(size) for size in (0, 1, 16_369, 16_384, 300_000, 300_000)]
            bodies.append(bodies[-1] * 60)
            pieces = [[body[:5], b"", body[5:20_000], body[20_000:20_001], body[20_001:]] for body in bodies]
            answers = await asyncio.gather(
                *(one.links.call(2, Call.FETCH, each, PATIENCE_S) for each in pieces)
            )
            assert [bytes(answer) for answer in answers] == bodies
            assert not any(answer.readonly for answer in answers)
            assert two.callers[0] == Peer(1, one.links.fingerprint, "ours", b"I am 1", "127.0.0.1")
            await two.network.close()
            with pytest.raises(Unreachable, match="nothing listens"):
                await one.ask(2)

    with asyncio.Runner(loop_factory=pytest.importorskip(loop).new_event_loop) as runner:
        runner.run(run())


@pytest.mark.medium
async def test_peer_call_does_not_time_out_because_the_calling_process_itself_was_paused(
    nodes: Nodes,
) -> None:
    one, two = nodes.start(1), nodes.start(2)
    await one.ask(2)
    held = held_calls(two)
    call = asyncio.ensure_future(one.links.call(2, Call.QUORUM, [], 0.3))
    await asyncio.sleep(0)
    time.sleep(0.7)  # noqa: ASYNC251 - The call is sent, and both nodes stand still.
    await until(lambda: held)
    held[0].set_result([b"late"])
    assert bytes(await call) == b"late"


async def test_four_connections_to_a_peer_are_opened_on_demand(nodes: Nodes) -> None:
    one, _ = nodes.start(1), nodes.start(2)
    cable, counts = await nodes.cable_to(2), []
    for call in (Call.STEP, Call.HEARTBEAT, Call.FETCH, Call.SNAPSHOT, Call.SUBMIT, Call.GREET):
        await one.ask(2, b"confidential", call)
        counts.append(cable.connections)
    assert counts == [1, 1, 2, 3, 4, 4]
    assert not any(text in cable.recorded for text in (b"confidential", b"I am 1", b"rivven"))


async def test_peer_calls_keep_their_order_while_the_connection_is_opened(nodes: Nodes) -> None:
    one, two = nodes.start(1), nodes.start(2)
    arrived: list[int] = []
    two.links.serve(Call.SUBMIT, lambda _, request: arrived.append(int(request)))
    calls: list[asyncio.Task[bytes]] = []
    while len(arrived) < 100:
        calls.append(asyncio.create_task(one.ask(2, b"%d" % len(calls))))
        await asyncio.sleep(0)
    await asyncio.gather(*calls)
    assert arrived == list(range(len(calls)))


async def test_peer_call_that_times_out_does_not_affect_other_calls(nodes: Nodes) -> None:
    one, held = nodes.start(1), held_calls(nodes.start(2))
    patient = asyncio.create_task(one.ask(2, call=Call.QUORUM))
    await until(lambda: held)
    with pytest.raises(Unanswered):
        await one.links.call(2, Call.QUORUM, [], 0.01)
    assert await one.ask(2) == b"ping"
    held[1].set_result([b"too late"])
    held[0].set_result([b"in time"])
    assert await patient == b"in time"


async def test_errors_of_a_peer_handler_reach_the_caller(nodes: Nodes) -> None:
    one, two = nodes.start(1), nodes.start(2)
    with pytest.raises(Unreachable, match="still starting"):
        await one.ask(2, call=Call.QUORUM)
    with pytest.raises(Unreachable, match="address of node 3"):
        await one.ask(3)

    async def refuse(peer: Peer, request: memoryview) -> Buffers:
        raise RivvenError("ask another", ErrorCode.NOT_CONTROLLER)

    def crash(peer: Peer, request: memoryview) -> None:
        raise OSError("a detail")

    two.links.serve(Call.QUORUM, refuse)
    two.links.serve(Call.SUBMIT, crash)
    for call, code, words in (
        (Call.QUORUM, ErrorCode.NOT_CONTROLLER, "^ask another$"),
        (Call.SUBMIT, ErrorCode.UNKNOWN_SERVER_ERROR, "its log says why"),
        (cast(Call, 999), ErrorCode.UNSUPPORTED_VERSION, "999"),
    ):
        with pytest.raises(RivvenError, match=words) as caught:
            await one.ask(2, call=call)
        assert caught.value.code is code


async def test_one_way_peer_messages_queue_for_the_connection_up_to_a_limit(nodes: Nodes) -> None:
    one, two = nodes.start(1), nodes.start(2)
    arrived: list[int] = []
    two.links.serve(Call.STEP, lambda _, message: arrived.append(int(message)))
    taken = [n for n in range(QUEUED_CASTS_MAX + 5) if one.links.cast(2, Call.STEP, b"%d" % n)]
    await one.ask(2, call=Call.HEARTBEAT)
    assert arrived == taken == list(range(QUEUED_CASTS_MAX))


async def test_peer_calls_fail_while_a_node_is_stopped_and_work_when_it_returns(nodes: Nodes) -> None:
    one, two = nodes.start(1), nodes.start(2)
    held = held_calls(two)
    waiting = asyncio.create_task(one.ask(2, call=Call.QUORUM))
    await until(lambda: held)
    await two.network.close()
    with pytest.raises(Unanswered):
        await waiting
    assert held[0].cancelled()
    assert not one.links.refuses(2)
    with pytest.raises(Unreachable):
        await one.ask(2)
    assert one.links.refuses(2)
    assert nodes.start(2).links.fingerprint == two.links.fingerprint
    assert await one.ask(2) == b"ping"
    assert not one.links.refuses(2)


async def test_unresponsive_peer_connection_is_replaced_and_an_idle_one_is_kept(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rivven.peers.framed_socket.TICK_S", 0.02)
    monkeypatch.setattr("rivven.peers.network.TICK_S", 0.02)
    one, held, _ = nodes.start(1), held_calls(nodes.start(2)), nodes.start(3)
    cut, idle = await nodes.cable_to(2), await nodes.cable_to(3)
    await one.ask(3)
    waiting = asyncio.create_task(one.ask(2, call=Call.QUORUM))
    await until(lambda: held)
    cut.cut()
    with pytest.raises(Unanswered, match="does not answer"):
        await waiting
    await until(held[0].cancelled)
    assert await one.ask(2) == await one.ask(3) == b"ping"
    assert (cut.connections, idle.connections) == (2, 1)


async def test_peer_on_a_link_that_needs_many_ticks_for_one_tls_record_is_not_taken_for_silent(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rivven.peers.framed_socket.TICK_S", 3600)  # The cable ticks instead.
    one, two = nodes.start(1), nodes.start(2)

    async def copy_slowly(
        _cable: object, _number: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        while piece := await reader.read(500):
            writer.write(piece)
            await asyncio.sleep(0.002)
            for wire in list(two.network._wires._open):
                wire.tick()
        writer.close()

    monkeypatch.setattr("tests.unit.peers.nodes.Cable._copy", copy_slowly)
    await nodes.cable_to(2)
    received: list[int] = []
    two.links.serve(Call.QUORUM, lambda _peer, request: received.append(len(request)))
    await one.ask(2, bytes(16_000), Call.QUORUM)
    assert received == [16_000]


async def test_peer_calls_in_progress_and_unsent_bytes_are_bounded(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rivven.peers.calls.CALLS_MAX", 1)
    one, held = nodes.start(1), held_calls(nodes.start(2))
    first = asyncio.create_task(one.ask(2, call=Call.QUORUM))
    await until(lambda: held)
    with pytest.raises(Unreachable, match="too many calls"):
        await one.ask(2)
    held[0].set_result([])
    await first
    message = bytes(15 << 20)
    assert [one.links.cast(2, Call.SUBMIT, message) for _ in range(6)] == [True] * 5 + [False]
    with pytest.raises(Unreachable, match="is not reading"):
        await one.ask(2)
