"""Connections to the Admin API that make TLS work without sending data."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from pathlib import Path

import pytest

from rivven.api.permissions import Reach, Self_
from rivven.http.admin.routes import AdminRequest, Media, Raw, Route
from rivven.server.transport import DATALESS_BYTES_MAX
from tests.shipped.pki import Pki
from tests.unit.http.admin.serving import ALICE, Served, serving
from tests.unit.server.tls_records import DATA, Client13

HELLO = b"GET /v1/me HTTP/1.1\r\nHost: localhost\r\nAuthorization: " + ALICE.encode() + b"\r\n\r\n"


async def me(call: AdminRequest) -> Raw:
    return Raw(f"{call.subject.principal}".encode())


ROWS = [Route("GET", "/v1/me", Reach.DATA, Self_("about the caller"), me, "Me", Media("text/plain"))]


async def connected(served: Served, pki: Pki, keys: Path) -> Client13:
    def connect() -> Client13:
        return Client13(socket.create_connection(served.address, 10), pki.ca, keys)

    return await asyncio.to_thread(connect)


async def test_admin_api_tolerates_occasional_tls_key_updates(pki: Pki, tmp_path: Path) -> None:
    async with serving(ROWS, pki) as served:
        client = await connected(served, pki, tmp_path / "keys")
        for _ in range(3):
            client.socket.sendall(client.key_update() + client.record(DATA, HELLO))
            assert await asyncio.to_thread(client.socket.recv, 10_000), "an answer, which only TLS can read"
        client.socket.close()


def _until_it_ends(sock: socket.socket, content: bytes) -> None:
    """Send until the peer closes; raises TimeoutError if it does not do so soon."""
    sock.settimeout(5)
    with contextlib.suppress(ConnectionError):
        sock.sendall(content)
        while sock.recv(1 << 16):
            pass


@pytest.mark.medium
async def test_admin_api_disconnects_a_client_that_sends_tls_messages_without_data(
    pki: Pki, tmp_path: Path
) -> None:
    async with serving(ROWS, pki) as served:
        client = await connected(served, pki, tmp_path / "keys")
        flood = b"".join(client.key_update() for _ in range(2 * DATALESS_BYTES_MAX // 27))
        await asyncio.to_thread(_until_it_ends, client.socket, flood)
        assert (await served.ask("/v1/me", headers={"Authorization": ALICE})).body == b"User:alice"
        client.socket.close()
