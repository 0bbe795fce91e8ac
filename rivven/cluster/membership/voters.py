"""Chooses the voters among the nodes: an odd number, on different racks, with as few changes as possible."""

from __future__ import annotations

from collections.abc import Collection

from rivven.cluster.metadata.nodes import Node


def choose_voters(
    nodes: Collection[Node], voters: Collection[int], leader: int, gone: Collection[int], most: int
) -> set[int]:
    """Chooses the voters of the metadata quorum, and returns their member ids.

    `gone` has the members that have been down long enough to be replaced. `voters` and `leader` are member
    ids too.
    """
    nodes = [node for node in nodes if node.beside is None]  # A machine has one vote.
    candidates = [node for node in nodes if node.alive or node.member in voters]
    present = {node.member for node in candidates if node.member in voters}
    # Two voters stay two while the third is being replaced, but one voter never becomes two.
    size = min(
        most,
        _round_down_to_odd(sum(bool(node.software) for node in nodes)),
        max(len(present), _round_down_to_odd(len(candidates))),
    )
    chosen: list[Node] = []

    # The lowest rank wins. The criteria are in order of importance.
    def rank(node: Node) -> tuple[int, ...]:
        same_rack = sum(node.rack is not None and other.rack == node.rack for other in chosen)
        unfit = (node.member in gone, node.draining, same_rack, node.member not in voters, not node.alive)
        return (*unfit, node.member != leader, node.node_id)

    for _ in range(size):
        chosen.append(min(candidates, key=rank))
        candidates.remove(chosen[-1])
    # Never change to voters of whom no majority is alive.
    if 2 * sum(node.alive for node in chosen) <= size:
        return present
    return {node.member for node in chosen}


def _round_down_to_odd(count: int) -> int:
    return count - 1 + count % 2
