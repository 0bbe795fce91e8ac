"""Checks a namespace's state and quotas when its topics or group configs change. Pure.

The check is atomic with the change. So nothing is created in a namespace that is being erased, and two
requests cannot both take the last topic of a quota.
"""

from __future__ import annotations

from typing import Any

from rivven.cluster.metadata.commands import CreatePartitions, CreateTopic, RestoreTopic
from rivven.cluster.metadata.group_configs import GROUPS_MAX, GroupConfigs, GroupConfigsChanged
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.tenants.realms import SOFT_DELETED_PARTITIONS
from rivven.cluster.metadata.tenants.topic_sharing import Sharing
from rivven.cluster.metadata.topics import CLUSTER_PARTITIONS_MAX, PARTITIONS_TOTAL_MAX, Topics
from rivven.core.fair_share import allowance
from rivven.errors import ErrorCode, RivvenError
from rivven.protocol.namespaces import prefix_of, realm_of, resembles_prefixed_name, tenant_of


def check_stored_names(command: Any, events: tuple[Any, ...], reply: Any, image: MetadataImage) -> None:
    """Raises RivvenError if a decided command violates its namespace's state, quotas or imports."""
    if isinstance(command, CreateTopic | CreatePartitions | RestoreTopic) and resembles_prefixed_name(
        command.name
    ):
        realm = _open_namespace(command.name, image)
        before = image.topics.get(command.name)
        if before is None and image.realms.images[realm].of(Sharing).has_alias(command.name):
            raise RivvenError("an imported topic has this name already", ErrorCode.INVALID_TOPIC_EXCEPTION)
        if not reply.internal:
            image.realms.check_room(realm, "topics", 0 if before else 1)
            added = reply.partitions - (before.partitions if before else 0)
            image.realms.check_room(realm, "partitions", added)
            if not isinstance(command, RestoreTopic):  # Soft-deleted partitions are already counted.
                _check_partition_allowance(tenant_of(realm), added, image)
    # Before the first tenant, every group id belongs to the root, even one that looks prefixed.
    if image.realms.last_number:
        for event in events:
            if isinstance(event, GroupConfigsChanged) and event.settings and prefix_of(event.group_id):
                _check_settings_allowance(_open_namespace(event.group_id, image), event.group_id, image)


def _check_partition_allowance(tenant: str, added: int, image: MetadataImage) -> None:
    """Raises if a tenant would exceed its fair share of all partitions, which holds even without a quota."""
    nodes, topics = len(image.nodes.hosts), image.of(Topics)
    bound = min(CLUSTER_PARTITIONS_MAX, PARTITIONS_TOTAL_MAX * (nodes or 1))
    if nodes and topics.partition_count:
        # The partitions that the nodes can hold, at the current mean replication factor.
        fitting = (
            nodes * PARTITIONS_TOTAL_MAX * topics.partition_count // max(1, topics.replica_counts.total())
        )
        bound = min(CLUSTER_PARTITIONS_MAX, fitting)
    held = image.realms.held(tenant, "partitions") + image.realms.held(tenant, SOFT_DELETED_PARTITIONS)
    if added > allowance(held, topics.partition_count, bound):
        raise RivvenError(
            "the tenant has used up its share of the cluster's limit on partitions",
            ErrorCode.POLICY_VIOLATION,
        )


def _check_settings_allowance(realm: str, group: str, image: MetadataImage) -> None:
    groups = image.of(GroupConfigs).by_group
    # Only a nearly reached limit can cause a refusal, so the tenant's groups are rarely counted.
    if group not in groups and not allowance(len(groups), len(groups), GROUPS_MAX):
        held = sum(name.startswith(f"@{tenant_of(realm)}/") for name in groups)
        if not allowance(held, len(groups), GROUPS_MAX):
            raise RivvenError(
                "the tenant has used up its share of the cluster's limit on groups with settings of their"
                " own",
                ErrorCode.POLICY_VIOLATION,
            )


def _open_namespace(stored: str, image: MetadataImage) -> str:
    realm = realm_of(stored)
    namespace = image.realms.namespaces.get(realm)
    if namespace is None or namespace.prefix != prefix_of(stored):
        raise RivvenError("there is no such namespace", ErrorCode.INVALID_TOPIC_EXCEPTION)
    image.realms.check_open(realm)
    return realm
