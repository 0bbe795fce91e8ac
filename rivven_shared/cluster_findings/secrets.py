"""Rotations of the cluster's secret: unfinished ones, and nodes that have missed one.

From outside, a node that has missed one looks like one whose network has failed.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from rivven_shared.cluster_findings.probe import Probe, entry_of
from rivven_shared.config_findings import SECRETS_DIFFER
from rivven_shared.findings import Finding, FindingCode, Severity

if TYPE_CHECKING:
    from rivven_shared.admin_answers import ClusterInfo, NodeInfo

ROTATION_UNFINISHED: Final = FindingCode(
    "ROTATION_UNFINISHED",
    Severity.NOTE,
    "config",
    "All running nodes accept two cluster secrets.",
    "continue with the next step of the secret rotation",
)

LOCKOUT_REMEDY: Final = "give it the cluster.secret that the other nodes use, and restart it"


def rotation_findings(nodes: Sequence[NodeInfo]) -> Iterator[Finding]:
    lists = {tuple(ids) for node in nodes if node["version"] and (ids := node["secret_ids"])}
    if len(lists) > 1:
        yield SECRETS_DIFFER.finding("the nodes have different secrets")
    elif any(len(ids) > 1 for ids in lists):
        yield ROTATION_UNFINISHED.finding(
            "the running nodes accept two secrets: a rotation of the cluster secret is unfinished"
        )


def locked_out_nodes(status: ClusterInfo, probe: Probe | None) -> list[int]:
    """Returns the nodes whose secrets do not fit those of the majority, or else of the answering node."""
    answers = {status["node_id"]: status, **(probe.statuses if probe else {})}
    view = next((each for each in (status, *answers.values()) if each["quorum"]), status)
    ids = {node["id"]: _secret_ids_of(node) for node in view.get("nodes", ())}
    for node_id, answer in answers.items():
        # A node knows best what it has now.
        ids[node_id] = _secret_ids_of(entry_of(node_id, answer)) or ids.get(node_id)
    controller = view.get("leader")
    if not (wanted := ids.get(status["node_id"] if controller is None else controller)):
        return []
    return sorted(node_id for node_id, own in ids.items() if own and not _secrets_match(own, wanted))


def _secret_ids_of(node: NodeInfo | None) -> Sequence[str] | None:
    return None if node is None else node.get("secret_ids") or node.get("last_secret_ids")


def _secrets_match(one: Sequence[str], other: Sequence[str]) -> bool:
    """Two nodes log in if each accepts the secret that the other uses, which is its first."""
    return one[0] in other and other[0] in one
