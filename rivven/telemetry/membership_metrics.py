"""The metrics of a node's membership in its cluster. A single node has no samples of them."""

from __future__ import annotations

from collections.abc import Callable

from rivven.telemetry.registry import Registry

_GAUGES = {
    "has_leader": "1 while this node knows a controller. Without one nothing can be changed.",
    "is_leader": "1 on the controller.",
    "leased": "1 while a majority of the voters answers this node's heartbeats.",
    "nodes": "Nodes of the cluster that have served at some time.",
    "nodes_alive": "Nodes that serve now.",
    "applied_index": "The newest entry of the metadata log that this node has applied.",
    "partitions_without_leader": "Partitions of the whole cluster that cannot be read or written.",
}


class MembershipMetrics(Registry):
    """The cluster membership and balancing metrics, a base class of `Metrics`."""

    def watch_membership(self, **sources: Callable[[], float]) -> None:
        """Sets the function that supplies each membership gauge, by the gauge's name without its prefix."""
        for name, family in self._membership.items():
            family.labelled().source = sources[name]

    def _define_membership(self) -> None:
        self._membership = {name: self._gauge(f"rivven_cluster_{name}", doc) for name, doc in _GAUGES.items()}
        self.balance_moves = self._counter(
            "rivven_cluster_balance_moves_total",
            "Moves that `cluster.balance: auto` has started while this node was the controller.",
            ("reason",),
        )
        self.balance_held = self._gauge(
            "rivven_cluster_balance_held",
            "1 on the controller while automatic balancing is paused or blocked.",
        )
