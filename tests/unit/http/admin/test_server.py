"""The listener as a driver: TLS, certificates, deadlines, how many may connect, and its end."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from rivven.api.permissions import Reach, Self_
from rivven.http import connection
from rivven.http.admin import server
from rivven.http.admin.routes import AdminRequest, Media, Raw, Route
from rivven.http.admin.server import AdminServer
from rivven.identity.authenticator import Authenticated
from rivven.types import Principal
from tests.shipped.client_certificates import ClientAuthority
from tests.shipped.pki import Pki, make_pki
from tests.unit.http.admin.serving import ALICE, NEVER_S, Doors, Served, new_admission, serving
from tests.unit.waiting import WAIT_SECONDS_MAX, until

GET = b"GET /v1/me HTTP/1.1\r\nHost: localhost\r\n"
HELLO = GET + b"Authorization: " + ALICE.encode() + b"\r\n\r\n"


async def me(call: AdminRequest) -> Raw:
    return Raw(f"{call.subject.principal} by {call.subject.mechanism}".encode())


STARTED: list[AdminRequest] = []


async def slow(call: AdminRequest) -> Raw:
    STARTED.append(call)
    await asyncio.sleep(NEVER_S)
    return Raw(b"late")


ROWS = [
    Route("GET", "/v1/me", Reach.DATA, Self_("about the caller"), me, "Me", Media("text/plain")),
    Route("GET", "/v1/slow", Reach.DATA, Self_("about the caller"), slow, "Slow", Media("text/plain")),
]


@pytest.fixture(autouse=True)
def _patient_with_headers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise this deadline would close a connection that a test expects to end for another reason."""
    monkeypatch.setattr(connection, "HEAD_SECONDS_MAX", NEVER_S)


@pytest.fixture
async def served(pki: Pki) -> AsyncIterator[Served]:
    async with serving(ROWS, pki) as one:
        yield one


@pytest.mark.slow
async def test_abandoned_admin_requests_of_one_user_do_not_block_other_users(served, monkeypatch) -> None:
    monkeypatch.setattr("rivven.http.admin.dispatch.REQUESTS_MAX", 10)
    running = []
    STARTED.clear()
    for _ in range(9):
        _, writer = await served.connect()
        writer.write(HELLO.replace(b"/me", b"/slow"))
        running.append(writer)
    await until(lambda: len(STARTED) >= 9, 30)
    for writer in running:
        writer.close()
    assert (await served.ask("/v1/me", headers={"Authorization": ALICE})).status == 429
    monkeypatch.setattr(Doors, "alice", Authenticated(Principal("User", "bob")))
    assert (await served.ask("/v1/me", headers={"Authorization": ALICE})).status == 200


async def ends(reader: asyncio.StreamReader) -> bytes:
    """What comes until the server closes the connection."""
    with contextlib.suppress(ConnectionError, ssl.SSLError):
        return await asyncio.wait_for(reader.read(), WAIT_SECONDS_MAX)
    return b""


async def test_admin_server_takes_a_client_certificate_as_identity(pki: Pki, tmp_path: Path) -> None:
    authority = ClientAuthority(tmp_path / "clients")
    client = authority.issue("alice")
    async with serving(ROWS, pki, client_ca=authority.ca) as served:
        assert (await served.ask("/v1/me")).status == 401
        served.doors.certificates.owner = client.der
        with_certificate = ssl.create_default_context(cafile=str(pki.ca))
        with_certificate.load_cert_chain(client.certificate, client.key)
        shown = replace(served, context=with_certificate)
        assert (await shown.ask("/v1/me")).body == b"User:alice by MTLS"


async def test_admin_server_ends_the_handshake_for_a_certificate_of_another_ca(
    pki: Pki, tmp_path: Path
) -> None:
    ours, theirs = ClientAuthority(tmp_path / "ours"), ClientAuthority(tmp_path / "theirs")
    stranger = theirs.issue("alice")
    async with serving(ROWS, pki, client_ca=ours.ca) as served:
        context = ssl.create_default_context(cafile=str(pki.ca))
        context.load_cert_chain(stranger.certificate, stranger.key)
        reader, writer = await replace(served, context=context).connect()
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            writer.write(HELLO)
        assert not await ends(reader)
        writer.close()


async def test_plain_http_gets_nothing_from_the_tls_port(served: Served) -> None:
    reader, writer = await replace(served, tls=False).connect()
    writer.write(HELLO)
    assert not await ends(reader)
    writer.close()
    assert (await served.ask("/v1/me", headers={"Authorization": ALICE})).status == 200


async def test_tls_client_gets_no_response_from_a_plain_admin_port(pki: Pki) -> None:
    async with serving(ROWS, pki, tls=False, anonymous=True) as served:
        with pytest.raises((ssl.SSLError, ConnectionError)):
            await replace(served, tls=True).connect()
        assert (await served.ask("/v1/me")).body == b"User:ANONYMOUS by none"
        assert (await served.ask("/v1/me", headers={"Authorization": ALICE})).status == 400


async def test_each_admin_connection_uses_the_current_tls_context(pki: Pki, tmp_path: Path) -> None:
    other = make_pki(tmp_path / "other", "other")
    contexts = []
    for item in (pki, other):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(item.certificate, item.key)
        contexts.append(context)
    async with serving(ROWS, pki) as served:
        assert (await served.ask("/v1/me")).status == 401, "what answers is built now and stays"
        served.server.open(new_admission(), lambda: contexts[0], lambda: None)  # type: ignore[arg-type, return-value]
        assert (await served.ask("/v1/me")).status == 401
        reader, writer = await served.connect()
        contexts.reverse()
        with pytest.raises(ssl.SSLCertVerificationError):
            await served.connect()
        trusting = replace(served, context=ssl.create_default_context(cafile=str(other.ca)))
        assert (await trusting.ask("/v1/me")).status == 401
        writer.write(GET + b"Connection: close\r\n\r\n")
        assert b" 401 " in await ends(reader), "a connection keeps the certificate it began with"
        writer.close()


async def test_admin_connection_without_a_tls_handshake_times_out(pki: Pki) -> None:
    async with serving(ROWS, pki, admission=new_admission(handshake_timeout_s=0.2)) as served:
        reader, writer = await replace(served, tls=False).connect()
        assert not await ends(reader)
        writer.close()


@pytest.mark.medium
@pytest.mark.parametrize("begun", [b"", b"GET /v1/me HTTP/1.1\r\n", b"GET /"])
async def test_admin_connection_without_request_headers_times_out(
    served: Served, monkeypatch: pytest.MonkeyPatch, begun: bytes
) -> None:
    monkeypatch.setattr(connection, "HEAD_SECONDS_MAX", 0.3)
    reader, writer = await served.connect()
    writer.write(begun)
    ended = asyncio.create_task(ends(reader))
    while begun and not ended.done():
        writer.write(b"x")  # Each byte is a sign of life, and not enough.
        await asyncio.wait([ended], timeout=0.01)
    assert not await ended
    writer.close()


@pytest.mark.medium
async def test_admin_connection_times_out_on_an_incomplete_second_request(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    reader, writer = await served.connect()
    writer.write(HELLO)
    await reader.readuntil(b"BASIC")
    monkeypatch.setattr(connection, "HEAD_SECONDS_MAX", 0.3)
    writer.write(b"GET /v1")
    assert not await ends(reader)
    writer.close()


@pytest.mark.medium
async def test_admin_connection_is_closed_when_its_request_takes_too_long(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "REQUEST_SECONDS_MAX", 0.3)
    reader, writer = await served.connect()
    writer.write(HELLO.replace(b"/me", b"/slow"))
    assert not await ends(reader)
    writer.close()


async def test_idle_admin_connection_is_closed(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "KEEP_ALIVE_SECONDS", 0.1)
    assert [answer.status for answer in await served.raw(HELLO)] == [200]


async def test_admin_server_answers_expect_100_continue(pki: Pki) -> None:
    row = Route(
        "POST",
        "/v1/me",
        Reach.DATA,
        Self_("about the caller"),
        me,
        "Me",
        Media("text/plain"),
        audited="user_change",
    )
    more = b"Content-Type: application/json\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n"
    async with serving([row], pki) as served:
        reader, writer = await served.connect()
        writer.write(HELLO.replace(b"GET", b"POST")[:-2] + more)
        assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
        writer.write(b"{}")
        assert (await reader.readuntil(b"BASIC")).startswith(b"HTTP/1.1 200")
        writer.close()


async def test_request_that_waits_behind_another_does_not_wake_the_loop(pki: Pki, monkeypatch) -> None:
    entered, release, wakes = asyncio.Event(), asyncio.Event(), []
    on_readable = connection.HttpConnection._on_readable

    def counted(self) -> None:
        wakes.append(1)
        on_readable(self)

    async def held(_call: AdminRequest) -> Raw:
        entered.set()
        await release.wait()
        return Raw(b"done")

    monkeypatch.setattr(connection.HttpConnection, "_on_readable", counted)
    async with serving([replace(ROWS[0], handler=held)], pki) as served:
        reader, writer = await served.connect()
        writer.write(HELLO)
        await entered.wait()
        wakes.clear()
        writer.write(HELLO)
        for _ in range(100):
            await asyncio.sleep(0)
        assert len(wakes) <= 1
        release.set()
        for _ in range(2):
            assert (await reader.readuntil(b"done")).startswith(b"HTTP/1.1 200")
        writer.write(HELLO)  # The connection hears its socket again.
        assert (await reader.readuntil(b"done")).startswith(b"HTTP/1.1 200")
        writer.close()


@pytest.mark.medium
async def test_admin_response_larger_than_the_socket_buffers_arrives_complete(pki: Pki) -> None:
    body = bytes(range(256)) * 40_000

    async def large(_call: AdminRequest) -> Raw:
        return Raw(body)

    async with serving([replace(ROWS[0], handler=large)], pki) as served:
        assert (await served.ask("/v1/me", headers={"Authorization": ALICE})).body == body


async def test_full_admin_server_evicts_unauthenticated_connections_for_new_ones(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An address that holds all its connections can still log in; those that have logged in stay."""
    monkeypatch.setattr(server, "CONNECTIONS_PER_PEER_MAX", 3)
    reader, writer = await served.connect()
    writer.write(HELLO)
    await reader.readuntil(b"BASIC")
    strangers = [await served.connect() for _ in range(2)]
    newest = await served.connect()
    assert not await ends(strangers[0][0]), "the oldest stranger has made room"
    for known in (reader, writer), newest:
        known[1].write(HELLO)
        assert await asyncio.wait_for(known[0].readuntil(b"BASIC"), 5)
    assert not strangers[1][0].at_eof()
    for _, one in [*strangers, newest, (reader, writer)]:
        one.close()


async def test_full_admin_server_evicts_no_authenticated_connection(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "CONNECTIONS_PER_PEER_MAX", 1)
    reader, writer = await served.connect()
    writer.write(HELLO)
    await reader.readuntil(b"BASIC")
    with pytest.raises((ConnectionError, ssl.SSLError)):
        await served.connect()
    writer.write(HELLO)
    await asyncio.wait_for(reader.readuntil(b"BASIC"), 5)
    writer.close()


@pytest.mark.medium
async def test_full_admin_server_evicts_an_authenticated_connection_that_does_not_read(
    pki: Pki, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "CONNECTIONS_PER_PEER_MAX", 1)
    monkeypatch.setattr(connection, "SAMPLE_INTERVAL_S", 0.01)
    monkeypatch.setattr(connection, "UNREAD_SECONDS_MAX", 0.05)

    async def more_than_a_socket_holds(_call: AdminRequest) -> Raw:
        return Raw(bytes(16 << 20))

    async with serving([ROWS[0], replace(ROWS[1], handler=more_than_a_socket_holds)], pki) as served:
        reader, writer = await served.connect()
        try:
            writer.write(HELLO.replace(b"/me", b"/slow"))
            await reader.readuntil(b"\r\n\r\n")
            await until(lambda: any(held.is_stalled() for held in served.server._connections))
            # A delayed acknowledgement can still count as progress, and must not end the stall.
            monkeypatch.setattr(connection, "UNREAD_SECONDS_MAX", -1)
            assert (await served.ask("/v1/me", headers={"Authorization": ALICE})).status == 200
        finally:
            writer.transport.abort()


async def test_every_closed_admin_connection_frees_its_slot(pki: Pki) -> None:
    admission = new_admission()
    async with serving(ROWS, pki, admission=admission) as served:
        for _ in range(3):
            await served.ask("/v1/me")
        plain = await replace(served, tls=False).connect()
        plain[1].write(b"GET / HTTP/1.1\r\n\r\n")
        await ends(plain[0])
        plain[1].close()
        held = await served.connect()
        assert admission.connections >= 1
        held[1].close()
        await until(lambda: not admission.connections)


@pytest.mark.medium
async def test_admin_server_shutdown_does_not_wait_for_clients(pki: Pki) -> None:
    begun = asyncio.Event()

    async def begin(call: AdminRequest) -> Raw:
        begun.set()
        return await slow(call)

    async with serving([replace(ROWS[1], handler=begin)], pki) as served:
        idle, busy, mute = [await served.connect() for _ in range(3)]
        busy[1].write(HELLO.replace(b"/me", b"/slow"))
        mute[1].write(b"GET /v1")
        await asyncio.wait_for(begun.wait(), 20)
        await asyncio.wait_for(served.server.stop(), WAIT_SECONDS_MAX)
        for reader, writer in (idle, busy, mute):
            last = await ends(reader)
            assert b" 503 " in last if writer is busy[1] else not last
            writer.close()
    with pytest.raises(OSError, match=r"refused|Connect call failed"):
        await served.connect()


async def test_admin_server_raises_os_error_for_a_taken_port(served: Served) -> None:
    with pytest.raises(OSError, match="in use"):
        AdminServer(str(served.address)).bind()
