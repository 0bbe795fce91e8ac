"""Helpers for routes whose responses grow with the metadata. They yield to the event loop as they work."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from msgspec import json

from rivven.core.time_slices import current_time_slice
from rivven.http.admin.routes import AdminRequest, Media, Raw, forbidden_problem
from rivven.protocol.namespaces import prefix_of
from rivven.rights.request_access import Access
from rivven.text import escape_json
from rivven.types import CLUSTER_NAME, Operation, ResourceType

JSON = Media("application/json")


async def json_with_items(head: Mapping[str, Any], items: Iterable[Any]) -> Raw:
    """A JSON object with the members of `head` and the list `items`."""
    parts = [json.encode({**head, "items": []}).removesuffix(b"]}")]
    async for some in current_time_slice().slices(items, 50):
        text = escape_json(json.encode(some)[1:-1].decode()).encode()
        parts.append(b"," + text if len(parts) > 1 else text)
    return Raw(b"".join([*parts, b"]}"]))


async def require_on_topics(call: AdminRequest, names: Iterable[str], *operations: Operation) -> None:
    """Raises the 403 problem unless the caller has each operation on each topic. Audits only denials."""
    async for some in current_time_slice().slices(names, 20):
        for operation in operations:
            if hidden := set(some) - operators_topics(call.access, operation, some):
                require_on_topic(call, operation, min(hidden))
                raise forbidden_problem()


def require_on_topic(call: AdminRequest, operation: Operation, name: str) -> None:
    """Require `operation` on a topic outside of tenants, or Alter on the cluster for a tenant's topic. Raises
    the 403 problem.
    """
    if prefix_of(name):
        call.require(Operation.ALTER, ResourceType.CLUSTER)
    else:
        call.require(operation, ResourceType.TOPIC, name)


def operators_topics(access: Access, operation: Operation, names: Collection[str]) -> set[str]:
    """Returns those of the stored topic `names` on which the caller, who is outside of tenants, has
    `operation`. The operator's ACLs and roles cannot name a tenant's topic, so such topics need Alter on the
    cluster instead.
    """
    of_tenants = set(filter(prefix_of, names))
    found = access.filter(operation, ResourceType.TOPIC, (name for name in names if name not in of_tenants))
    if of_tenants and access.sees(Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME):
        found |= of_tenants
    return found
