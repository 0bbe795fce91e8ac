"""The personal data (PII) that data rules have recently detected on this node, for the console. The audit
trail has the whole history.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from rivven.audit.events import principal_text
from rivven.clock import Clock
from rivven.core.fair_share import Ledger
from rivven.features.data_rules.questions import RecentPii
from rivven.protocol.namespaces import realm_of
from rivven.rules.outcomes import Finding
from rivven.types import Principal

FINDINGS_KEPT_MAX: Final = 1_000
"""Pool (Admin API and console): recent findings of personal data. Refusal: the producer's oldest finding is
forgotten. Share: nine tenths. Kept in: features.data_rules.pii_findings."""

KEPT_MS: Final = 24 * 3_600_000


class RecentFindings:
    """Keeps a day of PII findings, on the event loop. A producer over its fair share evicts its oldest."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._fair_shares = Ledger()
        self._by_writer: dict[Principal, dict[tuple[str, Finding], tuple[int, int, float]]] = {}
        """By producer, then by (topic, finding): count, last date and monotonic time, oldest first."""
        self._swept_at = clock.monotonic()

    def add(self, writer: Principal, topic: str, findings: Mapping[Finding, int]) -> None:
        now_ms, now = self._clock.now_ms(), self._clock.monotonic()
        if now - self._swept_at >= 60:
            self._drop_expired(now)
        own = self._by_writer.pop(writer, {})
        for finding, count in findings.items():
            before, *_ = own.pop((topic, finding), (0, 0, 0))
            if not before and self._fair_shares.fits(writer, 1, FINDINGS_KEPT_MAX):
                self._fair_shares.add(writer)
            elif not before and own:
                del own[next(iter(own))]
            elif not before:
                continue
            own[topic, finding] = before + count, now_ms, now
        if own:
            self._by_writer[writer] = own

    def of(self, prefix: str) -> list[RecentPii]:
        """Returns the recent detections of personal data in the namespace with this prefix, or outside of
        tenants. Topics have their stored names.
        """
        self._drop_expired(self._clock.monotonic())
        return [
            RecentPii(*finding, topic, principal_text(writer), count, last_ms)
            for writer, own in self._by_writer.items()
            for (topic, finding), (count, last_ms, _) in own.items()
            if topic.startswith(prefix) and (prefix or not realm_of(topic))
        ]

    def _drop_expired(self, now: float) -> None:
        self._swept_at = now
        for writer, own in list(self._by_writer.items()):
            for key in [key for key, (_, _, last_at) in own.items() if now - last_at >= KEPT_MS / 1000]:
                del own[key]
                self._fair_shares.add(writer, -1)
            if not own:
                del self._by_writer[writer]
