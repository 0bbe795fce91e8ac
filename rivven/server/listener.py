"""Listeners: accept, admit, and sweep connections; drain them when the server stops.

Which peers are admitted and how long they may take is decided by `identity.connection_admission`; this module
owns sockets.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import socket
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from rivven.api.authentication import CertificateIdentities
from rivven.api.connection_session import ListenerFacts, Session
from rivven.api.dispatch import Dispatch
from rivven.api.memory_budget import MemoryBudget
from rivven.clock import Clock
from rivven.core.tasks import Tasks
from rivven.identity.connection_admission import Admission
from rivven.identity.sasl import SaslExchange
from rivven.identity.sessions import Sessions
from rivven.protocol.buffers import BufferPool
from rivven.protocol.connection import SCRATCH_BYTES, ProtocolCore
from rivven.rights.connection_throttle import HOLD_S, ConnectionThrottle
from rivven.server.connection import ClientConnection, ConnectionState
from rivven.server.login_queue import LoginQueue
from rivven.server.response_batching import ResponseBatcher
from rivven.server.transport import CIPHERTEXT_BYTES, PlainTransport, TlsTransport, Transport
from rivven.telemetry import Metrics
from rivven.tls.contexts import note_server_name
from rivven.tls.reloadable_section import TlsSection
from rivven.types import Principal
from rivven_shared.keepalive import keep_alive

if TYPE_CHECKING:
    from rivven.server.proxy_acceptor import ProxyEntrance

_log = logging.getLogger("rivven.server")

UNAUTHENTICATED_MEMORY_BYTES = 16 << 20
"""The memory budget for large frames before authentication.

No SASL mechanism needs such frames, so 32 of the largest at a time are plenty.
"""

BACKLOG = 1024
"""Connections the kernel may hold before accept: a reconnect storm of a thousand clients."""

ACCEPTS_PER_TURN = 64
"""Accepted sockets per turn of the loop, so that a storm does not hold up requests."""

ACCEPT_PAUSE_S = 1.0
"""How long accepting pauses when no file descriptor is free. An immediate retry would spin."""

SWEEP_INTERVAL_S = 0.25
"""How often the connections' deadlines are checked.

They are measured in seconds, so this is precise enough.
"""

CLOSING_SECONDS_MAX = 10.0
"""The time for sending the last answers after reading has stopped. Neither a peer that does not read nor a
long poll may keep the connection open."""

_OUT_OF_DESCRIPTORS = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})


class ConnectionLimits:
    """The frame size, in-flight and idle limits of one listener's connections."""

    __slots__ = (
        "frame_bytes_max",
        "frame_bytes_max_unauthenticated",
        "idle_timeout_s",
        "requests_in_flight_max",
    )

    def __init__(
        self,
        *,
        frame_bytes_max: int,
        frame_bytes_max_unauthenticated: int,
        requests_in_flight_max: int,
        idle_timeout_s: float,
    ) -> None:
        self.frame_bytes_max = frame_bytes_max
        self.frame_bytes_max_unauthenticated = frame_bytes_max_unauthenticated
        self.requests_in_flight_max = requests_in_flight_max
        self.idle_timeout_s = idle_timeout_s


class Listener:
    """One configured listener, maybe on several addresses; owns its connections."""

    def __init__(
        self,
        info: ListenerFacts,
        sockets: list[socket.socket],
        *,
        tls: TlsSection | None,
        new_exchange: Callable[[str], SaslExchange] | None,
        sessions: Sessions,
        certificates: CertificateIdentities | None = None,
        dispatch: Dispatch,
        arrivals: ConnectionThrottle,
        admission: Admission,
        limits: ConnectionLimits,
        request_budget: MemoryBudget,
        clock: Clock,
        observer: Metrics,
        trusted_proxies: Sequence[str] = (),
        proxies_only: bool = False,
    ) -> None:
        self.info = info
        self.connections: set[ClientConnection] = set()
        self._sockets = sockets
        self._tls = tls
        self._new_exchange = new_exchange
        self._sessions = sessions
        self._certificates = certificates
        self._dispatch = dispatch
        self._arrivals = arrivals
        self._admission = admission
        self._limits = limits
        self._request_budget = request_budget
        self._unauthenticated_budget = MemoryBudget(UNAUTHENTICATED_MEMORY_BYTES)
        self._clock = clock
        self._metrics = observer
        self._tasks = Tasks()
        self._emptied = asyncio.Event()
        # All connections share it, because each read is processed before the next.
        self._scratch = bytearray(SCRATCH_BYTES)
        self._ciphertext = bytearray(CIPHERTEXT_BYTES)
        self._pool = BufferPool()
        self._first_answer = ResponseBatcher()
        self._logins = LoginQueue()
        self._loop = asyncio.get_running_loop()
        self._entrance = self._new_proxy_acceptor(trusted_proxies, proxies_only) if trusted_proxies else None

    def _new_proxy_acceptor(self, trusted_proxies: Sequence[str], proxies_only: bool) -> ProxyEntrance:
        from rivven.server.proxy_acceptor import ProxyEntrance  # Most brokers have no proxy.

        return ProxyEntrance(
            trusted_proxies,
            proxies_only=proxies_only,
            admit=self._admit,
            refuse=self._refuse,
            admission=self._admission,
            clock=self._clock,
        )

    def start(self) -> None:
        """Begin to accept connections."""
        for sock in self._sockets:
            self._loop.add_reader(sock.fileno(), self._accept, sock)
        self._tasks.spawn(self._close_expired_connections(), f"sweep of listener {self.info.name}")

    @property
    def addresses(self) -> list[tuple[str, int]]:
        """The addresses of the listening sockets, with the ports that were actually bound."""
        return [sock.getsockname()[:2] for sock in self._sockets]

    def stop_accepting(self) -> None:
        """Close the listening sockets; connections go on."""
        for sock in self._sockets:
            self._loop.remove_reader(sock.fileno())
            sock.close()
        self._sockets = []
        if self._entrance is not None:
            self._entrance.close()

    def drain(self) -> None:
        """Ask every connection to finish and close."""
        for connection in list(self.connections):
            connection.drain()

    async def wait_empty(self) -> None:
        """Wait until the last connection has closed."""
        while self.connections:
            self._emptied.clear()
            await self._emptied.wait()

    async def stop(self) -> None:
        """Abort all remaining connections and cancel the listener's tasks."""
        if self._entrance is not None:
            self._entrance.close()
        for connection in list(self.connections):
            connection.abort("the server is stopping")
        await self._tasks.cancel_all()

    def _accept(self, listening: socket.socket) -> None:
        for _ in range(ACCEPTS_PER_TURN):
            try:
                sock, address = listening.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError as error:
                if error.errno in _OUT_OF_DESCRIPTORS:
                    _log.warning("cannot accept on %s: %s", self.info.name, error.strerror)
                    self._loop.remove_reader(listening.fileno())
                    self._loop.call_later(ACCEPT_PAUSE_S, self._accept_again, listening)
                    return
                raise
            if self._entrance is None:
                self._admit(sock, address[0], address[1])
            else:
                self._entrance.receive(sock, address[0], address[1])
            pause = self._arrivals.pause(self._clock.monotonic())
            if pause > 0:
                self._loop.remove_reader(listening.fileno())
                self._loop.call_later(pause, self._accept_again, listening)
                return

    def _accept_again(self, listening: socket.socket) -> None:
        if listening in self._sockets:
            self._loop.add_reader(listening.fileno(), self._accept, listening)

    def _admit(self, sock: socket.socket, host: str, port: int) -> None:
        refused = self._arrivals.refusal(host) or self._count_connection(host)
        if refused is not None:
            self._refuse(sock, host, refused)
            return
        wait = self._arrivals.hold(host, self._clock.monotonic())
        if wait == 0:
            self._serve(sock, host, port)
        else:
            self._tasks.spawn(
                self._delay_connection(sock, host, port, wait), "hold a connection above its address's rate"
            )

    def _serve(self, sock: socket.socket, host: str, port: int) -> None:
        try:
            sock.setblocking(False)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            keep_alive(sock)
            transport = self._transport(sock)
        except OSError:
            self._admission.release(host)
            sock.close()
            return
        exchange = self._new_exchange(host) if self._new_exchange is not None else None
        session = Session(
            listener=self.info,
            host=host,
            port=port,
            exchange=exchange,
            sessions=self._sessions,
            connected_at_ms=self._clock.now_ms(),
            take_slot=self._take_slot,
        )
        core = ProtocolCore(
            max_frame_bytes_unauthenticated=self._limits.frame_bytes_max_unauthenticated,
            max_frame_bytes=self._limits.frame_bytes_max,
            scratch=self._scratch,
            pool=self._pool,
        )
        if exchange is None and self._certificates is None:
            session.become_anonymous()
            core.authenticated()
        connection = ClientConnection(
            transport,
            core,
            session,
            self._dispatch,
            clock=self._clock,
            tasks=self._tasks,
            request_budget=self._request_budget,
            unauthenticated_budget=self._unauthenticated_budget,
            requests_in_flight_max=self._limits.requests_in_flight_max,
            first_answer=self._first_answer,
            observer=self._metrics,
            closed=self._forget,
            certificates=self._certificates,
            logins=self._logins,
        )
        self.connections.add(connection)
        self._admission.track_unauthenticated(connection, host)
        self._metrics.connection_opened(self.info.name)
        connection.begin()
        if session.ended:  # The listener's namespace currently refuses this address.
            connection.abort(session.closing)

    def _refuse(self, sock: socket.socket, host: str, reason: str) -> None:
        _log.info("refused %s on %s: %s", host, self.info.name, reason)
        self._metrics.connection_refused(self.info.name)
        sock.close()

    def _transport(self, sock: socket.socket) -> Transport:
        if self._tls is None:
            return PlainTransport(sock)
        context, rustls = self._tls.in_force.context, self._tls.in_force.rustls
        if self.info.by_server_name and context.sni_callback is None:
            context.sni_callback = note_server_name
        if rustls is None:
            return TlsTransport(sock, context, self._ciphertext)
        from rivven.server.rustls import RustlsTransport  # It needs the compiled wheel.

        return RustlsTransport(sock, context, rustls, self._ciphertext)

    def _count_connection(self, host: str) -> str | None:
        """Count a new connection. Returns the reason if there is no room for it, otherwise None."""
        refused = self._admission.admit(host)
        if refused is not None and self._admission.make_room(host, self._clock.monotonic()):
            refused = self._admission.admit(host)
        return refused

    def _take_slot(self, session: Session, principal: Principal) -> str | None:
        refused = self._admission.fair_shares.take(session, principal, session.host)
        if refused is None and principal.realm and (tenants := self._admission.tenants) is not None:
            refused = tenants.take(session, principal.realm, session.host, session.mute)
            session.over_quota = refused is not None
        if refused is not None:
            self._metrics.connection_refused(self.info.name)
        return refused

    async def _delay_connection(
        self, sock: socket.socket, host: str, port: int, turn_in_s: float | None
    ) -> None:
        """Hold a connection above its address's rate unread. Then serve it, or close it if it has no turn."""
        if self._arrivals.may_log_delay(self._clock.monotonic()):
            _log.warning(
                "%s connects faster than its quota connection_creation_rate allows: its new connections wait,"
                " or are closed after %g s (said once a minute for all addresses on %s)",
                host,
                HOLD_S,
                self.info.name,
            )
        serve = False
        try:
            if turn_in_s is None:
                self._metrics.connection_refused(self.info.name)
                await asyncio.sleep(HOLD_S)
            else:
                await asyncio.sleep(turn_in_s)
                serve = bool(self._sockets)  # A listener that has stopped accepting begins no connection.
        finally:
            if not serve:
                self._admission.release(host)
                sock.close()
        if serve:
            self._serve(sock, host, port)

    def _forget(self, connection: ClientConnection) -> None:
        self.connections.discard(connection)
        self._sessions.remove(connection.session)
        self._metrics.connection_closed(self.info.name)
        if not self.connections:
            self._emptied.set()
        self._admission.fair_shares.release(connection.session)
        if self._admission.tenants is not None:
            self._admission.tenants.release(connection.session)
        self._admission.untrack_unauthenticated(connection, connection.session.host)
        self._admission.release(connection.session.host)

    async def _close_expired_connections(self) -> None:
        """Close connections whose handshake, login or idle time has exceeded its limit, and stalled ones."""
        while True:
            await asyncio.sleep(SWEEP_INTERVAL_S)
            self._sweep(self._clock.monotonic())

    def _sweep(self, now: float) -> None:
        for connection in list(self.connections):
            self._check_deadlines(connection, now)
            connection.check_progress(now)
        if self._entrance is not None:
            self._entrance.close_overdue(now)

    def _check_deadlines(self, connection: ClientConnection, now: float) -> None:
        age = now - connection.opened_at
        if connection.state is ConnectionState.HANDSHAKE:
            if age > self._admission.handshake_timeout_s:
                connection.abort("TLS handshake took too long")
        elif not connection.authenticated:
            if age > self._admission.authentication_timeout_s:
                connection.abort("not authenticated in time")
        elif connection.state is ConnectionState.CLOSING:
            if now - connection.closing_since > CLOSING_SECONDS_MAX:
                connection.abort("closing took too long")
        elif connection.session.is_login_expired:
            # Kafka waits for the next request, which leaves idle connections open. A client that is
            # reauthenticating may finish, since nothing else is served meanwhile.
            exchange = connection.session.exchange
            overdue = connection.session.now_ms() - (connection.session.expires_at_ms or 0)
            if (
                exchange is None
                or not exchange.renewing
                or overdue > self._admission.authentication_timeout_s * 1000
            ):
                connection.close_after_answers("the session expired")
        elif now - connection.last_activity > self._limits.idle_timeout_s and not connection.busy:
            connection.abort("idle")


def resolve_bind_addresses(bind: str) -> list[tuple[socket.AddressFamily, socket.SocketKind, int, str, Any]]:
    """The addresses that `bind_sockets` binds, as `getaddrinfo` gives them. Blocks, and raises OSError."""
    host, port = split_host_port(bind)
    if not host and not socket.has_dualstack_ipv6():
        host = "0.0.0.0"  # noqa: S104 - as configured
    found = socket.getaddrinfo(
        None if host in ("*", "") else host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
    )
    return list(dict.fromkeys(found))


def bind_sockets(bind: str) -> list[socket.socket]:
    """Listening non-blocking sockets for ``host:port`` (``[::1]:9092``, ``localhost:0``, ``*:9092``).

    Without a host (``:9092``) they take both address families, or IPv4 on a machine without IPv6.
    Several addresses of one name share the port (port 0 takes one free port for all).
    Raises OSError (EADDRINUSE, EACCES, EADDRNOTAVAIL, gaierror) with nothing left open.
    """
    sockets: list[socket.socket] = []
    try:
        for family, kind, protocol, _, address in resolve_bind_addresses(bind):
            chosen = sockets[0].getsockname()[1] if sockets and address[1] == 0 else address[1]
            sock = socket.socket(family, kind, protocol)
            sockets.append(sock)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            sock.setblocking(False)
            sock.bind((address[0], chosen, *address[2:]))
            sock.listen(BACKLOG)
    except OSError:
        for sock in sockets:
            sock.close()
        raise
    return sockets


def split_host_port(text: str) -> tuple[str, int]:
    """``host:port`` or ``[ipv6]:port``; raises ValueError when there is no port."""
    host, colon, port = text.rpartition(":")
    if not colon or not port.isdigit():
        raise ValueError(f"{text!r} is not host:port")
    return host.removeprefix("[").removesuffix("]"), int(port)
