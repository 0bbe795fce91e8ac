"""AddPartitionsToTxn (24), AddOffsetsToTxn (25), EndTxn (26) and TxnOffsetCommit (28)."""

from __future__ import annotations

import asyncio
from functools import partial

from rivven.api.group_members import charged_principal
from rivven.api.group_offsets import GroupOffsetHandlers
from rivven.api.permissions import Each, Require, Split
from rivven.api.request_context import RequestContext
from rivven.cluster.metadata.topic_names import GROUP_TOPIC
from rivven.cluster.replicas import Replicas
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode, RivvenError
from rivven.groups.commands import CommitOffsets, OffsetToCommit
from rivven.groups.service import GroupCoordinator
from rivven.protocol import messages as m
from rivven.shards.transactional_records import ProducerEpoch
from rivven.transactions.service import Transactions
from rivven.transactions.state import (
    AddPartitions,
    EndTransaction,
)
from rivven.types import Operation, ResourceType

_Added = m.AddPartitionsToTxnResponse.AddPartitionsToTxnPartitionResult
_AddedTopic = m.AddPartitionsToTxnResponse.AddPartitionsToTxnTopicResult
_Committed = m.TxnOffsetCommitResponse.TxnOffsetCommitResponsePartition
_CommittedTopic = m.TxnOffsetCommitResponse.TxnOffsetCommitResponseTopic

_OLDER_CODES = {
    ErrorCode.PRODUCER_FENCED: ErrorCode.INVALID_PRODUCER_EPOCH,
    ErrorCode.TRANSACTION_ABORTABLE: ErrorCode.INVALID_TXN_STATE,
}

_COORDINATOR_CODES = {
    ErrorCode.NOT_LEADER_OR_FOLLOWER: ErrorCode.NOT_COORDINATOR,
    ErrorCode.KAFKA_STORAGE_ERROR: ErrorCode.COORDINATOR_NOT_AVAILABLE,
}
"""Maps errors of a partition of the offsets topic to the coordinator errors that clients expect."""


def error_code_for_version(error: RivvenError, recent: bool) -> ErrorCode:
    """Returns the error's code, or its older equivalent if the request's version is not `recent`."""
    return error.code if recent else _OLDER_CODES.get(error.code, error.code)


def _add_failed(
    request: m.AddPartitionsToTxnRequest, _version: int, code: ErrorCode
) -> m.AddPartitionsToTxnResponse:
    response = m.AddPartitionsToTxnResponse()
    for topic in request.v3_and_below_topics:
        entries = [_Added(partition_index=index, partition_error_code=code) for index in topic.partitions]
        response.results_by_topic_v3_and_below.append(
            _AddedTopic(name=topic.name, results_by_partition=entries)
        )
    return response


def _add_offsets_failed(
    _request: m.AddOffsetsToTxnRequest, _version: int, code: ErrorCode
) -> m.AddOffsetsToTxnResponse:
    return m.AddOffsetsToTxnResponse(error_code=code)


def _end_failed(_request: m.EndTxnRequest, _version: int, code: ErrorCode) -> m.EndTxnResponse:
    return m.EndTxnResponse(error_code=code)


def _commit_failed(
    request: m.TxnOffsetCommitRequest, version: int, code: ErrorCode
) -> m.TxnOffsetCommitResponse:
    response = m.TxnOffsetCommitResponse()
    for topic in request.topics:
        _deny_commit(response, topic, version, code)
    return response


def _deny_commit(
    response: m.TxnOffsetCommitResponse,
    item: m.TxnOffsetCommitRequest.TxnOffsetCommitRequestTopic,
    _version: int,
    code: ErrorCode,
) -> None:
    entries = [
        _Committed(partition_index=asked.partition_index, error_code=code) for asked in item.partitions
    ]
    response.topics.append(_CommittedTopic(name=item.name, partitions=entries))


_write_id = partial(Require, Operation.WRITE, ResourceType.TRANSACTIONAL_ID)
_WRITE_TOPIC = Each(Operation.WRITE, ResourceType.TOPIC)
_read_group = partial(Require, Operation.READ, ResourceType.GROUP)

ADD_PARTITIONS_RULES = (_write_id(denied=_add_failed), _WRITE_TOPIC)
ADD_OFFSETS_RULES = (_write_id(denied=_add_offsets_failed), _read_group(denied=_add_offsets_failed))
END_TXN_RULES = (_write_id(denied=_end_failed),)
TXN_OFFSET_COMMIT_RULES = (
    _write_id(denied=_commit_failed),
    _read_group(denied=_commit_failed),
    Split(Operation.READ, ResourceType.TOPIC, deny=_deny_commit),
)


class TransactionHandlers:
    """Handles AddPartitionsToTxn, AddOffsetsToTxn, EndTxn and TxnOffsetCommit.

    Version 5 of the last two follows the second protocol of transactions (KIP-890).
    """

    def __init__(
        self,
        transactions: Transactions,
        groups: GroupCoordinator,
        offsets: GroupOffsetHandlers,
        replicas: Replicas,
    ) -> None:
        self._transactions = transactions
        self._groups = groups
        self._offsets = offsets
        self._replicas = replicas

    async def add_partitions(
        self, context: RequestContext, request: m.AddPartitionsToTxnRequest
    ) -> m.AddPartitionsToTxnResponse:
        """Add partitions to a transaction, all or none. Each needs Write on its topic."""
        response, turn = m.AddPartitionsToTxnResponse(), current_time_slice()
        partitions: set[tuple[str, int]] = set()
        accepted: list[_Added] = []
        code = ErrorCode.NONE
        for topic in request.v3_and_below_topics:
            allowed = not context.names.refusal(_WRITE_TOPIC, topic)
            result = _AddedTopic(name=topic.name)
            response.results_by_topic_v3_and_below.append(result)
            for index in topic.partitions:
                entry = _Added(partition_index=index)
                result.results_by_partition.append(entry)
                if not allowed or self._replicas.is_internal(topic.name):
                    entry.partition_error_code = ErrorCode.TOPIC_AUTHORIZATION_FAILED
                elif not self._transactions.exists(topic.name, index):
                    entry.partition_error_code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
                elif self._replicas.is_mirror(topic.name):
                    entry.partition_error_code = ErrorCode.POLICY_VIOLATION
                if entry.partition_error_code:
                    code = ErrorCode.OPERATION_NOT_ATTEMPTED
                else:
                    partitions.add((topic.name, index))
                    accepted.append(entry)
                if turn.over():
                    await turn.next()
            if turn.over():
                await turn.next()
        if code is ErrorCode.NONE:
            producer = ProducerEpoch(request.v3_and_below_producer_id, request.v3_and_below_producer_epoch)
            code = await self._add(context, request.v3_and_below_transactional_id, producer, partitions)
        for entry in accepted:
            entry.partition_error_code = code
        return response

    async def add_offsets(
        self, context: RequestContext, request: m.AddOffsetsToTxnRequest
    ) -> m.AddOffsetsToTxnResponse:
        partitions = {(GROUP_TOPIC, self._groups.shard_of(request.group_id))}
        code = await self._add(context, request.transactional_id, _producer(request), partitions)
        return m.AddOffsetsToTxnResponse(error_code=code)

    async def _add(
        self, context: RequestContext, name: str, producer: ProducerEpoch, partitions: set[tuple[str, int]]
    ) -> ErrorCode:
        try:
            await self._transactions.submit(AddPartitions(name, producer, frozenset(partitions)))
        except RivvenError as error:
            return error_code_for_version(error, context.api_version >= 2)
        return ErrorCode.NONE

    async def end_txn(self, context: RequestContext, request: m.EndTxnRequest) -> m.EndTxnResponse:
        version = 2 if context.api_version >= 5 else 1
        command = EndTransaction(request.transactional_id, _producer(request), request.committed, version)
        try:
            producer = await self._transactions.submit(command)
        except RivvenError as error:
            return m.EndTxnResponse(error_code=error_code_for_version(error, context.api_version >= 2))
        return m.EndTxnResponse(producer_id=producer.id, producer_epoch=producer.epoch)

    async def txn_offset_commit(
        self, context: RequestContext, request: m.TxnOffsetCommitRequest
    ) -> m.TxnOffsetCommitResponse:
        commit = partial(self._commit, context, request)
        topics = await self._offsets.commit_each(context, request, commit, _Committed, _CommittedTopic)
        return m.TxnOffsetCommitResponse(topics=topics)

    async def _commit(
        self, context: RequestContext, request: m.TxnOffsetCommitRequest, offsets: list[OffsetToCommit]
    ) -> tuple[ErrorCode, ...]:
        producer, version = _producer(request), context.api_version
        command = CommitOffsets(
            request.group_id,
            tuple(offsets),
            request.generation_id,
            request.member_id,
            request.group_instance_id,
            producer=producer,
            principal=charged_principal(context),
        )
        try:
            partition = self._replicas.leader(GROUP_TOPIC, self._groups.shard_of(request.group_id))
            await self._transactions.admit(request.transactional_id, producer, partition, add=version >= 5)
            codes: tuple[ErrorCode, ...] = await self._groups.submit(command)
        except RivvenError as error:
            codes = (
                _COORDINATOR_CODES.get(error.code) or error_code_for_version(error, version >= 4),
            ) * len(offsets)
        is_coordinator = ErrorCode.NOT_COORDINATOR not in codes
        context.session.offsets_committed_at = asyncio.get_running_loop().time() if is_coordinator else None
        return codes


def _producer(
    request: m.AddOffsetsToTxnRequest | m.EndTxnRequest | m.TxnOffsetCommitRequest,
) -> ProducerEpoch:
    return ProducerEpoch(request.producer_id, request.producer_epoch)
