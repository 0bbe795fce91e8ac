"""Finds the nodes that cannot log in to the others because they have missed a rotation of the secret.

From outside, such a node looks like one whose network has failed.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

Status = dict[str, Any]

LOCKOUT_CURE = "give it the cluster.secret that the other nodes use, and restart it"


def nodes_with_other_secret(found: Status, statuses: Mapping[int, Status]) -> list[int]:
    """Returns the nodes whose secrets do not fit those of the majority, or else of the answering node.

    `statuses` are the answers of the nodes that were asked directly.
    """
    view = next((each for each in (found, *statuses.values()) if each["quorum"]), found)
    ids = {node["id"]: _secret_ids_of(node) for node in view.get("nodes", ())}
    for node_id, answer in {found["node_id"]: found, **statuses}.items():
        # A node knows best what it has now.
        own = next((_secret_ids_of(node) for node in answer.get("nodes", ()) if node["id"] == node_id), None)
        ids[node_id] = own or ids.get(node_id)
    controller = view.get("leader")
    if not (wanted := ids.get(found["node_id"] if controller is None else controller)):
        return []
    return sorted(node_id for node_id, own in ids.items() if own and not _secrets_match(own, wanted))


def _secret_ids_of(node: Status) -> Sequence[str] | None:
    ids: Sequence[str] | None = node.get("secret_ids") or node.get("last_secret_ids")
    return ids


def _secrets_match(one: Sequence[str], other: Sequence[str]) -> bool:
    """Two nodes log in if each accepts the secret that the other uses, which is its first."""
    return one[0] in other and other[0] in one
