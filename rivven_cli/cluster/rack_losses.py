"""What `cluster status` says about racks whose loss would stop the cluster, or a part of it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

ENOUGH_RACKS = 3
"""Of two racks, one always has the majority of the voters."""


def has_enough_racks(found: dict[str, Any]) -> bool:
    return len({node["rack"] for node in found["nodes"] if not node["draining"]} - {None}) >= ENOUGH_RACKS


def rack_advice(found: dict[str, Any], listed: Callable[..., str]) -> Iterator[tuple[str, str]]:
    """Yields each weak rack with the next step. `listed` formats a count with its names."""
    for weak in found.get("weak_racks", ()):
        stopped, steps = [], []
        if weak["voters"]:
            stopped.append("elections and all changes, because it has most of the voters")
            steps.append("add nodes in other racks, and the voters follow by themselves")
        if weak["internal"]["count"]:
            stopped.append(f"commits and transactions, in internal topics: {listed(**weak['internal'])}")
        if weak["topics"]["count"]:
            stopped.append(f"writes with acks=all to topics: {listed(**weak['topics'])}")
        if weak["internal"]["count"] or weak["topics"]["count"]:
            steps.append(
                "rivven cluster rebalance; if that moves nothing, add nodes in other racks,"
                " or lower min.insync.replicas"
            )
        step = "; ".join(steps) if has_enough_racks(found) else "add a node in a third rack"
        yield f"the loss of rack {weak['rack']} would stop {'; and '.join(stopped)}", step
