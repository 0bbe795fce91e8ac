"""The low-water mark on real TCP sockets. The timer is off unless a test is about it, so the bound alone must
bring every frame in."""

import asyncio
import socket
import struct

import pytest

from rivven.server import socket_low_water
from rivven.server.socket_low_water import MARK_BYTES_MIN, LowWater, is_honoured
from rivven.server.transport import RECORD_BYTES
from tests.unit.internals import buffered_bytes
from tests.unit.server.tcp_sender import ENGINES, Sender, Stalled, pki, run
from tests.unit.server.world import produce
from tests.unit.waiting import until

__all__ = ["pki", "run"]

pytestmark = [
    pytest.mark.medium,
    pytest.mark.skipif(
        not socket_low_water._HONOURED, reason="the broker does not use SO_RCVLOWAT on this system"
    ),
]

MARK_BYTES_MAX = 128 * 1024
"""Below the real one, so that the frames around it stay cheap."""
LARGE = 3 * MARK_BYTES_MAX


@pytest.fixture(autouse=True)
def without_timer(monkeypatch):
    monkeypatch.setattr(socket_low_water, "MARK_SECONDS_MAX", 3600)
    monkeypatch.setattr(socket_low_water, "MARK_BYTES_MAX", MARK_BYTES_MAX)


def around(*sizes):
    return [size + step for size in sizes for step in (-1, 0, 1)]


async def deliver_edges(sender):
    for record in (200, 1024, RECORD_BYTES - 1, RECORD_BYTES):
        for size in (1, MARK_BYTES_MIN, MARK_BYTES_MIN + RECORD_BYTES, 70_000, MARK_BYTES_MAX + 40_000):
            sealed = record + 22
            for cut in (3, *around(sealed, 2 * sealed), 5 * sealed // 2, size // 2, -1):
                await sender.deliver(size, record, cut)


@pytest.mark.parametrize("engine", ENGINES)
async def test_socket_low_water_mark_never_stalls_frames_of_boundary_sizes_even_without_its_timer(
    engine, pki
):
    async with Sender(engine, pki) as sender:
        await deliver_edges(sender)


@pytest.mark.parametrize("engine", ENGINES)
async def test_socket_low_water_test_detects_a_stall_when_the_mark_is_one_byte_too_high(
    engine, pki, monkeypatch
):
    """Plaintext is off by one byte, and TLS forgets its partial record."""
    async with Sender(engine, pki) as sender:
        monkeypatch.setattr(type(sender.transport), "held", lambda self: self.pending() - (engine == "plain"))
        with pytest.raises(Stalled):
            await deliver_edges(sender)


@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.parametrize("engine", ENGINES)
async def test_socket_low_water_mark_never_stalls_any_frame_or_tls_record_size_even_without_its_timer(
    engine, pki
):
    """Beyond these sizes the mark is its maximum. The pause leaves TLS all of a record but one byte."""
    async with Sender(engine, pki) as sender:
        for record in range(1, RECORD_BYTES + 1):
            await sender.deliver(MARK_BYTES_MIN + 4 * RECORD_BYTES, record, 5 * (record + 22) - 1)
            await sender.deliver(MARK_BYTES_MIN + 4 * RECORD_BYTES, record, 2 * (record + 22) - 1)
        for size in range(MARK_BYTES_MAX + 3 * RECORD_BYTES):
            await sender.deliver(size, RECORD_BYTES, 2 * (RECORD_BYTES + 22) - 1)


@pytest.mark.parametrize("engine", ENGINES)
def test_socket_bytes_accumulate_unread_until_a_timer_lowers_the_receive_low_water_mark(
    engine, pki, run, monkeypatch
):
    async def scenario():
        async with Sender(engine, pki) as sender:
            stream, connection = sender.stream(produce(1, LARGE), 1000), sender.wired.connection
            await sender.send(stream[:5000])
            read = buffered_bytes(connection._core)
            await sender.send(stream[5000:9000])
            assert (sender.mark, buffered_bytes(connection._core)) == (MARK_BYTES_MAX, read)
            await sender.send(stream[9000:])
            assert (sender.mark, sender.frames) == (1, 1)
        monkeypatch.setattr(socket_low_water, "MARK_SECONDS_MAX", 0.001)
        async with Sender(engine, pki) as sender:
            stream, connection = sender.stream(produce(1, LARGE), 1000), sender.wired.connection
            for start in range(0, 20_000, 2000):  # A slow sender is heard, so it does not count as idle.
                connection.last_activity = 0
                await sender.send(stream[start : start + 2000])
                await until(lambda: connection.last_activity)
            await until(lambda: connection._low_water._timer is None)  # A silent one costs no timer.
            assert sender.mark == 1

    run(scenario())


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("how", ["half", "whole", "reset"])
def test_peer_close_is_noticed_although_fewer_bytes_than_the_socket_low_water_mark_arrived(
    engine, how, pki, run
):
    async def scenario():
        async with Sender(engine, pki) as sender:
            await sender.send(sender.stream(produce(1, LARGE))[:20_000])
            assert sender.mark == MARK_BYTES_MAX
            if how == "half":
                sender.socket.shutdown(socket.SHUT_WR)
            else:
                sender.socket.setsockopt(
                    socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", how == "reset", 0)
                )
                sender.socket.close()
            await until(lambda: sender.wired.is_closed)
            assert sender.wired.connection._low_water._timer.cancelled()

    run(scenario())


@pytest.mark.parametrize("engine", ENGINES)
async def test_receive_buffer_smaller_than_the_low_water_mark_does_not_stall(engine, pki):
    async with Sender(engine, pki, receive_buffer=8192) as sender:
        await sender.deliver(MARK_BYTES_MAX, 1024, 3000)


@pytest.mark.parametrize("engine", ENGINES)
async def test_unauthenticated_peer_gets_no_socket_low_water_mark_and_no_larger_receive_buffer(engine, pki):
    async with Sender(engine, pki, known=False) as sender:
        before = sender.theirs.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF)
        await sender.send(sender.stream(produce(1, 500_000), 1000)[:3000])
        assert sender.wired.connection._core.missing_bytes > MARK_BYTES_MAX
        assert (sender.mark, sender.theirs.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF)) == (1, before)


@pytest.mark.parametrize("engine", ENGINES)
async def test_socket_low_water_mark_is_not_raised_while_a_frame_waits_for_memory(engine, pki):
    async with Sender(engine, pki) as sender:
        leases = []
        sender.wired.requests.lease_exactly(40 << 20, leases.append, "another")
        stream = sender.stream(produce(1, LARGE), 1000)
        await sender.send(stream[:3000])
        assert sender.wired.connection._memory.waiting and sender.mark == 1
        leases[0].release()
        await sender.send(stream[3000:6000])
        assert sender.mark == MARK_BYTES_MAX
        await sender.send(stream[6000:])
        assert sender.frames == 1


@pytest.mark.parametrize("engine", ENGINES)
async def test_frame_completed_while_its_connection_is_throttled_is_read_afterwards(engine, pki):
    async with Sender(engine, pki) as sender:
        stream, connection = sender.stream(produce(1, 40_000), 1000), sender.wired.connection
        await sender.send(stream[:3000])
        assert sender.mark > 1
        connection._throttle(20)
        await sender.send(stream[3000:])
        await until(lambda: sender.frames)


class Options:
    """A socket that notes its marks."""

    def __init__(self, error=None):
        self.marks, self._error = [], error

    def setsockopt(self, _level, _option, value):
        self.marks.append(value)
        if self._error:
            raise self._error


async def test_socket_low_water_mark_is_set_rarely_for_a_large_frame_and_never_for_a_small_one():
    water = LowWater(options := Options(), asyncio.get_running_loop())
    for missing in (100, 0, MARK_BYTES_MIN - 1, -RECORD_BYTES, LARGE, 2 * MARK_BYTES_MAX, 50_000, 0, 0):
        water.expect(missing)
    water.cancel()
    water.expect(LARGE)
    assert options.marks == [MARK_BYTES_MAX, 50_000, 1]


async def test_running_timer_also_lowers_a_socket_low_water_mark_that_was_set_after_it_started(monkeypatch):
    water = LowWater(options := Options(), asyncio.get_running_loop())
    for seconds, missing in ((0.001, LARGE), (0.02, 50_000)):
        monkeypatch.setattr(socket_low_water, "MARK_SECONDS_MAX", seconds)
        water.expect(missing)
    await until(lambda: options.marks == [MARK_BYTES_MAX, 50_000, 1])


async def test_socket_low_water_option_is_tried_only_once_on_a_system_that_refuses_it():
    water = LowWater(options := Options(PermissionError()), asyncio.get_running_loop())
    for missing in (LARGE, 50_000, 0):
        water.expect(missing)
    assert (len(options.marks), water.mark) == (1, 1)


async def test_socket_low_water_mark_is_used_only_on_kernels_that_support_it_correctly(monkeypatch):
    assert is_honoured("linux", "4.18.0-553.el8_10.x86_64") and is_honoured("linux", "6.1.0")
    assert not any(is_honoured(*each) for each in [("linux", "4.4.0"), ("linux", ""), ("darwin", "24.1.0")])
    monkeypatch.setattr(socket_low_water, "_HONOURED", False)
    LowWater(options := Options(), asyncio.get_running_loop()).expect(LARGE)
    assert options.marks == []
