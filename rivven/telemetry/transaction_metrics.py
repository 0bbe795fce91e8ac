"""The metrics of the transactions that this node coordinates, and of its coordinators' memory."""

from __future__ import annotations

from collections.abc import Callable

from rivven.telemetry.registry import Registry

_GAUGES = {
    "ids": ("rivven_transactional_ids", "Transactional ids that this node coordinates."),
    "open": ("rivven_transactions_open", "Transactions that are ongoing or wait for their markers."),
    "oldest": ("rivven_transaction_oldest_seconds", "The age of the oldest open transaction."),
    "id_bytes": ("rivven_transactional_ids_bytes", "The used part of `transactional.ids.max.bytes`."),
    "member_bytes": ("rivven_group_members_bytes", "The used part of `group.members.max.bytes`."),
    "offset_bytes": ("rivven_group_offsets_bytes", "The used part of `group.offsets.max.bytes`."),
    "offset_bytes_max": ("rivven_group_offsets_max_bytes", "The value of `group.offsets.max.bytes`."),
}

LOAD_BUCKETS = (0.01, 0.1, 0.5, 1.0, 5.0, 30.0)


class TransactionMetrics(Registry):
    """The metrics of transactions and of the coordinators' memory, a base class of `Metrics`."""

    def watch_coordinators(self, **sources: Callable[[], float]) -> None:
        """Sets the functions that supply the gauges of transactions and coordinators at each scrape."""
        for name, source in sources.items():
            self._transactions[name].source = source

    def watch_loading(self, topic: str, shards_loading: Callable[[], float]) -> None:
        """Sets the function that supplies the metric of how many partitions of a coordinator's topic are
        still loading.
        """
        self._shards_loading.labelled(topic).source = shards_loading

    def shard_loaded(self, topic: str, seconds: float, records_read: int) -> None:
        self._shard_load_seconds.labelled(topic).observe(seconds)
        self._shard_load_records.labelled(topic).value += records_read

    def transaction_ended(self, committed: bool) -> None:
        self._transactions_ended.labelled("commit" if committed else "abort").value += 1

    def _define_transactions(self) -> None:
        self._transactions = {name: self._read_gauge(*metric) for name, metric in _GAUGES.items()}
        self._shards_loading = self._gauge(
            "rivven_coordinator_partitions_loading",
            "Partitions of an internal topic whose groups or transactions this node is still loading.",
            ("topic",),
        )
        self._shard_load_seconds = self._histogram(
            "rivven_coordinator_load_seconds",
            "The time until a partition's groups or transactions were served. Empty ones do not count.",
            ("topic",),
            LOAD_BUCKETS,
        )
        self._shard_load_records = self._counter(
            "rivven_coordinator_load_records_total",
            "Records read while loading groups and transactions.",
            ("topic",),
        )
        self._transactions_ended = self._counter(
            "rivven_transactions_total", "Transactions that have ended in a commit or an abort.", ("result",)
        )
        self.marker_retries = self._counter(
            "rivven_transaction_marker_retries_total", "Markers that had to be sent to a partition again."
        ).labelled()
