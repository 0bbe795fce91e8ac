"""Suspends the grants of users and roles that have left their file, and ends them after the grace period.

`removed_principals` has the states. Suspending is each node's own decision, and can be undone. Ending is a
change of the metadata, so it waits until most nodes run, and no running node has the name or still waits for
it. A restart keeps the suspension, and begins the grace period anew: no clock can shorten it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from typing import Any, Protocol

import msgspec
from msgspec import msgpack

from rivven.audit.events import AuditEvent, Fact
from rivven.clock import Clock
from rivven.cluster.metadata.image import ImageReplaced
from rivven.cluster.metadata.roles import RevokeRole, RoleDeleted, RolePut, RoleRevoked, Roles
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.tokens import RevokeToken
from rivven.cluster.metadata.users import ScramCredentials, ScramUpserted
from rivven.cluster.peer_interfaces import Buffers, Call, Links, Peer, decoded
from rivven.config.models import Config
from rivven.core.permission_actions import BUILT_IN_ROLES
from rivven.core.private_files import write_private
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.core.tasks import wait_for_event
from rivven.errors import RivvenError
from rivven.identity.removed_principals import Departure, FileNames, Fingerprints, fingerprints, is_same_entry
from rivven.identity.users import Users
from rivven.machine.command import Command
from rivven.rights.roles import RoleDirectory, member_text

_log = logging.getLogger("rivven.auth")

POLL_SECONDS = 1.0
ASK_SECONDS = 2.0
NAMES_LOGGED = 20

Claims = dict[str, Fingerprints | None]
"""A node's objections to ending names: the fingerprints in its file, or None while its grace period runs."""


class FileSealer(Protocol):
    """Encrypts a small file if the node encrypts its metadata. `keys.secrets.Secrets` is one."""

    @property
    def encrypts(self) -> bool: ...

    def seal_file(self, name: str, content: bytes) -> bytes: ...

    def open_file(self, name: str, stored: bytes) -> bytes: ...


def stored_file_names(path: Path, secrets: FileSealer) -> tuple[FileNames, bytes] | None:
    """Reads the names of the last run, if there was one. Raises StartFailed.

    It also returns their encoding, or no bytes if they must be saved again to be encrypted.
    """
    try:
        stored = path.read_bytes()
        content = secrets.open_file(path.name, stored)
        names = msgspec.json.decode(content, type=FileNames)
    except FileNotFoundError:
        return None
    except (OSError, ValueError, msgspec.DecodeError) as error:
        raise StartFailed(
            f"{path} cannot be read: {error}",
            "restore the file, or remove it: suspended tokens and role memberships then count again",
            ExitCode.DATA_DIRECTORY,
        ) from None
    awaits_sealing = secrets.encrypts and content == stored
    return names, b"" if awaits_sealing else content


class DepartureService:
    """Follows one node's users file and roles file, on the event loop. A single node has no `links`."""

    def __init__(
        self,
        path: Path,
        secrets: FileSealer,
        config: Config,
        users: Users,
        roles: RoleDirectory,
        metadata: MetadataService,
        links: Links | None,
        clock: Clock,
    ) -> None:
        self._config = config
        self._path = path
        self._secrets = secrets
        self._users = users
        self._roles = roles
        self._metadata = metadata
        self._links = links
        self._clock = clock
        self._names = FileNames()
        self._saved = msgspec.json.encode(self._names)
        self._unsaved = False
        self._saving = asyncio.Lock()
        self._since: dict[Departure, float] = {}
        self._changed = asyncio.Event()
        self.suspended_tokens: set[str] = set()
        self.arrived: Callable[[Collection[str]], None] = lambda _principals: None
        """Called with the users and roles that may be somebody else than before."""
        self.audit: Callable[[AuditEvent], object] = lambda _event: None

    def start(self) -> None:
        """Compares the files with those of the last run. Call it before any login. Raises StartFailed."""
        if (stored := stored_file_names(self._path, self._secrets)) is not None:
            self._names, self._saved = stored
        if self._config.auth.users_file is not None and not self._path.exists():
            self._names.assume_owners(self._users.find, self._metadata.image)
        if self._names.departures:
            self._names.forget_ended(self._metadata.image)
        self._files_changed()
        self._users.on_file_change.append(self._files_changed)
        self._roles.on_file_change.append(self._files_changed)
        self._metadata.on_commit(self._on_metadata_commit)
        if self._links is not None:
            self._links.serve(Call.FILE_NAMES, self._answer_peer)
            self._links.serve(Call.ENABLED_USERS, self._report_enabled_users)
            self._links.serve(Call.USERS, self._answer_older_node)

    # -- suspending ------------------------------------------------------------------------------------------

    def _files_changed(self) -> None:
        found = {
            f"User:{user.name}": fingerprints(user.identifying_secrets) for user in self._users.file_users()
        }
        for role in self._roles.file.roles:
            if role.name not in BUILT_IN_ROLES:  # These stay without the file, with their members.
                found[f"Role:{role.name}"] = fingerprints(each.resource.encode() for each in role.permits)
        stored = list(filter(self._is_stored, self._names.present.keys() - found.keys()))
        new = set(self._names.update(found, stored, self._metadata.image))
        with_grants = [each for each in self._names.departures if each.tokens or each.memberships]
        _warn(
            [each for each in with_grants if each not in self._since],
            "%s has left its file. Its tokens (%d) and role memberships (%d) are suspended, and end unless it"
            " returns within auth.removal_grace_secs",
        )
        _warn(
            [each for each in with_grants if each.principal in new],
            "%s is back in its file, but differs, so it counts as a namesake. The earlier tokens (%d) and"
            " role memberships (%d) stay suspended, and will end",
        )
        self._suspend_grants()
        self.arrived([*new, *stored])

    def _on_metadata_commit(self, events: tuple[Any, ...]) -> None:
        if not self._names.departures:
            return
        # The events are read, and not the image, because one commit may revoke a role and grant it anew.
        ended: set[tuple[str, str]] = set()
        for event in events:
            match event:
                case RoleRevoked(role, members):
                    ended.update((role, member) for member in members)
                case RoleDeleted(name):
                    ended.update(pair for pair in self._roles.suspended if pair[0] == name)
                case ImageReplaced():
                    ended.update(self._roles.suspended.difference(self._metadata.image.of(Roles).bindings()))
                case ScramUpserted() | RolePut():
                    self._changed.set()
        if not ended.isdisjoint(self._roles.suspended):
            for departure in self._names.departures:
                departure.memberships -= ended
            self._suspend_grants()

    def _suspend_grants(self) -> None:
        """Puts the departures into effect."""
        departures = self._names.departures
        now = self._clock.monotonic()
        self._since = {each: self._since.get(each, now) for each in departures}
        self.suspended_tokens.clear()
        self.suspended_tokens.update(token for each in departures for token in each.tokens)
        self._roles.suspend(frozenset(pair for each in departures for pair in each.memberships))
        self._unsaved = True
        self._changed.set()

    async def save(self) -> None:
        """Stores the names if they have changed. A failure is logged, and the next change tries again."""
        async with self._saving:
            self._unsaved = False
            content = msgspec.json.encode(self._names, order="deterministic")
            if content == self._saved:
                return
            stored = self._secrets.seal_file(self._path.name, content)
            try:
                await asyncio.to_thread(write_private, self._path, stored)
            except OSError as error:
                _log.warning("%s cannot be written, so a restart may miss a namesake: %s", self._path, error)
            else:
                self._saved = content

    # -- ending ----------------------------------------------------------------------------------------------

    async def follow(self) -> None:
        """Runs until cancelled."""
        while True:
            await wait_for_event(self._changed, POLL_SECONDS if self._names.departures else None)
            self._changed.clear()
            if self._unsaved:
                await self.save()
            with suppress(RivvenError, OSError):  # The grants stay suspended until a later attempt.
                await self.revoke_due_grants()

    async def revoke_due_grants(self) -> None:
        """Ends the departures whose time has come. Raises RivvenError if a node cannot be asked."""
        due = list(filter(self._is_due, self._names.departures))
        if not due or not self._is_majority_running():
            return
        self._names.forget_ended(self._metadata.image)
        with_grants = {each.principal for each in due if each.tokens or each.memberships}
        answers = await self._ask_other_nodes(Call.FILE_NAMES, with_grants)
        settled = set()
        for departure in due:
            if departure not in self._since:  # It has returned meanwhile.
                continue
            name = departure.principal
            claims = [answer[name] for answer in answers if name in answer]
            own = self._names.present.get(name)
            if not claims:
                await self._revoke_grants(departure)
                settled.add(departure)
            elif own is not None and any(is_same_entry(own, claim) for claim in claims):
                _warn([departure], "%s never left another node, so it keeps its tokens (%d) and roles (%d)")
                settled.add(departure)
        if settled:
            self._names.departures = [each for each in self._names.departures if each not in settled]
            self._suspend_grants()

    def _is_due(self, departure: Departure) -> bool:
        if self._is_stored(departure.principal):  # A command has made a namesake, so no file can have it.
            return True
        of_user = departure.principal.startswith("User:")
        file = self._config.auth.users_file if of_user else self._config.authorization.rbac.file
        if file is None:  # A start without the setting says nothing about what the file holds.
            return False
        return self._clock.monotonic() - self._since[departure] >= self._config.auth.removal_grace_secs

    def _is_stored(self, principal: str) -> bool:
        kind, _, name = principal.partition(":")
        if kind == "Role":
            return name in self._metadata.image.of(Roles).roles
        return bool(self._metadata.image.of(ScramCredentials).verifiers(name))

    async def _revoke_grants(self, departure: Departure) -> None:
        tokens = sorted(departure.tokens)
        memberships = [(role, member_text(member)) for role, member in sorted(departure.memberships)]
        commands: list[Command[object]] = [
            *map(RevokeToken, tokens),
            *(RevokeRole(role, (member,)) for role, member in memberships),
        ]
        if not commands:
            return
        for reply in await self._metadata.submit_all(commands):
            if isinstance(reply, BaseException):
                raise reply
        name = member_text(departure.principal)
        _log.info(
            "%s has left for good: %d tokens and %d memberships ended", name, len(tokens), len(memberships)
        )
        details: dict[str, Fact] = {
            "revoked": tokens,
            "memberships": [f"{member} of {role}" for role, member in memberships],
        }
        kind = "user_change" if name.startswith("user:") else "role_change"
        node = f"node:{self._metadata.node_id}"
        self.audit(AuditEvent(kind, "left-file", name, principal=node, details=details))

    # -- other nodes -----------------------------------------------------------------------------------------

    async def disabled_everywhere(self, users: set[str]) -> set[str]:
        """Those of the users that no other node has enabled, or still waits for. Raises RivvenError."""
        if not self._is_majority_running():
            return set()
        answers = await self._ask_other_nodes(Call.ENABLED_USERS, {f"User:{user}" for user in users})
        return {user for user in users if not any(f"User:{user}" in answer for answer in answers)}

    def _is_majority_running(self) -> bool:
        if self._links is None:
            return True
        nodes = self._metadata.image.nodes
        registered = {node.machine for node in nodes.by_id.values() if node.epoch}
        return 2 * len(nodes.machines(nodes.alive)) > len(registered)

    async def _ask_other_nodes(self, call: Call, names: set[str]) -> list[Claims]:
        """A node of 0.6.0 refuses these calls, so nothing ends from here until it is upgraded."""
        if self._links is None or not names:
            return []
        request = [msgpack.encode(names)]
        return [
            decoded(await self._links.call(node_id, call, request, ASK_SECONDS), Claims)
            for node_id in self._metadata.image.nodes.alive - {self._metadata.node_id}
        ]

    def _local_claims(self, names: set[str]) -> Claims:
        departures = [each for each in self._names.departures if each.principal in names]
        never_left = (names & self._names.present.keys()) - {each.principal for each in departures}
        claims: Claims = {name: self._names.present[name] for name in never_left}
        claims.update({each.principal: None for each in departures if not self._is_due(each)})
        return claims

    async def _answer_peer(self, _peer: Peer, request: memoryview) -> Buffers:
        return [msgpack.encode(self._local_claims(decoded(request, set[str])))]

    async def _report_enabled_users(self, _peer: Peer, request: memoryview) -> Buffers:
        claims: Claims = {}
        waiting = {each.principal for each in self._names.departures if not self._is_due(each)}
        for name in decoded(request, set[str]):
            user = self._users.find(name.removeprefix("User:"))
            if name in waiting or (user is not None and user.enabled):
                claims[name] = None
        return [msgpack.encode(claims)]

    async def _answer_older_node(self, _peer: Peer, request: memoryview) -> Buffers:
        """A node of 0.6.0 revokes the tokens of those users that no answer names."""
        names = decoded(request, set[str])
        claims = self._local_claims({f"User:{name}" for name in names})
        return [
            msgpack.encode([name for name in names if f"User:{name}" in claims or self._users.find(name)])
        ]


def _warn(departures: list[Departure], message: str) -> None:
    for each in departures[:NAMES_LOGGED]:
        _log.warning(message, member_text(each.principal), len(each.tokens), len(each.memberships))
    if len(departures) > NAMES_LOGGED:
        _log.warning("the same holds for %d more users and roles", len(departures) - NAMES_LOGGED)
