"""Says in the log where clients are sent, and warns of nodes that send them to the same address.

A client asks its bootstrap server for the brokers' advertised addresses, and then connects to those. If one
is wrong, the broker sees nothing of the failure. Nor can it try the address, because its clients may have
other names and routes. So the log says what must be true for the address to work.
"""

from __future__ import annotations

import logging
from typing import Any

from rivven.cluster.metadata.image import ImageReplaced
from rivven.cluster.metadata.nodes import NodeChanged, NodeRemoved, Nodes
from rivven.cluster.metadata.service import MetadataService
from rivven.config.value_types import Address
from rivven.server.listener import Listener
from rivven.tls.reloadable_section import TlsSection
from rivven_shared.shared_addresses import SHARED_ADDRESS_CURE, SharedAddress, shared_addresses

_log = logging.getLogger("rivven.app")


def log_advertised_address(listener: Listener, tls: TlsSection | None) -> None:
    """Logs a listener's bound and advertised address, and warns if its certificate is for another host."""
    facts = listener.info
    bound = Address(*listener.addresses[0])
    advertised = Address(facts.advertised_host, facts.advertised_port)
    _log.info("listener %s %s", facts.name, explain_addresses(bound, advertised))
    if tls is not None and any(advertised.host in hosts for hosts in tls.missing_hosts().values()):
        _log.warning(
            "listener %s advertises %s, but its certificate is not for %s, so clients that verify it will"
            " refuse it; issue a certificate with that name, or correct listeners[].advertised",
            facts.name,
            advertised,
            advertised.host,
        )


def explain_addresses(bound: Address, advertised: Address) -> str:
    """Says where a listener sends its clients, and what that takes if it is not where it listens."""
    said = f"listens on {bound}, and advertises {advertised}"
    same_host = bound.host == advertised.host or (bound.loopback and advertised.loopback)
    if same_host and bound.port == advertised.port:
        return said
    conditions = []
    if advertised.loopback and not bound.loopback:
        conditions.append("clients on other machines or in other containers will connect to themselves")
    if bound.loopback and not advertised.loopback:
        conditions.append("it listens on loopback only, so a proxy on this machine must pass clients on")
    if bound.port != advertised.port:
        conditions.append(f"port {advertised.port} must be forwarded to port {bound.port}")
    return "; ".join(
        [
            f"{said}: every client goes on to that address after its first request",
            *conditions,
            "if clients cannot reach this node there, correct listeners[].advertised",
        ]
    )


def warn_of_shared_addresses(metadata: MetadataService) -> None:
    """Warns now, and whenever it begins later, that live nodes advertise the same address.

    The second node is not refused: its replicas are needed, and another listener may serve its clients.
    """
    reported: list[SharedAddress] = []

    def check_addresses() -> None:
        found = shared_addresses(_live_node_addresses(metadata.image.nodes))
        for shared in found:
            if shared not in reported:
                _log.warning("%s; %s", shared.problem, SHARED_ADDRESS_CURE)
        reported[:] = found

    def on_commit(events: tuple[Any, ...]) -> None:
        if any(isinstance(event, NodeChanged | NodeRemoved | ImageReplaced) for event in events):
            check_addresses()

    check_addresses()
    metadata.on_commit(on_commit)


def _live_node_addresses(nodes: Nodes) -> dict[int, list[str]]:
    """Returns the advertised addresses by node id. A lost node may have left its address to a new one."""
    return {
        node_id: [str(Address(*endpoint)) for endpoint in nodes.by_id[node_id].endpoints.values()]
        for node_id in nodes.alive
    }
