"""The whole requests of a client that has hung up are served, and nothing else is kept for it."""

import socket
import sys

import pytest

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.server import connection
from tests.unit.api.requests import fetch
from tests.unit.cluster.data_plane import append, batch_of
from tests.unit.server.prepared import nodes, produce_frame
from tests.unit.server.tcp_sender import ENGINES, Sender, pki, run
from tests.unit.server.world import Wired, framed, metadata, produce
from tests.unit.waiting import until

pytestmark = pytest.mark.medium


__all__ = ["nodes", "pki", "run"]


def pause_for(reason, wired):
    """Keeps the connection from its requests, and returns the function that lets it go on."""
    if reason == "quota":
        wired.session.mute(600_000)
        return lambda: (wired.connection._mute.cancel(), wired.connection._resume())
    if reason == "memory":
        leases = []
        wired.requests.lease_exactly(wired.requests.total_bytes, leases.append)
        return leases[0].release
    count, held = wired.produce, []
    wired.produce = lambda *call: held.append(call)

    def commit():
        wired.produce = count
        for call in held:
            count(*call)

    return commit


def is_closed_after_a_sweep(wired):
    if not wired.is_closed:
        wired.connection.check_progress(wired.connection.last_activity)
    return wired.is_closed


on_linux = pytest.mark.skipif(sys.platform != "linux", reason="other systems drop unread bytes at a reset")


@on_linux
@pytest.mark.parametrize("engine", ENGINES)
def test_requests_without_responses_are_read_behind_a_reset(engine, pki, run):
    async def scenario():
        async with Sender(engine, pki, receive_buffer=1 << 20) as sender:
            await sender.send(sender.stream(metadata(0)))
            await until(lambda: not sender.wired.nothing_to_read())
            go_on = pause_for("quota", sender.wired)
            await sender.send(sender.stream(produce(1, 2000) * 80))
            sender.socket.close()
            go_on()
            await until(lambda: is_closed_after_a_sweep(sender.wired))
            assert sender.frames == 80

    run(scenario())


@on_linux
@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("ending", ["close", "close_notify", "unread response"])
def test_whole_requests_are_served_however_the_connection_was_paused(engine, ending, pki, run):
    async def scenario(reason, in_flight):
        async with Sender(engine, pki, receive_buffer=1 << 20, in_flight=in_flight) as sender:
            wired = sender.wired
            if ending == "unread response":
                await sender.send(sender.stream(metadata(0)))
                await until(lambda: not wired.nothing_to_read())
            go_on = pause_for(reason, wired)
            # The first response makes the client's system reset the connection, and the second one fails.
            requests = produce(1) + metadata(2) + produce(3, 140_000) + produce(4, 2000) * 20
            requests += metadata(5) + produce(6) + produce(7)[:-1]
            await sender.send(sender.stream(requests))
            if ending == "close_notify":
                await sender.send(sender.close_notify())
            sender.socket.close()
            await wired.turn()
            go_on()
            await until(lambda: is_closed_after_a_sweep(wired))
            assert (sender.frames, wired.requests.used_bytes) == (23, 0), reason

    for reason, in_flight in [("commit", 64), ("commit", 2), ("quota", 64), ("memory", 64)]:
        run(scenario(reason, in_flight))


@pytest.fixture
async def half_closed():
    wired = Wired()
    await wired.send(produce(1) + metadata(2) + produce(3))
    wired.peer.shutdown(socket.SHUT_WR)
    await wired.turn()
    yield wired
    await wired.end()


async def test_client_that_closes_only_its_sending_half_gets_its_responses(half_closed):
    for number in range(2):
        await half_closed.arrived(number + 1)
        half_closed.produced[number](m.ProduceResponse())
    assert await half_closed.answers(3) == [1, 2, 3]
    await until(lambda: half_closed.is_closed)


async def test_requests_left_behind_do_not_start_after_a_revocation(half_closed):
    half_closed.session.end("the user is gone")
    half_closed.produced[0](m.ProduceResponse())
    await until(lambda: half_closed.is_closed)
    assert len(half_closed.produced) == 1


async def parked_fetch(node):
    """Returns the frame of a fetch that waits for minutes, after one that prepares the fast path."""
    await node.wired.send(framed(ApiKey.FETCH, 12, fetch("t", 0), 1))
    await node.wired.answers(1)
    return framed(ApiKey.FETCH, 12, fetch("t", 0, max_wait_ms=300_000), 2)


@pytest.mark.parametrize("fast", [True, False])
async def test_long_polls_are_dropped_and_the_produce_behind_them_is_stored(nodes, fast, monkeypatch):
    monkeypatch.setattr(connection, "LAST_FETCH_SECONDS", 0.001)
    node = await nodes(prepares=fast)
    await node.wired.send(await parked_fetch(node) * 3 + produce_frame(9, batch_of(b"a")))
    node.wired.peer.shutdown(socket.SHUT_WR)
    await until(lambda: node.partition.log_end_offset == 1)
    await node.plane.settle()
    with pytest.raises(EOFError):  # The client would take the next response for that of its fetch.
        await node.wired.answers(1)
    assert node.wired.is_closed
    assert not node.partition._fetch_waiters


@pytest.mark.parametrize("fast", [True, False])
async def test_last_fetch_is_answered_if_its_records_come_in_time(nodes, fast, monkeypatch):
    monkeypatch.setattr(connection, "LAST_FETCH_SECONDS", 600)
    node = await nodes(prepares=fast)
    await node.wired.send(await parked_fetch(node))
    node.wired.peer.shutdown(socket.SHUT_WR)
    await node.wired.turn()
    append(node.partition, b"a")
    await node.plane.settle()
    assert (await node.answer(ApiKey.FETCH, 12)).responses[0].partitions[0].records
    await until(lambda: node.wired.is_closed)
