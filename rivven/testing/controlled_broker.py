"""A broker that injects faults on a test's command.

Commands come over a socket as JSON lines, and each gets one response. When the socket closes, the test is
gone, and the broker stops.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import socket
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from rivven.app.broker import Broker
from rivven.cluster.metadata.commands import StoreScram
from rivven.cluster.metadata.roles import GrantRole
from rivven.cluster.metadata.tenants.quotas import quota_changes
from rivven.cluster.metadata.tenants.realms import DEFAULT_NAMESPACE, CreateNamespace, CreateTenant, Tenant
from rivven.config.models import Config
from rivven.errors import RivvenError
from rivven.groups.commands import DescribeGroup, GroupDescription, JoinGroup, LeaveGroup, Reshuffle
from rivven.groups.group import GroupState
from rivven.identity.tokens.token_service import TokenTerms
from rivven.protocol.scram import ITERATIONS_MIN, ScramMechanism, derive_verifier
from rivven.testing.active_faults import FaultInForce, FaultKind, FaultsInForce
from rivven.testing.broker_reset import Resetting
from rivven.testing.certificates import install_expiring, install_long_lived
from rivven.testing.fault_injection import FaultyListener
from rivven.tls.certificate import certificates_in
from rivven.types import Principal

CLIENTS = "tests"
"""The name of the listener that faults affect. The fixture's own requests use another listener."""

CHANGE_SECONDS_MAX = 10.0
"""How long to wait for the broker to notice a change. The limit is needed if the disk is really full."""

POLL_SECONDS = 0.01

SESSION_MS = 10_000
"""The session timeout of the member that joins and leaves at once to cause a rebalance."""


class SteeringRefused(Exception):
    """A test's control command cannot be carried out. The message is one line for that test."""


class SteeredBroker(Broker):
    """A `Broker` that serves a test's control commands: faults, resets, tenants and tokens."""

    def __init__(
        self, config: Config, *, config_path: Path | None, faults: FaultsInForce, orders: socket.socket
    ) -> None:
        super().__init__(config, config_path=config_path)
        self.orphaned = False
        self._faults = faults
        self._orders = orders
        self._resetting: Resetting | None = None
        self._doing: dict[str, Callable[..., Awaitable[dict[str, Any]]]] = {
            "begin": self._begin_fault,
            "end": self._end_fault,
            "met": self._fault_hits,
            "reset": self._reset,
            "left": self._remaining_changes,
            "cut": self._close_connections,
            "rebalance": self._rebalance,
            "token": self._create_token,
            "tenant": self._create_tenant,
        }

    async def start(self) -> None:
        await super().start()
        self._resetting = Resetting(self.services.metadata, self.services.groups, self.services.transactions)
        self.services.tasks.spawn(self._serve_commands(), "faults on demand")

    async def _serve_commands(self) -> None:
        reader, writer = await asyncio.open_unix_connection(sock=self._orders)
        try:
            while line := await reader.readline():
                order = json.loads(line)
                number = order.pop("number")
                try:
                    answer = await self._doing[order.pop("do")](**order)
                except (SteeringRefused, RivvenError) as error:
                    answer = {"refused": str(error)}
                writer.write(json.dumps({"number": number, **answer}).encode() + b"\n")
        finally:
            writer.close()  # After any failure, the test must not wait for a response.
        self.orphaned = True
        os.kill(os.getpid(), signal.SIGTERM)

    # -- faults that last ------------------------------------------------------------------------------------

    async def _begin_fault(self, kind: str, **what: Any) -> dict[str, Any]:
        fault = FaultInForce(FaultKind(kind), **what)
        if fault.kind is FaultKind.CERTIFICATE and self.services.config.listeners[0].tls is None:
            raise SteeringRefused("a certificate fault needs a broker with tls=True")
        number = self._faults.begin(fault)
        if fault.kind is FaultKind.UNREACHABLE:
            await self._close_connections()
        elif fault.kind is FaultKind.FULL_DISK:
            self.services.storage.reserve.notice()
        elif fault.kind is FaultKind.CERTIFICATE:
            await self._install_certificate()
        return {"fault": number}

    async def _fault_hits(self, fault: int) -> dict[str, Any]:
        found = self._faults.find(fault)
        return {"met": None if found is None else found.met}

    async def _end_fault(self, fault: int) -> dict[str, Any]:
        found = self._faults.end(fault)
        if found is None:
            return {"met": None}
        if found.kind is FaultKind.SILENCE:
            await self._close_connections()  # like a peer that has forgotten the connection
        elif found.kind is FaultKind.FULL_DISK and not self._faults.has(FaultKind.FULL_DISK):
            await self._wait_until_accepting()
        elif found.kind is FaultKind.CERTIFICATE:
            await self._install_certificate()
        return {"met": found.met}

    async def _wait_until_accepting(self) -> None:
        """Waits, after a full-disk fault, until the log accepts records again.

        It triggers the broker's check of free space, which otherwise runs once a second.
        """
        directory = self.services.storage.directory
        assert directory is not None
        async with _fail_on_timeout("the disk has no room"):
            while not directory.accepting:
                self.services.storage.reserve.was_used()
                await asyncio.sleep(POLL_SECONDS)

    async def _install_certificate(self) -> None:
        """Installs the latest fault's expiring certificate, or else the long-lived one, and reloads TLS."""
        tls, fault = self.services.config.listeners[0].tls, self._faults.latest(FaultKind.CERTIFICATE)
        assert tls is not None
        directory = tls.cert_path.parent
        if fault is None:
            shown = install_long_lived(directory)
        else:
            shown = install_expiring(directory, self.services.clock.now_ms(), fault.amount)
        [certificate] = certificates_in(shown.decode())
        async with _fail_on_timeout("the certificate is not taken"):
            while self.services.tls.server_chains()[f"listeners.{CLIENTS}.tls"] != (certificate,):
                await self.services.tls.poll_once()
                await asyncio.sleep(POLL_SECONDS)

    # -- what happens once -----------------------------------------------------------------------------------

    async def _reset(self) -> dict[str, Any]:
        """Ends all faults and undoes clients' changes. Responds with the number of removed members."""
        assert self._resetting is not None
        for number in self._faults.numbers():
            await self._end_fault(number)
        for listener in self._faulty_listeners():
            listener.forget_failed_logins()
        members, left = 0, ["a coordinator that does not answer"]
        deadline = self.services.clock.monotonic() + CHANGE_SECONDS_MAX
        while self.services.clock.monotonic() < deadline:
            with suppress(RivvenError):  # A coordinator still loads, or a transaction still ends.
                members += await self._resetting.reset_once()
                if not (left := await self._resetting.left()):
                    return {"members": members}
                if set(left) <= set(self._resetting.lasting()):
                    break
            await asyncio.sleep(POLL_SECONDS)
        raise SteeringRefused(f"the broker cannot be reset; state is left in: {', '.join(left)}")

    async def _create_tenant(
        self, name: str, namespaces: list[str], users: dict[str, str], quotas: dict[str, float | str]
    ) -> dict[str, Any]:
        """Make a tenant whose users may do everything in it. A reset returns to this state."""
        assert self._resetting is not None
        first: list[Any] = []
        for user, password in users.items():
            made = [
                derive_verifier(each, password, os.urandom(16), ITERATIONS_MIN) for each in ScramMechanism
            ]
            first += [StoreScram(user, tuple(made)), GrantRole("admin", (f"user:{user}",))]
        amounts = {quota: value for quota, value in quota_changes(quotas) if value is not None}
        await self.services.metadata.submit(CreateTenant(Tenant(name, quotas=amounts), tuple(first)))
        for namespace in set(namespaces) - {DEFAULT_NAMESPACE}:
            await self.services.metadata.submit(CreateNamespace(f"{name}/{namespace}"))
        self._resetting.keep_users(name)
        return {}

    async def _remaining_changes(self) -> dict[str, Any]:
        assert self._resetting is not None
        return {"left": await self._resetting.left()}

    def _faulty_listeners(self) -> list[FaultyListener]:
        return [
            listener for listener in self.services.network.listeners if isinstance(listener, FaultyListener)
        ]

    async def _close_connections(self) -> dict[str, Any]:
        return {"cut": sum(listener.close_connections() for listener in self._faulty_listeners())}

    async def _rebalance(self, group: str) -> dict[str, Any]:
        """Triggers a rebalance. For a classic group, a dummy member joins and leaves at once."""
        groups = self.services.groups
        if (assigned := groups.consumer_group(group)) and assigned.members:
            await groups.submit(Reshuffle(group))
            return {}
        found: GroupDescription | None = await groups.submit(DescribeGroup(group))
        if found is None or not found.members:
            raise SteeringRefused(f"the group {group!r} has no members, or is a share group")
        if found.state is not GroupState.STABLE:  # The group is already rebalancing.
            return {}
        fresh_id = str(uuid.uuid4())
        joining = JoinGroup(
            group_id=group,
            member_id="",
            fresh_id=fresh_id,
            client_id=CLIENTS,
            client_host="",
            session_timeout_ms=SESSION_MS,
            rebalance_timeout_ms=SESSION_MS,
            protocol_type=found.protocol_type,
            protocols=((found.protocol, b""),),
            require_member_id=False,
        )
        leaving = LeaveGroup(group, ((f"{CLIENTS}-{fresh_id}", None),))
        await asyncio.gather(groups.submit(joining), groups.submit(leaving))
        return {}

    async def _create_token(self, user: str, seconds: float) -> dict[str, Any]:
        """Creates an API token with which `user` can log in for the given number of seconds."""
        owner, life_ms, tokens = Principal("User", user), round(seconds * 1000), self.services.tokens
        name, _, selected = user.rpartition("@")
        if realm := self.services.realms.of(
            selected if "/" in selected else f"{selected}/{DEFAULT_NAMESPACE}"
        ):
            owner, tokens = Principal("User", name, realm.name), realm.tokens
        terms = TokenTerms(owner=owner, creator=owner, lifetime_ms=life_ms, validity_ms=life_ms)
        _, new = await tokens.issue(terms)
        return {"token": new.text}


@asynccontextmanager
async def _fail_on_timeout(otherwise: str) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(CHANGE_SECONDS_MAX):
            yield
    except TimeoutError:
        raise SteeringRefused(otherwise) from None
