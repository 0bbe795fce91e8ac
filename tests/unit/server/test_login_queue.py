"""Simultaneous logins advance a few in each iteration of the event loop, and all of them finish."""

from __future__ import annotations

import asyncio
import socket
import ssl
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.server.connection import ClientConnection, ConnectionState
from rivven.server.login_queue import STEPS_PER_TURN, LoginQueue
from rivven.server.transport import TlsTransport
from tests.unit.server.tls_links import Server
from tests.unit.server.world import Wired, framed
from tests.unit.turns import counting, most_in_one_turn
from tests.unit.waiting import until


@pytest.mark.medium
async def test_simultaneous_tls_handshakes_take_turns_and_a_closed_one_blocks_no_other(
    tmp_path: Path, monkeypatch: Any
) -> None:
    server, line = Server(tmp_path), LoginQueue()
    trust, wires = server.client_context(), []
    for _ in range(3 * STEPS_PER_TURN):
        ours, theirs = socket.socketpair()
        client = trust.wrap_socket(theirs, do_handshake_on_connect=False)
        wires.append(Wired(ends=(TlsTransport(ours, server.context), client), logins=line))

    async def connect_all() -> None:
        left = wires
        while left := [each for each in left if each.connection.state is ConnectionState.HANDSHAKE]:
            for each in left:
                with suppress(ssl.SSLWantReadError):
                    each.peer.do_handshake()
            await asyncio.sleep(0)
            if steps():
                wires[-1].connection.abort("")

    steps = counting(monkeypatch, TlsTransport, "handshake")
    # The counter is read at another point of an iteration than that at which the line begins a new one.
    assert await most_in_one_turn(steps, connect_all()) <= 2 * STEPS_PER_TURN
    assert [each.connection.state for each in wires[:-1]] == [ConnectionState.OPEN] * (len(wires) - 1)
    for each in wires:
        await each.end()


async def test_simultaneous_requests_before_the_login_take_turns_and_are_all_read(monkeypatch: Any) -> None:
    line, reads = LoginQueue(), counting(monkeypatch, ClientConnection, "_receive")
    wires = [Wired(known=False, logins=line) for _ in range(3 * STEPS_PER_TURN)]
    for each in wires:
        each.peer.send(framed(ApiKey.API_VERSIONS, 0, m.ApiVersionsRequest(), 7))
    assert await most_in_one_turn(reads, until(lambda: reads() == len(wires))) <= 2 * STEPS_PER_TURN
    for each in wires:
        await each.end()
