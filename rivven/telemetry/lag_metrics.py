"""The lag of consumer groups. These are the only series whose labels clients choose, so they have a bound."""

from __future__ import annotations

from collections.abc import Iterable

from rivven.telemetry.registry import Registry

LAG_SERIES_MAX = 500
"""The most consumer lag series on a node for the groups outside tenants.

All tenants together get as many again.
"""


class LagMetrics(Registry):
    """Consumer lag gauges. Tenants' lag has separate metrics, which not every reader may see."""

    def __init__(self, *, of_tenants: bool = False) -> None:
        super().__init__()
        name = "rivven_tenant_consumer_lag" if of_tenants else "rivven_consumer_lag"
        self._records = self._gauge(
            f"{name}_records",
            "Records that wait for a group that this node coordinates, also in partitions without a commit.",
            (*(("tenant", "namespace") if of_tenants else ()), "group", "topic"),
        )
        self._omitted = self._read_gauge(
            f"{name}_omitted_series", f"Series of lag that are left out, because {LAG_SERIES_MAX} are shown."
        )
        self._unknown = self._read_gauge(
            f"{name}_unknown_offsets", "Partitions that are not in the lag, because no leader answers."
        )

    def show(self, series: Iterable[tuple[tuple[str, ...], int]], omitted: int, unknown: int) -> None:
        """Replace all series of the consumer lag gauges with new measurements."""
        for labels, _ in self._records.children():
            self._records.forget(*labels)
        for labels, records in series:
            self._records.labelled(*labels).set(records)
        self._omitted.set(omitted)
        self._unknown.set(unknown)
