"""The metrics of the transactions that this node coordinates, and of its coordinators' memory."""

from __future__ import annotations

from collections.abc import Callable

from rivven.telemetry.registry import Registry

_GAUGES = {
    "ids": ("rivven_transactional_ids", "Transactional ids that this node coordinates."),
    "open": ("rivven_transactions_open", "Transactions that are ongoing or wait for their markers."),
    "oldest": ("rivven_transaction_oldest_seconds", "The age of the oldest open transaction."),
    "id_bytes": ("rivven_transactional_ids_bytes", "What is used of `transactional.ids.max.bytes`."),
    "member_bytes": ("rivven_group_members_bytes", "What is used of `group.members.max.bytes`."),
    "offset_bytes": ("rivven_group_offsets_bytes", "What is used of `group.offsets.max.bytes`."),
}


class TransactionMetrics(Registry):
    """The metrics of transactions and of the coordinators' memory, a base class of `Metrics`."""

    def watch_coordinators(self, **sources: Callable[[], float]) -> None:
        """Set the sources of the gauges."""
        for name, source in sources.items():
            self._transactions[name].source = source

    def transaction_ended(self, committed: bool) -> None:
        self._transactions_ended.labelled("commit" if committed else "abort").value += 1

    def _define_transactions(self) -> None:
        self._transactions = {name: self._read_gauge(*metric) for name, metric in _GAUGES.items()}
        self._transactions_ended = self._counter(
            "rivven_transactions_total", "Transactions that have ended in a commit or an abort.", ("result",)
        )
        self.marker_retries = self._counter(
            "rivven_transaction_marker_retries_total", "Markers that had to be sent to a partition again."
        ).labelled()
