"""A Produce that differs from an earlier one only in its partition and its batch (ADR 0021).

The topic handle checks and appends the batch, and has its quotas. This module only spares decoding and
encoding: the codec writes the fixed bytes of the request and of its answer once.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from struct import Struct
from time import perf_counter

from rivven.api.context import RequestContext
from rivven.api.dispatch import guarded
from rivven.api.prepared import HEAD_BYTES_MAX, Buffers
from rivven.api.produce import TOPIC_IDS_SINCE, ProduceHandler
from rivven.api.topic_handle import TopicHandle
from rivven.audit.requests import CURRENT
from rivven.cluster.partition import Partition
from rivven.errors import ErrorCode, RivvenError
from rivven.log.writer import Appended
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey, is_flexible
from rivven.protocol.codec import RequestHeader, request_header_bytes, write_request, write_response_buffers
from rivven.protocol.exceptions import ProtocolError
from rivven.protocol.namespaces import local
from rivven.protocol.primitives import read_uvarint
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
"""Errors that are found before the batch is validated, and so need not pause the fast path."""

_FIXED_BYTES_MAX = 48
_LOG_START_SINCE = 5
_TAG_BYTES = 3
"""A flexible request ends with a zero each for the tags of its partition, of its topic and of itself."""
_int32 = Struct(">i")
_entry = Struct(">ihqqq")
"""Index, error code, base offset, log append time and log start offset."""


def prepare_produce(
    handler: ProduceHandler, context: RequestContext, request: m.ProduceRequest
) -> RepeatedProduce | None:
    """Returns a fast path for repeats of an authorised single-partition Produce, or None if it is unusual."""
    if len(request.topic_data) != 1 or len(request.topic_data[0].partition_data) != 1:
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
        self._flexible = is_flexible(ApiKey.PRODUCE, version)
        self._pause = 0
        name = topic.name if context.translation is None else context.translation.local_topic(topic.name)
        empty = m.ProduceRequest.PartitionProduceData(records=b"")
        data = m.ProduceRequest.TopicProduceData(name=name, topic_id=topic.topic_id, partition_data=[empty])
        bare = m.ProduceRequest(acks=request.acks, timeout_ms=request.timeout_ms, topic_data=[data])
        frame = request_header_bytes(RequestHeader(ApiKey.PRODUCE, version, 0, context.client_id))
        frame += write_request(ApiKey.PRODUCE, version, bare)
        self._length_at = len(frame) - _int32.size  # A compact length and tags take as much.
        self.start, self.head = frame[:4], frame[8 : self._length_at - _int32.size]
        self.front = Struct(f">4si{len(self.head)}si")
        self._template, other = (b"".join(self._encode(0, index, None, 0)) for index in (0, -1))
        self._entry_at = next(at for at, byte in enumerate(other) if byte != self._template[at])
        self._throttle_at = len(self._template) - _int32.size - self._flexible  # Only empty tags follow it.

    def serve(
        self,
        frame: memoryview,
        number: int,
        index: int,
        now_ms: int,
        produced: Callable[[Buffers | None], None],
        mute: Callable[[int], None],
        failed: Callable[[], None],
    ) -> bool:
        context, acks, at, started = self._context, self._acks, self._length_at, perf_counter()
        end = len(frame)
        if self._pause or end - at < HEADER_BYTES:
            self._pause = max(self._pause - 1, 0)
            return False
        if self._flexible:  # The length is a varint of the size plus one.
            try:
                length, at = read_uvarint(frame, at)
            except ProtocolError:
                return False
            length, end = length - 1, end - _TAG_BYTES
            if frame[-1] or frame[-2] or frame[-3]:
                return False
        else:
            length, at = _int32.unpack_from(frame, at)[0], at + _int32.size
        if at + length != end:
            return False
        records, context.correlation_id = frame[at:end], number
        if CURRENT.get() is not context:  # Setting it allocates; a reader task keeps its value.
            CURRENT.set(context)
        handles = self._handler.handles
        topic = handles.get(context, self._name)
        try:
            partition, header, opening = topic.check(
                index, records, self._asked_id, acks, context.api_version, now_ms
            )
        except RivvenError as error:
            self._pause = 0 if error.code in _BEFORE_THE_BATCH else PAUSE_REQUESTS
            return False
        if opening is not None or partition.has_slots or not context.access.grants_one(self._action):
            self._pause = PAUSE_REQUESTS
            return False
        outcome: Appended | RivvenError
        try:
            outcome = topic.append(partition, records, header, now_ms)
        except RivvenError as error:
            outcome = error.with_traceback(None)  # A traceback would keep the batch in a cycle.
            if not acks:
                context.session.closing = f"produce with acks=0 failed: {error.code.name}"
        quotas = topic.quotas
        settle = None if quotas is None else quotas.charge(length, perf_counter() - started, mute)
        if (
            not acks
            or isinstance(outcome, RivvenError)
            or (outcome.last_offset < partition.high_watermark and not handles.clustered)
        ):
            self._answer(number, partition, settle, produced, outcome)
        else:
            answer = partial(self._answer, number, partition, settle, produced)
            self._wait(topic, partition, outcome, answer, failed)
        return True

    def _wait(
        self,
        topic: TopicHandle,
        partition: Partition,
        appended: Appended,
        answer: Callable[[Appended | RivvenError], None],
        failed: Callable[[], None],
    ) -> None:
        def time_out() -> None:
            guarded(answer, failed, RivvenError("", ErrorCode.REQUEST_TIMED_OUT))

        def committed(error: RivvenError | None) -> None:
            if time_out in slot:
                del slot[time_out]
                guarded(answer, failed, appended if error is None else error)

        slot = self._handler.timers.add(self._timeout_ms, time_out)
        topic.when_acknowledgeable(partition, appended, self._acks, committed)

    def _answer(
        self,
        number: int,
        partition: Partition,
        settle: Callable[[], int] | None,
        produced: Callable[[Buffers | None], None],
        outcome: Appended | RivvenError,
    ) -> None:
        throttle_ms = 0 if settle is None else settle()
        if not self._acks:
            produced(None)
        elif isinstance(outcome, RivvenError):
            produced(self._encode(number, partition.index, outcome, throttle_ms))
        else:
            answer, start = bytearray(self._template), partition.log_start_offset
            offset, time_ms = outcome.base_offset, outcome.log_append_time_ms
            _int32.pack_into(answer, 4, number)
            _entry.pack_into(answer, self._entry_at, partition.index, 0, offset, time_ms, start)
            if throttle_ms:
                _int32.pack_into(answer, self._throttle_at, throttle_ms)
            produced([answer])

    def _encode(self, number: int, index: int, error: RivvenError | None, throttle_ms: int) -> Buffers:
        response = self._handler.single_response(self._context, self._name, self._topic_id, index, error)
        response.throttle_time_ms = throttle_ms
        context = self._context
        return write_response_buffers(
            ApiKey.PRODUCE, context.api_version, response, number, context.translation
        )
