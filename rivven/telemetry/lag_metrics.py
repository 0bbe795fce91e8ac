"""The lag of consumer groups. These are the only series whose labels clients choose, so they have a bound."""

from __future__ import annotations

from collections.abc import Iterable

from rivven.telemetry.instruments import Gauge, MetricFamily
from rivven.telemetry.registry import Registry

LAG_SERIES_MAX = 500
"""The most consumer lag series on a node for the groups outside tenants.

All tenants together get as many again.
"""

Series = Iterable[tuple[tuple[str, ...], int]]
"""The values of a gauge, each behind its labels."""


class LagMetrics(Registry):
    """Consumer lag gauges. Tenants' lag has separate metrics, which not every reader may see."""

    def __init__(self, *, of_tenants: bool = False) -> None:
        super().__init__()
        name = "rivven_tenant_consumer_lag" if of_tenants else "rivven_consumer_lag"
        realm = ("tenant", "namespace") if of_tenants else ()
        self._records = self._gauge(
            f"{name}_records",
            "Records that wait for a group that this node coordinates, also in partitions without a commit.",
            (*realm, "group", "topic"),
        )
        self._omitted = self._read_gauge(
            f"{name}_omitted_series", f"Series of lag that are left out, because {LAG_SERIES_MAX} are shown."
        )
        self._unknown = self._read_gauge(
            f"{name}_unknown_offsets", "Partitions that are not in the lag, because no leader answers."
        )
        jobs = "rivven_tenant_jobs" if of_tenants else "rivven_jobs"
        self._due = self._gauge(
            f"{jobs}_due",
            "Unfinished jobs of a work queue that this node coordinates, without the delayed ones.",
            (*realm, "group", "topic"),
        )
        self._delayed = self._gauge(
            f"{jobs}_delayed",
            "Jobs that wait for the time of their first delivery, or of a retry.",
            (*realm, "group", "topic"),
        )
        self._dead = self._gauge(
            f"{jobs}_dead", "Dead letters of a work queue that no redrive has passed.", (*realm, "group")
        )

    def show(self, series: Series, omitted: int, unknown: int) -> None:
        """Replace all series of the consumer lag gauges with new measurements."""
        _replace_series(self._records, series)
        self._omitted.set(omitted)
        self._unknown.set(unknown)

    def show_jobs(self, due: Series, delayed: Series, dead: Series) -> None:
        """Replace all series of the gauges of work queues."""
        _replace_series(self._due, due)
        _replace_series(self._delayed, delayed)
        _replace_series(self._dead, dead)


def _replace_series(family: MetricFamily[Gauge], series: Series) -> None:
    for labels, _ in family.children():
        family.forget(*labels)
    for labels, value in series:
        family.labelled(*labels).set(value)
