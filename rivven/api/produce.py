"""Produce (key 0): check, append in arrival order, answer when the high watermark covers it.

`start` is synchronous. Batches that are cheap to check are appended before it returns, so that pipelined
requests of one connection keep their order while their waits overlap. Other batches (large compressed ones,
or those that need recompression or further checks) reserve a place in their principal's order while a
thread or a worker process opens them. A transactional batch may have to wait for its coordinator, and then
holds back only the later batches of its own producer. The checks and the append are the topic handle's.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from uuid import UUID

from rivven.api.context import RequestContext
from rivven.api.rules import Require, Split
from rivven.api.topic_handle import Opening, TopicHandle, TopicHandles
from rivven.api.topology import LEADER_MOVED, Topology
from rivven.api.transactions import known_code
from rivven.cluster.metadata.topic_names import name_problem
from rivven.cluster.partition import AppendSlot, Partition
from rivven.core.tasks import Tasks
from rivven.core.timer_wheel import TimerWheel
from rivven.errors import ErrorCode, InvalidRecord, InvalidRequest, RivvenError
from rivven.log.writer import Appended
from rivven.protocol import messages as m
from rivven.records.batch import BatchHeader, parse_header
from rivven.shards.service import CoordinatorLoading
from rivven.shards.transactional import ProducerEpoch
from rivven.transactions.service import Transactions
from rivven.types import Operation, ResourceType

DEFAULT_TIMEOUT_MS = 30_000
"""For a request without a timeout in a cluster, where a missing follower may never return."""

ADDS_PARTITIONS_SINCE = 12
"""From this version on, a batch adds its partition to the transaction (KIP-890)."""

TOPIC_IDS_SINCE = 13

_Entry = m.ProduceResponse.PartitionProduceResponse
_TopicEntry = m.ProduceResponse.TopicProduceResponse
_RecordError = m.ProduceResponse.BatchIndexAndErrorMessage
_Respond = Callable[[m.ProduceResponse | None], None]


def _deny(
    response: m.ProduceResponse, item: m.ProduceRequest.TopicProduceData, _version: int, code: ErrorCode
) -> None:
    entries = [
        _Entry(index=partition.index, error_code=code, base_offset=-1) for partition in item.partition_data
    ]
    response.responses.append(
        _TopicEntry(name=item.name, topic_id=item.topic_id, partition_responses=entries)
    )


def _failed(request: m.ProduceRequest, version: int, code: ErrorCode) -> m.ProduceResponse:
    response = m.ProduceResponse()
    for topic in request.topic_data:
        _deny(response, topic, version, code)
    return response


PRODUCE_RULES = (
    Require(Operation.WRITE, ResourceType.TRANSACTIONAL_ID, denied=_failed, if_transactional=True),
    Split(Operation.WRITE, ResourceType.TOPIC, deny=_deny),
)


class _Pending:
    """One Produce request between its appends and its answer."""

    __slots__ = ("entries", "outstanding", "respond", "response", "silent", "timer")

    def __init__(self, response: m.ProduceResponse, respond: _Respond, *, silent: bool) -> None:
        self.response = response
        self.silent = silent
        """acks=0: nothing is sent, but the request ends when its batches are placed or refused."""
        self.respond: _Respond | None = respond
        self.outstanding = 1  # held by `start` itself until every partition has been begun
        self.entries: dict[int, _Entry] = {}
        """Entries not committed yet, by identity: structs compare by value."""
        self.timer: asyncio.TimerHandle | None = None

    def finish_one(self) -> None:
        self.outstanding -= 1
        if self.outstanding == 0 and self.respond is not None:
            if self.timer is not None:
                self.timer.cancel()
            respond, self.respond = self.respond, None
            respond(None if self.silent else self.response)

    def time_out(self) -> None:
        """The client's own timeout passed: what is not committed yet is reported as timed out."""
        if self.respond is None:
            return
        for entry in self.entries.values():
            entry.error_code = ErrorCode.REQUEST_TIMED_OUT
            entry.base_offset = -1
        respond, self.respond = self.respond, None
        respond(self.response)


class ProduceHandler:
    """Handles Produce 3-13. A single node has no `topology`."""

    def __init__(
        self,
        handles: TopicHandles,
        tasks: Tasks,
        topology: Topology | None = None,
        transactions: Transactions | None = None,
    ) -> None:
        self.handles = handles
        self._tasks = tasks
        self._topology = topology
        self._transactions = transactions
        self._admitting: dict[tuple[Partition, ProducerEpoch], asyncio.Task[RivvenError | None]] = {}
        """The newest batch of each transactional producer that is not appended yet."""
        self._gaps = handles.gaps
        self.timers = TimerWheel()

    def start(self, context: RequestContext, request: m.ProduceRequest, respond: _Respond) -> None:
        """Begin every partition's append; `respond` gets the response, or None for acks=0."""
        acks = request.acks
        response = m.ProduceResponse()
        if self._topology is not None and acks:
            respond = partial(_respond_with_leaders, self._topology, context, respond)
        pending = _Pending(response, respond, silent=acks == 0)
        for topic in request.topic_data:
            entries: list[_Entry] = []
            response.responses.append(
                _TopicEntry(name=topic.name, topic_id=topic.topic_id, partition_responses=entries)
            )
            handle = self.handles.get(context, topic.name)
            topic_id = topic.topic_id if context.api_version >= TOPIC_IDS_SINCE else None
            for data in topic.partition_data:
                entry = _Entry(index=data.index, base_offset=-1)
                entries.append(entry)
                records = memoryview(data.records) if isinstance(data.records, bytes) else data.records
                assert not isinstance(records, list)  # Only a writer makes lists.
                try:
                    self._begin(context, pending, request, handle, topic_id, records, entry)
                except RivvenError as error:
                    _report(entry, error)
                    if self._topology is not None:
                        self._gaps.refused(topic.name, data.index, records, error)
                    if topic_id is not None and name_problem(topic.name):
                        entry.error_code = ErrorCode.UNKNOWN_TOPIC_ID
        if pending.silent:
            _close_on_error(context, response)
        elif pending.outstanding > 1 and (request.timeout_ms > 0 or self._topology is not None):
            timeout_ms = request.timeout_ms if request.timeout_ms > 0 else DEFAULT_TIMEOUT_MS
            pending.timer = asyncio.get_running_loop().call_later(timeout_ms / 1000, pending.time_out)
        pending.finish_one()

    def _begin(
        self,
        context: RequestContext,
        pending: _Pending,
        request: m.ProduceRequest,
        topic: TopicHandle,
        topic_id: UUID | None,
        records: memoryview | None,
        entry: _Entry,
    ) -> None:
        acks, transactional_id = request.acks, request.transactional_id
        partition, header, opened = topic.check(
            entry.index,
            records,
            topic_id,
            acks,
            context.api_version,
            context.now_ms,
            transactional=bool(transactional_id),
        )
        assert records is not None
        pending.outstanding += 1
        pending.entries[id(entry)] = entry
        if transactional_id and header.is_transactional:
            self._append_transactional(
                transactional_id, opened, pending, partition, records, header, context, acks, entry
            )
        elif opened is not None:
            slot = partition.reserve_slot(context.principal)
            self._tasks.spawn(
                self._open_then_append(context, pending, partition, slot, opened, acks, entry),
                f"open batch for {topic.name}-{entry.index}",
            )
        elif partition.has_slots:
            partition.in_order(
                context.principal,
                lambda: self._append(pending, partition, records, header, context, acks, entry),
            )
        else:
            self._append(pending, partition, records, header, context, acks, entry)

    def _append_transactional(
        self,
        transactional_id: str,
        opened: Opening | None,
        pending: _Pending,
        partition: Partition,
        records: memoryview,
        header: BatchHeader,
        context: RequestContext,
        acks: int,
        entry: _Entry,
    ) -> None:
        """Append a transactional batch without a slot, so that its wait blocks only its own producer."""
        producer = ProducerEpoch(header.producer_id, header.producer_epoch)
        key = partition, producer
        earlier = self._admitting.get(key)
        acks = acks and -1  # A commit must not outlive its records.
        if earlier is None and opened is None and partition.has_open_transaction(*producer):
            self._append(pending, partition, records, header, context, acks, entry)
            return

        async def admit_then_append() -> RivvenError | None:
            """Returns the coordinator's refusal, which also holds for the batches behind this one."""
            refusal = None
            try:
                try:
                    view = records if opened is None else await opened()
                finally:
                    refusal = None if earlier is None else await earlier
                refusal = refusal or await self._admit(transactional_id, partition, header, context)
            except RivvenError as error:
                self._refuse(context, pending, entry, acks, error)
            except BaseException:
                self._refuse(context, pending, entry, acks, InvalidRequest("not appended"))
                raise
            else:
                if refusal is None:
                    self._append(pending, partition, view, parse_header(view), context, acks, entry)
                else:
                    if self._topology is not None:
                        self._gaps.refused(partition.topic_name, partition.index, header, refusal)
                    self._refuse(context, pending, entry, acks, refusal)
            finally:
                if self._admitting.get(key) is asyncio.current_task():
                    del self._admitting[key]
            return refusal

        self._admitting[key] = self._tasks.spawn(admit_then_append(), "append a transactional batch")

    async def _admit(
        self, transactional_id: str, partition: Partition, header: BatchHeader, context: RequestContext
    ) -> RivvenError | None:
        """Why a transactional batch may not be appended now, in a code that its producer understands."""
        assert self._transactions is not None
        producer, add = (
            ProducerEpoch(header.producer_id, header.producer_epoch),
            context.api_version >= ADDS_PARTITIONS_SINCE,
        )
        try:
            await self._transactions.admit(transactional_id, producer, partition, add=add)
            if header.base_sequence and partition.log.usable().producers.get(producer.id) is None:
                # The producer's first batch may have been refused while the coordinator was unavailable.
                if add:
                    return RivvenError(
                        "an epoch begins with sequence 0", ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
                    )
                if self._topology is None:  # In a cluster every batch gets this check.
                    self._gaps.check_first(partition, header, context.now_ms)
        except CoordinatorLoading as error:
            return RivvenError(error.message, ErrorCode.NOT_ENOUGH_REPLICAS)  # All producers retry this.
        except RivvenError as error:
            return RivvenError(error.message, known_code(error, context.api_version >= 11))
        return None

    async def _open_then_append(
        self,
        context: RequestContext,
        pending: _Pending,
        partition: Partition,
        slot: AppendSlot,
        opened: Opening,
        acks: int,
        entry: _Entry,
    ) -> None:
        """Open a batch and append it in its reserved slot. A refused batch releases the slot."""
        try:
            view = await opened()
            new_header = parse_header(view)
        except RivvenError as error:
            failure = error
            slot.run(lambda: self._refuse(context, pending, entry, acks, failure))
        except BaseException:
            slot.run(lambda: self._refuse(context, pending, entry, acks, InvalidRequest("not appended")))
            raise
        else:
            slot.run(lambda: self._append(pending, partition, view, new_header, context, acks, entry))

    def _append(
        self,
        pending: _Pending,
        partition: Partition,
        records: memoryview,
        header: BatchHeader,
        context: RequestContext,
        acks: int,
        entry: _Entry,
    ) -> None:
        topic = self.handles.get(context, partition.topic_name)
        try:
            appended = topic.append(partition, records, header, context.now_ms)
        except RivvenError as error:
            self._refuse(context, pending, entry, acks, error)
            return
        if acks == 0:
            del pending.entries[id(entry)]
            pending.finish_one()
            return

        def committed(error: RivvenError | None) -> None:
            if error is None:
                _succeed(entry, appended, partition)
            else:
                _report(entry, error)
            del pending.entries[id(entry)]
            pending.finish_one()

        topic.when_acknowledgeable(partition, appended, acks, committed)

    def single_response(
        self, context: RequestContext, name: str, topic_id: UUID, index: int, error: RivvenError | None
    ) -> m.ProduceResponse:
        """The response about one partition, without offsets."""
        entry = _Entry(index=index)
        topic = _TopicEntry(name=name, topic_id=topic_id, partition_responses=[entry])
        response = m.ProduceResponse(responses=[topic])
        if error is not None:
            _report(entry, error)
            if self._topology is not None and error.code in LEADER_MOVED:
                self._topology.name_leader(response, entry, name, index, context.session.listener)
        return response

    @staticmethod
    def _refuse(
        context: RequestContext, pending: _Pending, entry: _Entry, acks: int, error: RivvenError
    ) -> None:
        _report(entry, error)
        if acks == 0:
            context.session.closing = f"produce with acks=0 failed: {error.code.name}"
        del pending.entries[id(entry)]
        pending.finish_one()


def _respond_with_leaders(
    topology: Topology, context: RequestContext, respond: _Respond, response: m.ProduceResponse | None
) -> None:
    assert response is not None  # This function is not used with acks=0.
    for topic in response.responses:
        for entry in topic.partition_responses:
            if entry.error_code in LEADER_MOVED:
                topology.name_leader(response, entry, topic.name, entry.index, context.session.listener)
    respond(response)


def _succeed(entry: _Entry, appended: Appended, partition: Partition) -> None:
    entry.base_offset = appended.base_offset
    entry.log_append_time_ms = appended.log_append_time_ms
    entry.log_start_offset = partition.log_start_offset


def _report(entry: _Entry, error: RivvenError) -> None:
    entry.error_code = error.code
    entry.error_message = str(error) or None
    entry.base_offset = -1
    if isinstance(error, InvalidRecord):
        entry.record_errors = [
            _RecordError(batch_index=index, batch_index_error_message=reason)
            for index, reason in error.record_errors
        ]


def _close_on_error(context: RequestContext, response: m.ProduceResponse) -> None:
    """acks=0 has no response: Kafka closes the connection so that the client notices."""
    for topic in response.responses:
        for entry in topic.partition_responses:
            if entry.error_code:
                name = ErrorCode(entry.error_code).name
                context.session.closing = f"produce with acks=0 failed: {name}"
                return
