"""The Admin API's listener: admits connections and checks their client certificates.

This driver knows no route. The application is built on a thread at the first request that is not a probe.
That takes 0.15 s and 6 MB, which a broker without HTTP administration need not spend, and no probe may wait
for it. Each new connection takes the current TLS context, so a reloaded certificate is used at once.

A trusted proxy may send the requests of many clients over one connection. So that connection has no address
to check and no login. Instead each request on it is treated as a connection of its client: it passes the
allowed networks and the limits, gets a new `HttpPeer`, and gives its slots back when it ends.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
import weakref
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

from rivven.config.value_types import Address
from rivven.http.base_listener import (
    HttpListener,
    first_connection,
)
from rivven.http.public_urls import PublicUrl, apply_public_urls
from rivven.http.remote_endpoint import ADMIN_LISTENER, SCOPE_KEY, HttpPeer, Judge, RevocationCheck
from rivven.identity.certificates import read_credential
from rivven.identity.connection_admission import Admission, ConnectionFairShares, peer_of
from rivven.rights.allowed_networks import AllowedNetworks
from rivven.server.transport import CIPHERTEXT_BYTES, PlainTransport, TlsTransport, Transport
from rivven.telemetry import get_logger
from rivven.tls.certificate import MalformedCertificate
from rivven.types import Principal

if TYPE_CHECKING:
    from rivven.http.admin.request_checks import AsgiApplication, Receive, Scope, Send
    from rivven.http.connection import HttpConnection
    from rivven.http.forwarded_headers import HttpProxies

CONNECTIONS_MAX = 512
"""The most connections of administrators, scrapers and probes. Each TLS connection costs about 60 KB.

Pool (Admin API and console): connections of the Admin API. Refusal: 429; the connection is closed.
Share: nine tenths. Kept in: http.admin.server.
"""

CONNECTIONS_PER_PEER_MAX = 128
"""Most connections per address. Here an IPv6 /64 counts as one: eight times as many would fill the port.

Beyond it, the oldest that has not logged in is closed, because an attack from an address must not lock its
administrator out.

Pool (Admin API and console): connections of the Admin API from one address. Refusal: 429; the connection is
closed. Share: nine tenths. Kept in: http.admin.server.
"""

REST_CONNECTIONS_MAX = 384
"""How many connections of the Admin API's port may carry records, so that administrators find room.

Pool (Admin API and console): connections of the Admin API that log in under /rest. Refusal: 429; the
connection is closed. Share: nine tenths. Kept in: http.admin.server.
"""

REST_CONNECTIONS_PER_PEER_MAX = 96
"""Pool (Admin API and console): connections of the Admin API that log in under /rest, from one address.
Refusal: 429; the connection is closed. Share: nine tenths. Kept in: http.admin.server.
"""

KEEP_ALIVE_SECONDS = 65
"""The idle timeout. It outlasts a usual scrape interval: a handshake costs more than an idle connection."""

PROXY_KEEP_ALIVE_SECONDS = 620
"""The idle timeout of a trusted proxy. A proxy answers 502 if it reuses a connection while the broker closes
it, so the proxy must close first. Google's load balancers do so after a fixed 600 seconds."""

NETWORK_REFUSED = "its network is not allowed (security.ip_allowlist, admin.allowed_cidrs)"
NOT_A_PROXY = "TLS ends at a proxy, and this peer is not among admin.trusted_proxies"

_log = get_logger("rivven.http")


class AdminServer(HttpListener):
    """An HTTP listener with the Admin API's logins. It serves between `start` and `stop`, on the event loop.

    `name` is the listener's name in policies and logs. Each instance has its own pools of connections.
    """

    def __init__(self, bind: str, name: str = ADMIN_LISTENER) -> None:
        super().__init__(bind)
        self.name = name
        self._admission: Admission | None = None
        self._tls: Callable[[], ssl.SSLContext] | None = None
        self._build: Callable[[], AsgiApplication] | None = None
        self._built: Callable[[], None] = lambda: None
        self._building: asyncio.Task[AsgiApplication] | None = None
        self._make_early: Callable[[], Mapping[bytes, AsgiApplication]] = dict
        self._early: Mapping[bytes, AsgiApplication] = {}
        self._judges: tuple[Judge, RevocationCheck] | None = None
        self._refused: Callable[[str, str], None] = lambda _host, _reason: None
        self._networks = AllowedNetworks(())
        self._proxies: HttpProxies | None = None
        self._public_urls: Sequence[PublicUrl] = ()
        self._forwarded: dict[HttpConnection, HttpPeer] = {}
        """The client of the request that is running on a proxy's connection."""
        self._fair_shares = ConnectionFairShares(CONNECTIONS_MAX, CONNECTIONS_PER_PEER_MAX, by_peer=True)
        self._rest_shares = ConnectionFairShares(
            REST_CONNECTIONS_MAX, REST_CONNECTIONS_PER_PEER_MAX, by_peer=True
        )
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

    def trust_proxies(self, proxies: HttpProxies) -> None:
        """Believe these proxies about their clients. Call this before `start`."""
        self._proxies = proxies

    def set_public_urls(self, urls: Sequence[PublicUrl]) -> None:
        """Accept the origins and the sub-paths of these URLs too."""
        self._public_urls = urls

    def set_certificate_verifier(
        self, trust: Judge, revocation: RevocationCheck, refused: Callable[[str, str], None]
    ) -> None:
        """Check each client's chain at every login and `recheck`. `trust` is also asked when the client
        connects; `refused` is then called with the address and the reason."""
        self._judges, self._refused = (trust, revocation), refused

    def recheck(self) -> None:
        """Close the connections whose client certificate is no longer trusted."""
        for connection in list(self._connections):
            problem = connection.peer.still_trusted()
            if problem is not None:
                _log.info(
                    f"closed a connection to the {self.name} listener",
                    host=connection.peer.host,
                    reason=problem,
                )
                connection.close()

    async def start(self) -> Address:
        """Start listening and return the bound address. Raises OSError."""
        address = self.bind()
        self._accepting.spawn(self._serve_on_first_connection(), f"{self.name} listener")
        _log.info(f"{self.name} listener ready", address=str(address))
        return address

    async def _serve_on_first_connection(self) -> None:
        assert self._socket is not None
        await first_connection(self._socket)
        self._early = await self._load(self._make_early)
        await self._accept()

    async def _answer(self, scope: Scope, receive: Receive, send: Send) -> None:
        apply_public_urls(scope, self._public_urls)
        application = self._application
        if application is None and scope["method"] == "GET":
            application = self._early.get(scope["raw_path"])
        if application is None:
            if self._building is None or self._building.done():  # A build that has failed is tried again.
                self._building = self._accepting.spawn(self._build_application(), "build the Admin API")
            application = await asyncio.shield(self._building)
        await application(scope, receive, send)

    async def _answer_proxy(
        self, connection: HttpConnection, scope: Scope, receive: Receive, send: Send
    ) -> None:
        """Answer a request on a trusted proxy's connection, as if its client had connected."""
        from rivven.http.admin.problem_details import Problem
        from rivven.http.admin.request_checks import send_problem

        assert self._admission is not None
        try:
            client = self._admit_client(connection, scope)
        except Problem as problem:
            await send_problem(problem, send)
            return
        self._forwarded[connection] = scope[SCOPE_KEY] = client
        scope["scheme"] = "https" if client.tls else "http"
        try:
            await self._answer(scope, receive, send)
        finally:
            del self._forwarded[connection]
            self._release_slots(connection)
            self._admission.release(client.host)

    def _admit_client(self, connection: HttpConnection, scope: Scope) -> HttpPeer:
        """Find the client of a proxy's request, and count it as one connection. Raises Problem."""
        from rivven.http.admin.probes import PATHS
        from rivven.http.admin.problem_details import Problem, ProblemCode
        from rivven.http.forwarded_headers import UnknownClient

        assert self._admission is not None and self._proxies is not None
        proxy = connection.peer

        def refusal(status: int, host: str, reason: str, code: ProblemCode | None = None) -> Problem:
            _log.info(
                f"refused a request to the {self.name} listener", host=host, proxy=proxy.host, reason=reason
            )
            headers = [("Retry-After", "1")] if status == 429 else []
            return Problem(status, f"the request is refused: {reason}", code=code, headers=headers)

        try:
            hop = self._proxies.client_in(scope["headers"])
        except UnknownClient as error:
            raise refusal(400, proxy.host, str(error)) from None
        host = proxy.host if hop is None else hop.host
        # Otherwise the proxy would have to be an allowed network, which would let in every client as soon as
        # the proxy leaves out the header.
        is_health_check = hop is None and scope["path"] in PATHS
        if not is_health_check and not self._networks.allow(host):
            raise refusal(403, host, NETWORK_REFUSED, ProblemCode.NETWORK_NOT_ALLOWED)
        if hop is not None and hop.unencrypted and self._proxies.end_tls:
            raise refusal(400, host, "it came to the proxy without TLS; change any password or token in it")
        if full := self._make_room_at(host, port_is_full=False) or self._admission.admit(host):
            raise refusal(429, host, full)
        return HttpPeer(
            host,
            tls=proxy.tls or self._proxies.end_tls,
            certificate=None,  # The connection's certificate is the proxy's, and must log no client in.
            still_trusted=proxy.still_trusted,
            take_slot=partial(self._take_slot, weakref.ref(connection)),
            proxied=True,
            listener=self.name,
        )

    async def _build_application(self) -> AsgiApplication:
        assert self._build is not None, "open comes first"
        application = await self._load(self._build)
        self._application = application
        self._built()
        return application

    def _is_proxy(self, host: str) -> bool:
        return self._proxies is not None and self._proxies.include(host)

    def _admit(self, sock: socket.socket, host: str) -> Transport | None:
        refused = self._admit_peer(host)
        if refused is not None:
            _log.info(f"refused a connection to the {self.name} listener", host=host, reason=refused)
            return None
        try:
            return (
                PlainTransport(sock)
                if self._tls is None
                else TlsTransport(sock, self._tls(), self._ciphertext)
            )
        except OSError:
            self._release_peer(host)
            raise

    def _admit_peer(self, host: str) -> str | None:
        """Count a new connection, or return why it is refused. A proxy's counts only towards this port."""
        assert self._admission is not None
        if self._is_proxy(host):
            return self._make_room(host)
        if self._proxies is not None and self._proxies.end_tls:
            return NOT_A_PROXY
        if not self._networks.allow(host):
            return NETWORK_REFUSED
        return self._make_room(host) or self._admission.admit(host)

    def _release_peer(self, host: str) -> None:
        assert self._admission is not None
        if not self._is_proxy(host):
            self._admission.release(host)

    def _make_room(self, host: str) -> str | None:
        """Returns the reason if there is no room for another connection from this address."""
        if len(self._requests) > CONNECTIONS_MAX:  # Handlers can outlive their connections.
            return "too many requests are running"
        if len(self._connections) >= CONNECTIONS_MAX and self._proxies is not None:
            self._close_a_spare_connection()
        port_is_full = len(self._connections) >= CONNECTIONS_MAX
        if self._is_proxy(host):
            if port_is_full and not self._close_stalled(self._connections):
                return "too many connections are open"
            return None
        return self._make_room_at(host, port_is_full=port_is_full)

    def _close_a_spare_connection(self) -> None:
        """Close the oldest spare connection of the address that has the most of them.

        A proxy's connection is spare between its requests, and any other until it has logged in. So direct
        peers without a login can neither keep a proxy out nor push out the connection that it has just made.
        """
        spare: dict[str, list[HttpConnection]] = {}
        for connection in self._connections:
            peer = connection.peer
            in_use = connection.answering if self._is_proxy(peer.host) else peer.trusted
            if not in_use:
                spare.setdefault(peer_of(peer.host), []).append(connection)
        if spare:
            max(spare.values(), key=len)[0].close()

    def _client_of(self, connection: HttpConnection) -> HttpPeer | None:
        """Returns whom a connection serves now. A proxy's serves nobody between its requests."""
        if self._is_proxy(connection.peer.host):
            return self._forwarded.get(connection)
        return connection.peer

    def _make_room_at(self, host: str, *, port_is_full: bool) -> str | None:
        """At a limit, close the address's oldest connection without a login, or else return the refusal."""
        peer = peer_of(host)
        held = {
            connection: client
            for connection in self._connections
            if (client := self._client_of(connection)) and peer_of(client.host) == peer
        }
        if len(held) >= CONNECTIONS_PER_PEER_MAX or port_is_full:
            # A proxy takes a connection that closes without an answer for a failed node, for all its clients.
            unauthenticated = (
                each for each, client in held.items() if not client.trusted and not client.proxied
            )
            oldest = next(unauthenticated, None)
            rivals = held if len(held) >= CONNECTIONS_PER_PEER_MAX else self._connections
            if oldest is not None:
                oldest.close()
            elif not self._close_stalled(rivals):
                return f"too many connections are open, {len(held)} of them from this address"
        return None

    def _take_slot(self, reference: weakref.ref[HttpConnection], principal: Principal) -> str | None:
        """Count a connection against its principal's connection limits.

        Returns why it is refused, or None. The reference is weak, because the connection owns the peer that
        holds this callback.
        """
        assert self._admission is not None
        connection = reference()
        if connection is None or connection not in self._connections:  # It closed during the login.
            return None
        client, refused = self._forwarded.get(connection, connection.peer), None
        if client.carries_records and self.name == ADMIN_LISTENER:
            refused = self._rest_shares.take(connection, principal, client.host)
        refused = refused or self._fair_shares.take(connection, principal, client.host)
        return refused or self._admission.fair_shares.take(connection, principal, client.host)

    def _is_crowded(self, connection: HttpConnection) -> bool:
        assert self._admission is not None
        if self._is_proxy(connection.peer.host):  # Its connections hold no slot between requests.
            return False
        return self._fair_shares.is_crowded(connection) or self._admission.fair_shares.is_crowded(connection)

    def _release_slots(self, connection: HttpConnection) -> None:
        assert self._admission is not None
        self._rest_shares.release(connection)
        self._fair_shares.release(connection)
        self._admission.fair_shares.release(connection)

    def _forget(self, connection: HttpConnection) -> None:
        super()._forget(connection)
        self._release_slots(connection)
        self._release_peer(connection.peer.host)

    async def _serve(self, connection: HttpConnection) -> None:
        assert self._admission is not None
        peer = connection.peer
        peer.listener = self.name
        peer.take_slot = partial(self._take_slot, weakref.ref(connection))
        connection.is_crowded = self._is_crowded
        try:
            chain = await connection.handshake(self._admission.handshake_timeout_s)
        except OSError as error:  # This includes ssl.SSLError.
            reason = "plain HTTP on the TLS port" if "HTTP_REQUEST" in str(error) else str(error)
            _log.info(f"TLS handshake failed on the {self.name} listener", host=peer.host, reason=reason)
            return
        peer.certificate = chain[0] if chain else None
        if chain and self._judges is not None:
            judge, revoked = self._judges
            distrusted = judge(chain)
            problem = distrusted()
            if problem is not None:
                self._refused(peer.host, problem)
                return
            try:
                credential = peer.certificate_credential = read_credential(chain[0])
            except MalformedCertificate as error:
                self._refused(peer.host, str(error))
                return
            # A revoked certificate may connect, so that its logins get a 401, also those by password.
            peer.still_trusted = lambda: distrusted() or revoked(credential)
        is_proxy = self._is_proxy(peer.host)
        answer = partial(self._answer_proxy, connection) if is_proxy else self._answer
        keep_alive_s = PROXY_KEEP_ALIVE_SECONDS if is_proxy else KEEP_ALIVE_SECONDS
        try:
            await connection.serve(answer, self._requests, keep_alive_s)
        except ssl.SSLError as error:
            _log.info(f"closed a connection to the {self.name} listener", host=peer.host, reason=error.reason)
