"""Finds the racks whose loss would stop the voters or a partition. Pure.

Only the placement counts, and not which nodes are up now. What the loss of any single member stops is no
fault of the racks, and a cluster in one rack has nothing to spread. Neither is named.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from rivven.cluster.metadata.nodes import Node


class RackLosses:
    """Judges sets of nodes by their racks. A node without a rack is lost with none."""

    def __init__(self, nodes: Iterable[Node]) -> None:
        self._rack_of = {node.node_id: node.rack for node in nodes if node.rack is not None}
        self.racks = sorted(set(self._rack_of.values()))
        self._judged: dict[tuple[tuple[int, ...], int], list[str]] = {}

    def critical_racks(self, members: tuple[int, ...], needed: int) -> list[str]:
        """Returns the racks without which fewer than `needed` of the `members` would be left."""
        if len(self.racks) < 2 or len(members) <= needed:
            return []
        if (members, needed) not in self._judged:
            shares = Counter(self._rack_of[node] for node in members if node in self._rack_of)
            racks = [rack for rack, share in shares.items() if len(members) - share < needed]
            self._judged[members, needed] = racks
        return self._judged[members, needed]
