"""The Admin API's listener: admits connections and checks their client certificates.

This driver knows no route. The application is built on a thread at the first request that is not a probe.
That takes 0.15 s and 6 MB, which a broker without HTTP administration need not spend, and no probe may wait
for it. Each new connection takes the current TLS context, so a reloaded certificate is used at once.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING

from rivven.config.values import Address
from rivven.http.listening import (
    HttpListener,
    first_connection,
)
from rivven.http.peer import Judge
from rivven.identity.admission import Admission, ConnectionShares, peer_of
from rivven.rights.networks import AllowedNetworks
from rivven.server.transport import CIPHERTEXT_BYTES, PlainTransport, TlsTransport, Transport
from rivven.telemetry import get_logger
from rivven.types import Principal

if TYPE_CHECKING:
    from rivven.http.admin.hygiene import AsgiApplication, Receive, Scope, Send
    from rivven.http.connection import HttpConnection

CONNECTIONS_MAX = 512
"""The most connections of administrators, scrapers and probes. Each TLS connection costs about 60 KB.

Pool (Admin API and console): connections of the Admin API. Refusal: 429; the connection is closed.
Share: nine tenths. Kept in: http.admin.server.
"""

CONNECTIONS_PER_PEER_MAX = 128
"""Most connections per address.

Beyond it, the oldest that has not logged in is closed, because an attack from an address must not lock its
administrator out.

Pool (Admin API and console): connections of the Admin API from one address. Refusal: 429; the connection is
closed. Share: nine tenths. Kept in: http.admin.server.
"""

KEEP_ALIVE_SECONDS = 65
"""The idle timeout. It outlasts a usual scrape interval: a handshake costs more than an idle connection."""

NETWORK_REFUSED = "its network is not allowed (security.ip_allowlist, admin.allowed_cidrs)"

_log = get_logger("rivven.http")


class AdminServer(HttpListener):
    """The Admin API's HTTP listener. It serves between `start` and `stop`, on the event loop."""

    def __init__(self, bind: str) -> None:
        super().__init__(bind)
        self._admission: Admission | None = None
        self._tls: Callable[[], ssl.SSLContext] | None = None
        self._build: Callable[[], AsgiApplication] | None = None
        self._built: Callable[[], None] = lambda: None
        self._building: asyncio.Task[AsgiApplication] | None = None
        self._make_early: Callable[[], Mapping[bytes, AsgiApplication]] = dict
        self._early: Mapping[bytes, AsgiApplication] = {}
        self._judge: Judge | None = None
        self._refused: Callable[[str, str], None] = lambda _host, _reason: None
        self._networks = AllowedNetworks(())
        self._shares = ConnectionShares(CONNECTIONS_MAX, CONNECTIONS_PER_PEER_MAX)
        self._ciphertext = bytearray(CIPHERTEXT_BYTES)

    def open(
        self,
        admission: Admission,
        tls: Callable[[], ssl.SSLContext] | None,
        build: Callable[[], AsgiApplication],
        built: Callable[[], None] = lambda: None,
        *,
        networks: AllowedNetworks | None = None,
        early: Callable[[], Mapping[bytes, AsgiApplication]] = dict,
    ) -> None:
        """Configure admission, TLS and the application. `tls` gives the current context, or is None without
        TLS. `build` is called on a thread, and `built` after it returns. Nothing is sent to peers outside
        `networks`. `early` gives what answers GET on some paths until the application is built."""
        self._make_early = early
        self._admission, self._tls, self._build, self._built = admission, tls, build, built
        self._networks = networks or self._networks

    def judge_certificates(self, judge: Judge, refused: Callable[[str, str], None]) -> None:
        """Check each client's chain with `judge`, when it connects and at every `recheck`. `refused` is
        called with the address and the reason."""
        self._judge, self._refused = judge, refused

    def recheck(self) -> None:
        """Close the connections whose client certificate is no longer trusted."""
        for connection in list(self._connections):
            problem = connection.peer.still_trusted()
            if problem is not None:
                _log.info(
                    "closed a connection to the admin listener", host=connection.peer.host, reason=problem
                )
                connection.close()

    async def start(self) -> Address:
        """Start listening and return the bound address. Raises OSError."""
        address = self.bind()
        self._accepting.spawn(self._serve_when_asked(), "admin listener")
        _log.info("admin listener ready", address=str(address))
        return address

    async def _serve_when_asked(self) -> None:
        assert self._socket is not None
        await first_connection(self._socket)
        self._early = await self._load(self._make_early)
        await self._accept()

    async def _answer(self, scope: Scope, receive: Receive, send: Send) -> None:
        application = self._application
        if application is None and scope["method"] == "GET":
            application = self._early.get(scope["raw_path"])
        if application is None:
            if self._building is None or self._building.done():  # A build that has failed is tried again.
                self._building = self._accepting.spawn(self._build_application(), "build the Admin API")
            application = await asyncio.shield(self._building)
        await application(scope, receive, send)

    async def _build_application(self) -> AsgiApplication:
        assert self._build is not None, "open comes first"
        application = await self._load(self._build)
        self._application = application
        self._built()
        return application

    def _admit(self, sock: socket.socket, host: str) -> Transport | None:
        assert self._admission is not None
        refused = self._make_room(host) if self._networks.allow(host) else NETWORK_REFUSED
        refused = refused or self._admission.admit(host)
        if refused is not None:
            _log.info("refused a connection to the admin listener", host=host, reason=refused)
            return None
        try:
            return (
                PlainTransport(sock)
                if self._tls is None
                else TlsTransport(sock, self._tls(), self._ciphertext)
            )
        except OSError:
            self._admission.release(host)
            raise

    def _make_room(self, host: str) -> str | None:
        """Returns the reason if there is no room for another connection from this address."""
        if len(self._requests) > CONNECTIONS_MAX:  # Handlers can outlive their connections.
            return "too many requests are running"
        peer = peer_of(host)
        held = [connection for connection in self._connections if peer_of(connection.peer.host) == peer]
        if len(held) >= CONNECTIONS_PER_PEER_MAX or len(self._connections) >= CONNECTIONS_MAX:
            oldest = next((connection for connection in held if not connection.peer.trusted), None)
            rivals = held if len(held) >= CONNECTIONS_PER_PEER_MAX else self._connections
            if oldest is not None:
                oldest.close()
            elif not self._close_stalled(rivals):
                return f"too many connections are open, {len(held)} of them from this address"
        return None

    def _take_place(self, connection: HttpConnection, principal: Principal) -> str | None:
        """Count a connection against its principal's connection limits.

        Returns why it is refused, or None.
        """
        assert self._admission is not None
        if connection not in self._connections:  # It closed during the login.
            return None
        host = connection.peer.host
        refused = self._shares.take(connection, principal, host)
        return refused or self._admission.shares.take(connection, principal, host)

    def _forget(self, connection: HttpConnection) -> None:
        assert self._admission is not None
        super()._forget(connection)
        self._shares.release(connection)
        self._admission.shares.release(connection)
        self._admission.release(connection.peer.host)

    async def _serve(self, connection: HttpConnection) -> None:
        assert self._admission is not None
        peer = connection.peer
        peer.take_place = partial(self._take_place, connection)
        try:
            chain = await connection.handshake(self._admission.handshake_timeout_s)
        except OSError as error:  # This includes ssl.SSLError.
            reason = "plain HTTP on the TLS port" if "HTTP_REQUEST" in str(error) else str(error)
            _log.info("TLS handshake failed on the admin listener", host=peer.host, reason=reason)
            return
        peer.certificate = chain[0] if chain else None
        if chain and self._judge is not None:
            peer.still_trusted = self._judge(chain)
            problem = peer.still_trusted()
            if problem is not None:
                self._refused(peer.host, problem)
                return
        try:
            await connection.serve(self._answer, self._requests, KEEP_ALIVE_SECONDS)
        except ssl.SSLError as error:
            _log.info("closed a connection to the admin listener", host=peer.host, reason=error.reason)
