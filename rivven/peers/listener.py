"""Accepts connections at the peers' port, and limits the number and lifetime of those of non-members."""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable
from typing import Final

from rivven.identity.connection_admission import Admission
from rivven.peers.framed_socket import FramedSocket
from rivven.peers.refused_logins import Refusals
from rivven.server.listener import ACCEPT_PAUSE_S

NON_MEMBERS_MAX: Final = 128
"""Pool (Peers): peer connections of nodes that are not cluster members. Refusal: the connection is closed.
Share: nobody is authenticated yet; each address has a fixed limit. Kept in: peers.listener."""

NON_MEMBERS_PER_ADDRESS_MAX: Final = 32
"""Limit (Between nodes): peer connections of non-members from one address. Refusal: the connection is
closed."""

LOGIN_SECONDS_MAX: Final = 5
"""Limit (Between nodes): time for a peer's TLS handshake and authentication, in seconds. Refusal: the
connection is closed."""

GREET_SECONDS: Final = 60

ACCEPTS_PER_TURN: Final = 8
"""The most connections accepted per loop iteration. Each TLS handshake takes about 1 ms."""

_log = logging.getLogger("rivven.peers")


class NonMemberConnection:
    """A connection at the peers' port that has not logged in as a cluster member, and so counts against the
    limit on such connections.

    It is a `PendingConnection`.
    """

    def __init__(self, wire: FramedSocket, admission: Admission) -> None:
        self.wire = wire
        self.authenticated = False
        self._admission = admission
        self._loop = asyncio.get_running_loop()
        self.opened_at = self._loop.time()
        self._deadline = self._loop.call_later(LOGIN_SECONDS_MAX, self.abort, "its login took too long")
        admission.track_unauthenticated(self, wire.host)
        wire.on_close.append(self._stop_counting)

    def abort(self, reason: str) -> None:
        self.wire.close(reason)

    def logged_in(self, *, greeting: bool) -> None:
        """Stops counting the connection against the limit for non-members, once a member has logged in. A
        connection that is only for the cluster handshake (GREET) still counts, and gets a longer deadline.
        """
        self.authenticated = True
        if greeting:
            self._deadline.cancel()
            self._deadline = self._loop.call_later(GREET_SECONDS, self.abort, "its greeting took too long")
        else:
            self.wire.on_close.remove(self._stop_counting)
            self._stop_counting()

    def _stop_counting(self) -> None:
        self._deadline.cancel()
        self._admission.untrack_unauthenticated(self, self.wire.host)
        self._admission.release(self.wire.host)


class PeerListener:
    """Accepts peer connections once created. `wrap` takes over a socket, and `arrived` starts its login."""

    def __init__(
        self,
        sockets: list[socket.socket],
        wrap: Callable[[socket.socket, str], FramedSocket],
        arrived: Callable[[NonMemberConnection], object],
        refusals: Refusals,
    ) -> None:
        self._sockets = sockets
        self._wrap = wrap
        self._arrived = arrived
        self._refusals = refusals
        self._loop = asyncio.get_running_loop()
        self._admission = Admission(
            max_connections=NON_MEMBERS_MAX,
            max_connections_per_ip=NON_MEMBERS_PER_ADDRESS_MAX,
            handshake_timeout_s=LOGIN_SECONDS_MAX,
            authentication_timeout_s=LOGIN_SECONDS_MAX,
        )
        self._listen()

    def stop(self) -> None:
        """Stop accepting connections. The listening sockets stay open."""
        for sock in self._sockets:
            self._loop.remove_reader(sock.fileno())
        self._sockets = []

    def _listen(self) -> None:
        for sock in self._sockets:
            self._loop.add_reader(sock.fileno(), self._accept, sock)

    def _accept(self, listening: socket.socket) -> None:
        for _ in range(ACCEPTS_PER_TURN):
            try:
                sock, address = listening.accept()
            except BlockingIOError, ConnectionAbortedError:
                return
            except OSError as error:
                _log.warning("cannot accept on the cluster listener: %s", error.strerror)
                self._loop.remove_reader(listening.fileno())
                self._loop.call_later(ACCEPT_PAUSE_S, self._listen)
                return
            self._admit(sock, address[0])

    def _admit(self, sock: socket.socket, host: str) -> None:
        refused = self._admission.admit(host)
        if refused is not None and self._admission.make_room(host, self._loop.time()):
            refused = self._admission.admit(host)
        if refused is not None:
            self._refusals.incoming(host, None, "too many connections are not those of members")
            sock.close()
            return
        try:
            wire = self._wrap(sock, host)
        except OSError:
            self._admission.release(host)
            return
        self._arrived(NonMemberConnection(wire, self._admission))
