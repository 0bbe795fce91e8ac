"""Says which audit trails a search or verification lacks. A *trail* is an item of `GET /v1/audit/trails`."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from rivven_client.admin import rest
from rivven_client.admin.calls import Item
from rivven_client.admin.nodes import NodeFinder
from rivven_client.failures import ClientFailed

if TYPE_CHECKING:
    from rivven_shared.admin_answers import KnownTrail


def may_cover_period(trail: KnownTrail, since: str, until: str) -> bool:
    """Whether a trail may have events from `since` to before `until`. An empty time is no bound."""
    if until and trail["since"] >= until:
        return False
    return not trail["until"] or since <= trail["until"]


def describe_missing_trail(trail: KnownTrail, reason: str = "", since: str = "") -> Item:
    """Describes a trail that is not read, or that is not read from `since` on."""
    if not reason:
        reason = "the node was removed" if trail["state"] == "removed" else "the node's disk was replaced"
    return {
        "node": trail["node"],
        "since": since or trail["since"] or None,
        "until": trail["until"] or None,
        "reason": reason,
        "saved_in": trail["saved_in"] or None,
    }


def missing_trail_text(lack: Item) -> str:
    span = "".join(
        f" {word} {lack[key]}" for word, key in (("from", "since"), ("until", "until")) if lack[key]
    )
    copy = f"; it was saved in {lack['saved_in']}" if lack["saved_in"] else ""
    return f"the audit trail of node {lack['node']} is missing{span}: {lack['reason']}{copy}"


def known_trails(nodes: NodeFinder) -> list[KnownTrail]:
    """Returns the cluster's trails from the first node that lists them."""
    for api in nodes.apis.values():
        try:
            return list(rest.audit_trails(api)["items"])
        except ClientFailed:
            continue
    return []


def former_trails(
    trails: list[KnownTrail], since: str = "", until: str = "", only: Collection[int] = ()
) -> list[Item]:
    """Describes the trails that have left the cluster, and may have events of this time."""
    return [
        describe_missing_trail(trail)
        for trail in trails
        if trail["state"] != "member"
        and (not only or trail["node"] in only)
        and may_cover_period(trail, since, until)
    ]


def nodes_with_newer_trail(trails: list[KnownTrail], until: str) -> set[int]:
    """Returns the nodes whose present trail began too late to have events before `until`."""
    return {
        trail["node"]
        for trail in trails
        if trail["state"] == "member" and not may_cover_period(trail, "", until)
    }
