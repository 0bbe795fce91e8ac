"""The fast path of Produce: from the request's bytes to the answer's bytes, without messages (ADR 0021).

A producer's requests differ only in their topics, partitions and batches. This module recognises the rest by
its bytes, splits what follows, and packs the answer. It has no rule about records: the topic handles check
and append the batches, exactly as for a decoded request.

    request   header, transactional id, acks, timeout | topics | request tags
    answer    size, header | topics | throttle time, tags
    a topic   key (its name, or from version 13 its id), count of partitions, each partition, tags

Tags exist only in *flexible* versions, whose counts and lengths are varints. A topic's key has the same bytes
in the request and in the answer. Only keys that a decoded and authorised request has had are known here, so
that names and ids are resolved in one place.

`serve` declines a request unless all its batches can be appended now. It decides that before anything is
appended, audited or charged, so dispatch can serve the same frame as if it were new.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from struct import Struct
from time import perf_counter
from uuid import UUID

import msgspec

from rivven.api.dispatch import respond_or_fail
from rivven.api.fast_paths import HEAD_BYTES_MAX, Buffers
from rivven.api.produce import TOPIC_IDS_SINCE, ProduceHandler, close_on_error
from rivven.api.produce_charges import Charge
from rivven.api.produce_memory import BATCH_BYTES, REQUEST_BYTES
from rivven.api.request_context import RequestContext
from rivven.api.topic_log_access import HANDLES_MAX, CheckedBatches, TopicHandle
from rivven.audit.request_context import CURRENT
from rivven.cluster.partition import Partition
from rivven.cluster.partition_waiters import RequestWait
from rivven.errors import ErrorCode, RivvenError
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey, is_flexible
from rivven.protocol.codec import RequestHeader, request_header_bytes, write_request, write_response_buffers
from rivven.protocol.exceptions import ProtocolError
from rivven.protocol.primitives import FOREIGN_BYTES_ERRORS, read_uvarint
from rivven.protocol.source_builder import PIECE_ELEMENTS
from rivven.records.batch import HEADER_BYTES
from rivven.rights.authorizer import Action
from rivven.types import Operation, ResourceType
from rivven_shared.varints import uvarint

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
"""A request with more batches is long: it is decoded and appended in time slices. Each topic after the first
counts as a batch.
"""

VERSIONS = range(5, 14)
"""The versions of Produce whose layout this module knows."""
_RECORD_ERRORS_SINCE = 8

_int16 = Struct(">h")
_int32 = Struct(">i")
_index_and_length = Struct(">ii").unpack_from
_index_and_varint = Struct(">iBB").unpack_from
_size_and_number = Struct(">ii").pack
_MALFORMED = (ProtocolError, *FOREIGN_BYTES_ERRORS)
_CLASSIC_COUNTS = [_int32.pack(count) for count in range(BATCHES_MAX + 1)]
_FLEXIBLE_COUNTS = [uvarint(count + 1) for count in range(BATCHES_MAX + 1)]
_NO_TAGS_THRICE = bytes(3)
"""The end of a flexible request: the tags of its last partition, of that topic, and its own."""
_ENTRY = ">ihqqq"
"""The layout of a partition in a Produce response: index, error, base offset, append time, log start."""


class _KnownTopic(msgspec.Struct, frozen=True, gc=False):
    """What a topic's key in a request stands for."""

    key: bytes
    name: str
    """The stored name, which has the prefix of a tenant's namespace."""
    topic_id: UUID
    asked_id: UUID | None
    """The id by which the request names the topic, or None if it uses the name."""
    action: Action
    alone: bytes
    """What precedes the only partition of a request or an answer that has just this topic."""


_Split = list[tuple[_KnownTopic, list[int], list[memoryview]]]
"""A request's topics, each with the indexes of its partitions and their batches."""
_Appended = list[tuple[_KnownTopic, list[int], list[Partition]]]
"""A request's topics, each with the index and the partition of each batch."""


def prepare_produce(
    handler: ProduceHandler, context: RequestContext, request: m.ProduceRequest
) -> RepeatedProduce | None:
    """Returns a fast path for requests like this authorised Produce, or None if it is unusual."""
    if context.api_version not in VERSIONS or request.transactional_id is not None or request.timeout_ms <= 0:
        return None
    made = RepeatedProduce(handler, replace(context), request)
    return made if len(made.head) <= HEAD_BYTES_MAX else None


class RepeatedProduce:
    """The `PreparedProduce` for one version, client id, acks and timeout."""

    def __init__(self, handler: ProduceHandler, context: RequestContext, request: m.ProduceRequest) -> None:
        version = context.api_version
        flexible = is_flexible(ApiKey.PRODUCE, version)
        self._handler = handler
        self._handles = handler.handles
        self._context = context
        assert context.session.produce_account is not None
        self._account = context.session.produce_account
        self._acks = request.acks
        self._timeout_ms = request.timeout_ms
        self._pause = 0
        self._topics: dict[bytes, _KnownTopic] = {}
        self._last_topic: _KnownTopic | None = None
        """The topic that `_parse_flexible` has found last."""
        self._by_id = version >= TOPIC_IDS_SINCE
        # A bound method would be a reference cycle, which would keep the session beyond its connection.
        self._split = RepeatedProduce._parse_flexible if flexible else RepeatedProduce._parse_non_flexible
        self._counts = _FLEXIBLE_COUNTS if flexible else _CLASSIC_COUNTS
        self._no_tags = b"\0" if flexible else b""

        bare = m.ProduceRequest(acks=request.acks, timeout_ms=request.timeout_ms)
        frame = request_header_bytes(RequestHeader(ApiKey.PRODUCE, version, 0, context.client_id))
        frame += write_request(ApiKey.PRODUCE, version, bare)
        self._topics_at = len(frame) - len(self._counts[0]) - len(self._no_tags)
        self.start = frame[:4]
        self.head = frame[8 : self._topics_at]
        self.front = Struct(f">4si{len(self.head)}s")

        # An entry of the answer ends with an empty list of record errors, a null message and its tags.
        self._entry_tail = b""
        if version >= _RECORD_ERRORS_SINCE:
            self._entry_tail = self._counts[0] + (b"\0" if flexible else _int16.pack(-1)) + self._no_tags
        self._pack_entry = Struct(f"{_ENTRY}{len(self._entry_tail)}s").pack

    def learn(self, request: m.ProduceRequest) -> None:
        if self._pause:
            return
        self._last_topic = None  # Its key may stand for another name now.
        for topic in request.topic_data:
            # Clients may invent names of any length.
            if self._handles.get(self._context, topic.name).config is None:
                continue
            key = topic.topic_id.bytes if self._by_id else self._encoded_name(topic.name)
            if len(self._topics) >= HANDLES_MAX and key not in self._topics:
                del self._topics[next(iter(self._topics))]
            action = Action(Operation.WRITE, ResourceType.TOPIC, topic.name)
            asked_id = topic.topic_id if self._by_id else None
            alone = self._counts[1] + key + self._counts[1]
            self._topics[key] = _KnownTopic(key, topic.name, topic.topic_id, asked_id, action, alone)

    def _encoded_name(self, stored_name: str) -> bytes:
        """A topic's name as the client sends it, with its length."""
        translation = self._context.translation
        name = (stored_name if translation is None else translation.local_topic(stored_name)).encode()
        return (uvarint(len(name) + 1) if self._no_tags else _int16.pack(len(name))) + name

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
            split = self._split(self, frame)
        except _MALFORMED:
            return False
        if split is None:
            return False
        context.correlation_id = number
        if CURRENT.get() is not context:  # Setting it allocates; a reader task keeps its value.
            CURRENT.set(context)
        ready: list[tuple[TopicHandle, CheckedBatches, int]] = []
        appended: _Appended = []
        count = 0
        for topic, indexes, batches in split:
            handle = self._handles.get(context, topic.name)
            found = handle.check(indexes, batches, topic.asked_id, acks, context.api_version, now_ms)
            if found.unready:
                cheap = not count and len(batches) == 1 and _refused_before_validation(found.unready[0])
                self._pause = 0 if cheap else PAUSE_REQUESTS
                return False
            ready.append((handle, found, count))
            appended.append((topic, indexes, found.partitions))
            count += len(batches)
        one_topic, access = len(split) == 1, context.access
        if not (access.grants_one(topic.action) if one_topic else access.grants(_write_actions(split))):
            self._pause = PAUSE_REQUESTS
            return False

        # From here on the request has effects.
        wait = RequestWait(count)
        for handle, found, first in ready:
            handle.append_all(found, wait, first, acks, now_ms)
        quotas = (
            handle.quotas if one_topic else handle.quotas_for_topics([topic.name for topic, _, _ in split])
        )
        settle = None
        if quotas is not None:
            settle = quotas.charge(partial(_bytes_by_topic, split), perf_counter() - started, mute)
        if wait.outstanding or wait.unwritten:
            size = len(frame) + REQUEST_BYTES + count * BATCH_BYTES
            wait.charge = Charge(self._account, size, context.session.frame_lease)
            answer = partial(self._answer, number, appended, settle, produced)
            wait.then(partial(respond_or_fail, answer, failed, wait), self._handler.timers, self._timeout_ms)
        else:
            self._answer(number, appended, settle, produced, wait)
        return True

    # -- the answer ------------------------------------------------------------------------------------------

    def _answer(
        self,
        number: int,
        appended: _Appended,
        settle: Callable[[], int] | None,
        produced: Callable[[Buffers | None], None],
        wait: RequestWait,
    ) -> None:
        throttle_ms = 0 if settle is None else settle()
        if not self._acks:
            close_on_error(self._context, wait)
            produced(None)
            return
        pack, tail, no_tags = self._pack_entry, self._entry_tail, self._no_tags
        outcomes, times = wait.outcomes, wait.append_times
        if (
            len(outcomes) == 1 and type(outcomes[0]) is int and not times
        ):  # The loops below would do the same.
            [(topic, _, [partition])] = appended
            entry = pack(partition.index, 0, outcomes[0], -1, partition.log_start_offset, tail)
            body = b"".join((no_tags, topic.alone, entry, no_tags, _int32.pack(throttle_ms), no_tags))
            produced([_size_and_number(len(body) + 4, number) + body])
            return
        counts, position = self._counts, 0
        parts = [no_tags, counts[len(appended)]]
        for topic, _, partitions in appended:
            parts += topic.key, counts[len(partitions)]
            for partition in partitions:
                base = outcomes[position]
                if type(base) is not int:
                    produced(self._answer_with_errors(number, appended, wait, throttle_ms))
                    return
                time_ms = times.get(position, -1) if times else -1
                parts.append(pack(partition.index, 0, base, time_ms, partition.log_start_offset, tail))
                position += 1
            parts.append(no_tags)
        parts += _int32.pack(throttle_ms), no_tags
        body = b"".join(parts)
        produced([_size_and_number(len(body) + 4, number) + body])

    def _answer_with_errors(
        self, number: int, appended: _Appended, wait: RequestWait, throttle_ms: int
    ) -> Buffers:
        """Has the codec write a response in which a batch was refused or has timed out."""
        context = self._context
        topics = [
            (topic.name, topic.topic_id, indexes, partitions) for topic, indexes, partitions in appended
        ]
        response = self._handler.response(context, topics, wait)
        response.throttle_time_ms = throttle_ms
        return write_response_buffers(
            ApiKey.PRODUCE, context.api_version, response, number, context.translation
        )

    # -- the request -----------------------------------------------------------------------------------------

    def _parse_non_flexible(self, frame: memoryview) -> _Split | None:
        """Finds the batches of a frame in a version that is not flexible. Returns None unless the frame is
        short and well-formed, and all its topics are known.
        """
        at = self._topics_at + 4
        (topic_count,) = _int32.unpack_from(frame, at - 4)
        room = BATCHES_MAX + 1 - topic_count
        split: _Split = []
        while len(split) < topic_count:
            key_end = at + 2 + _int16.unpack_from(frame, at)[0]
            topic = self._topics.get(frame[at:key_end].tobytes())
            if topic is None:
                return None
            (count,) = _int32.unpack_from(frame, key_end)
            if not 0 < count <= room:
                return None
            room -= count
            at = key_end + 4
            indexes, batches = [], []
            for _ in range(count):
                index, length = _index_and_length(frame, at)
                if length < HEADER_BYTES:
                    return None
                at += 8 + length
                indexes.append(index)
                batches.append(frame[at - length : at])
            split.append((topic, indexes, batches))
        return split if split and at == len(frame) else None

    def _parse_flexible(self, frame: memoryview) -> _Split | None:
        """Like `_parse_non_flexible`, for flexible versions. A varint holds its count or length plus one. A
        frame with tagged fields gives None.
        """
        if self._last_topic is not None and (single := self._parse_single_batch(frame, self._last_topic)):
            return single
        topic_count, at = frame[self._topics_at] - 1, self._topics_at + 1
        if topic_count >= 0x7F:  # Its varint has a second byte.
            return None
        room = BATCHES_MAX + 1 - topic_count
        split: _Split = []
        while len(split) < topic_count:
            if self._by_id:
                key_end = at + 16
            elif frame[at] < 0x80:
                key_end = at + frame[at]
            else:
                key_end = sum(read_uvarint(frame, at)) - 1
            topic = self._topics.get(frame[at:key_end].tobytes())
            if topic is None:
                return None
            count, at = frame[key_end] - 1, key_end + 1
            if count >= 0x7F:
                count, at = read_uvarint(frame, key_end)
                count -= 1
            if not 0 < count <= room:
                return None
            room -= count
            indexes, batches = [], []
            for _ in range(count):
                # Most lengths have one or two bytes, and are decoded here without a call.
                index, low, high = _index_and_varint(frame, at)
                if low < 0x80:
                    length, start = low, at + 5
                elif high < 0x80:
                    length, start = low & 0x7F | high << 7, at + 6
                else:
                    length, start = read_uvarint(frame, at + 4)
                at = start + length  # After the batch and its tags.
                if length <= HEADER_BYTES or frame[at - 1]:
                    return None
                indexes.append(index)
                batches.append(frame[start : at - 1])
            if frame[at]:
                return None
            at += 1
            split.append((topic, indexes, batches))
            self._last_topic = topic
        return split if split and at + 1 == len(frame) and not frame[at] else None

    def _parse_single_batch(self, frame: memoryview, topic: _KnownTopic) -> _Split | None:
        """A shortcut for a flexible frame with one batch for this topic, as librdkafka sends them."""
        at = self._topics_at + len(topic.alone)
        if frame[self._topics_at : at] != topic.alone:
            return None
        length, start = read_uvarint(frame, at + 4)
        end = start + length - 1
        if length <= HEADER_BYTES or frame[end:] != _NO_TAGS_THRICE:
            return None
        return [(topic, [*_int32.unpack_from(frame, at)], [frame[start:end]])]


def _refused_before_validation(batch: object) -> bool:
    return isinstance(batch, RivvenError) and batch.code in _BEFORE_THE_BATCH


def _write_actions(split: _Split) -> list[Action]:
    return [topic.action for topic, _, _ in split]


def _bytes_by_topic(split: _Split) -> dict[str, int]:
    """The bytes of the batches by topic. A request may list a topic twice."""
    sizes: dict[str, int] = {}
    for topic, _, batches in split:
        sizes[topic.name] = sizes.get(topic.name, 0) + sum(map(len, batches))
    return sizes
