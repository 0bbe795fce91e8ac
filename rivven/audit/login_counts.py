"""Counts repeated successful HTTP logins. Pure apart from its own counters.

Behind a proxy, or without kept connections, every request is a login. A *kind* of login is one principal,
credential, address, listener and mechanism. As with decisions, the first of a kind is written at once, and
so is the first after a pause of over an hour. The others become one line when the hour of UTC ends, at a
stop, or when a report asks. So a crash loses only how often, and until when, a recorded login was repeated.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from hashlib import sha256
from typing import Final

from rivven.audit.decision_counts import COUNTED_SINCE, COUNTED_UNTIL, HOUR_MS
from rivven.audit.events import AuditEvent, Fact, timestamp
from rivven.core.fair_share import Ledger
from rivven.types import Principal

LOGIN_BYTES_MAX: Final = 8 << 20
"""The memory for the counts, enough for about 6,000 kinds of logins.

Pool (Connections and requests): bytes of repeated HTTP logins that the audit trail counts. Refusal: none:
further ones are written in full. Share: nine tenths. Kept in: audit.login_counts.
"""

_OVERHEAD_BYTES: Final = 1_000


@dataclass(slots=True)
class _LoginCount:
    """The logins of one kind that are not written yet."""

    login: AuditEvent
    principal: Principal
    held_bytes: int
    last_ms: int
    """When the last login of this kind was, written or counted."""
    number: int = 0
    since_ms: int = 0
    until_ms: int = 0

    def add(self, now_ms: int) -> None:
        # The clock may have stepped back.
        self.since_ms = min(self.since_ms, now_ms) if self.number else now_ms
        self.until_ms = max(self.until_ms, now_ms) if self.number else now_ms
        self.number += 1

    def is_paused(self, now_ms: int) -> bool:
        return abs(now_ms - self.last_ms) > HOUR_MS

    def take(self) -> list[AuditEvent]:
        """Returns the line of this count, if it has counted anything, and resets it."""
        if not self.number:
            return []
        counted: dict[str, Fact] = {
            "count": self.number,
            COUNTED_SINCE: timestamp(self.since_ms),
            COUNTED_UNTIL: timestamp(self.until_ms),
        }
        self.number = 0
        return [replace(self.login, details={**self.login.details, **counted})]


class RepeatedLogins:
    """The counts of one node, for the operator's trail and those of tenants alike."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._counts: dict[bytes, _LoginCount] = {}
        """By the digest of the kind, because a credential may hold long claims."""
        self._memory = Ledger()

    def count_if_repeated(self, login: AuditEvent, principal: Principal, credential: object) -> bool:
        """Returns whether the login was counted. If not, the caller must write it.

        `credential` tells credentials apart by its `repr`.
        """
        now_ms = self._now_ms()
        text = repr(login)
        kind = sha256(f"{text}{credential!r}".encode()).digest()
        count = self._counts.get(kind)
        if count is None:
            size = _OVERHEAD_BYTES + len(text)
            if self._memory.fits(principal, size, LOGIN_BYTES_MAX):
                self._memory.add(principal, size)
                self._counts[kind] = _LoginCount(login, principal, size, now_ms)
            return False
        repeated = not count.is_paused(now_ms)
        count.last_ms = now_ms
        if repeated:
            count.add(now_ms)
        return repeated

    def take(self, tenant: str | None = None) -> Iterator[list[AuditEvent]]:
        """Yields the open count of each kind, or of each of one tenant."""
        return (count.take() for count in list(self._counts.values()) if tenant in (None, count.login.tenant))

    def end_hour(self) -> Iterator[list[AuditEvent]]:
        """Yields the open count of each kind, and forgets the kinds that have paused."""
        for kind, count in list(self._counts.items()):
            if count.is_paused(self._now_ms()):
                self._forget(kind, count)
            yield count.take()

    def end_tenant(self, tenant: str) -> list[AuditEvent]:
        """Forgets a deleted tenant's kinds, so that a namesake inherits none. Returns their open counts."""
        lines = []
        for kind, count in list(self._counts.items()):
            if count.login.tenant == tenant:
                self._forget(kind, count)
                lines += count.take()
        return lines

    def _forget(self, kind: bytes, count: _LoginCount) -> None:
        if self._counts.get(kind) is count:  # Its tenant may have ended while `end_hour` was suspended.
            del self._counts[kind]
            self._memory.add(count.principal, -count.held_bytes)
