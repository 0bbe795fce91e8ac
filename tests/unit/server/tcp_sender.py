"""A connection over real TCP, plain or on either engine of TLS, and on either event loop."""

import asyncio
import select
import socket
import ssl
import struct
import time

import pytest

from rivven.server.transport import RECORD_BYTES, PlainTransport
from rivven.tls.dev_pki import ensure_dev_pki
from tests.shipped.tls_engines import BOTH, transport_of
from tests.unit.server.world import Wired, produce

ENGINES = ["plain", *BOTH]


class Stalled(AssertionError):
    """The whole frame is in the kernel, and nothing will wake the connection."""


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

    def close_notify(self):
        if self._tls is None:
            return b""
        with pytest.raises(ssl.SSLWantReadError):
            self._tls.unwrap()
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


@pytest.fixture(params=["asyncio", "uvloop"])
def run(request):
    with asyncio.Runner(loop_factory=pytest.importorskip(request.param).new_event_loop) as runner:
        yield runner.run
