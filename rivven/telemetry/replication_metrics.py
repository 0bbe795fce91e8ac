"""The metrics of partition replication in a cluster. They stay 0 on a single node."""

from __future__ import annotations

from collections.abc import Callable

from rivven.telemetry.registry import Registry

_GAUGES = {
    "leaders": ("rivven_partitions_led", "Partitions that this node leads in a cluster."),
    "under_replicated": (
        "rivven_partitions_under_replicated",
        "Partitions led here of which a replica is not in sync.",
    ),
    "below_minimum": (
        "rivven_partitions_below_minimum",
        "Partitions led here with fewer in-sync replicas than min.insync.replicas; they refuse acks=all.",
    ),
    "lag": (
        "rivven_replica_lag_records",
        "The most records by which a live follower is behind in a partition led here.",
    ),
}


class ReplicationMetrics(Registry):
    """The metrics of leaders, ISR changes and replica lag, updated on the event loop."""

    def watch_replication(self, **sources: Callable[[], float]) -> None:
        """Sets the functions that supply the replication gauges at each scrape."""
        for name, source in sources.items():
            self._replication[name].source = source

    def _define_replication(self) -> None:
        self._replication = {name: self._read_gauge(*metric) for name, metric in _GAUGES.items()}
        self.synced_joins = self._counter(
            "rivven_synced_set_joins_total", "Replicas that joined the ISR of a partition led here."
        ).labelled()
        self.synced_leaves = self._counter(
            "rivven_synced_set_leaves_total", "Replicas that left the ISR of a partition led here."
        ).labelled()
        self.replicated_bytes = self._counter(
            "rivven_replicated_bytes_total", "Bytes of batches that this node copied from leaders."
        ).labelled()
        self.replica_renewals = self._counter(
            "rivven_replica_renewals_total",
            "Replicas that were rebuilt after damage or falling too far behind.",
        ).labelled()
        self.unclean_lost_records = self._counter(
            "rivven_unclean_lost_records_total",
            "Committed records that this node truncated after an unclean election.",
        ).labelled()
