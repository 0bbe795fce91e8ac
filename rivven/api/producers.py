"""InitProducerId (22) and DescribeProducers (61): ids and epochs of producers."""

from __future__ import annotations

from collections.abc import Callable

from rivven.api.advertised_topology import NO_QUORUM
from rivven.api.group_members import charged_principal
from rivven.api.permissions import Filter, Require, Split
from rivven.api.request_context import RequestContext
from rivven.api.transactions import error_code_for_version
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.replicas import Replicas
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode, RivvenError
from rivven.protocol import messages as m
from rivven.shards.transactional_records import ProducerEpoch
from rivven.transactions.service import Transactions
from rivven.transactions.state import InitProducer
from rivven.types import Operation, ResourceType

_Producer = m.DescribeProducersResponse.ProducerState
_Partition = m.DescribeProducersResponse.PartitionResponse
_Topic = m.DescribeProducersResponse.TopicResponse

NONE = -1
"""The value by which the protocol says "no producer id" or "no epoch"."""


def init_producer_id_failed(
    _request: m.InitProducerIdRequest, _version: int, code: ErrorCode
) -> m.InitProducerIdResponse:
    """Returns the error response of InitProducerId, which has no producer id."""
    return m.InitProducerIdResponse(error_code=code, producer_id=NONE, producer_epoch=NONE)


def _has_only_id_or_epoch(request: m.InitProducerIdRequest) -> bool:
    return bool((request.producer_id == NONE) != (request.producer_epoch == NONE))


def _deny(
    response: m.DescribeProducersResponse,
    item: m.DescribeProducersRequest.TopicRequest,
    _version: int,
    code: ErrorCode,
) -> None:
    partitions = [
        _Partition(partition_index=index, error_code=code, error_message="not authorised")
        for index in item.partition_indexes
    ]
    response.topics.append(_Topic(name=item.name, partitions=partitions))


INIT_PRODUCER_ID_RULES = (
    Require(
        Operation.WRITE, ResourceType.TRANSACTIONAL_ID, denied=init_producer_id_failed, if_transactional=True
    ),
    Filter(),
)
DESCRIBE_PRODUCERS_RULES = (Split(Operation.READ, ResourceType.TOPIC, deny=_deny),)


class ProducerHandlers:
    """Handles InitProducerId 0-5 and DescribeProducers 0."""

    def __init__(
        self,
        metadata: MetadataService,
        replicas: Replicas,
        transactions: Transactions,
        allows_id: Callable[[str], bool],
    ) -> None:
        self._transactions = transactions
        self._metadata = metadata
        self._replicas = replicas
        self._allows_id = allows_id
        """Whether this node lets any producer use a transactional id."""

    async def init_producer_id(
        self, context: RequestContext, request: m.InitProducerIdRequest
    ) -> m.InitProducerIdResponse:
        """Handle InitProducerId.

        An idempotent producer gets a fresh id if it may write to some topic (KIP-679).
        """
        access, version = context.access, context.api_version
        if request.transactional_id:
            return await self._init_transactional(context, request, request.transactional_id)
        if not (
            access.probe_cluster(Operation.IDEMPOTENT_WRITE)
            or access.allowed_any(Operation.WRITE, ResourceType.TOPIC)
        ):
            return init_producer_id_failed(request, version, ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
        if request.transactional_id == "" or _has_only_id_or_epoch(request):
            return init_producer_id_failed(request, version, ErrorCode.INVALID_REQUEST)
        # Without transactions an old id (KIP-360) is not continued: a new one is always right.
        try:
            producer_id = await self._metadata.next_producer_id()
        except RivvenError as error:
            if error.code not in NO_QUORUM:
                raise
            # All producers retry after this code, but some give up after the original ones.
            return init_producer_id_failed(request, version, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
        return m.InitProducerIdResponse(producer_id=producer_id, producer_epoch=0)

    async def _init_transactional(
        self, context: RequestContext, request: m.InitProducerIdRequest, transactional_id: str
    ) -> m.InitProducerIdResponse:
        version = context.api_version
        if _has_only_id_or_epoch(request):
            return init_producer_id_failed(request, version, ErrorCode.INVALID_REQUEST)
        if not self._allows_id(transactional_id):
            return init_producer_id_failed(request, version, ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
        command = InitProducer(
            transactional_id,
            request.transaction_timeout_ms,
            ProducerEpoch(request.producer_id, request.producer_epoch),
            principal=charged_principal(context),
        )
        try:
            producer = await self._transactions.submit(command)
        except RivvenError as error:
            return init_producer_id_failed(request, version, error_code_for_version(error, version >= 4))
        return m.InitProducerIdResponse(producer_id=producer.id, producer_epoch=producer.epoch)

    async def describe_producers(
        self, context: RequestContext, request: m.DescribeProducersRequest
    ) -> m.DescribeProducersResponse:
        """Returns the state of the producers that each requested partition knows."""
        response, turn = m.DescribeProducersResponse(), current_time_slice()
        for topic in request.topics:
            partitions = []
            for index in topic.partition_indexes:
                entry = _Partition(partition_index=index)
                partitions.append(entry)
                try:
                    entry.active_producers = await self._producers(topic.name, index)
                except RivvenError as error:
                    entry.error_code, entry.error_message = error.code, error.message
                if turn.over():
                    await turn.next()
            response.topics.append(_Topic(name=topic.name, partitions=partitions))
        return response

    async def _producers(self, topic: str, index: int) -> list[_Producer]:
        await self._replicas.wait_to_open(topic, index)
        partition = self._replicas.readable(topic, index)
        if partition.leads:  # A client that asks a follower expects lag.
            await partition.confirm()
        partition.check_online()
        return [
            _Producer(
                producer_id=producer_id,
                producer_epoch=entry.epoch,
                last_sequence=entry.batches[-1].last_sequence if entry.batches else NONE,
                last_timestamp=entry.timestamp,
                coordinator_epoch=entry.transaction.coordinator_epoch,
                current_txn_start_offset=entry.transaction.first_offset,
            )
            async for some in current_time_slice().slices(partition.log.active_producers())
            for producer_id, entry in some
        ]
