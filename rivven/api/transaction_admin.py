"""For operators: WriteTxnMarkers (27), DescribeTransactions (65) and ListTransactions (66)."""

from __future__ import annotations

from operator import attrgetter

from rivven.api.name_filters import matching_names
from rivven.api.permissions import Filter, Require, Split
from rivven.api.request_context import RequestContext
from rivven.cluster.replicas import Replicas
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode, RivvenError
from rivven.protocol import messages as m
from rivven.records.control import Marker
from rivven.shards.transactional_records import ProducerEpoch, TransactionEnded
from rivven.transactions.service import Transactions
from rivven.transactions.state import (
    DescribeTransaction,
    State,
    StoredTransaction,
    by_topic,
)
from rivven.types import Operation, ResourceType

_Marked = m.WriteTxnMarkersResponse.WritableTxnMarkerResult
_MarkedTopic = m.WriteTxnMarkersResponse.WritableTxnMarkerTopicResult
_MarkedPartition = m.WriteTxnMarkersResponse.WritableTxnMarkerPartitionResult
_Described = m.DescribeTransactionsResponse.TransactionState
_Listed = m.ListTransactionsResponse.TransactionState

_STATE_NAMES = frozenset({*State, "Dead", "PrepareEpochFence"})
"""The transaction states that a ListTransactions filter may name.

They include the two that Kafka passes through without storing them.
"""


def _markers_failed(
    request: m.WriteTxnMarkersRequest, _version: int, code: ErrorCode
) -> m.WriteTxnMarkersResponse:
    response = m.WriteTxnMarkersResponse()
    for marker in request.markers:
        result = _Marked(producer_id=marker.producer_id)
        response.markers.append(result)
        for topic in marker.topics:
            entries = [
                _MarkedPartition(partition_index=index, error_code=code) for index in topic.partition_indexes
            ]
            result.topics.append(_MarkedTopic(name=topic.name, partitions=entries))
    return response


def _deny_describe(
    response: m.DescribeTransactionsResponse, item: str, _version: int, code: ErrorCode
) -> None:
    response.transaction_states.append(_Described(error_code=code, transactional_id=item))


def list_failed(
    _request: m.ListTransactionsRequest, _version: int, code: ErrorCode
) -> m.ListTransactionsResponse:
    return m.ListTransactionsResponse(error_code=code)


WRITE_TXN_MARKERS_RULES = (Require(Operation.ALTER, ResourceType.CLUSTER, denied=_markers_failed),)
DESCRIBE_TRANSACTIONS_RULES = (Split(Operation.DESCRIBE, ResourceType.TRANSACTIONAL_ID, deny=_deny_describe),)
LIST_TRANSACTIONS_RULES = (Filter(),)


class TransactionAdminHandlers:
    def __init__(self, transactions: Transactions, replicas: Replicas) -> None:
        self._transactions = transactions
        self._replicas = replicas

    async def write_markers(
        self, _context: RequestContext, request: m.WriteTxnMarkersRequest
    ) -> m.WriteTxnMarkersResponse:
        """Abort a transaction that hangs in a partition. Only a coordinator may commit one."""
        response, turn = m.WriteTxnMarkersResponse(), current_time_slice()
        async for (marker,) in turn.slices(request.markers, 1):
            result = _Marked(producer_id=marker.producer_id)
            response.markers.append(result)
            async for (topic,) in turn.slices(marker.topics, 1):
                entries = [
                    _MarkedPartition(
                        partition_index=index, error_code=await self._abort(marker, topic.name, index)
                    )
                    async for (index,) in turn.slices(topic.partition_indexes, 1)
                ]
                result.topics.append(_MarkedTopic(name=topic.name, partitions=entries))
        return response

    async def _abort(
        self, marker: m.WriteTxnMarkersRequest.WritableTxnMarker, topic: str, index: int
    ) -> ErrorCode:
        if marker.transaction_result:
            return ErrorCode.INVALID_REQUEST
        if self._replicas.is_mirror(topic):
            return ErrorCode.POLICY_VIOLATION
        try:
            partition = self._replicas.leader(topic, index)
            await partition.log.wait_to_open()
            await partition.confirm()
            known = partition.log.usable().producers.get(marker.producer_id)
        except RivvenError as error:
            return error.code
        if known is None or not known.in_transaction:
            return ErrorCode.NONE
        if known.epoch != marker.producer_epoch:
            return ErrorCode.INVALID_PRODUCER_EPOCH
        # A coordinator epoch that is too high would fence the real coordinator for good.
        epoch = min(marker.coordinator_epoch, max(known.transaction.coordinator_epoch, 0))
        ended = TransactionEnded(ProducerEpoch(marker.producer_id, known.epoch), Marker(False, epoch))
        [code] = await self._transactions.markers.write_all(ended, [(topic, index, -1)])
        return code

    async def describe(
        self, context: RequestContext, request: m.DescribeTransactionsRequest
    ) -> m.DescribeTransactionsResponse:
        """Describe transactions, leaving out the topics that the caller may not describe."""
        response, turn = m.DescribeTransactionsResponse(), current_time_slice()
        for name in dict.fromkeys(request.transactional_ids):
            try:
                known = await self._transactions.submit(DescribeTransaction(name))
            except RivvenError as error:
                _deny_describe(response, name, 0, error.code)
            else:
                response.transaction_states.append(await _describe_transaction(context, known))
            if turn.over():
                await turn.next()
        return response

    async def list_transactions(
        self, context: RequestContext, request: m.ListTransactionsRequest
    ) -> m.ListTransactionsResponse:
        """List this coordinator's transactions that match every filter and that the caller may describe."""
        context.access.used = True  # there may be nothing to list
        states, producers = set(request.state_filters), set(request.producer_id_filters)
        response = m.ListTransactionsResponse(unknown_state_filters=list(states - _STATE_NAMES))
        async for some in current_time_slice().slices(
            await self._transactions.list_transactions(context.names.prefix), 100
        ):
            wanted = [
                known
                for known in some
                if (not states or known.state in states)
                and (not producers or known.producer.id in producers)
                and (
                    request.duration_filter < 0 or context.now_ms - known.started_ms > request.duration_filter
                )
            ]
            visible = await current_time_slice().through(
                context.names.visible(
                    Operation.DESCRIBE, ResourceType.TRANSACTIONAL_ID, wanted, attrgetter("transactional_id")
                )
            )
            response.transaction_states += [
                _Listed(
                    transactional_id=known.transactional_id,
                    producer_id=known.producer.id,
                    transaction_state=known.state.value,
                )
                for known in visible
            ]
        if request.transactional_id_pattern:
            shown = str if context.translation is None else context.translation.local
            response.transaction_states = await matching_names(
                request.transactional_id_pattern,
                response.transaction_states,
                lambda entry: shown(entry.transactional_id),
            )
        return response


async def _describe_transaction(context: RequestContext, known: StoredTransaction) -> _Described:
    topics = by_topic(known.partitions)
    visible = await current_time_slice().through(
        context.names.visible(Operation.DESCRIBE, ResourceType.TOPIC, topics)
    )
    return _Described(
        transactional_id=known.transactional_id,
        transaction_state=known.state.value,
        transaction_timeout_ms=known.timeout_ms,
        transaction_start_time_ms=known.started_ms,
        producer_id=known.producer.id,
        producer_epoch=known.producer.epoch,
        topics=[
            m.DescribeTransactionsResponse.TopicData(topic=name, partitions=topics[name])
            for name in sorted(visible)
        ],
    )
