"""The metrics of the control plane: the metadata log and the Admin API."""

from __future__ import annotations

from collections.abc import Callable

from rivven.telemetry.registry import Registry

ADMIN_BUCKETS = (0.005, 0.025, 0.1, 0.5, 2.5, 10.0)
"""The histogram buckets for Admin API latency. There are few, because each route has its own histogram."""


class ControlMetrics(Registry):
    """The metrics of the metadata log and the Admin API. It is a base class of `Metrics`."""

    def snapshot_written(self, size: int) -> None:
        """Records in the metrics that a snapshot has replaced the metadata journal.

        It is called on the thread that syncs files.
        """
        self._snapshots.value += 1
        self._snapshot_bytes.set(size)

    def admin_answered(self, route: str, status: int, seconds: float) -> None:
        """Count an Admin API response. `route` comes from the route table, never from the request."""
        self._admin_requests.labelled(str(status)).value += 1
        self._admin_seconds.labelled(route).observe(seconds)

    def watch_quorum(self, leader_changes: Callable[[], float], sync_lag: Callable[[], float]) -> None:
        """Sets the functions that supply the metrics of the metadata quorum, which stay at zero on a single
        node.
        """
        self._leader_changes.labelled().source, self._sync_lag.labelled().source = leader_changes, sync_lag

    def _define_control(self) -> None:
        self.metadata_commit_seconds = self._histogram(
            "rivven_metadata_commit_seconds",
            "Time from submitting a change of the metadata on this node until this node has applied it.",
        ).labelled()
        self._snapshots = self._counter(
            "rivven_metadata_snapshots_total", "Snapshots that have compacted this node's metadata log."
        ).labelled()
        self._snapshot_bytes = self._read_gauge(
            "rivven_metadata_snapshot_bytes",
            "The size of the newest metadata snapshot; 0 if there was none since the start.",
        )
        self._leader_changes = self._sampled_counter(
            "rivven_metadata_leader_changes_total", "Controller elections that this node has seen."
        )
        self._sync_lag = self._gauge(
            "rivven_metadata_sync_lag_seconds",
            "This node has every change of the metadata that is older than this; infinite at first.",
        )
        self._admin_requests = self._counter(
            "rivven_admin_requests_total", "Requests to the Admin API, by HTTP status.", ("status",)
        )
        self._admin_seconds = self._histogram(
            "rivven_admin_request_seconds",
            "Time from the headers of an Admin API request to its response, including authentication.",
            ("route",),
            ADMIN_BUCKETS,
        )
