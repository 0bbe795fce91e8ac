"""ElectLeaders (43), AlterPartitionReassignments (45), ListPartitionReassignments (46).

`cluster.metadata.placement` decides. A single node has no partition states, and nothing to elect or move.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING
from uuid import UUID

from rivven.api.permissions import Require
from rivven.api.request_context import RequestContext
from rivven.cluster.metadata.nodes import NODES_MAX
from rivven.cluster.metadata.partition_state import NO_LEADER, PartitionRow
from rivven.cluster.metadata.placement import ElectLeaders, Reassign
from rivven.cluster.metadata.service import MetadataService
from rivven.core.time_slices import current_time_slice, iterate_with_pauses
from rivven.errors import ErrorCode, RivvenError, without_traceback
from rivven.protocol import messages as m
from rivven.rights import cluster_right_shortcuts
from rivven.types import Operation, ResourceType

if TYPE_CHECKING:
    from rivven.cluster.replication.unclean_elections import UncleanElections

_Elected = m.ElectLeadersResponse.PartitionResult
_ElectedTopic = m.ElectLeadersResponse.ReplicaElectionResult
_Reassigned = m.AlterPartitionReassignmentsResponse.ReassignablePartitionResponse
_ReassignedTopic = m.AlterPartitionReassignmentsResponse.ReassignableTopicResponse
_Moving = m.ListPartitionReassignmentsResponse.OngoingPartitionReassignment
_MovingTopic = m.ListPartitionReassignmentsResponse.OngoingTopicReassignment

PREFERRED = 0
UNCLEAN = 1
"""Election types of ElectLeaders v1 (KIP-460)."""

ROWS_AT_ONCE = 200
"""The most partitions in one command, which the controller decides without pausing its event loop."""


def _elect_failed(request: m.ElectLeadersRequest, version: int, code: ErrorCode) -> m.ElectLeadersResponse:
    if version >= 1:
        return m.ElectLeadersResponse(error_code=code)
    response = m.ElectLeadersResponse()
    for topic in request.topic_partitions or ():
        results = [_Elected(partition_id=index, error_code=code) for index in topic.partitions]
        response.replica_election_results.append(_ElectedTopic(topic=topic.topic, partition_result=results))
    return response


def _reassign_failed(
    _request: m.AlterPartitionReassignmentsRequest, _version: int, code: ErrorCode
) -> m.AlterPartitionReassignmentsResponse:
    return m.AlterPartitionReassignmentsResponse(error_code=code, error_message=None)


def _list_reassignments_failed(
    _request: m.ListPartitionReassignmentsRequest, _version: int, code: ErrorCode
) -> m.ListPartitionReassignmentsResponse:
    return m.ListPartitionReassignmentsResponse(error_code=code, error_message=None)


ELECT_LEADERS_RULES = (Require(Operation.ALTER, ResourceType.CLUSTER, denied=_elect_failed),)
ALTER_PARTITION_REASSIGNMENTS_RULES = (
    Require(Operation.ALTER, ResourceType.CLUSTER, denied=_reassign_failed),
)
LIST_PARTITION_REASSIGNMENTS_RULES = (
    Require(Operation.DESCRIBE, ResourceType.CLUSTER, denied=_list_reassignments_failed),
)


class PlacementHandlers:
    """Handles ElectLeaders 0-2, AlterPartitionReassignments 0-1 and ListPartitionReassignments 0."""

    def __init__(self, metadata: MetadataService, unclean: UncleanElections | None = None) -> None:
        self._metadata = metadata
        self._unclean = unclean

    async def elect_leaders(
        self, context: RequestContext, request: m.ElectLeadersRequest
    ) -> m.ElectLeadersResponse:
        """Elect leaders. A null list means every partition that needs an election of this type."""
        if request.election_type not in (PREFERRED, UNCLEAN):
            return _elect_failed(request, context.api_version, ErrorCode.INVALID_REQUEST)
        unclean, named = request.election_type == UNCLEAN, request.topic_partitions
        if named is None:
            due = self._matching_partition_states(
                context, lambda row: row.leader == NO_LEADER if unclean else row.leader != row.replicas[0]
            )
            named = [request.TopicPartitions(topic=name, partitions=list(rows)) async for name, rows in due]
        response, turn = m.ElectLeadersResponse(), current_time_slice()
        changes: list[tuple[_Elected, tuple[UUID, int]]] = []
        for asked in named:
            topic, result = self._metadata.image.topics.get(asked.topic), _ElectedTopic(topic=asked.topic)
            response.replica_election_results.append(result)
            for index in asked.partitions:
                entry = _Elected(partition_id=index, error_message=None)
                result.partition_result.append(entry)
                if topic is None or not 0 <= index < topic.partitions:
                    _refuse(entry, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "there is no such partition")
                elif topic.rows:
                    changes.append((entry, (topic.topic_id, index)))
                else:
                    _refuse(entry, ErrorCode.ELECTION_NOT_NEEDED, "the only replica leads")
                if turn.over():
                    await turn.next()
            if turn.over():
                await turn.next()
        await (self._elect_uncleanly(changes) if unclean else self._submit(ElectLeaders, changes))
        return response

    async def _elect_uncleanly(self, changes: Sequence[tuple[_Elected, tuple[UUID, int]]]) -> None:
        if not changes:
            return
        assert self._unclean is not None  # Only a cluster has partition states.
        # A request may name a partition many times, and its replicas are asked once.
        partitions = list(dict.fromkeys(partition for _, partition in changes))
        plans = await self._unclean.elect_winners(await self._unclean.plan(partitions))
        refusals = {
            plan.logs.partition: plan.refusal async for plan in iterate_with_pauses(plans, ROWS_AT_ONCE)
        }
        async for entry, partition in iterate_with_pauses(changes, ROWS_AT_ONCE):
            if refusal := refusals[partition]:
                _refuse(entry, refusal.code, refusal.message)

    async def alter_partition_reassignments(
        self, _context: RequestContext, request: m.AlterPartitionReassignmentsRequest
    ) -> m.AlterPartitionReassignmentsResponse:
        """Start reassignments, or cancel those with null replicas. It does not wait for completion."""
        response, turn = m.AlterPartitionReassignmentsResponse(error_message=None), current_time_slice()
        changes: list[tuple[_Reassigned, tuple[tuple[UUID, int], tuple[int, ...] | None]]] = []
        node_id = self._metadata.node_id
        response.allow_replication_factor_change = request.allow_replication_factor_change
        for asked in request.topics:
            topic, result = self._metadata.image.topics.get(asked.name), _ReassignedTopic(name=asked.name)
            response.responses.append(result)
            for partition in asked.partitions:
                index, replicas = partition.partition_index, partition.replicas
                entry = _Reassigned(partition_index=index, error_message=None)
                result.partitions.append(entry)
                if topic is None or not 0 <= index < topic.partitions:
                    _refuse(entry, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "there is no such partition")
                elif len(replicas or ()) > NODES_MAX:
                    _refuse(entry, ErrorCode.INVALID_REPLICA_ASSIGNMENT, "there are not that many brokers")
                elif topic.rows:
                    target = None if replicas is None else tuple(replicas)
                    changes.append((entry, ((topic.topic_id, index), target)))
                elif replicas is None:
                    _refuse(entry, ErrorCode.NO_REASSIGNMENT_IN_PROGRESS, "no reassignment is under way")
                elif replicas != [node_id]:
                    _refuse(entry, ErrorCode.INVALID_REPLICA_ASSIGNMENT, f"the only broker is {node_id}")
                if turn.over():
                    await turn.next()
            if turn.over():
                await turn.next()
        await self._submit(
            partial(Reassign, keep_factor=not request.allow_replication_factor_change), changes
        )
        return response

    async def list_partition_reassignments(
        self, context: RequestContext, request: m.ListPartitionReassignmentsRequest
    ) -> m.ListPartitionReassignmentsResponse:
        """Returns the ongoing reassignments of the named partitions, or of all."""
        response, turn = m.ListPartitionReassignmentsResponse(error_message=None), current_time_slice()
        moving = {
            name: rows
            async for name, rows in self._matching_partition_states(context, lambda row: row.moving)
        }
        if request.topics is not None:
            named: dict[str, dict[int, PartitionRow]] = {}
            for asked in request.topics:
                if rows := moving.get(asked.name):
                    async for indexes in turn.slices(asked.partition_indexes):
                        for index in filter(rows.__contains__, indexes):
                            named.setdefault(asked.name, {})[index] = rows[index]
                if turn.over():
                    await turn.next()
            moving = named
        for name in await turn.through(context.names.listed(cluster_right_shortcuts.LIST_REPLICAS, moving)):
            response.topics.append(listed := _MovingTopic(name=name))
            async for some in turn.slices(moving[name].items()):
                listed.partitions += [
                    _Moving(
                        partition_index=index,
                        replicas=list(row.replicas),
                        adding_replicas=list(row.adding),
                        removing_replicas=list(row.removing),
                    )
                    for index, row in some
                ]
        return response

    async def _matching_partition_states(
        self, context: RequestContext, condition: Callable[[PartitionRow], bool]
    ) -> AsyncIterator[tuple[str, dict[int, PartitionRow]]]:
        turn = current_time_slice()
        for name, topic in context.names.topics().items():
            if found := {index: row for index, row in enumerate(topic.rows) if condition(row)}:
                yield name, found
            if turn.over():
                await turn.next()

    async def _submit[Item](
        self,
        command: Callable[[tuple[Item, ...]], ElectLeaders | Reassign],
        changes: Sequence[tuple[_Elected | _Reassigned, Item]],
    ) -> None:
        """Submits elections or reassignments to the controller in batches.

        `changes` pairs each partition's response entry with its change, and a refusal is written into that
        entry.
        """
        turn = current_time_slice()
        failure: RivvenError | None = None
        async for some in turn.slices(changes, ROWS_AT_ONCE):
            if failure is None:
                try:
                    errors = await self._metadata.submit(command(tuple(item for _, item in some)))
                except RivvenError as error:
                    # Without a quorum, each further command would wait just as long.
                    failure = without_traceback(error)
                await turn.after_command()
            for number, (entry, _) in enumerate(some):
                if refusal := failure or errors[number]:
                    _refuse(entry, refusal.code, refusal.message)


def _refuse(entry: _Elected | _Reassigned, code: ErrorCode, message: str) -> None:
    entry.error_code, entry.error_message = code, message
