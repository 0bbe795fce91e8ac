"""Automatically replaces KEKs that are older than `storage.encryption.key_rotation_days`.

It runs on the event loop. It rotates an old KEK and rewraps all keys, but never at the same time as an
operation of `rivven keys`. A failed attempt is soon retried.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractContextManager
from functools import partial
from typing import Final

from rivven.audit.events import FAILURE, INTENT, SUCCESS, AuditEvent, Fact
from rivven.audit.trail import AuditTrail
from rivven.clock import Clock
from rivven.core.timestamp_ages import Ages
from rivven.errors import RivvenError
from rivven.keys.keks import Keks, names_due_for_rotation
from rivven.keys.operations import KeysBusy, Rewrapped, Rotated

CHECK_SECONDS: Final = 3_600.0
"""Interval between checks of the KEKs' age, which is counted in days."""

AGAIN_SECONDS: Final = 60.0
"""Delay of the next check after a failure, or when another operation was running."""

_log = logging.getLogger("rivven.keys")


class KeyAge:
    """Checks the age of KEKs and rotates those that are too old."""

    def __init__(
        self,
        keks: Keks,
        trail: AuditTrail,
        clock: Clock,
        days: int,
        exclusive: Callable[[str], AbstractContextManager[None]],
        rewrap: Callable[[], Awaitable[Rewrapped]],
    ) -> None:
        """Sets up the automatic rotation of KEKs that are older than `days`; with 0, none is ever too old.
        `exclusive` locks out other key operations or raises KeysBusy. `rewrap` moves all keys under the
        newest KEKs.
        """
        self._keks = keks
        self._trail = trail
        self._clock = clock
        self._ages = Ages(clock)
        self._days = days
        self._exclusive = exclusive
        self._rewrap = rewrap
        self.own_days: Callable[[], Mapping[str, int]] | None = None
        """Returns the rotation period in days of each key name that has its own, such as a tenant's."""

    async def follow(self) -> None:
        """Check the ages periodically. Returns at once if there is no limit."""
        while self._days or self.own_days is not None:
            again = AGAIN_SECONDS
            try:
                await self.rotate_old()
                again = CHECK_SECONDS
            except KeysBusy as error:
                _log.info("keys are not rotated by age now: %s", error)
            except (RivvenError, OSError) as error:
                _log.error("keys that are too old could not be rotated: %s", error)
            await asyncio.sleep(again)

    async def rotate_old(self) -> list[Rotated]:
        """Replace KEKs that are too old and rewrap. Raises RivvenError."""
        own = self._rotation_days_by_name()
        if not self._days and not own:
            return []
        described, problems = await self._keks.describe_each_name()
        described = {name: infos for name, infos in described.items() if own.get(name, self._days)}
        now_ms = self._clock.now_ms()  # A rotation destroys nothing.
        dates = (info.created_ms for infos in described.values() for info in infos)
        ages = self._ages.of((date for date in dates if date is not None), now_ms)
        names = [
            name
            for name in described
            if names_due_for_rotation({name: described[name]}, own.get(name, self._days), now_ms, ages)
        ]
        made = []
        if names or self._keks.needs_rewrap(described):  # An earlier rotation may lack its rewrap.
            with self._exclusive("a rotation by age"):
                for name in names:
                    try:
                        made.append(await self._rotate(name))
                    except (RivvenError, OSError) as error:
                        problems.append(error)
                await self._rewrap()
        if problems:
            raise problems[0]
        return made

    def _rotation_days_by_name(self) -> Mapping[str, int]:
        return {} if self.own_days is None else self.own_days()

    async def _rotate(self, name: str) -> Rotated:
        """Rotate one KEK, with an audit event before and after."""
        event = partial(self._audit_event, name)
        await self._trail.intent(event(INTENT))
        try:
            made = await self._keks.rotate(name)
        except (RivvenError, OSError) as error:
            self._trail.event(event(FAILURE, reason=str(error)))
            raise
        await self._trail.result(event(SUCCESS, key_id=made.key_id, previous=made.previous_id))
        days = self._rotation_days_by_name().get(name, self._days)
        _log.warning("key %s is older than %d days: new KEK %s", name or "(default)", days, made.key_id)
        return made

    def _audit_event(self, name: str, result: str, reason: str = "", **more: str) -> AuditEvent:
        details: dict[str, Fact] = {
            "operation": "rotate",
            "key": name,
            "key_rotation_days": self._rotation_days_by_name().get(name, self._days),
            **more,
        }
        return AuditEvent("key_change", "rotate", f"kek:{name}", result, reason=reason, details=details)
