"""A fast path for a Produce that differs from an earlier one only in its partitions and batches (ADR 0021).

The topic handle checks and appends the batches, and has its quotas. This module only spares decoding and
encoding: the codec writes the fixed bytes of the request and of its answer once.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from struct import Struct, calcsize
from time import perf_counter

from rivven.api.context import RequestContext
from rivven.api.dispatch import guarded
from rivven.api.prepared import HEAD_BYTES_MAX, Buffers
from rivven.api.produce import TOPIC_IDS_SINCE, ProduceHandler, close_on_error
from rivven.audit.requests import CURRENT
from rivven.cluster.partition import Partition
from rivven.cluster.waiting import RequestWait
from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey, is_flexible
from rivven.protocol.codec import RequestHeader, request_header_bytes, write_request, write_response_buffers
from rivven.protocol.exceptions import ProtocolError
from rivven.protocol.namespaces import local
from rivven.protocol.primitives import FOREIGN_BYTES_ERRORS, read_uvarint, uvarint
from rivven.protocol.source import PIECE_ELEMENTS
from rivven.records.batch import HEADER_BYTES
from rivven.rights.authorizer import Action
from rivven.types import Operation, ResourceType

PAUSE_REQUESTS = 64
"""After the fast path declines a checked batch, this many requests skip it, so that few are checked twice."""

_BEFORE_THE_BATCH = frozenset(
    {
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.UNKNOWN_TOPIC_ID,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.KAFKA_STORAGE_ERROR,
    }
)
"""Errors that are found before a request's only batch is validated, and so need not pause the fast path."""

BATCHES_MAX = PIECE_ELEMENTS - 2
"""A request with more batches is long: it is decoded and appended in time slices."""

_FIXED_BYTES_MAX = 48
_LOG_START_SINCE = 5
_int32 = Struct(">i")
_index_and_length = Struct(">ii").unpack_from
_index_and_varint = Struct(">iBB").unpack_from
_size_and_number = Struct(">ii").pack
_MALFORMED = (ProtocolError, *FOREIGN_BYTES_ERRORS)
_COUNTS = (
    [_int32.pack(count) for count in range(BATCHES_MAX + 1)],
    [uvarint(count + 1) for count in range(BATCHES_MAX + 1)],
)
"""Each possible partition count, encoded in advance for classic and for flexible versions."""
_ENTRY = ">ihqqq"
"""The layout of a partition in a Produce response: index, error, base offset, append time, log start."""

_Split = tuple[list[int], list[memoryview]]
"""The indexes of a request's partitions, and their batches."""


def prepare_produce(
    handler: ProduceHandler, context: RequestContext, request: m.ProduceRequest
) -> RepeatedProduce | None:
    """Returns a fast path for repeats of an authorised single-topic Produce, or None if it is unusual."""
    if len(request.topic_data) != 1:
        return None
    topic = request.topic_data[0]
    usual = (
        context.api_version >= _LOG_START_SINCE
        and request.transactional_id is None
        and request.timeout_ms > 0
        and len(f"{context.client_id}{local(topic.name)}".encode()) + _FIXED_BYTES_MAX <= HEAD_BYTES_MAX
        and handler.handles.get(context, topic.name).config is not None
    )
    return RepeatedProduce(handler, replace(context), request) if usual else None


class RepeatedProduce:
    """The `PreparedProduce` for one topic, with templates of the request's and the response's bytes."""

    def __init__(self, handler: ProduceHandler, context: RequestContext, request: m.ProduceRequest) -> None:
        version, topic = context.api_version, request.topic_data[0]
        self._handler, self._context = handler, context
        self._name, self._topic_id = topic.name, topic.topic_id
        self._asked_id = topic.topic_id if version >= TOPIC_IDS_SINCE else None
        self._acks, self._timeout_ms = request.acks, request.timeout_ms
        self._action = Action(Operation.WRITE, ResourceType.TOPIC, topic.name)
        flexible = is_flexible(ApiKey.PRODUCE, version)
        self._pause = 0
        name = topic.name if context.translation is None else context.translation.local_topic(topic.name)
        empty = m.ProduceRequest.PartitionProduceData(records=b"")
        data = m.ProduceRequest.TopicProduceData(name=name, topic_id=topic.topic_id, partition_data=[empty])
        bare = m.ProduceRequest(acks=request.acks, timeout_ms=request.timeout_ms, topic_data=[data])
        frame = request_header_bytes(RequestHeader(ApiKey.PRODUCE, version, 0, context.client_id))
        frame += write_request(ApiKey.PRODUCE, version, bare)
        # The count of partitions, the index, the length and three sets of tags follow the head.
        self._count_at = len(frame) - (9 if flexible else 12)
        self.start, self.head = frame[:4], frame[8 : self._count_at]
        self.front = Struct(f">4si{len(self.head)}s")
        self._split = _split_flexible if flexible else _split_classic
        self._counts = _COUNTS[flexible]
        one, other, two = (self._template(*indexes) for indexes in ([0], [-1], [0, 0]))
        entry_at = next(at for at, byte in enumerate(other) if byte != one[at])
        offsets_end, entry_end = entry_at + calcsize(_ENTRY), entry_at + len(two) - len(one)
        self._answer_head = one[8 : entry_at - len(self._counts[1])]
        self._entry_tail, self._answer_tail = one[offsets_end:entry_end], one[entry_end:]
        self._pack_entry = Struct(f"{_ENTRY}{len(self._entry_tail)}s").pack

    def _template(self, *indexes: int) -> bytes:
        """The encoded Produce response for these partitions, with the offsets left to fill in."""
        entries = [m.ProduceResponse.PartitionProduceResponse(index=index) for index in indexes]
        topic = m.ProduceResponse.TopicProduceResponse(
            name=self._name, topic_id=self._topic_id, partition_responses=entries
        )
        return b"".join(self._encode(m.ProduceResponse(responses=[topic]), 0))

    def serve(
        self,
        frame: memoryview,
        number: int,
        now_ms: int,
        produced: Callable[[Buffers | None], None],
        mute: Callable[[int], None],
        failed: Callable[[], None],
    ) -> bool:
        context, acks, started = self._context, self._acks, perf_counter()
        if self._pause:
            self._pause -= 1
            return False
        try:
            split = self._split(frame, self._count_at)
        except _MALFORMED:
            return False
        if split is None:
            return False
        indexes, batches = split
        context.correlation_id = number
        if CURRENT.get() is not context:  # Setting it allocates; a reader task keeps its value.
            CURRENT.set(context)
        topic = self._handler.handles.get(context, self._name)
        found = topic.check(indexes, batches, self._asked_id, acks, context.api_version, now_ms)
        partitions: list[Partition] = []
        size = 0
        for batch in found:
            if not isinstance(batch, tuple) or batch[3] is not None or batch[0].slots:
                cheap = not isinstance(batch, tuple) and batch.code in _BEFORE_THE_BATCH and len(found) == 1
                self._pause = 0 if cheap else PAUSE_REQUESTS
                return False
            partitions.append(batch[0])
            size += len(batch[1])
        if not context.access.grants_one(self._action):
            self._pause = PAUSE_REQUESTS
            return False
        wait = RequestWait(len(found))
        topic.append(enumerate(found), wait, acks, now_ms)  # type: ignore[arg-type]  # None was refused.
        quotas, settle = topic.quotas, None
        if quotas is not None:
            settle = quotas.charge(size, perf_counter() - started, mute)
        if wait.outstanding:
            answer = partial(self._answer, number, partitions, settle, produced)
            wait.then(partial(guarded, answer, failed, wait), self._handler.timers, self._timeout_ms)
        else:
            self._answer(number, partitions, settle, produced, wait)
        return True

    def _answer(
        self,
        number: int,
        partitions: list[Partition],
        settle: Callable[[], int] | None,
        produced: Callable[[Buffers | None], None],
        wait: RequestWait,
    ) -> None:
        throttle_ms = 0 if settle is None else settle()
        if not self._acks:
            close_on_error(self._context, wait)
            produced(None)
            return
        entries: list[bytes] = []
        for outcome in wait.outcomes:
            if throttle_ms or not isinstance(outcome, tuple):
                produced(self._unusual_answer(number, partitions, wait, throttle_ms))
                return
            partition = partitions[len(entries)]
            offset, time_ms, start = (
                outcome.base_offset,
                outcome.log_append_time_ms,
                partition.log_start_offset,
            )
            entries.append(self._pack_entry(partition.index, 0, offset, time_ms, start, self._entry_tail))
        body = self._answer_head + self._counts[len(entries)] + b"".join(entries) + self._answer_tail
        produced([_size_and_number(len(body) + 4, number) + body])

    def _unusual_answer(
        self, number: int, partitions: list[Partition], wait: RequestWait, throttle_ms: int
    ) -> Buffers:
        """Encode a response that the template cannot express: one with an error or a throttle time."""
        response = m.ProduceResponse(throttle_time_ms=throttle_ms)
        batches = [
            (each.index, each, outcome) for each, outcome in zip(partitions, wait.outcomes, strict=True)
        ]
        self._handler.report(self._context, response, self._name, self._topic_id, batches)
        return self._encode(response, number)

    def _encode(self, response: m.ProduceResponse, number: int) -> Buffers:
        context = self._context
        return write_response_buffers(
            ApiKey.PRODUCE, context.api_version, response, number, context.translation
        )


def _split_classic(frame: memoryview, at: int) -> _Split | None:
    """Parse the partitions and batches of a non-flexible Produce frame. None unless it is short and usual."""
    (count,) = _int32.unpack_from(frame, at)
    if not 0 < count <= BATCHES_MAX:
        return None
    at += 4
    indexes, batches = [], []
    while (count := count - 1) >= 0:
        index, length = _index_and_length(frame, at)
        if length < HEADER_BYTES:
            return None
        at += 8 + length
        indexes.append(index)
        batches.append(frame[at - length : at])
    return (indexes, batches) if at == len(frame) else None


def _split_flexible(frame: memoryview, at: int) -> _Split | None:
    """Like `_split_classic`, for flexible versions, whose lengths are varints. Tagged fields give None."""
    count, at = (frame[at], at + 1) if frame[at] < 0x80 else read_uvarint(frame, at)
    if not 0 < count - 1 <= BATCHES_MAX:
        return None
    indexes, batches = [], []
    while (count := count - 1) > 0:
        index, low, high = _index_and_varint(frame, at)
        if low < 0x80:
            length, at = low, at + 5
        elif high < 0x80:
            length, at = low & 0x7F | high << 7, at + 6
        else:
            length, at = read_uvarint(frame, at + 4)
        end = at + length - 1
        if length <= HEADER_BYTES or frame[end]:
            return None
        indexes.append(index)
        batches.append(frame[at:end])
        at = end + 1
    return (indexes, batches) if at + 2 == len(frame) and not frame[-2] and not frame[-1] else None
