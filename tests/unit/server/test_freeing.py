"""A closed connection dies without the garbage collector. The conformance suite has every way of ending."""

import asyncio
import socket
import ssl
import weakref

import pytest

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.unit.server.world import Wired, framed

pytestmark = pytest.mark.usefixtures("no_collection")

METADATA = framed(ApiKey.METADATA, 1, m.MetadataRequest(topics=[]), 1)


async def answered(wired):
    await wired.send(METADATA)
    await wired.answers(1)


async def muted(wired):
    wired.session.mute(600_000)


async def still_running(wired):
    wired.metadata = lambda *_: asyncio.Event().wait()
    await wired.send(METADATA)


async def not_yet_started(wired):
    wired.peer.send(METADATA)
    wired.connection._on_readable()


async def about_to_load_an_answer(wired):
    wired.connection._start_span_sender()
    wired.connection._spans._begin_loading()


async def malformed_behind_a_request(wired):
    await wired.send(METADATA + b"\xff" * 4)


@pytest.mark.parametrize(
    "before",
    [answered, muted, still_running, not_yet_started, about_to_load_an_answer, malformed_behind_a_request],
)
async def test_closed_connection_is_freed_although_its_session_is_kept(before):
    wired = Wired()
    with wired.peer:
        await before(wired)
        wired.connection.abort("")
        await wired.turn()
    connection = weakref.ref(wired.connection)
    wired.closed.clear()
    del wired.connection
    assert connection() is None


@pytest.mark.cluster
def test_peer_that_sends_nothing_gets_no_tls_engine():
    from rivven.server.rustls import RustlsTransport

    ours, theirs = socket.socketpair()
    theirs.close()
    transport = RustlsTransport(ours, ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), pytest.fail)
    with pytest.raises(ssl.SSLEOFError):
        transport.handshake()
    transport.close()
    assert (transport.engine, transport.first_bytes) == ("", b"")
