"""Writes each namespace's usage on this node into the audit trail, signed, for billing."""

from __future__ import annotations

from rivven.audit.events import USAGE, AuditEvent, Fact, in_realm
from rivven.audit.trail import AuditTrail
from rivven.clock import Clock
from rivven.rights.quota_allocator import Figures
from rivven.rights.tenant_meters import SUMS, Meter, Meters
from rivven.telemetry.tenant_metrics import FIGURES

PERIOD_MS = 3_600_000
"""The length of a usage period. Periods end on the hour, so that all nodes' figures can be added up."""

EVENTS_AT_ONCE = 200
"""The most usage events written at once. Events for all namespaces could fill the audit queue."""


class UsageEvents:
    """Writes hourly usage events, on the event loop. A namespace's periods have no gaps between them."""

    def __init__(self, meters: Meters, trail: AuditTrail, clock: Clock, node_id: int) -> None:
        self._meters, self._trail, self._clock, self._node_id = meters, trail, clock, node_id
        self._round_ms = self._round_before_ms = clock.now_ms()
        self._written: dict[Meter, tuple[int, Figures]] = {}
        self._due: list[Meter] = []

    def write_if_due(self) -> None:
        now_ms = self._clock.now_ms()
        if not self._due and now_ms // PERIOD_MS != self._round_ms // PERIOD_MS:
            self._round_before_ms, self._round_ms = self._round_ms, now_ms
            self._due = list(self._meters.by_number.values())
        some, self._due = self._due[:EVENTS_AT_ONCE], self._due[EVENTS_AT_ONCE:]
        for meter in some:
            if meter.number in self._meters.by_number:
                self._write(meter, "hour", self._round_before_ms)

    async def write_at_stop(self) -> None:
        for count, meter in enumerate(list(self._meters.by_number.values()), 1):
            self._write(meter, "stop", self._round_before_ms if self._due else self._round_ms)
            if count % EVENTS_AT_ONCE == 0:
                await self._trail.stored_head()

    def write_last(self, meter: Meter) -> None:
        """Writes the final usage event of a deleted namespace."""
        self._write(meter, "end", self._round_before_ms if self._due else self._round_ms)
        del self._written[meter]

    def _write(self, meter: Meter, action: str, first_ms: int) -> None:
        """Writes a usage event. `first_ms` is the period's start if the namespace has had no event yet."""
        now_ms, figures = self._clock.now_ms(), meter.figures()
        from_ms, before = self._written.get(meter, (first_ms, {}))
        self._written[meter] = now_ms, figures
        used: dict[str, Fact] = {}
        for name in FIGURES:
            amount = figures.get(name, 0) - (0 if name in SUMS else before.get(name, 0))
            in_seconds = name.endswith("_seconds")  # Audit lines hold only integers.
            used[name.replace("_seconds", "_ms")] = round(amount * 1000 if in_seconds else amount)
        if meter.tenant is not None and any(used.values()):
            details: dict[str, Fact] = {"node_id": self._node_id, "from_ms": from_ms, "to_ms": now_ms, **used}
            event = AuditEvent(USAGE, action, f"namespace:{meter.name}", details=details, signed=True)
            self._trail.event(in_realm(event, meter.name))
