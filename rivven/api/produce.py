"""Produce (key 0): check, append in arrival order, answer when the high watermark covers it.

The topic handle checks and appends batches. This module decides when each batch is appended, and builds the
response. It runs on the event loop. The batches of a request are numbered across its topics (their
*positions*), and one `RequestWait` collects an outcome for each: where it was appended, or an error. The
response is sent when all have an outcome or the request times out. A timeout does not undo an append.

A producer's batches must reach a partition in the order in which they arrived. Each takes one of three ways:

- Most are appended before `start` returns. `start` never awaits, so pipelined requests keep their order.
- A batch that is expensive to check comes with an *opening*, which finishes the checks in a thread or a
  worker process. The batch reserves a *slot* in the partition's queue for its principal. That principal's
  later batches queue behind it, and other principals are not delayed.
- A transactional batch may need the consent of its coordinator. It waits in a task, and the task of the same
  producer's next batch awaits that task. It takes no slot, so a slow coordinator delays no other producer.

In a cluster, refusals are reported to `sequence_gaps`, so that the producer's next batch gets a retriable
error for the gap that the refused one leaves.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from typing import cast
from uuid import UUID

from rivven.api.advertised_topology import LEADER_MOVED, Topology
from rivven.api.invalid_timestamps import UntimelyRecords
from rivven.api.permissions import Require, Split
from rivven.api.produce_memory import TASK_BYTES
from rivven.api.request_context import RequestContext
from rivven.api.topic_log_access import Checked, CheckedBatches, Opening, TopicHandles
from rivven.api.transactions import error_code_for_version
from rivven.cluster.metadata.topic_names import name_problem
from rivven.cluster.partition import AppendSlot, Partition
from rivven.cluster.partition_waiters import TIMED_OUT, RequestWait
from rivven.core.tasks import Tasks
from rivven.core.timer_wheel import TimerWheel
from rivven.errors import ErrorCode, InvalidRecord, InvalidRequest, RivvenError, without_traceback
from rivven.protocol import messages as m
from rivven.records.batch import BatchHeader, parse_header
from rivven.shards.service import CoordinatorLoading
from rivven.shards.transactional_records import ProducerEpoch
from rivven.transactions.service import Transactions
from rivven.types import Operation, ResourceType

DEFAULT_TIMEOUT_MS = 30_000
"""For a request without a timeout in a cluster, where a missing follower may never return."""

ADDS_PARTITIONS_SINCE = 12
"""From this version on, a batch adds its partition to the transaction (KIP-890)."""

TOPIC_IDS_SINCE = 13

NOT_APPENDED = "this broker does not lead the partition, and has not appended the batch"
"""A leader that resigns after an append sends NOT_LEADER_OR_FOLLOWER too, so only this text tells the relay
that it may repeat the write. Nodes of different versions compare it, so it must not change.
"""

_Entry = m.ProduceResponse.PartitionProduceResponse
_TopicEntry = m.ProduceResponse.TopicProduceResponse
_RecordError = m.ProduceResponse.BatchIndexAndErrorMessage
_Respond = Callable[[m.ProduceResponse | None], None]
AnsweredTopic = tuple[str, UUID, list[int], list[Partition]]
"""A requested topic's name and id, with the index and the partition of each batch. A refused batch may have
None for its partition.
"""
_Append = Callable[[memoryview], None]
_Refuse = Callable[[RivvenError], None]
_new_entry: Callable[[], _Entry] = partial(object.__new__, _Entry)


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
        self._untimely = UntimelyRecords()
        self.timers = TimerWheel()

    def start(self, context: RequestContext, request: m.ProduceRequest, respond: _Respond) -> None:
        """Begin to append a Produce request's batches. `respond` gets the response, or None for acks=0."""
        acks, transactional_id, version = request.acks, request.transactional_id, context.api_version
        wait = RequestWait(sum([len(topic.partition_data) for topic in request.topic_data]))
        topics: list[AnsweredTopic] = []
        first = 0
        for topic in request.topic_data:
            handle = self.handles.get(context, topic.name)
            topic_id = topic.topic_id if version >= TOPIC_IDS_SINCE else None
            indexes = [data.index for data in topic.partition_data]
            # Only a writer makes other records than views.
            batches = cast("list[memoryview | None]", [data.records for data in topic.partition_data])
            found = handle.check(
                indexes,
                batches,
                topic_id,
                acks,
                version,
                context.now_ms,
                transactional=bool(transactional_id),
            )
            if indexes and not found.unready and not transactional_id:
                handle.append_all(found, wait, first, acks, context.now_ms)
            else:
                ready = self._select_ready_batches(context, request, topic, found, wait, first)
                handle.append(ready, wait, acks, context.now_ms)
            topics.append((topic.name, topic.topic_id, indexes, found.partitions))
            first += len(indexes)
        timeout_ms = request.timeout_ms if request.timeout_ms > 0 else DEFAULT_TIMEOUT_MS
        # Without a timeout of its own, a request on a single node waits only for the disk.
        timed = acks and (request.timeout_ms > 0 or self._topology is not None)
        answer = partial(self._send_response, context, acks, topics, wait, respond)
        if context.charge is not None:
            wait.charge = context.charge.share()
        wait.then(answer, self.timers, timeout_ms if timed else None)

    def _select_ready_batches(
        self,
        context: RequestContext,
        request: m.ProduceRequest,
        topic: m.ProduceRequest.TopicProduceData,
        found: CheckedBatches,
        wait: RequestWait,
        first: int,
    ) -> list[tuple[int, Checked]]:
        """Answer a topic's refused batches, and defer those that must wait. Returns the others, with their
        positions, which begin at `first`.
        """
        ready: list[tuple[int, Checked]] = []
        for position, batch in enumerate(found.each(), first):
            # An accepted batch is a `Checked` tuple, and a refused one is an error.
            if not isinstance(batch, tuple):
                if self._topology is not None:
                    data = topic.partition_data[position - first]
                    self._gaps.refused(topic.name, data.index, cast("memoryview | None", data.records), batch)
                # The request named this topic by an id that resolved to no valid name.
                if context.api_version >= TOPIC_IDS_SINCE and name_problem(topic.name):
                    batch = RivvenError(str(batch), ErrorCode.UNKNOWN_TOPIC_ID)
                elif batch.code == ErrorCode.NOT_LEADER_OR_FOLLOWER:
                    batch = RivvenError(NOT_APPENDED, batch.code)
                self._refuse(context, topic.name, wait, position, batch)
                continue
            # Cheap test first: is there a transaction, an opening, or a reserved slot?
            may_wait = request.transactional_id or batch[3] or batch[0].slots
            if may_wait and self._defer_append(context, request, wait, position, batch):
                wait.unwritten += 1
                _charge_more(context, TASK_BYTES)
            else:
                ready.append((position, batch))
        return ready

    def _refuse(
        self, context: RequestContext, topic: str, wait: RequestWait, position: int, error: RivvenError
    ) -> None:
        """Make `error` the outcome of the batch at `position`, and note a refused timestamp."""
        if error.code == ErrorCode.INVALID_TIMESTAMP and context.principal is not None:
            self._untimely.note(topic, context.principal, error, context.now_ms)
        wait.settle(position, error)

    def _refuse_deferred(
        self, context: RequestContext, topic: str, wait: RequestWait, position: int, error: RivvenError
    ) -> None:
        wait.batch_written()
        self._refuse(context, topic, wait, position, error)

    def _send_response(
        self,
        context: RequestContext,
        acks: int,
        topics: list[AnsweredTopic],
        wait: RequestWait,
        respond: _Respond,
    ) -> None:
        if not acks:  # Nothing is sent, but the request ends when its batches are placed or refused.
            close_on_error(context, wait)
            respond(None)
            return
        respond(self.response(context, topics, wait))

    def response(
        self, context: RequestContext, topics: Iterable[AnsweredTopic], wait: RequestWait
    ) -> m.ProduceResponse:
        """Builds the response from the outcomes in `wait`, which belong to these topics in this order."""
        response, position = m.ProduceResponse(), 0
        for name, topic_id, indexes, partitions in topics:
            entries: list[_Entry] = []
            response.responses.append(_TopicEntry(name=name, topic_id=topic_id, partition_responses=entries))
            for index, partition in zip(indexes, partitions, strict=True):
                outcome = wait.outcomes[position]
                if isinstance(outcome, int):
                    entry = _new_entry()  # The constructor with its keywords takes twice as long.
                    entry.index, entry.error_code, entry.record_errors = index, 0, []
                    entry.base_offset = outcome
                    entry.log_append_time_ms = wait.append_times.get(position, -1)
                    entry.log_start_offset = partition.log_start_offset
                    entry.error_message = entry.current_leader = None
                else:
                    entry = _error_entry(index, outcome)
                    if outcome is TIMED_OUT:
                        partition.drop_timed_out_waiters()
                    if self._topology is not None and outcome.code in LEADER_MOVED:
                        self._topology.add_current_leader(
                            response, entry, name, index, context.session.listener
                        )
                entries.append(entry)
                position += 1
        return response

    def _defer_append(
        self,
        context: RequestContext,
        request: m.ProduceRequest,
        wait: RequestWait,
        position: int,
        batch: Checked,
    ) -> bool:
        """Arrange the append of a batch that must wait for something. Returns False if it need not wait."""
        partition, sent, header, opening = batch
        reserved = 0
        if opening is not None:
            # Otherwise a pool full of compressed batches could be admitted before the first has grown.
            reserved = self.handles.get(context, partition.topic_name).estimate_converted_bytes(header)
            _charge_more(context, reserved)
        append = partial(self._append, context, request.acks, wait, position, partition, sent, reserved)
        refuse = partial(self._refuse_deferred, context, partition.topic_name, wait, position)
        if request.transactional_id and header.is_transactional:
            return self._defer_transactional(context, request.transactional_id, batch, append, refuse)
        if opening is not None:
            slot = partition.reserve_slot(context.principal)
            self._tasks.spawn(
                _validate_then_append(slot, opening, append, refuse),
                f"open batch for {partition.topic_name}-{partition.index}",
            )
        elif partition.slots and context.principal in partition.slots:
            # The batch is ready, but must not overtake an earlier one that is still being opened.
            partition.reserve_slot(context.principal).run(partial(append, sent))
        else:
            return False
        return True

    def _defer_transactional(
        self, context: RequestContext, transactional_id: str, batch: Checked, append: _Append, refuse: _Refuse
    ) -> bool:
        """Arrange the append of a transactional batch. Returns False if it need not wait: it is known to be
        in its transaction, it is fully checked, and no earlier batch of its producer waits."""
        partition, records, header, opening = batch
        producer = ProducerEpoch(header.producer_id, header.producer_epoch)
        key = partition, producer
        earlier = self._admitting.get(key)
        if earlier is None and opening is None:
            if partition.has_open_transaction(producer.id, producer.epoch):
                return False
            admitted = self._transactions and self._transactions.admits_now(
                transactional_id, producer, partition
            )
            if admitted and not _lacks_first_batch(partition, header):
                return False

        async def admit_then_append() -> RivvenError | None:
            """Have the coordinator admit the batch, and append it.

            Returns any refusal, which later batches share.
            """
            refusal = None
            try:
                try:
                    view = records if opening is None else await opening()
                finally:
                    # Even a batch that fails waits for the earlier one, because the next awaits only this.
                    refusal = None if earlier is None else await earlier
                refusal = refusal or await self._admit(transactional_id, partition, header, context)
            except RivvenError as error:
                refuse(without_traceback(error))
            except BaseException:
                refuse(InvalidRequest("the batch was not appended: its check was interrupted"))
                raise
            else:
                if refusal is None:
                    append(view)
                else:
                    if self._topology is not None:
                        self._gaps.refused(partition.topic_name, partition.index, header, refusal)
                    refuse(refusal)
            finally:
                # A later batch may have taken the entry over.
                if self._admitting.get(key) is asyncio.current_task():
                    del self._admitting[key]
            return refusal

        self._admitting[key] = self._tasks.spawn(admit_then_append(), "append a transactional batch")
        return True

    async def _admit(
        self, transactional_id: str, partition: Partition, header: BatchHeader, context: RequestContext
    ) -> RivvenError | None:
        """Ask the coordinator whether a transactional batch may be appended. Returns None if so, and
        otherwise the refusal, with an error code that the producer understands."""
        assert self._transactions is not None
        producer, add = (
            ProducerEpoch(header.producer_id, header.producer_epoch),
            context.api_version >= ADDS_PARTITIONS_SINCE,
        )
        try:
            await self._transactions.admit(transactional_id, producer, partition, add=add)
            if _lacks_first_batch(partition, header):
                # The producer's first batch may have been refused while the coordinator was unavailable.
                if add:
                    return RivvenError(
                        "the first batch of a producer epoch must have sequence 0",
                        ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER,
                    )
                if self._topology is None:  # In a cluster every batch gets this check.
                    self._gaps.check_first(partition, header)
        except CoordinatorLoading as error:
            return RivvenError(error.message, ErrorCode.NOT_ENOUGH_REPLICAS)  # All producers retry this.
        except RivvenError as error:
            return RivvenError(error.message, error_code_for_version(error, context.api_version >= 11))
        return None

    def _append(
        self,
        context: RequestContext,
        acks: int,
        wait: RequestWait,
        position: int,
        partition: Partition,
        sent: memoryview,
        reserved_bytes: int,
        records: memoryview,
    ) -> None:
        """Append a batch that has waited. The handle is looked up again, as the topic may have changed."""
        batch = partition, records, parse_header(records), None
        if records is not sent:  # A conversion or a data rule has made a copy.
            _charge_more(context, len(records) - reserved_bytes)
        try:
            handle = self.handles.get(context, partition.topic_name)
            handle.append([(position, batch)], wait, acks, context.now_ms)
        finally:
            wait.batch_written()
        if not wait.outstanding:
            wait.end()


def _charge_more(context: RequestContext, size: int) -> None:
    if context.charge is not None:
        context.charge.resize(context.charge.size + size)


def _lacks_first_batch(partition: Partition, header: BatchHeader) -> bool:
    """Whether a batch continues a sequence, although the partition has not heard of its producer."""
    return bool(header.base_sequence) and partition.log.usable().producers.get(header.producer_id) is None


def _error_entry(index: int, error: RivvenError) -> _Entry:
    entry = _Entry(index=index, error_code=error.code, error_message=str(error) or None, base_offset=-1)
    if isinstance(error, InvalidRecord):
        entry.record_errors = [
            _RecordError(batch_index=record, batch_index_error_message=reason)
            for record, reason in error.record_errors
        ]
    return entry


async def _validate_then_append(slot: AppendSlot, opening: Opening, append: _Append, refuse: _Refuse) -> None:
    """Finish a batch's slow checks, and append it at its reserved place in the partition's queue.

    A refused batch releases that place.
    """
    try:
        view = await opening()
    except RivvenError as error:
        slot.run(partial(refuse, without_traceback(error)))
    except BaseException:
        slot.run(partial(refuse, InvalidRequest("the batch was not appended: its check was interrupted")))
        raise
    else:
        slot.run(partial(append, view))


def close_on_error(context: RequestContext, wait: RequestWait) -> None:
    """Close the connection if a batch with acks=0 was refused. There is no response to carry the error, so
    this is how the client notices, as in Kafka."""
    for outcome in wait.outcomes:
        if not isinstance(outcome, int):
            context.session.closing = f"produce with acks=0 failed: {outcome.code.name}"
            return
