"""Routes that give a snapshot of the metadata and its changes. Both are lists of the same kinds of item.

Only the events and members that are named here are shown, so a new one cannot disclose a secret.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any
from uuid import UUID

from pydantic import Field

from rivven.api.permissions import Filter, Reach
from rivven.cluster.metadata import acls, nodes, quotas, roles, topics, users
from rivven.cluster.metadata.image import FAMILIES
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.tenants import realms
from rivven.cluster.metadata_change_feed import ChangeFeed
from rivven.http.admin.large_responses import JSON, json_with_items, require_on_topics
from rivven.http.admin.problem_details import Problem
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Raw, Route
from rivven.protocol.namespaces import prefix_of
from rivven.types import CLUSTER_NAME, Operation, ResourceType

WAIT_SECONDS_MAX = 30

_OPERATIONS = (Operation.DESCRIBE, Operation.DESCRIBE_CONFIGS)
_ALTER = (Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME)
_CODECS = {codec.event: codec for family in FAMILIES for codec in family.codecs}
_MEMBERS: dict[type, tuple[str, ...]] = {
    nodes.ClusterChanged: ("level",),
    nodes.NodeRemoved: ("node_id",),
    topics.TopicCreated: ("id", "name", "partitions", "configs", "internal"),
    topics.TopicDeleted: ("id",),
    topics.PartitionsAdded: ("id", "partitions"),
    topics.TopicConfigsChanged: ("id", "configs"),
    topics.BrokerConfigsChanged: ("scope", "configs"),
    users.ScramUpserted: ("user", "mechanism"),
    users.ScramDeleted: ("user", "mechanism"),
    users.UserSettingsChanged: ("user", "enabled", "groups", "super"),
    users.UserForgotten: ("user",),
    roles.RolePut: ("name", "permissions", "description"),
    roles.RoleDeleted: ("name",),
    roles.RoleGranted: ("role", "members"),
    roles.RoleRevoked: ("role", "members"),
    quotas.QuotasChanged: ("entity", "values"),
    realms.Tenant: (
        "name",
        "number",
        "display_name",
        "state",
        "quotas",
        "key",
        "key_rotation_days",
        "networks",
    ),
    realms.Namespace: ("name", "number", "quotas", "erasing"),
    realms.RealmDropped: ("realm",),
}
_OF_TENANTS = (realms.Tenant, realms.Namespace, realms.RealmDropped)
_OF_NODE = ("node_id", "alive", "draining", "rack", "software", "address", "endpoints", "admin")
_OF_ROW = ("leader", "leader_epoch", "replicas", "synced", "adding", "removing", "failed")
_SHOWN_FAMILIES = [
    family
    for family in FAMILIES
    if family is acls.Acls or any(codec.event in _MEMBERS for codec in family.codecs)
]


class ChangesQuery(Input):
    """The metadata index after which to list changes, and how long to wait for one."""

    since: int = Field(ge=0, description="metadata.index of the last answer, from any node.")
    wait: int = Field(
        default=WAIT_SECONDS_MAX, ge=0, le=WAIT_SECONDS_MAX, description="Seconds to wait for a change."
    )


def routes(metadata: MetadataService, feed: Callable[[], ChangeFeed]) -> list[AnyRoute]:

    async def answer(
        call: AdminRequest, index: int, names: dict[UUID, str], events: Iterable[Iterable[Any]]
    ) -> Raw:
        if metadata.image.realms.last_number and not call.access.sees(*_ALTER):
            names = {topic_id: name for topic_id, name in names.items() if not prefix_of(name)}
            events = (_root_events(some, names) for some in events)
        await require_on_topics(call, dict.fromkeys(names.values()), *_OPERATIONS)
        head = {"metadata": {"cluster_id": metadata.image.cluster_id, "index": index}}
        return await json_with_items(
            head, (item for some in events for event in some for item in _event_items(event))
        )

    async def snapshot(call: AdminRequest) -> Raw:
        _require_on_cluster(call)
        image = metadata.image
        events = [image.of(family).events() for family in _SHOWN_FAMILIES]
        names = {topic.topic_id: name for name, topic in image.topics.items()}
        shown = (
            (each for each in some if not isinstance(each, topics.TopicEvent) or each.topic_id in names)
            for some in events
        )
        return await answer(call, feed().index, names, shown)

    async def changes(call: AdminRequest[object, ChangesQuery]) -> Raw:
        _require_on_cluster(call)
        since = call.query.since
        if feed().since(since) == []:
            # Every commit ends the wait, even one that is not shown: it may revoke the caller's credential.
            await feed().wait(call.query.wait)
            _require_on_cluster(call)
        if (found := feed().since(since)) is None:
            raise Problem(410, "this node does not have the changes since that index; GET /v1/metadata again")
        names = {topic_id: name for change in found for topic_id, name in change.topics.items()}
        return await answer(call, max(since, feed().index), names, (change.events for change in found))

    needs = Filter("describe and describe-configs on the cluster and on every topic in the answer")
    return [
        Route(
            "GET",
            "/v1/metadata",
            Reach.OPERATOR,
            needs,
            snapshot,
            "A snapshot of the metadata, with its index",
            JSON,
        ),
        Route(
            "GET",
            "/v1/metadata/changes",
            Reach.OPERATOR,
            needs,
            changes,
            "Wait for the changes after an index",
            JSON,
            query=ChangesQuery,
        ),
    ]


def _require_on_cluster(call: AdminRequest) -> None:
    for operation in _OPERATIONS:
        call.require(operation, ResourceType.CLUSTER)


def _root_events(events: Iterable[Any], own_topics: dict[UUID, str]) -> Iterator[Any]:
    for event in events:
        foreign = isinstance(event, topics.TopicEvent) and event.topic_id not in own_topics
        if not foreign and not isinstance(event, _OF_TENANTS):
            yield event


def _event_items(event: Any) -> Iterator[dict[str, Any]]:
    if isinstance(event, nodes.NodeChanged):
        yield {"kind": "node"} | {name: getattr(event.node, name) for name in _OF_NODE}
    elif isinstance(event, topics.Placed):
        for index, row in event.rows:
            members = {name: getattr(row, name) for name in _OF_ROW}
            yield {"kind": "partition", "id": event.topic_id.hex, "partition": index, **members}
    elif isinstance(event, acls.AclsAdded | acls.AclsRemoved):
        for rule in event.bindings:
            yield {
                "kind": "acl" if isinstance(event, acls.AclsAdded) else "acl-removed",
                "resource_type": rule.resource_type.name,
                "resource_name": rule.resource_name,
                "pattern_type": rule.pattern_type.name,
                "principal": rule.principal,
                "host": rule.host,
                "operation": rule.operation.name,
                "permission": rule.permission.name,
            }
    elif shown := _MEMBERS.get(type(event)):
        codec = _CODECS[type(event)]
        members = codec.members(event)
        yield {"kind": codec.kind} | {name: members[name] for name in shown if name in members}
