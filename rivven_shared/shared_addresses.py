"""Finds nodes that advertise the same address, for the log, `rivven cluster status` and `doctor`. Pure.

A client must reach one particular node: the leader of a partition, or the coordinator of a group. An address
that several nodes advertise, such as a load balancer's or `localhost:9092`, leads to any one of them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from rivven_shared.findings import FindingCode, Severity

SHARED_ADDRESS_CURE = (
    "give each node a host or port of its own in listeners[].advertised, and restart it;"
    " a load balancer's address belongs only in the clients' bootstrap servers"
)
ADDRESS_SHARED = FindingCode(
    "ADDRESS_SHARED",
    Severity.ERROR,
    "broker",
    "Several nodes advertise one address, so clients cannot reach the node that they need.",
    SHARED_ADDRESS_CURE,
    exit_code=10,
)


class SharedAddress(NamedTuple):
    """An address for clients, and the two or more nodes that advertise it."""

    address: str
    node_ids: tuple[int, ...]

    @property
    def problem(self) -> str:
        *others, last = map(str, self.node_ids)
        return (
            f"nodes {', '.join(others)} and {last} advertise the same address, {self.address},"
            " so clients cannot reach the node that they need"
        )


def shared_addresses(advertised: Mapping[int, Iterable[str]]) -> list[SharedAddress]:
    """Returns the addresses of more than one node. `advertised` has each node's, as host:port, by its id."""
    nodes_at: dict[str, set[int]] = {}
    for node_id, addresses in advertised.items():
        for address in addresses:
            nodes_at.setdefault(address.lower(), set()).add(node_id)
    return [
        SharedAddress(address, tuple(sorted(node_ids)))
        for address, node_ids in sorted(nodes_at.items())
        if len(node_ids) > 1
    ]
