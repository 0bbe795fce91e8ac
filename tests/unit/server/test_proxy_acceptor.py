"""Sockets that wait for their PROXY header: what is taken from them, and how long and how many may wait."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from rivven.identity.connection_admission import UNAUTHENTICATED_SECONDS, Admission
from rivven.server.proxy_acceptor import ProxyEntrance
from tests.shipped.proxy_headers import CLIENT_PORT, LOCAL, UNKNOWN, version_1, version_2
from tests.unit.waiting import until

PROXY, CLIENT = "10.0.0.2", "192.0.2.7"
TIMEOUT_S = 10
CONNECTIONS = 3


class Entered:
    """An entrance, and the sockets that it has admitted and refused."""

    def __init__(self, stack: ExitStack) -> None:
        self.now = 0.0
        self.admitted: list[tuple[str, int]] = []
        self.refused: list[str] = []
        self.admission = Admission(
            max_connections=CONNECTIONS,
            max_connections_per_ip=1,
            handshake_timeout_s=TIMEOUT_S,
            authentication_timeout_s=30,
        )
        self.entrance = ProxyEntrance(
            [PROXY],
            proxies_only=False,
            admit=lambda _sock, host, port: self.admitted.append((host, port)),
            refuse=self._refuse,
            admission=self.admission,
            clock=SimpleNamespace(monotonic=lambda: self.now),
        )
        self._stack = stack

    def _refuse(self, sock: socket.socket, _host: str, reason: str) -> None:
        self.refused.append(reason)
        sock.close()

    def connect(self) -> tuple[socket.socket, socket.socket]:
        """Returns the broker's end and the proxy's."""
        ours, theirs = map(self._stack.enter_context, socket.socketpair())
        self.entrance.receive(ours, PROXY, 4000)
        return ours, theirs


def all_read(sock: socket.socket) -> bool:
    try:
        return not sock.recv(1, socket.MSG_PEEK)
    except BlockingIOError:
        return True


@pytest.fixture
async def entered() -> AsyncIterator[Entered]:
    with ExitStack() as stack:
        made = Entered(stack)
        yield made
        made.entrance.close()
        assert made.admission.connections == 0


@pytest.mark.parametrize("header", [version_1(CLIENT), version_2(CLIENT)], ids=["1", "2"])
async def test_header_that_arrives_byte_by_byte_leaves_the_clients_bytes(
    entered: Entered, header: bytes
) -> None:
    ours, theirs = entered.connect()
    for byte in header[:-1]:
        theirs.send(bytes([byte]))
        await until(lambda: all_read(ours))
    theirs.send(header[-1:] + b"request")
    await until(lambda: entered.admitted)
    assert entered.admitted == [(CLIENT, CLIENT_PORT)]
    assert ours.recv(100) == b"request"


async def test_slow_header_gains_no_time_by_sending_more(entered: Entered) -> None:
    ours, theirs = entered.connect()
    entered.now = TIMEOUT_S
    theirs.send(b"PROXY TCP4")
    await until(lambda: all_read(ours))
    entered.entrance.close_overdue(TIMEOUT_S)
    assert entered.refused == []
    entered.entrance.close_overdue(TIMEOUT_S + 1)
    assert entered.refused == ["its PROXY header did not arrive in time"]


@pytest.mark.parametrize("header", [LOCAL, UNKNOWN, version_1(PROXY)], ids=["LOCAL", "UNKNOWN", "itself"])
async def test_header_without_a_client_is_admitted_as_the_proxy_once_a_byte_follows(
    entered: Entered, header: bytes
) -> None:
    ours, theirs = entered.connect()
    theirs.send(header)
    await until(lambda: all_read(ours))
    assert entered.admitted == []
    theirs.send(b"request")
    await until(lambda: entered.admitted)
    assert [host for host, _ in entered.admitted] == [PROXY]
    assert ours.recv(100) == b"request"


async def test_health_check_that_stays_open_is_closed_without_a_refusal(entered: Entered) -> None:
    ours, theirs = entered.connect()
    theirs.send(LOCAL)
    await until(lambda: all_read(ours))
    entered.entrance.close_overdue(TIMEOUT_S + 1)
    assert (ours.fileno(), entered.refused) == (-1, [])


async def test_waiting_sockets_count_against_the_total_and_lose_their_place(entered: Entered) -> None:
    waiting = [entered.connect()[0] for _ in range(CONNECTIONS)]
    assert entered.refused == []  # although one address may have only one connection
    entered.connect()
    assert entered.refused == ["all 3 connections are in use (limits.max_connections)"]

    entered.now = UNAUTHENTICATED_SECONDS
    newest, _ = entered.connect()
    assert entered.admission.make_room("203.0.113.1", entered.now)
    assert [sock.fileno() == -1 for sock in (*waiting, newest)] == [True, True, False, False]
