"""AlterReplicaLogDirs (34), DescribeLogDirs (35), DescribeCluster (60): this node's disk, and the brokers."""

from __future__ import annotations

from typing import Protocol

from rivven.api.advertised_topology import Topology
from rivven.api.cluster_ids import shown_cluster_id
from rivven.api.permissions import Filter, Require
from rivven.api.request_context import RequestContext
from rivven.cluster.metadata.topic_names import is_soft_deleted
from rivven.cluster.partition import Partition
from rivven.cluster.replicas import Replicas
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.rights import cluster_right_shortcuts
from rivven.types import CLUSTER_NAME, Operation, ResourceType

_Broker = m.DescribeClusterResponse.DescribeClusterBroker
_LogDir = m.DescribeLogDirsResponse.DescribeLogDirsResult
_LogDirTopic = m.DescribeLogDirsResponse.DescribeLogDirsTopic
_LogDirPartition = m.DescribeLogDirsResponse.DescribeLogDirsPartition
_MovedTopic = m.AlterReplicaLogDirsResponse.AlterReplicaLogDirTopicResult
_Moved = m.AlterReplicaLogDirsResponse.AlterReplicaLogDirPartitionResult

BROKERS = 1
CONTROLLERS = 2
"""Endpoint types of DescribeCluster v1 (KIP-919)."""

NAMESPACE_LOG_DIR = "/data"
"""The log directory as tenants see it. Its size is their storage quota, or unknown if they have none."""


class DiskView(Protocol):
    """What DescribeLogDirs tells about the log directory."""

    @property
    def log_dir(self) -> str:
        """The absolute path of the log directory."""
        ...

    @property
    def online(self) -> bool: ...

    async def space(self) -> tuple[int, int]:
        """Returns the total and the usable bytes of the log directory's volume."""
        ...


def _log_dirs_failed(
    _request: m.DescribeLogDirsRequest, _version: int, code: ErrorCode
) -> m.DescribeLogDirsResponse:
    return m.DescribeLogDirsResponse(error_code=code)  # Before v3, the client sees only an empty list.


def _moves_failed(
    request: m.AlterReplicaLogDirsRequest, _version: int, code: ErrorCode
) -> m.AlterReplicaLogDirsResponse:
    response = m.AlterReplicaLogDirsResponse()
    for directory in request.dirs:
        for topic in directory.topics:
            partitions = [_Moved(partition_index=index, error_code=code) for index in topic.partitions]
            response.results.append(_MovedTopic(topic_name=topic.name, partitions=partitions))
    return response


def describe_cluster_failed(
    _request: m.DescribeClusterRequest, _version: int, code: ErrorCode
) -> m.DescribeClusterResponse:
    """Returns the DescribeCluster response for an unexpected error."""
    return m.DescribeClusterResponse(error_code=code)


ALTER_REPLICA_LOG_DIRS_RULES = (Require(Operation.ALTER, ResourceType.CLUSTER, denied=_moves_failed),)
DESCRIBE_LOG_DIRS_RULES = (Require(Operation.DESCRIBE, ResourceType.CLUSTER, denied=_log_dirs_failed),)
DESCRIBE_CLUSTER_RULES = (Filter(),)  # Any logged-in client may see addresses, but not operations.


class ClusterHandlers:
    """Handles AlterReplicaLogDirs 1-2, DescribeLogDirs 1-5 and DescribeCluster 0-2."""

    def __init__(self, topology: Topology, cluster_id: str, replicas: Replicas, disk: DiskView) -> None:
        self._topology = topology
        self._cluster_id = cluster_id
        self._replicas = replicas
        self._disk = disk

    async def describe_cluster(
        self, context: RequestContext, request: m.DescribeClusterRequest
    ) -> m.DescribeClusterResponse:
        """The live brokers, each with its address on the listener that was asked."""
        access = context.access
        access.used = True
        endpoints = request.endpoint_type
        if endpoints != BROKERS:
            code = (
                ErrorCode.MISMATCHED_ENDPOINT_TYPE
                if endpoints == CONTROLLERS
                else ErrorCode.UNSUPPORTED_ENDPOINT_TYPE
            )
            return m.DescribeClusterResponse(
                error_code=code, error_message="this endpoint describes brokers", endpoint_type=BROKERS
            )
        brokers = self._topology.brokers(context.session.listener)
        response = m.DescribeClusterResponse(
            cluster_id=shown_cluster_id(self._cluster_id, context.translation),
            controller_id=brokers.controller,
            brokers=[
                _Broker(broker_id=node_id, host=host, port=port, rack=rack)
                for node_id, host, port, rack in brokers.endpoints.values()
            ],
        )
        if request.include_fenced_brokers:
            response.brokers += (
                _Broker(broker_id=node_id, host=host, port=port, rack=rack, is_fenced=True)
                for node_id, host, port, rack in self._topology.fenced(context.session.listener)
                if node_id not in brokers.endpoints
            )
        if request.include_cluster_authorized_operations:
            response.cluster_authorized_operations = (
                access.authorized_operations(ResourceType.CLUSTER, CLUSTER_NAME)
                if access.probe_cluster(Operation.DESCRIBE)
                else 0
            )
        return response

    async def alter_replica_log_dirs(
        self, context: RequestContext, request: m.AlterReplicaLogDirsRequest
    ) -> m.AlterReplicaLogDirsResponse:
        """Handle AlterReplicaLogDirs.

        A node has one log directory, so only a move to that same one succeeds.
        """
        response, turn = m.AlterReplicaLogDirsResponse(), current_time_slice()
        for directory in request.dirs:
            for topic in directory.topics:
                result = _MovedTopic(topic_name=topic.name)
                response.results.append(result)
                for index in topic.partitions:
                    code = self._move_error(directory.path, topic.name, index)
                    result.partitions.append(_Moved(partition_index=index, error_code=code))
                    if turn.over():
                        await turn.next()
        return response

    def _move_error(self, path: str, topic: str, index: int) -> ErrorCode:
        if path != self._disk.log_dir:
            return ErrorCode.LOG_DIR_NOT_FOUND
        if not self._disk.online:
            return ErrorCode.KAFKA_STORAGE_ERROR
        if is_soft_deleted(topic) or self._replicas.partition(topic, index) is None:
            return ErrorCode.REPLICA_NOT_AVAILABLE  # kafka-reassign-partitions retries until the copy exists.
        return ErrorCode.NONE

    async def describe_log_dirs(
        self, context: RequestContext, request: m.DescribeLogDirsRequest
    ) -> m.DescribeLogDirsResponse:
        """Returns the only log directory, with the sizes of the requested replicas (of all, for null)."""
        # A tenant sees a stand-in for the path, and its storage quota in place of the size of the disk.
        in_namespace = bool(context.names.prefix)
        result = _LogDir(
            log_dir=NAMESPACE_LOG_DIR if in_namespace else self._disk.log_dir,
            is_cordoned=self._topology.draining,
        )
        response = m.DescribeLogDirsResponse(results=[result])
        if not self._disk.online:
            result.error_code = ErrorCode.KAFKA_STORAGE_ERROR
            return response
        turn = current_time_slice()
        wanted: dict[str, dict[int, Partition]] = {}
        if request.topics is None:
            # A kept partition belongs to a deleted topic that can still be restored, and is not listed.
            for partition in self._local_replicas(context) if in_namespace else list(self._replicas):
                if not partition.soft_deleted:
                    wanted.setdefault(partition.topic_name, {})[partition.index] = partition
                if turn.over():
                    await turn.next()
        else:
            for asked in request.topics:
                for index in asked.partitions:
                    found = self._replicas.partition(asked.topic, index)
                    if found is not None and not found.soft_deleted:
                        wanted.setdefault(asked.topic, {})[index] = found
                    if turn.over():
                        await turn.next()
        for topic in await turn.through(context.names.listed(cluster_right_shortcuts.LIST_REPLICAS, wanted)):
            described = _LogDirTopic(name=topic)
            result.topics.append(described)
            for index, partition in wanted[topic].items():
                size = partition.log.disk_bytes
                described.partitions.append(_LogDirPartition(partition_index=index, partition_size=size))
                if turn.over():
                    await turn.next()
        if not in_namespace:
            result.total_bytes, result.usable_bytes = await self._disk.space()
        elif (quota := context.names.storage_quota()) is not None:
            used = 0
            async for some in turn.slices(self._local_replicas(context)):
                counted = (each for each in some if not self._replicas.is_internal(each.topic_name))
                used += sum(partition.stored_bytes for partition in counted)
            result.total_bytes, result.usable_bytes = quota, max(quota - used, 0)
        return response

    def _local_replicas(self, context: RequestContext) -> list[Partition]:
        """Returns this node's replicas of the caller's namespace's topics, including kept deleted ones."""
        own = [*filter(context.names.owns, context.names.topics()), *context.names.soft_deleted_topics()]
        return [partition for name in own for partition in self._replicas.partitions_of(name)]
