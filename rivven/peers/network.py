"""Implements `cluster.peer_interfaces.PeerCalls` over sockets, by joining a node's listener, lanes and
credentials.

A *lane* is one outgoing connection to another node.
"""

from __future__ import annotations

import asyncio
import copy
import logging
import socket
from pathlib import Path
from typing import Final

from rivven.audit.trail import AuditTrail
from rivven.cluster.peer_interfaces import Buffers, Call, Handler, Peer, Roster, Unreachable
from rivven.config.models import Config
from rivven.config.value_types import Address, parse_address
from rivven.core.agreed_clock import AgreedClock
from rivven.core.credential_expiries import ExpiryList
from rivven.core.start_failures import address_failure
from rivven.core.tasks import Tasks
from rivven.peers.calls import Answerer, PeerCaller
from rivven.peers.certificates import node_key
from rivven.peers.credentials import LiveCredentials, PeerCredentials
from rivven.peers.foreign_callers import ForeignCallers
from rivven.peers.framed_socket import (
    FRAME_BYTES_MAX,
    GREET_FRAME_BYTES_MAX,
    SILENT_TICKS,
    TICK_S,
    BadFrame,
    FramedSocket,
    Wires,
)
from rivven.peers.listener import LOGIN_SECONDS_MAX, NonMemberConnection, PeerListener
from rivven.peers.login import PeerLogin, fingerprint_of
from rivven.peers.outgoing_connections import CONNECT_SECONDS, Lane, connect
from rivven.peers.refused_logins import Refusals
from rivven.peers.tls_setup import ssl_fallback_reason
from rivven.server.listener import bind_sockets

_LANES: Final = {Call.STEP: 1, Call.HEARTBEAT: 1, Call.FETCH: 2, Call.SNAPSHOT: 3}
"""The connection (lane) to a node that each kind of call uses. Unlisted calls use lane 0. Raft messages and
heartbeats get their own, so that they do not wait behind large frames.
"""

EXPIRING_SECONDS: Final = 60
"""How long before its expiry a node's certificate counts as expiring. A controller that has handed over needs
that time to restart, and to connect to its successor.
"""

_log = logging.getLogger("rivven.peers")


class PeerNetwork:
    """Implements `PeerCalls` over TLS. Raises StartFailed for an unusable secret or certificate."""

    def __init__(self, config: Config, config_path: Path | None, clock: AgreedClock) -> None:
        assert config.cluster is not None
        self._settings = config.cluster.listener
        self._config = config
        self._clock = clock
        self._credentials = LiveCredentials(config.cluster, config.node.id, config_path, clock)
        self.address = self._settings.advertised or self._settings.bind
        self._sockets: list[socket.socket] = []
        self._listener: PeerListener | None = None
        self._tasks = Tasks()
        self._handlers: dict[int, Handler] = {}
        self._lanes: dict[tuple[int, int], Lane] = {}
        self._logins: dict[PeerCaller | Answerer, PeerLogin] = {}
        self._logging_in: dict[FramedSocket, PeerCredentials] = {}
        self._refusing: dict[int, str] = {}
        self.foreign_callers = ForeignCallers(clock)

    def bind(self) -> None:
        """Bind the cluster listener's port. Raises StartFailed."""
        try:
            self._sockets = bind_sockets(self._settings.bind)
        except OSError as error:
            raise address_failure("cluster", self._settings.bind, error) from None
        host, port = parse_address(self.address)
        self.address = str(Address(host, port or self._sockets[0].getsockname()[1]))

    def open(self, roster: Roster, tasks: Tasks, trail: AuditTrail) -> None:
        """Load the node's key, accept connections and follow the secrets. Raises StartFailed."""
        key, why = node_key(self._config.data_dir), ssl_fallback_reason(self._config)
        self._credentials.open(key, trail, self._retire_outdated, with_rustls=why is None)
        level = logging.WARNING if why and self._config.server.tls_engine == "rustls" else logging.INFO
        _log.log(level, "TLS between nodes runs on %s", f"ssl: {why}" if why else "rustls")
        self._roster = roster
        self._refusals = Refusals(trail, self._clock)
        self._wires = Wires()
        self._listener = PeerListener(self._sockets, self._wrap, self._on_accepted, self._refusals)
        self._following = tasks.spawn(self._credentials.follow(), "follow the cluster secrets")

    def config_in_force(self) -> Config:
        """The configuration of the start, with the cluster secrets of the last accepted reload."""
        return self._config.model_copy(update={"cluster": self._credentials.section_in_force})

    def report_expiries_to(self, expiries: ExpiryList) -> None:
        self._credentials.report_expiries_to(expiries)

    async def close(self) -> None:
        """End all calls and give up the port. It may be called at any stage of a start."""
        listener, self._listener = self._listener, None
        if listener is not None:
            listener.stop()
        for sock in self._sockets:
            sock.close()
        if listener is not None:
            self._wires.close()
            self._following.cancel()
            await asyncio.wait([self._following])
            await self._tasks.cancel_all()

    @property
    def fingerprint(self) -> str:
        return fingerprint_of(self._credentials.current.public_key)

    @property
    def secret_ids(self) -> tuple[str, ...]:
        return tuple(self._credentials.secrets)

    @property
    def certificate_expiring(self) -> bool:
        # TLS checks dates by the machine's own clock, and not by the agreed one.
        left_ms = self._credentials.current.expires_ms - self._clock.own.now_ms()
        return left_ms <= EXPIRING_SECONDS * 1000

    @property
    def dropped_secret_ids(self) -> tuple[str, ...]:
        return tuple(self._credentials.dropped)

    def secrets_of_connections(self) -> set[str]:
        """The ids of the secrets that open connections have logged in with, or may still log in with."""
        used = {each for login in self._logins.values() for each in login.relies_on if isinstance(each, str)}
        return used.union(*(own.secrets for own in self._logging_in.values()))

    def derived_keys(self, purpose: bytes) -> dict[str, bytes]:
        accepted = self._credentials.secrets
        return {name: secret.key(b"rivven derived 1 " + purpose) for name, secret in accepted.items()}

    def serve(self, call: Call, handler: Handler) -> None:
        self._handlers[call] = handler

    async def call(self, node_id: int, call: Call, request: Buffers, seconds: float) -> memoryview:
        self._check_open()
        return await self._lane(node_id, call).call(call, request, seconds)

    def cast(self, node_id: int, call: Call, message: bytes) -> bool:
        return self._listener is not None and self._lane(node_id, call).cast(call, message)

    async def handshake(self, address: str, request: Buffers, seconds: float) -> tuple[Peer, memoryview]:
        self._check_open()
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds
        try:
            async with asyncio.timeout_at(deadline):
                caller = await self._connect(address, None)
        except (OSError, ValueError, Unreachable) as error:
            raise _unreachable(address, error) from None
        try:
            return caller.peer, await caller.call(Call.GREET, request, deadline - loop.time())
        finally:
            caller.wire.close("the greeting is over")

    def refuses(self, node_id: int) -> bool:
        return node_id in self._refusing and self._refusing[node_id] == self._roster.address_of(node_id)

    def recheck(self) -> None:
        for end, login in list(self._logins.items()):
            if not login.greeting and (refusal := self._roster.refusal(end.peer)) is not None:
                end.wire.close(refusal)

    def _check_open(self) -> None:
        if self._listener is None:
            raise Unreachable("this node is starting or stopping")

    def _lane(self, node_id: int, call: Call) -> Lane:
        key = (node_id, _LANES.get(call, 0))
        if key not in self._lanes:
            self._lanes[key] = Lane(node_id, self._connect_member, self._tasks)
        return self._lanes[key]

    async def _connect_member(self, node_id: int) -> PeerCaller:
        address = self._roster.address_of(node_id)
        if address is None:
            raise Unreachable(f"the address of node {node_id} is not known")
        try:
            return await self._connect(address, node_id)
        except (OSError, ValueError, Unreachable) as error:
            self._refusing.pop(node_id, None)
            if isinstance(error, ConnectionRefusedError):
                self._refusing[node_id] = address
            raise _unreachable(f"node {node_id} at {address}", error) from None

    async def _connect(self, address: str, node_id: int | None) -> PeerCaller:
        sock, host = await connect(address)
        own = self._credentials.current
        wire = self._wires.wrap(sock, host, own.client)
        if node_id is not None:
            self._refusing.pop(node_id, None)
            wire.silent_ticks_max = round(CONNECT_SECONDS / TICK_S)
        login = PeerLogin(wire, own, self._roster, self._clock)
        self._logging_in[wire] = own
        try:
            async with asyncio.timeout(LOGIN_SECONDS_MAX):
                caller = PeerCaller(wire, await login.as_client(node_id))
            self._register(caller, login)
        except BaseException as error:
            wire.close("the login failed")
            if isinstance(error, Unreachable):
                self._refusals.outgoing(address, host, login.peer, error.message)
            raise
        finally:
            del self._logging_in[wire]
        return caller

    def _wrap(self, sock: socket.socket, host: str) -> FramedSocket:
        return self._wires.wrap(sock, host, self._credentials.current.server)

    def _on_accepted(self, connection: NonMemberConnection) -> None:
        own = self._logging_in[connection.wire] = self._credentials.current
        self._tasks.spawn(self._admit(connection, own), "login of another node")

    async def _admit(self, connection: NonMemberConnection, own: PeerCredentials) -> None:
        wire = connection.wire
        login = PeerLogin(wire, own, self._roster, self._clock)
        try:
            peer = await login.as_server()
            self._register(Answerer(wire, peer, self._handlers, self._tasks, greeting=login.greeting), login)
            connection.logged_in(greeting=login.greeting)
        except Unreachable as error:
            self._refusals.incoming(wire.host, login.peer, error.message)
            if login.peer is not None:
                self.foreign_callers.note(login.peer, self._roster.cluster_id)
        except OSError:
            pass  # Health checks connect and leave, and so do nodes that have given up waiting.
        finally:
            del self._logging_in[wire]
            if not connection.authenticated:
                wire.close("the login failed")

    def _register(self, end: PeerCaller | Answerer, login: PeerLogin) -> None:
        """Register a connection that has logged in. Raises OSError if it has ended meanwhile."""
        wire = end.wire
        if wire.ended is not None:
            raise copy.copy(wire.ended)
        wire.frame_bytes_max = GREET_FRAME_BYTES_MAX if login.greeting else FRAME_BYTES_MAX
        wire.silent_ticks_max = SILENT_TICKS
        wire.on_close.append(lambda: self._unregister(end))
        self._logins[end] = login
        if not login.greeting:
            self._refusing.pop(end.peer.node_id, None)
        if not login.relies_on <= self._credentials.current.trusted:
            end.retire()

    def _unregister(self, end: PeerCaller | Answerer) -> None:
        del self._logins[end]
        if isinstance(end.wire.ended, BadFrame):
            self._refusals.incoming(end.wire.host, end.peer, str(end.wire.ended))

    def _retire_outdated(self) -> None:
        for end, login in list(self._logins.items()):
            if not login.relies_on <= self._credentials.current.trusted:
                end.retire()


def _unreachable(who: str, error: Exception) -> Unreachable:
    kind = type(error) if isinstance(error, Unreachable) else Unreachable
    return kind(f"{who}: {str(error) or 'the peer does not answer'}")
