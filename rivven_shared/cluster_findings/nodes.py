"""Nodes that are down, have not joined or cannot be told apart, and a lost quorum."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from rivven_shared.cluster_findings.disks import is_lagging, is_stalling
from rivven_shared.cluster_findings.probe import Probe
from rivven_shared.cluster_findings.secrets import LOCKOUT_REMEDY, locked_out_nodes
from rivven_shared.findings import Finding, FindingCode, Severity
from rivven_shared.listing import format_nodes
from rivven_shared.shared_addresses import ADDRESS_SHARED, shared_addresses

if TYPE_CHECKING:
    from rivven_shared.admin_answers import ClusterInfo, NodeInfo

NO_QUORUM: Final = FindingCode(
    "NO_QUORUM",
    Severity.ERROR,
    "cluster",
    "The answering node cannot reach a majority of the controller quorum's voters. It cannot change"
    " metadata, and its view may be outdated.",
    "see `rivven cluster status`, which asks the other nodes why",
)
NODE_DOWN: Final = FindingCode(
    "NODE_DOWN",
    Severity.ERROR,
    "cluster",
    "A node sends no heartbeats. `rivven cluster status` asks it directly, and says whether it is only cut"
    " off, or has another cluster secret.",
    "start it; if its disk is lost: rivven cluster replace NODE",
)
NODE_NOT_JOINED: Final = FindingCode(
    "NODE_NOT_JOINED",
    Severity.WARNING,
    "cluster",
    "A node belongs to the cluster, but has not served since it was admitted or replaced, or since a"
    " recovery.",
    "start it, and see its log; or: rivven cluster remove NODE",
    unhealthy=True,
)
NODE_AWAITS_APPROVAL: Final = FindingCode(
    "NODE_AWAITS_APPROVAL",
    Severity.NOTE,
    "cluster",
    "A new node has asked to join, and `cluster.enrolment` is `approve`.",
    "verify the fingerprint of its key, and then: rivven cluster admit NODE",
)

CODES: Final = (NO_QUORUM, NODE_DOWN, NODE_NOT_JOINED, NODE_AWAITS_APPROVAL, ADDRESS_SHARED)


def absent_nodes(status: ClusterInfo, probe: Probe | None) -> Iterator[Finding]:
    locked_out = locked_out_nodes(status, probe)
    for node in status["nodes"]:
        if node["state"] in ("joining", "waiting", "replaced"):
            yield _not_joined(node)
        elif node["state"] in ("silent", "down") and not is_lagging(node):  # Otherwise its disk explains it.
            own = probe.statuses.get(node["id"]) if probe else None
            text, remedy = _why_unheard(node, own, is_locked_out=node["id"] in locked_out)
            yield NODE_DOWN.finding(f"node {node['id']} {text}", nodes=[node["id"]], remedy=remedy)


def _why_unheard(node: NodeInfo, own: ClusterInfo | None, *, is_locked_out: bool) -> tuple[str, str]:
    """Returns the cause and its remedy. `own` is the node's own answer."""
    if own is not None and not own["quorum"]:
        if is_locked_out:
            return "runs, but its cluster secret differs from the others'", LOCKOUT_REMEDY
        return "runs, but is cut off from the others", f"repair the network to {node['address']}; see its log"
    if is_locked_out:
        return (
            "is down, and last ran with a cluster secret that differs from the others'",
            "give it the cluster.secret that the other nodes use, and start it",
        )
    # A node that answers and has a quorum is only slow. Replacing its disk would not help.
    if own is not None or node["state"] == "silent":
        return "sends no heartbeats", "see its log; it will soon count as down"
    return "is down", f"start it; if its disk is lost: rivven cluster replace {node['id']}"


def _not_joined(node: NodeInfo) -> Finding:
    node_id = node["id"]
    code = NODE_NOT_JOINED
    if node["state"] == "joining":
        text = "has joined but does not serve yet"
        remedy = f"see its log, or: rivven cluster remove {node_id}"
    elif node["state"] == "replaced":
        text = "was replaced"
        remedy = "start it with: rivven cluster join"
    elif node["version"]:
        text = "has not rejoined since a recovery or replacement"
        remedy = (
            f"start it; if its log asks: rivven cluster admit {node_id};"
            f" if it is lost: rivven cluster replace {node_id}"
        )
    else:
        code = NODE_AWAITS_APPROVAL
        text = f"waits for approval, with key {node['fingerprint']}"
        remedy = f"rivven cluster admit {node_id}"
    return code.finding(f"node {node_id} {text}", nodes=[node_id], remedy=remedy)


def nodes_with_one_address(nodes: Sequence[NodeInfo]) -> Iterator[Finding]:
    live = [node for node in nodes if node["state"] in ("up", "silent")]  # A lost one may have left its own.
    for shared in shared_addresses({node["id"]: node.get("clients", {}).values() for node in live}):
        yield ADDRESS_SHARED.finding(shared.problem, subject=shared.address, nodes=shared.node_ids)


def lost_quorum(status: ClusterInfo, probe: Probe | None) -> Finding:
    own = status["node_id"]
    text = f"node {own} has no quorum: nothing can be changed, and its view may be outdated"
    if probe is None:
        return NO_QUORUM.finding(text, nodes=[own])
    if probe.with_quorum():
        return _left_by_majority(status, probe)
    cause, remedy = _why_nobody_has_a_quorum(status, probe)
    return NO_QUORUM.finding(f"{text}; {cause}", nodes=[own], remedy=remedy)


def _left_by_majority(status: ClusterInfo, probe: Probe) -> Finding:
    own, majority = status["node_id"], probe.with_quorum()
    if own in locked_out_nodes(status, probe):
        cause, remedy = "its cluster secret differs from the others'", LOCKOUT_REMEDY
    elif own in _stalled_nodes(status):
        cause, remedy = "its disk is stalled", "repair or replace its disk"
    else:
        cause, remedy = "it is cut off", "repair its network"
    urls = (node["admin"] for node in status["nodes"] if node["id"] in majority and node["admin"])
    return NO_QUORUM.finding(
        f"node {own} has no quorum because {cause}, and its view is outdated; the cluster continues with"
        f" {format_nodes(majority)}",
        nodes=[own],
        remedy=(
            f"{remedy}, and meanwhile ask another node: rivven --admin-url {next(urls, 'URL')} cluster status"
        ),
    )


def _why_nobody_has_a_quorum(status: ClusterInfo, probe: Probe) -> tuple[str, str]:
    """Recovery beside a live majority would split the cluster, so it is advised only if most voters do not
    answer.
    """
    voters = set(status.get("voters") or (node["id"] for node in status["nodes"]))
    running = voters.difference(probe.silent)
    if 2 * len(running) <= len(voters):
        return (
            f"no answer comes from {format_nodes(probe.silent)} either",
            "see on their machines whether they run, and start them or repair the network; only if most"
            " voters are permanently lost: rivven cluster recover",
        )
    if locked_out := locked_out_nodes(status, probe):
        return (
            f"its cluster secret differs from that of {format_nodes(locked_out)}",
            "give all nodes the same cluster.secret, and restart those that change",
        )
    stalled = _stalled_nodes(status)
    if 2 * len(running - stalled) <= len(voters):
        return (
            "most voters run, but too many have a stalled disk",
            f"repair or replace the disk of {format_nodes(stalled)}",
        )
    return (
        f"most voters run ({format_nodes(running)}), but are cut off from each other or hold an election",
        "repair the network between their cluster listeners; see their logs",
    )


def _stalled_nodes(status: ClusterInfo) -> set[int]:
    return {node["id"] for node in status["nodes"] if is_stalling(node)}
