"""The metrics of source connectors, from their status reports. `source_status` fills and bounds them."""

from __future__ import annotations

from rivven.telemetry.registry import Registry


class SourceMetrics(Registry):
    """Gauges of sources. Tenants' sources have separate metrics, which not every reader may see."""

    def __init__(self, *, of_tenants: bool = False) -> None:
        super().__init__()
        prefix = "rivven_tenant_source" if of_tenants else "rivven_source"
        labels = ("tenant", "namespace", "source") if of_tenants else ("source",)
        self._state = self._gauge(
            f"{prefix}_state", "1 for the state that `rivven source list` shows.", (*labels, "state")
        )
        self._figures = [
            self._gauge(f"{prefix}_{name}", doc, labels)
            for name, doc in (
                ("up", "1 while the source streams or takes a snapshot, and waits for nothing."),
                ("lag_bytes", "Bytes of the database's log that the source has not confirmed."),
                ("lag_seconds", "The age of the oldest part of the log that the source has not confirmed."),
                ("snapshot_rows", "Rows that a running snapshot has read from its current table."),
                (
                    "snapshot_estimated_rows",
                    "Rows of the snapshot's current table, according to the database's statistics.",
                ),
                ("snapshot_tables_left", "Tables that the running snapshot has not started yet."),
                ("stopped_tables", "Tables that the source leaves out while its other tables go on."),
            )
        ]

    def show(self, labels: tuple[str, ...], state: str, *figures: float | None) -> None:
        """Sets a source connector's gauges from `figures`, in the order in which the gauges are defined.

        A figure of None gets no series.
        """
        self._state.labelled(*labels, state).set(1)
        for gauge, value in zip(self._figures, figures, strict=True):
            if value is not None:
                gauge.labelled(*labels).set(value)

    def clear(self) -> None:
        for family in self.families():
            for labels, _ in family.children():
                family.forget(*labels)
