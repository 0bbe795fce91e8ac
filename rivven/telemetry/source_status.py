"""The last status report of each source connector. Every node keeps all of them, in memory only.

A *runner* is the client process that runs source connectors (*sources*) and reports on them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec import Struct

from rivven.telemetry.source_metrics import SourceMetrics

if TYPE_CHECKING:
    from rivven.telemetry.metrics import Metrics

SILENT_S: Final = 15
"""After this time without a status report, a source connector counts as silent. Reports come every 2 s."""

SOURCES_MAX: Final = 1_000
"""The most source connectors that are tracked outside tenants. All tenants together get as many again.

Pool (Admin API and console): source connectors that report their status: for the root, and as many for all
tenants. Refusal: the oldest report of the user or tenant with the most is forgotten. Share: all; when full,
the principal with the most is evicted first. Kept in: telemetry.source_status.
"""

_WORKING: Final = ("snapshot", "streaming")
_RANKS: Final = {"ended": 0, "silent": 0, "standby": 1, "waiting": 3, "snapshot": 3, "streaming": 3}
"""The priority of each state when several processes report on one source connector.

Other states have rank 2.
"""


class SourceKey(NamedTuple):
    realm: str
    number: int
    """The namespace's unique number. A recreated namespace has a new one, so it inherits no reports."""
    name: str


class SourceFacts(Struct, frozen=True):
    """A source connector's status report, with the fields of
    `http.admin.messaging.source_connectors.SourceReport`.
    """

    runner: str
    state: str
    reason: str | None = None
    waits_for: str | None = None
    lag_bytes: int | None = None
    lag_seconds: float | None = None
    snapshot_table: str | None = None
    snapshot_rows: int | None = None
    snapshot_estimated_rows: int | None = None
    snapshot_tables_left: int | None = None
    tls_ends_at_ms: dict[str, int] | None = None
    principal: str = ""
    """The principal that sent the report. It is used only to choose a report to evict."""
    tls_lifetimes_ms: dict[str, int] | None = None
    stopped_tables: int | None = None


class SourceBoard:
    """The last status report of each source connector, on the event loop.

    `exists(realm, number)` says whether a namespace still exists.
    """

    def __init__(self, monotonic: Callable[[], float], exists: Callable[[str, int], bool]) -> None:
        self._monotonic, self._exists = monotonic, exists
        self._reports: dict[SourceKey, tuple[SourceFacts, float]] = {}
        """The last report of each source and its monotonic time, oldest first."""

    def keep(self, key: SourceKey, facts: SourceFacts | None) -> None:
        """Stores a source connector's status report, unless another process's report on it has a higher
        priority.

        None removes the connector.
        """
        if facts is not None and key in self._reports:
            old, _ = self._report_with_age(key)
            if old.runner != facts.runner and _RANKS.get(old.state, 2) > _RANKS.get(facts.state, 2):
                return
        known = self._reports.pop(key, None)
        if facts is not None:
            self._reports[key] = facts, self._monotonic()
            if known is None:
                self._make_room(of_tenants=bool(key.realm))

    def of(self, realm: str, number: int) -> dict[str, tuple[SourceFacts, float]]:
        """Returns a namespace's source connectors by name, each with the age of its report in seconds."""
        return {key.name: self._report_with_age(key) for key in self._reports if key[:2] == (realm, number)}

    def certificate_expiries(self) -> list[tuple[SourceKey, dict[str, int], dict[str, int]]]:
        """The ends and lifetimes of the certificates of each source that still reports, by their settings."""
        reported = ((key, self._report_with_age(key)[0]) for key in self._live_keys())
        return [
            (key, facts.tls_ends_at_ms, facts.tls_lifetimes_ms or {})
            for key, facts in reported
            if facts.tls_ends_at_ms
        ]

    async def show_in(self, metrics: Metrics) -> None:
        metrics.sources.clear()
        keys, of_tenants = self._live_keys(), SourceMetrics(of_tenants=True)
        metrics.tenant_sources = of_tenants if any(key.realm for key in keys) else None
        for key in keys:
            facts, _ = self._report_with_age(key)
            (of_tenants if key.realm else metrics.sources).show(
                (*key.realm.partition("/")[::2], key.name) if key.realm else (key.name,),
                facts.state,
                int(facts.state in _WORKING),
                facts.lag_bytes,
                facts.lag_seconds,
                facts.snapshot_rows,
                facts.snapshot_estimated_rows,
                facts.snapshot_tables_left,
                facts.stopped_tables,
            )

    def _report_with_age(self, key: SourceKey) -> tuple[SourceFacts, float]:
        facts, at = self._reports[key]
        if (age_s := self._monotonic() - at) > SILENT_S and facts.state != "ended":
            last = ": ".join(filter(None, (facts.state, facts.reason)))
            facts = SourceFacts(facts.runner, "silent", f"its runner no longer reports; last state: {last}")
        return facts, age_s

    def _live_keys(self) -> list[SourceKey]:
        for key in [key for key in self._reports if key.realm and not self._exists(key.realm, key.number)]:
            del self._reports[key]
        return list(self._reports)

    def _make_room(self, *, of_tenants: bool) -> None:
        """Above `SOURCES_MAX`, evict the oldest report of the tenant or root user with the most sources."""
        owners = {
            key: key.realm.partition("/")[0] or self._reports[key][0].principal
            for key in self._live_keys()
            if bool(key.realm) == of_tenants
        }
        if len(owners) > SOURCES_MAX:
            ((largest, _),) = Counter(owners.values()).most_common(1)
            del self._reports[next(key for key, owner in owners.items() if owner == largest)]
