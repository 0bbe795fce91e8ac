"""What the metrics listener and the Admin API's listener share: binding, accepting and stopping.

This driver must not decide anything about requests.
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import socket
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from rivven.config.value_types import BOTH_FAMILIES, Address, parse_bind
from rivven.core.tasks import Tasks
from rivven.server.transport import Transport
from rivven.telemetry import get_logger
from rivven_shared.keepalive import keep_alive

if TYPE_CHECKING:
    from rivven.http.connection import HttpConnection

STOP_SECONDS_MAX = 2.0
"""The time to stop. Requests get half of it to finish, and the rest to report their cancellation."""

ACCEPT_RETRY_SECONDS = 0.5
"""The pause after `accept` has failed, usually because the process has no descriptor left."""

BACKLOG = 64
"""Connections the kernel holds while the listener's code is still being imported."""


_log = get_logger("rivven.http")


def listening_socket(address: Address) -> socket.socket:
    """Returns a non-blocking socket that listens on the address. Raises OSError with nothing left open."""
    both_families = address.host == BOTH_FAMILIES and socket.has_dualstack_ipv6()
    if address.host == BOTH_FAMILIES:
        address = address._replace(host="::" if both_families else "0.0.0.0")  # noqa: S104 - as configured
    family, kind, protocol, _name, where = socket.getaddrinfo(
        address.host, address.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
    )[0]
    sock = socket.socket(family, kind, protocol)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if both_families:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        sock.bind(where)
        sock.listen(BACKLOG)
        sock.setblocking(False)
    except BaseException:
        sock.close()
        raise
    return sock


async def first_connection(sock: socket.socket) -> None:
    """Wait until a connection is pending on a listening socket, without accepting it."""
    loop = asyncio.get_running_loop()
    asked = asyncio.Event()
    loop.add_reader(sock.fileno(), asked.set)
    try:
        await asked.wait()
    finally:
        loop.remove_reader(sock.fileno())


class HttpListener(ABC):
    """Serves an ASGI application on one address. Belongs to the event loop."""

    def __init__(self, bind: str) -> None:
        self._bind = parse_bind(bind)
        self._socket: socket.socket | None = None
        self._application: Any = None
        self._accepting, self._serving, self._requests = Tasks(), Tasks(), Tasks()
        self._connections: dict[HttpConnection, None] = {}
        """The open connections, oldest first."""

    def bind(self) -> Address:
        """Bind the socket and return its real address. Serving begins at `start`. Raises OSError."""
        if self._socket is None:
            self._socket = listening_socket(self._bind)
        return Address(*self._socket.getsockname()[:2])

    async def stop(self) -> None:
        """Stop accepting, give running requests a moment to finish, and close every connection."""
        await self._accepting.cancel_all()
        if self._socket is not None:
            self._socket.close()
        for connection in list(self._connections):
            connection.stop(STOP_SECONDS_MAX)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(STOP_SECONDS_MAX / 2):
                await self._requests.wait_all()
        await self._requests.cancel_all()
        await self._serving.wait_all()

    @abstractmethod
    def _admit(self, sock: socket.socket, host: str) -> Transport | None:
        """The transport for a new connection, or None if it is refused."""

    @abstractmethod
    async def _serve(self, connection: HttpConnection) -> None:
        """Serve a connection, which is closed afterwards. May raise OSError."""

    def _close_stalled(self, connections: Iterable[HttpConnection]) -> bool:
        """Make room by closing the first of `connections` whose client does not read. False if all do."""
        stalled = next((connection for connection in connections if connection.is_stalled()), None)
        if stalled is None:
            return False
        _log.warning("closed an HTTP connection that does not read, to admit another", host=stalled.peer.host)
        stalled.close()
        return True

    def _forget(self, connection: HttpConnection) -> None:
        del self._connections[connection]

    async def _load[T](self, build: Callable[[], T]) -> T:
        """Import h11 and call `build` on a thread, so that Kafka clients do not wait for either."""
        await asyncio.to_thread(importlib.import_module, "rivven.http.connection")
        return await asyncio.to_thread(build)

    async def _accept(self) -> None:
        assert self._socket is not None
        while True:
            await first_connection(self._socket)
            for _ in range(BACKLOG):
                try:
                    sock, address = self._socket.accept()
                except BlockingIOError, ConnectionAbortedError:
                    break
                except OSError:
                    await asyncio.sleep(ACCEPT_RETRY_SECONDS)
                    break
                self._take_over(sock, address[0])

    def _take_over(self, sock: socket.socket, host: str) -> None:
        """Begin to serve an accepted socket, or close it if it is refused."""
        from rivven.http.connection import HttpConnection

        if "." in host:  # A socket for both families names an IPv4 client ::ffff:a.b.c.d.
            host = host.removeprefix("::ffff:")
        transport = None
        with contextlib.suppress(OSError):
            sock.setblocking(False)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            keep_alive(sock)
            transport = self._admit(sock, host)
        if transport is None:
            sock.close()
            return
        connection = HttpConnection(transport, host, self._forget)
        self._connections[connection] = None
        self._serving.spawn(self._serve_and_close(connection), "HTTP connection")

    async def _serve_and_close(self, connection: HttpConnection) -> None:
        with contextlib.closing(connection), contextlib.suppress(OSError):
            await self._serve(connection)
