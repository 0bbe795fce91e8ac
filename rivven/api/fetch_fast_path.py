"""The fast path of Fetch: from the request's bytes to the answer's bytes, without a task (ADR 0021).

It serves a consumer *at the tail*: this node leads its partitions, and everything that the consumer lacks is
in memory and fits into one answer. A connection has one `TailFetch`, which serves one request at a time:

1. `accept` reads the request, applies it to its fetch session, and authorises each topic of the session.
2. `park` makes the session busy, and polls: it checks the due partitions (`fetch_sessions`), and reads
   their new records through the topic handle.
3. If there are none, the request waits. A partition that changes schedules one more poll, and so does the
   end of the wait.
4. `_answer` authorises again, and only then has effects: audit, quotas, metrics and the session's epoch.

An idle consumer without a session sends the same bytes again and again. While none of its partitions becomes
due, the request is not read again, and the answer not packed again (`_Idle`). All else happens each time.

Anything unusual makes it fall back to the *handler* (`api.fetch`), which serves the same frame for the rest
of its wait. So this module has no error to report, and no limit to share out among partitions.

Why it is safe
--------------
- A poll and its answer are one step of the event loop, so nothing changes between check, read and send. The
  answer is the one that the handler would give to the same request if it arrived at that moment.
- Names, topic handles and the request context are kept only until the next metadata commit or change of the
  node's partitions. Each poll compares that version first. So a new mask, a withdrawn export, a suspended
  tenant and a deleted topic all end in the handler. No permission is kept.
- Before it falls back, it has only noted in the session what the request asks for, and which partitions have
  nothing new. The handler notes the same, and doing that twice changes nothing.
- A waiting request holds only its frame and its session, which a bounded pool has counted.

`tests/simulation/fetch/test_both_paths.py` compares the answers of both paths over generated histories.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from itertools import groupby
from operator import attrgetter, itemgetter
from struct import Struct
from time import perf_counter
from typing import NamedTuple

import msgspec

from rivven.api.fast_paths import Backoff, Buffers, Header
from rivven.api.fetch import (
    HEAP_PIN_BYTES,
    MAX_WAIT_MS,
    READ_COMMITTED,
    FetchHandler,
    detect_divergence,
    session_of_connection,
)
from rivven.api.fetch_sessions import (
    FINAL_EPOCH,
    INITIAL_EPOCH,
    NO_SESSION,
    FetchSession,
    SessionView,
    TopicKey,
    WantedPartition,
    WantedTopic,
)
from rivven.api.memory_budget import Lease
from rivven.api.request_context import RequestContext
from rivven.api.topic_log_access import TopicHandle
from rivven.audit.request_context import CURRENT
from rivven.core.timer_wheel import Slot
from rivven.protocol.fetch_layout import FetchFields, FetchLayout, Row, fetch_layout
from rivven.protocol.write_compiler import EncodedPartition
from rivven.rights.authorizer import Action
from rivven.types import Operation, ResourceType

_log = logging.getLogger("rivven.api")

# A poll cannot pause for other clients, so these five bound its work to a few milliseconds.
FRAME_BYTES_MAX = 128 << 10
"""The largest request that is read. A usual one with the most partitions and topics has half of that."""
PARTITIONS_MAX = 1024
"""The most partitions that a request may name, and that one poll checks."""
TOPICS_MAX = 128
"""The most topics that a `TailFetch` keeps, and so the most that one request authorises."""
FILE_READS_MAX = 64
"""The most partitions that one poll reads from the page cache, because their logs cache no batches yet."""
RECORDS_BYTES_MAX = HEAP_PIN_BYTES
"""The most bytes of records in an answer. The handler takes care of the memory of larger ones."""

PARTITION_BYTES_MAX = 64 << 10
"""The most bytes of one partition's records. They are copied, so the handler sends more at a lower cost."""

JOINED_BYTES_MAX = 128 << 10
"""An answer with at most so many bytes of records is copied into one buffer, which is cheaper to send."""

IDLE_BYTES_MAX = 4096
"""The longest request of an idle consumer that is kept with its answer: about a hundred partitions."""

SHORT_WAIT_MS = 1000
"""The timer of a wait up to this length outlives its request, so that the next requests need no new one."""

Trace = Callable[[RequestContext, list[tuple[str, memoryview]]], None]
"""Receives the topic's stored name and the records of each partition that an answer has records of."""

_Entries = dict[WantedPartition, bytes]
"""The encoded entries of the partitions that have news, in the order in which they were read."""

_LATE_MS = 1000
"""An allowance for a busy event loop, by which a wait may end later than it should."""

_int32 = Struct(">i")
_TOPIC_OF, _KEPT_ENTRY_OF = attrgetter("topic"), attrgetter("entry")
_INDEX_OF, _PARTITIONS_OF = itemgetter(0), itemgetter(1)


class _GiveUp(Exception):
    """The request is unusual, so the handler must serve it."""


class _Topic(NamedTuple):
    """What a `TailFetch` keeps about a topic that this node hosts."""

    key: TopicKey
    label: bytes
    """The bytes that name the topic in requests and answers."""
    handle: TopicHandle
    read: Action
    """The permission that a fetch of this topic needs."""


_Listed = list[tuple[_Topic, list[WantedPartition]]]
"""The partitions of a request without a session, which its answer repeats in order."""


class _Idle(msgspec.Struct):
    """The last request of a consumer without a session, whose answer had no records. It holds until one of
    its partitions becomes due, or another request comes.
    """

    body: bytes
    request: FetchFields
    listed: _Listed
    sizes: dict[str, int]
    answer: bytes
    """The whole response, without a throttle time."""


def prepare_fetch(
    handler: FetchHandler,
    context: RequestContext,
    header: Header,
    backoff: Backoff,
    trace: Trace | None = None,
) -> TailFetch | None:
    """Returns the fast path for the fetches that have this header, or None if it cannot serve any of them."""
    layout = fetch_layout(context.api_version)
    if layout is None or context.bridged:  # The bridge policy decides about every partition of every request.
        return None
    return TailFetch(handler, context, layout, header, backoff, trace)


class TailFetch:
    """The `PreparedFetch` of one connection, for one version of Fetch and one client id."""

    # These describe the current request, and `accept` sets them.
    _request: FetchFields
    _wait_ms: int
    _session: FetchSession
    _listed: _Listed | None
    """None for a request in a session."""
    _topics: dict[WantedTopic, _Topic]
    """The topics of the session."""

    # `park` sets these.
    _frame: memoryview
    _mute: Callable[[int], None]
    _deadline_s: float

    def __init__(
        self,
        handler: FetchHandler,
        context: RequestContext,
        layout: FetchLayout,
        header: Header,
        backoff: Backoff,
        trace: Trace | None,
    ) -> None:
        subject, handles = context.access.subject, handler.handles
        assert subject is not None  # Dispatch lets nobody else in.
        self._handler = handler
        self._handles = handles
        self._context = context
        self._subject = subject
        self._layout = layout
        self._header = header
        self._backoff = backoff
        self._trace = trace
        self._loop = asyncio.get_running_loop()
        self._version = handles.commits + handles.replicas.version
        """The version of the metadata and of the node's partitions for which everything kept here holds."""
        self._views = [
            SessionView(handles.replicas.version, context.api_version, committed_only, may_rest=True)
            for committed_only in (False, True)
        ]
        self._meter = handles.throttling.meter_of(subject)
        self._by_label: dict[bytes, _Topic] = {}
        self._by_key: dict[TopicKey, _Topic] = {}
        self._assured_bytes = RECORDS_BYTES_MAX
        """The response memory that the handler would get even from a full budget: one batch of any topic."""
        self._ended: Callable[[Buffers | None], None] | None = None
        """Receives the answer of the parked request. None while no request is parked."""
        self._timer: Slot | None = None
        self._timer_is_deadline = False
        """Whether `_timer` was set for the parked request. An earlier request's timer ends too soon."""
        self._timer_wait_ms = 0
        """The max_wait_ms of the request for which `_timer` was set."""
        self._busy_s = 0.0
        """The time that the event loop has spent on the current request, for the quotas."""
        self._records_bytes = 0
        """The size of the records that the last poll has read."""
        self._idle: _Idle | None = None

    # -- the request -----------------------------------------------------------------------------------------

    def recognises(self, frame: memoryview) -> bool:
        handles = self._handles
        return self._version == handles.commits + handles.replicas.version and self._header.matches_frame(
            frame
        )

    def accept(self, frame: memoryview, now_ms: int) -> bool:
        started, context = perf_counter(), self._context
        idle, self._idle = self._idle, None
        if len(frame) > FRAME_BYTES_MAX:
            return False
        if idle is not None and frame[self._header.size :].tobytes() != idle.body:
            idle = None
        if idle is not None and self._session.holder is None:  # The pool has dropped its session.
            idle = None
        request = (
            self._layout.read(frame, self._header.size, PARTITIONS_MAX) if idle is None else idle.request
        )
        if request is None or request.isolation_level not in (0, READ_COMMITTED):
            return False
        if request.has_rack and self._handler.topology is not None:
            return False  # A follower in that rack may be due to serve the client.
        self._wait_ms = max(min(request.max_wait_ms, MAX_WAIT_MS), 0)
        login = context.session
        # If the login expired during the wait, the handler would wrongly refuse a request that falls back to
        # it.
        if login.expires_at_ms is not None and login.expired(login.now_ms() + 2 * self._wait_ms + _LATE_MS):
            return False
        (context.correlation_id,) = _int32.unpack_from(frame, len(self._header.start))
        context.now_ms = now_ms
        try:
            if idle is not None:
                self._apply_repeated_request(idle)
            elif request.session_epoch in (INITIAL_EPOCH, FINAL_EPOCH):
                self._apply_without_session(request)
            else:
                self._apply_to_session(request)
            self._authorise(request.isolation_level)
        except _GiveUp:
            return False
        self._request = request  # Only now, because it holds on to the frame until `_unpark`.
        self._idle = idle
        self._busy_s = perf_counter() - started
        return True

    def _apply_repeated_request(self, idle: _Idle) -> None:
        """Like `_apply_without_session`, for the request that the internal session already holds."""
        handler, request, now_s = self._handler, idle.request, self._loop.time()
        wants_session = request.session_epoch == INITIAL_EPOCH
        if wants_session and not handler.sessions.would_refuse(
            self._subject.principal, request.row_count, now_s
        ):
            raise _GiveUp
        if not handler.sessionless.keep(self._session, now_s):
            self._session.close()
            raise _GiveUp
        self._listed = idle.listed

    def _apply_to_session(self, request: FetchFields) -> None:
        """Apply an incremental request to the client's fetch session."""
        pool = self._handler.sessions
        session = pool.find_for_incremental(
            request.session_id, request.session_epoch, self._subject.principal
        )
        if session is None or session.by_id != self._layout.by_id:
            raise _GiveUp
        if not pool.may_grow(session, request.row_count):
            raise _GiveUp
        try:
            for label, rows in request.topics:
                session.apply_topic_changes(
                    (self._by_label.get(label) or self._resolve_requested_topic(label)).key, rows
                )
        finally:
            if session.size > session.counted:
                pool.count_growth(session)
        session.recheck_delivered()
        for label, indexes in request.forgotten:
            session.forget((self._by_label.get(label) or self._resolve_requested_topic(label)).key, indexes)
        self._session, self._listed = session, None

    def _apply_without_session(self, request: FetchFields) -> None:
        """Make the connection's internal session hold exactly the partitions of a full request."""
        handler, owner, now_s = self._handler, self._subject.principal, self._loop.time()
        if request.session_id != NO_SESSION or request.forgotten:
            raise _GiveUp
        # A client that asks for a session in vain gets the same answer as one that wants none.
        if request.session_epoch == INITIAL_EPOCH and not handler.sessions.would_refuse(
            owner, request.row_count, now_s
        ):
            raise _GiveUp
        runs: list[tuple[_Topic, list[Row]]] = []
        by_topic: dict[bytes, set[Row]] = {}
        for label, rows in request.topics:
            topic, listed_rows = self._by_label.get(label) or self._resolve_requested_topic(label), [*rows]
            by_topic.setdefault(label, set()).update(listed_rows)
            if runs and runs[-1][0] is topic:
                runs[-1][1].extend(listed_rows)
            else:
                runs.append((topic, listed_rows))
        session = session_of_connection(self._context, owner, self._layout.by_id, reuse=True)
        if session.size > PARTITIONS_MAX:
            raise _GiveUp
        asked = {
            label: session.apply_full_topic(self._by_label[label].key, rows)
            for label, rows in by_topic.items()
        }
        session.recheck_delivered()
        listed = [
            (topic, [*map(asked[topic.label].partitions.__getitem__, map(_INDEX_OF, rows))])
            for topic, rows in runs
        ]
        distinct = set[WantedPartition]().union(*map(_PARTITIONS_OF, listed))
        if session.size > len(distinct):
            session.keep_only(distinct)
        if len(distinct) < request.row_count or not handler.sessionless.keep(session, now_s):
            session.close()  # It names a partition twice, or the pool is full.
            raise _GiveUp
        self._session, self._listed = session, listed

    def _authorise(self, isolation_level: int) -> None:
        """Check the permission on every topic of the session. Nothing is audited before the answer."""
        session, access = self._session, self._context.access
        if not session.size:
            raise _GiveUp
        view = self._views[isolation_level]
        if session.view != view and session.size > PARTITIONS_MAX:
            raise _GiveUp
        topics = self._topics = {}
        for wanted in session.topics.values():
            topic = topics[wanted] = self._by_key.get(wanted.key) or self._resolve_topic(wanted.key)
            name = topic.handle.name
            if not access.sees(Operation.READ, ResourceType.TOPIC, name):
                raise _GiveUp
            if wanted.name != name or session.view != view:  # Its resting partitions must be checked again.
                wanted.name = name
                session.make_due(wanted)
        session.view = view

    def _resolve_requested_topic(self, label: bytes) -> _Topic:
        """Look up the topic that a request names for the first time."""
        key, translation = self._layout.topic_of(label), self._context.translation
        if isinstance(key, str) and translation is not None:
            key = translation.stored_topic(key)
        topic = self._by_key.get(key) or self._resolve_topic(key)
        if topic.label != label:  # The name is encoded in an odd way, or is one of two aliases.
            raise _GiveUp
        return topic

    def _resolve_topic(self, key: TopicKey) -> _Topic:
        """Look up a topic by its id or its stored name, and keep what its fetches need."""
        context, translation = self._context, self._context.translation
        if isinstance(key, str):
            name = key
        elif (found := context.names.by_id(key)) is not None:
            name = found.name
        else:
            raise _GiveUp
        if len(self._by_key) >= TOPICS_MAX or not context.names.knows(name):
            raise _GiveUp
        handle = self._handles.get(context, name)
        # The node may still host a deleted topic of the same name.
        if handle.config is None or not (isinstance(key, str) or key == handle.topic_id):
            raise _GiveUp
        for_client = translation.local_topic(key) if isinstance(key, str) and translation is not None else key
        topic = _Topic(
            key, self._layout.label(for_client), handle, Action(Operation.READ, ResourceType.TOPIC, name)
        )
        self._by_key[key] = self._by_label[topic.label] = topic
        self._assured_bytes = min(self._assured_bytes, handle.config.max_message_bytes)
        return topic

    # -- waiting ---------------------------------------------------------------------------------------------

    def park(
        self,
        frame: memoryview,
        ended: Callable[[Buffers | None], None],
        mute: Callable[[int], None],
        *,
        at_once: bool,
    ) -> None:
        self._frame, self._ended, self._mute = frame, ended, mute
        self._deadline_s = self._loop.time() + self._wait_ms / 1000
        self._timer_is_deadline = False
        self._session.busy = True
        request = self._request
        if not self._session.due and self._wait_ms and request.min_bytes > 0 and request.max_bytes > 0:
            self._wait()  # A poll would find nothing.
        elif at_once:
            self._poll()
        else:
            self._loop.call_soon(self._poll)

    def wake(self, _want: object, /) -> None:
        """Schedule a poll, because a partition has changed. Others that change before it only become due."""
        self._session.waiter = None
        self._loop.call_soon(self._poll)

    def cancel(self) -> None:
        self._stop_timer()
        if self._ended is not None:
            self._session.advance_epoch()  # The client must not go on as if it had not sent the request.
            self._unpark()

    def _wait(self) -> None:
        self._session.waiter = self
        if self._timer is None or self._wait_ms != self._timer_wait_ms:
            self._stop_timer()
            self._set_timer(self._wait_ms)

    def _timer_ended(self) -> None:
        self._timer = None
        if self._ended is None:
            return
        if self._timer_is_deadline:
            self._poll(timed_out=True)
        else:
            self._set_timer(self._remaining_wait_ms())

    def _set_timer(self, delay_ms: int) -> None:
        self._timer = self._handler.timers.add(delay_ms, self._timer_ended)
        self._timer_wait_ms = self._wait_ms
        self._timer_is_deadline = True

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.pop(self._timer_ended, None)
            self._timer = None

    def _remaining_wait_ms(self) -> int:
        return max(round((self._deadline_s - self._loop.time()) * 1000), 0)

    def _unpark(self) -> None:
        session = self._session
        session.waiter = self._ended = None
        session.finish_request()
        del self._frame, self._request, self._listed  # They may hold a buffer that the connection reuses.
        if self._timer_wait_ms > SHORT_WAIT_MS:
            self._stop_timer()

    def _poll(self, *, timed_out: bool = False) -> None:
        """Answer the parked request, let it wait, or fall back to the handler."""
        ended, started = self._ended, perf_counter()
        if ended is None:
            return  # The request has ended since this poll was scheduled.
        answer: Buffers | None = None
        request = self._request
        timed_out = timed_out or request.max_wait_ms <= 0
        try:
            entries = self._read()
            size = self._records_bytes
            if timed_out or size >= min(request.min_bytes, request.max_bytes, self._handler.bytes_max):
                answer = self._answer(entries, started)
            elif not size:
                self._wait()
                self._busy_s += perf_counter() - started
                return
            # Otherwise there are too few bytes. The handler can wait for more without reading these again.
        except _GiveUp:
            pass
        except Exception:  # noqa: BLE001 - nobody else would end the request, and the client would wait for ever
            _log.exception("unexpected error in the fast path of FETCH")
            self._session.close()  # It may have noted records as sent.
        if answer is None:
            self._layout.set_max_wait(
                self._frame, self._header.size, 0 if timed_out else self._remaining_wait_ms()
            )
            self._idle = None
            self._backoff.fell_back()
            if self._meter is not None:  # The handler charges only its own time.
                self._meter.busy.total += self._busy_s + perf_counter() - started
        else:
            self._backoff.failures = 0
        self._unpark()
        ended(answer)

    # -- reading ---------------------------------------------------------------------------------------------

    def _read(self) -> _Entries:
        """Check the due partitions as the handler does, and encode the entries of those that have news.

        A partition that has none goes to rest.
        """
        session, handles, request = self._session, self._handles, self._request
        if self._version != handles.commits + handles.replicas.version:
            raise _GiveUp
        if session.holder is None or len(session.due) > PARTITIONS_MAX:
            raise _GiveUp
        if not session.due:
            self._records_bytes = 0
            return {}
        self._idle = None
        limit = min(request.max_bytes, self._handler.bytes_max, RECORDS_BYTES_MAX)
        topics, encode, isolation = self._topics, self._layout.entry, request.isolation_level
        committed_only, in_session = isolation == READ_COMMITTED, self._listed is None
        entries: _Entries = {}
        size = file_reads = 0
        for want in session.due_in_order():
            handle, asked = topics[want.topic].handle, want.asked
            if not want.may_read(handle.name):
                _watch_partition(want, handle)
            partition = want.partition
            if asked.last_fetched_epoch >= 0 and detect_divergence(partition, asked):
                raise _GiveUp
            offset, end, start = asked.fetch_offset, partition.high_watermark, partition.log_start_offset
            if not start <= offset <= end:
                raise _GiveUp
            stable = partition.log.stable_end(end)
            if offset < end:
                records = handle.read_to_high_watermark(
                    partition, offset, PARTITION_BYTES_MAX, committed_only
                )
                if records is None and (file_reads := file_reads + 1) <= FILE_READS_MAX:
                    records = handle.read_tail_from_page_cache(partition, offset, committed_only)
                if records is None:
                    raise _GiveUp
                read_bytes = want.read_bytes = len(records)
                size += read_bytes
                if read_bytes > asked.partition_max_bytes or size > limit:
                    raise _GiveUp
                entries[want] = encode(asked.partition, end, stable, start, isolation, records)
            elif not in_session:  # Every answer repeats this entry, so it is kept while the partition rests.
                entry = encode(asked.partition, end, stable, start, isolation, b"")
                want.entry = EncodedPartition(entry)  # type: ignore[assignment]  # The codec takes it too.
                del session.due[want]
            elif end == want.high_watermark and start == want.log_start_offset:
                del session.due[want]
            else:  # The client does not know these offsets yet.
                want.read_bytes = 0
                entries[want] = encode(asked.partition, end, stable, start, isolation, b"")
        self._records_bytes = size
        return entries

    # -- answering -------------------------------------------------------------------------------------------

    def _answer(self, entries: _Entries, started: float) -> Buffers:
        """Authorise, audit and charge the request, and return its answer. It falls back only before that."""
        handler, context, session, size = self._handler, self._context, self._session, self._records_bytes
        if size and self._handles.throttling.active and not self._fits_quotas(entries):
            raise _GiveUp
        if size > self._assured_bytes and size > handler.budget.fair_share_for(size, self._subject.principal):
            raise _GiveUp
        if CURRENT.get() is not context:  # The audit trail takes the request's id from it.
            CURRENT.set(context)
        if not context.access.grants([topic.read for topic in self._topics.values()]):
            raise _GiveUp
        if self._idle is not None:
            return self._repeat_last_answer(self._idle, started)
        sizes: dict[str, int] = {}
        if self._listed is None:
            topics = self._incremental_topic_entries(entries, sizes)
            session.advance_epoch()
            session_id = handler.sessions.keep(session, self._loop.time())
        else:
            topics = self._full_topic_entries(self._listed, entries, sizes)
            session_id = NO_SESSION
        handler.metrics.fetched(size)
        if self._trace is not None and size:
            self._trace(context, self._records_in(entries))
        throttle_ms = self._charge(sizes, started) if self._handles.throttling.active else 0
        parts = self._layout.response(context.correlation_id, throttle_ms, session_id, topics)
        if size > JOINED_BYTES_MAX:
            return [*parts]
        answer = b"".join(parts)
        if self._listed is not None and not (size or throttle_ms) and len(self._frame) <= IDLE_BYTES_MAX:
            body = self._frame[self._header.size :].tobytes()
            # The request's rows point into the frame, whose buffer the connection uses again.
            self._idle = _Idle(body, self._request._replace(topics=[]), self._listed, sizes, answer)
        return [answer]

    def _fits_quotas(self, entries: _Entries) -> bool:
        """Whether the quotas leave room for all records that were read. If not, the handler sends fewer."""
        topics = (want.partition.topic_name for want in entries if want.read_bytes)
        room = self._handles.throttling.fetch_room(self._context, topics)
        if room is None:
            return True
        if room.topics:
            for want in entries:
                if (topic := want.partition.topic_name) in room.topics:
                    room.topics[topic] -= want.read_bytes
                    if room.topics[topic] < 0:
                        return False
        return self._records_bytes <= room.total

    def _repeat_last_answer(self, idle: _Idle, started: float) -> Buffers:
        """Charge an idle consumer's authorised request, and return its last answer with the new number."""
        number = self._context.correlation_id
        self._handler.metrics.fetched(0)
        if self._handles.throttling.active and (throttle_ms := self._charge(idle.sizes, started)):
            topics = self._full_topic_entries(idle.listed, {}, {})
            return [b"".join(self._layout.response(number, throttle_ms, NO_SESSION, topics))]
        return [idle.answer[:4] + _int32.pack(number) + idle.answer[8:]]

    def _charge(self, sizes: dict[str, int], started: float) -> int:
        """Charge the request to its quotas, and mute the connection if one is used up. Returns for how many
        milliseconds.
        """
        busy_s = self._busy_s + perf_counter() - started
        throttle_ms = self._handles.throttling.charge_fetch(self._context, sizes, busy_s)
        if throttle_ms:
            self._mute(throttle_ms)
        return throttle_ms

    def _incremental_topic_entries(
        self, entries: _Entries, sizes: dict[str, int]
    ) -> list[tuple[bytes, list[bytes]]]:
        """The topics of an answer in a session, which has only the partitions with news.

        It notes them as sent, and adds each topic's bytes of records to `sizes`.
        """
        topics: list[tuple[bytes, list[bytes]]] = []
        for wanted, run in groupby(entries, _TOPIC_OF):
            topic, wants = self._topics[wanted], [*run]
            name = topic.handle.name
            sizes[name] = sizes.get(name, 0) + self._session.note_sent(wants)
            topics.append((topic.label, [*map(entries.__getitem__, wants)]))
        return topics

    def _full_topic_entries(
        self, listed: _Listed, entries: _Entries, sizes: dict[str, int]
    ) -> list[tuple[bytes, list[bytes]]]:
        """Like `_incremental_topic_entries`, for an answer without a session, which has every partition of
        its request.
        """
        topics: list[tuple[bytes, list[bytes]]] = []
        for topic, wants in listed:
            name = topic.handle.name
            sizes[name] = sizes.get(name, 0) + self._session.note_sent([*filter(entries.__contains__, wants)])
            # A partition without a new entry rests, and has kept its last one.
            encoded = [*map(entries.get, wants, map(_KEPT_ENTRY_OF, wants))]
            topics.append((topic.label, encoded))  # type: ignore[arg-type]  # Each default is bytes.
        encode, isolation = self._layout.entry, self._request.isolation_level
        # They rest with this entry if the client moves past the records.
        for want in self._session.delivered:
            end = want.high_watermark
            stable = want.partition.log.stable_end(end)
            entry = encode(want.asked.partition, end, stable, want.log_start_offset, isolation, b"")
            want.entry = EncodedPartition(entry)  # type: ignore[assignment]  # The codec takes it too.
        return topics

    def _records_in(self, entries: _Entries) -> list[tuple[str, memoryview]]:
        return [
            (want.partition.topic_name, self._layout.records_in(entry, want.read_bytes))
            for want, entry in entries.items()
            if want.read_bytes
        ]

    def lease(self) -> Lease:
        size = self._records_bytes
        return self._handler.budget.lease_fair_share(size, size, self._subject.principal)


def _watch_partition(want: WantedPartition, handle: TopicHandle) -> None:
    """Register a session's partition with this node's replica, or fall back unless that may be read."""
    partition = handle.open_partition(want.asked.partition)
    if partition is None:
        raise _GiveUp
    want.follow(partition)
    if not want.may_read(handle.name):
        want.release()  # The handler trusts a registered partition to have passed its lookup.
        raise _GiveUp
