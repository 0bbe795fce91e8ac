"""Leaves out of the reasons against a restart what their reader may not see.

A node's reasons are those of its log, and name whatever is affected. They are judged by their text.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Final

from rivven.cluster.node_reports import unreadable_topics_in
from rivven.protocol.namespaces import prefix_of
from rivven.rights.request_access import Access
from rivven.types import CLUSTER_NAME, Operation, ResourceType

_HIDDEN_TOPICS: Final = "after a restart some records would be unreadable; you may not see their topics"
_HIDDEN_TENANT: Final = "the reason concerns a tenant; to see it, you need Alter on the cluster"

_WORD: Final = re.compile(r"[\w-]+")


def visible_reason(reason: str, access: Access, tenants: Collection[str]) -> str:
    """Returns the reason, or a sentence without names in its place. `tenants` has all tenants' names."""
    sees_tenants = access.sees(Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME)

    def sees_topic(name: str) -> bool:
        return sees_tenants if prefix_of(name) else access.sees(Operation.DESCRIBE, ResourceType.TOPIC, name)

    if not all(map(sees_topic, unreadable_topics_in(reason))):
        return _HIDDEN_TOPICS
    if not sees_tenants and any(word in tenants for word in _WORD.findall(reason)):
        return _HIDDEN_TENANT
    return reason
