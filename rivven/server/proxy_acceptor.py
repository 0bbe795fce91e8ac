"""Finds out who the client of a new socket is, on a listener with `trusted_proxies`.

A *proxy* is a peer in those networks. It must begin with a PROXY header. Any other peer is its own client,
and nothing that it sends is read as a header.

This happens before the listener admits the socket. So the allowed networks, the limits and the session only
ever see the client's address. No byte beyond the header is taken from the socket, so every transport finds
the client's stream as if there were no proxy.

A proxy's socket waits here for one of two things:

    its header       Then it is admitted as the client that the header names.
    its first byte   The header named no client, or the proxy itself. That is usually a health check, which
                     ends without sending more, and is neither logged nor counted. If a byte comes, the socket
                     is admitted with the proxy's address, and all rules apply to that.

A waiting socket counts against the total of connections, because it takes a descriptor, but against no
address. It has the time of a TLS handshake, and loses its slot sooner if that is needed, like any connection
without a login. A silent client does not wait here, because its proxy sends the header for it.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from rivven.clock import Clock
from rivven.config.value_types import Address
from rivven.identity.connection_admission import Admission
from rivven.rights.allowed_networks import AllowedNetworks
from rivven.server.proxy_header import HEADER_BYTES_MAX, BadProxyHeader, parse_proxy_header

_log = logging.getLogger("rivven.server")


@dataclass(slots=True, eq=False)
class _WaitingSocket:
    """A socket from a proxy. To `Admission` it is a `PendingConnection`."""

    sock: socket.socket
    proxy: Address
    opened_at: float
    reject: Callable[[_WaitingSocket, str], None]
    partial_header: bytes = b""
    speaks_for_itself: bool = False
    """Whether the header is complete and named nobody but the proxy, so that the first byte is awaited."""

    @property
    def authenticated(self) -> bool:
        return False

    def abort(self, reason: str) -> None:
        self.reject(self, reason)


class ProxyEntrance:
    """Owns a listener's new sockets until it passes them to `admit`, or closes them.

    `refuse` gets the peer's host and the reason, and closes the socket. With `proxies_only`, TLS ends at the
    proxies, so any other peer would talk in the clear.
    """

    def __init__(
        self,
        trusted_proxies: Sequence[str],
        *,
        proxies_only: bool,
        admit: Callable[[socket.socket, str, int], None],
        refuse: Callable[[socket.socket, str, str], None],
        admission: Admission,
        clock: Clock,
    ) -> None:
        self._proxies = AllowedNetworks([trusted_proxies])
        self._proxies_only = proxies_only
        self._admit = admit
        self._refuse = refuse
        self._admission = admission
        self._clock = clock
        self._loop = asyncio.get_running_loop()
        self._waiting: set[_WaitingSocket] = set()

    def receive(self, sock: socket.socket, host: str, port: int) -> None:
        """Take a socket that was just accepted from `host`."""
        if self._proxies.allow(host):
            self._wait_for_header(sock, Address(host, port))
        elif self._proxies_only:
            self._refuse(sock, host, "TLS ends at a proxy here, and this peer is not in trusted_proxies")
        else:
            self._admit(sock, host, port)

    def close_overdue(self, now: float) -> None:
        """Close the sockets that have waited too long. The time counts from the accept, whatever arrives."""
        timeout_s = self._admission.handshake_timeout_s
        overdue = [waiting for waiting in self._waiting if now - waiting.opened_at > timeout_s]
        for waiting in overdue:
            if waiting.speaks_for_itself:
                self._close_quietly(waiting)
            else:
                self._reject(waiting, "its PROXY header did not arrive in time")

    def close(self) -> None:
        """Close all waiting sockets."""
        for waiting in list(self._waiting):
            self._close_quietly(waiting)

    def _wait_for_header(self, sock: socket.socket, proxy: Address) -> None:
        now = self._clock.monotonic()
        waiting = _WaitingSocket(sock, proxy, now, self._reject)
        refused = self._admission.admit_proxied(waiting, now)
        if refused is not None:
            self._refuse(sock, proxy.host, refused)
            return
        self._waiting.add(waiting)
        sock.setblocking(False)
        self._loop.add_reader(sock.fileno(), self._on_readable, waiting)

    def _on_readable(self, waiting: _WaitingSocket) -> None:
        try:
            arrived = waiting.sock.recv(HEADER_BYTES_MAX, socket.MSG_PEEK)
        except BlockingIOError, InterruptedError:
            return
        except OSError:  # HAProxy ends its health checks with a reset.
            arrived = b""
        if not arrived:
            self._on_ended(waiting)
        elif waiting.speaks_for_itself:
            self._hand_to_listener(waiting, waiting.proxy)
        else:
            self._read_header(waiting, arrived)

    def _on_ended(self, waiting: _WaitingSocket) -> None:
        if waiting.partial_header:
            self._reject(waiting, "the connection ended within its PROXY header")
        else:
            self._close_quietly(waiting)

    def _read_header(self, waiting: _WaitingSocket, arrived: bytes) -> None:
        """Take from the socket as much of `arrived` as belongs to the header. It was only peeked at."""
        try:
            header = parse_proxy_header(waiting.partial_header + arrived)
            if header is None:
                waiting.partial_header += waiting.sock.recv(len(arrived))
                return
            waiting.sock.recv(header.size - len(waiting.partial_header))
        except BadProxyHeader as error:
            self._reject(waiting, str(error))
            return
        except OSError:
            self._close_quietly(waiting)
            return
        waiting.partial_header = b""
        if header.client is None:
            waiting.speaks_for_itself = True
        elif header.client.host == waiting.proxy.host:  # A health check in version 1 looks like this.
            waiting.proxy = header.client  # It has the port of a client that runs beside the proxy.
            waiting.speaks_for_itself = True
        else:
            self._hand_to_listener(waiting, header.client)

    def _hand_to_listener(self, waiting: _WaitingSocket, client: Address) -> None:
        self._forget(waiting)
        _log.debug("the proxy %s connects for %s", waiting.proxy.host, client)
        self._admit(waiting.sock, client.host, client.port)

    def _reject(self, waiting: _WaitingSocket, reason: str) -> None:
        self._forget(waiting)
        self._refuse(waiting.sock, waiting.proxy.host, reason)

    def _close_quietly(self, waiting: _WaitingSocket) -> None:
        self._forget(waiting)
        waiting.sock.close()

    def _forget(self, waiting: _WaitingSocket) -> None:
        self._waiting.remove(waiting)
        self._admission.release_proxied(waiting)
        self._loop.remove_reader(waiting.sock.fileno())
