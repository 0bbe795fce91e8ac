"""The low-water mark on real TCP sockets. The timer is off unless a test is about it, so the bound alone must
bring every frame in."""

import asyncio
import select
import socket
import ssl
import struct
import time

import pytest

from rivven.server import low_water
from rivven.server.low_water import MARK_BYTES_MIN, LowWater, is_honoured
from rivven.server.transport import RECORD_BYTES, PlainTransport
from rivven.tls.dev_pki import ensure_dev_pki
from tests.shipped.tls_engines import BOTH, transport_of
from tests.unit.internals import buffered_bytes
from tests.unit.server.world import Wired, produce
from tests.unit.waiting import until

pytestmark = pytest.mark.skipif(not low_water._HONOURED, reason="this system gets no low-water mark")

ENGINES = ["plain", *BOTH]
MARK_BYTES_MAX = 128 * 1024
"""Below the real one, so that the frames around it stay cheap."""
LARGE = 3 * MARK_BYTES_MAX


class Stalled(AssertionError):
    """The whole frame is in the kernel, and nothing will wake the connection."""


@pytest.fixture(autouse=True)
def without_timer(monkeypatch):
    monkeypatch.setattr(low_water, "MARK_SECONDS_MAX", 3600)
    monkeypatch.setattr(low_water, "MARK_BYTES_MAX", MARK_BYTES_MAX)


@pytest.fixture(scope="module")
def pki(tmp_path_factory):
    directory = tmp_path_factory.mktemp("pki")
    ensure_dev_pki(directory, int(time.time() * 1000))
    return directory


class Sender:
    """A client that chooses the size of its records, and where its stream pauses."""

    def __init__(self, engine, pki, receive_buffer=0, **options):
        with socket.create_server(("127.0.0.1", 0)) as listening:
            if receive_buffer:
                listening.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_buffer)
            self.socket = socket.create_connection(listening.getsockname())
            self.theirs = listening.accept()[0]
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.transport = (
            PlainTransport(self.theirs) if engine == "plain" else transport_of(engine, self.theirs, pki)
        )
        self.wired = Wired(ends=(self.transport, self.socket), **options)
        self.wired.produce = self._count
        self.frames = self._sent = 0
        self._engine, self._tls = engine, None
        if engine != "plain":
            self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
            context = ssl.create_default_context(cafile=pki / "ca.crt")
            self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname="localhost")

    async def __aenter__(self):
        while self._tls is not None:
            try:
                self._tls.do_handshake()
            except ssl.SSLWantReadError:
                await self.send(self._outgoing.read())
                self._incoming.write(await asyncio.get_running_loop().sock_recv(self.socket, 1 << 16))
            else:
                await self.send(self._outgoing.read())
                assert self.transport.engine == self._engine
                break
        return self

    async def __aexit__(self, *error):
        await self.wired.end()

    def _count(self, _context, _request, respond):
        self.frames += 1
        respond(None)

    @property
    def mark(self):
        return self.theirs.getsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT)

    def stream(self, data, record=RECORD_BYTES):
        if self._tls is None:
            return data
        for start in range(0, len(data), record):
            self._tls.write(data[start : start + record])
        return self._outgoing.read()

    async def send(self, data):
        """Returns when the kernel has all of it, and the connection has read what it was woken for."""
        await asyncio.wait_for(asyncio.get_running_loop().sock_sendall(self.socket, data), 60)
        self._sent += len(data)
        while self._received() < self._sent or self._will_read():  # noqa: ASYNC110 - the kernel sets no event
            await asyncio.sleep(0)

    def _received(self):
        """The field `tcpi_bytes_received`."""
        return struct.unpack_from("Q", self.theirs.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 136), 128)[
            0
        ]

    def _will_read(self):
        readable = select.poll()
        readable.register(self.theirs, select.POLLIN)
        return self.wired.connection._reader_on and (readable.poll(0) or self.transport.pending())

    async def deliver(self, size, record, cut):
        """One frame with a pause after `cut` bytes of its stream."""
        stream, before = self.stream(produce(1, size), record), self.frames
        await self.send(stream[:cut])
        await self.send(stream[cut:])
        if self.frames == before:
            raise Stalled(f"{size} bytes in records of {record}, cut at {cut}")
        assert self.mark == 1


def around(*sizes):
    return [size + step for size in sizes for step in (-1, 0, 1)]


async def deliver_edges(sender):
    for record in (200, 1024, RECORD_BYTES - 1, RECORD_BYTES):
        for size in (1, MARK_BYTES_MIN, MARK_BYTES_MIN + RECORD_BYTES, 70_000, MARK_BYTES_MAX + 40_000):
            sealed = record + 22
            for cut in (3, *around(sealed, 2 * sealed), 5 * sealed // 2, size // 2, -1):
                await sender.deliver(size, record, cut)


@pytest.fixture(params=["asyncio", "uvloop"])
def run(request):
    with asyncio.Runner(loop_factory=pytest.importorskip(request.param).new_event_loop) as runner:
        yield runner.run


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
        monkeypatch.setattr(low_water, "MARK_SECONDS_MAX", 0.001)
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
        sender.wired.requests.take_whole(40 << 20, leases.append, "another")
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
        monkeypatch.setattr(low_water, "MARK_SECONDS_MAX", seconds)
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
    monkeypatch.setattr(low_water, "_HONOURED", False)
    LowWater(options := Options(), asyncio.get_running_loop()).expect(LARGE)
    assert options.marks == []
