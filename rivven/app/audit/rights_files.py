"""Records in the audit trail which users, roles and policies an edit of their files has changed.

What is in force is compared with digests in the file `rights`, at the start and after each reload. So an edit
while the node was stopped is recorded too. The digests are stored after the lines, so a crash can only repeat
a line. Lines have names, and never a digest or any content.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Final

from rivven.audit.decision_counts import text_bytes
from rivven.audit.events import LIFECYCLE, LINE_BYTES_MAX, LIST_ITEMS_MAX, AuditEvent, Fact
from rivven.audit.sinks import AuditUnavailable
from rivven.audit.state_file import StateFile
from rivven.audit.trail import AuditTrail
from rivven.log.files import Files
from rivven_shared.file_owners import why_failed

if TYPE_CHECKING:
    from rivven.identity.users import Users
    from rivven.rights.cedar.store import PolicyStore
    from rivven.rights.roles import RoleDirectory

_log = logging.getLogger("rivven.audit")

USERS: Final = "auth.users_file"
ROLES: Final = "authorization.rbac.file"
POLICIES: Final = "authorization.cedar.policy_dir"
TENANT_POLICIES: Final = "tenants.policy_dir"

Digests = dict[str, str]
"""A digest of each entry of a file, by the entry's name."""


class RightsFiles:
    """Follows the files that decide who may do what, each under the name of its setting. Use it only on the
    event loop.
    """

    def __init__(self, files: Files, folder: str, trail: AuditTrail) -> None:
        loss = "the audit trail lists all users, roles and policies of files again"
        self._file = StateFile(files, f"{folder}/rights", b"RVAR", dict[str, Digests], loss)
        self._trail = trail
        self._sources: dict[str, Callable[[], Digests]] = {}
        self._recorded: dict[str, Digests] | None = None
        """What the trail knows of each file. It is None until `start`."""
        self._unstored = asyncio.Event()

    def follow_users(self, users: Users) -> None:
        def digests() -> Digests:
            # The secrets are salted hashes whose salt is not stored here, or too short to find a password.
            return {
                f"user:{user.name}": _digest(
                    user.enabled,
                    sorted(user.groups),
                    sorted(user.roles),
                    sorted(secret.hex() for secret in user.identifying_secrets),
                )
                for user in users.file_users()
            }

        users.on_file_change.append(self._follow(USERS, digests))

    def follow_roles(self, roles: RoleDirectory) -> None:
        def digests() -> Digests:
            defined = {f"role:{role.name}": _digest(role.permits) for role in roles.file.roles}
            return defined | {f"{each.member} in role:{each.role}": "" for each in roles.file.bindings}

        roles.on_file_change.append(self._follow(ROLES, digests))

    def follow_policies(self, setting: str, store: PolicyStore) -> None:
        def digests() -> Digests:
            return {f"policy:{name}": _digest(each.json) for name, each in store.rules.book.policies.items()}

        store.changed = self._follow(setting, digests)

    def _follow(self, setting: str, digests: Callable[[], Digests]) -> Callable[[], None]:
        """Returns what to call after each reload."""
        self._sources[setting] = digests
        return lambda: self._record_changes(setting, at_start=False)

    def start(self) -> None:
        """Records what has changed since the last run. A file whose setting is gone counts as empty."""
        self._recorded = dict(self._file.load() or {})
        for setting in sorted({*self._recorded, *self._sources}):
            self._record_changes(setting, at_start=True)

    def _record_changes(self, setting: str, *, at_start: bool) -> None:
        if self._recorded is None:
            return  # `start` will see it.
        before, now = self._recorded.get(setting, {}), self._sources.get(setting, dict)()
        if now != before:
            for names in _lists_for_lines(_differences(before, now)):
                details: dict[str, Fact] = {"at_start": at_start, **names}
                self._trail.event(AuditEvent(LIFECYCLE, "reload", f"file:{setting}", details=details))
            self._recorded = self._recorded | {setting: now}
            self._unstored.set()

    async def store_after_changes(self) -> None:
        """Stores the digests whenever the lines about them are on stable storage, until cancelled."""
        while True:
            await self._unstored.wait()
            self._unstored.clear()
            recorded = self._recorded or {}
            try:
                await self._trail.settled()
            except AuditUnavailable:
                continue  # The stop tries again.
            await asyncio.to_thread(self._store, recorded)

    def store(self) -> None:
        """Stores the digests now. All lines must be on stable storage. It blocks."""
        self._store(self._recorded or {})

    def _store(self, recorded: dict[str, Digests]) -> None:
        try:
            if recorded:
                self._file.store(recorded)
        except OSError as error:
            _log.warning("%s cannot be written: %s", self._file.path, why_failed(error))


def _digest(*facts: object) -> str:
    return hashlib.sha256(json.dumps(facts, sort_keys=True).encode()).hexdigest()[:32]


def _differences(before: Digests, now: Digests) -> dict[str, list[str]]:
    return {
        "added": sorted(now.keys() - before.keys()),
        "removed": sorted(before.keys() - now.keys()),
        "changed": sorted(name for name in now.keys() & before.keys() if now[name] != before[name]),
    }


def _lists_for_lines(lists: Mapping[str, list[str]]) -> Iterator[dict[str, list[str]]]:
    """Splits lists of names over as many lines as it takes for none to be cut."""
    part: dict[str, list[str]] = {how: [] for how in lists}
    size = 0
    for how, names in lists.items():
        for name in names:
            # A quotation mark takes two bytes, and the line has other fields too.
            if len(part[how]) == LIST_ITEMS_MAX or size + text_bytes(name) > LINE_BYTES_MAX // 3:
                yield part
                part, size = {how: [] for how in lists}, 0
            part[how].append(name)
            size += text_bytes(name)
    yield part
