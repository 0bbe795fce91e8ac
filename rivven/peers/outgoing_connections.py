"""Connects to another node when there is something to send, and again after a failure."""

from __future__ import annotations

import asyncio
import copy
import socket
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from rivven.cluster.peer_interfaces import Buffers, Call, Unreachable
from rivven.config.value_types import parse_address
from rivven.core.tasks import Tasks
from rivven.peers.calls import PeerCaller

CONNECT_SECONDS: Final = 1.5
"""The connect timeout. TCP's retries back off, so a new attempt finds a repaired link sooner."""

PAUSE_MIN_S: Final = 0.02
PAUSE_MAX_S: Final = 0.25

QUEUED_CASTS_MAX: Final = 1024
QUEUED_BYTES_MAX: Final = 4 << 20


class Lane:
    """One outgoing connection to another node, which is opened when needed.

    `connect` opens it, or raises Unreachable.
    """

    def __init__(self, node_id: int, connect: Callable[[int], Awaitable[PeerCaller]], tasks: Tasks) -> None:
        self._node_id = node_id
        self._connect = connect
        self._tasks = tasks
        self._loop = asyncio.get_running_loop()
        self._caller: PeerCaller | None = None
        self._attempt: asyncio.Task[PeerCaller | Unreachable] | None = None
        self._pause_s = 0.0
        self._not_before = 0.0
        self._casts: list[tuple[Call, bytes]] = []
        self._cast_bytes = 0
        self._waiting = 0

    async def call(self, call: Call, request: Buffers, seconds: float) -> memoryview:
        """Connects to the node if needed, sends a request, and waits for its answer. See `PeerCalls.call`."""
        caller = self._caller
        # A call must not overtake those that waited for the connection.
        if caller is None or not caller.usable or self._waiting:
            began = self._loop.time()
            caller = await self._wait_connected(seconds)
            seconds -= self._loop.time() - began
        return await caller.call(call, request, seconds)

    def cast(self, call: Call, message: bytes) -> bool:
        """Sends a message that gets no answer. Queued messages are lost if the next attempt to connect
        fails."""
        if self._caller is not None and self._caller.usable:
            return self._caller.cast(call, message)
        self._dial()
        if len(self._casts) >= QUEUED_CASTS_MAX or self._cast_bytes >= QUEUED_BYTES_MAX:
            return False
        self._casts.append((call, message))
        self._cast_bytes += len(message)
        return True

    async def _wait_connected(self, seconds: float) -> PeerCaller:
        attempt = self._dial()
        self._waiting += 1
        try:
            await asyncio.wait([attempt], timeout=seconds)
        finally:
            self._waiting -= 1
        if not attempt.done() or attempt.cancelled():
            raise Unreachable(f"node {self._node_id}: no connection was made in time")
        outcome = attempt.result()
        if isinstance(outcome, Unreachable):
            raise type(outcome)(outcome.message)  # A shared exception would collect every traceback.
        return outcome

    def _dial(self) -> asyncio.Task[PeerCaller | Unreachable]:
        if self._attempt is None or (self._attempt.done() and not (self._caller and self._caller.usable)):
            self._attempt = self._tasks.spawn(self._attempt_connect(), f"connect to node {self._node_id}")
        return self._attempt

    async def _attempt_connect(self) -> PeerCaller | Unreachable:
        await asyncio.sleep(self._not_before - self._loop.time())
        self._pause_s = min(max(2 * self._pause_s, PAUSE_MIN_S), PAUSE_MAX_S)
        self._not_before = self._loop.time() + self._pause_s
        try:
            caller = self._caller = await self._connect(self._node_id)
        except Unreachable as error:
            return type(error)(error.message)  # Its traceback would keep the failed connection.
        finally:
            casts, self._casts, self._cast_bytes = self._casts, [], 0
        self._pause_s = 0.0
        for call, message in casts:
            caller.cast(call, message)
        caller.wire.when_closed(partial(self._forget, caller, self._attempt))
        return caller

    def _forget(self, caller: PeerCaller, attempt: asyncio.Task[PeerCaller | Unreachable] | None) -> None:
        """Let go of a closed connection, since the node may never be called again."""
        if self._caller is caller:
            self._caller = None
        if self._attempt is attempt:
            self._attempt = None


async def connect(address: str) -> tuple[socket.socket, str]:
    """Opens a TCP connection to a node, and returns the socket and the host at its other end. Raises OSError
    or ValueError.

    ConnectionRefusedError means that every address of the name refused.
    """
    loop = asyncio.get_running_loop()
    host, port = parse_address(address)
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
    except socket.gaierror:
        found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    failure: OSError = ConnectionRefusedError("nothing listens at the node's address")
    for family, _, _, _, target in found:
        try:
            with socket.socket(family) as sock:
                sock.setblocking(False)
                # The port that the system picks must not keep a node on this machine from listening on it.
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                async with asyncio.timeout(CONNECT_SECONDS):
                    await loop.sock_connect(sock, target)
                return socket.socket(fileno=sock.detach()), str(target[0])
        except ConnectionRefusedError:
            continue
        except OSError as error:
            failure = copy.copy(error)
    raise copy.copy(failure)  # This frame holds the original, so its traceback must not hold the frame.
