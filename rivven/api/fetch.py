"""Fetch (key 1): whole batches below the high watermark, long polling, KIP-74 limits, topics by name or id.

A parked fetch registers with its partitions before it checks them, and counts the available bytes by
position. Records are read only when the answer is due. With read_committed, the last stable offset takes the
place of the high watermark, and the answer names the aborted transactions, whose batches the consumer drops.
Records in the bucket count once they are in memory, so a download holds up no other partition.

Every caller is a consumer, whatever replica id it states: followers fetch on the listener for peers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable

from rivven.api.context import RequestContext
from rivven.api.fetch_sessions import NO_SESSION, TOPIC_IDS_SINCE, Asked, FetchSessions, TopicKey, asked_for
from rivven.api.hooks import BridgeAdmission
from rivven.api.idle_fetch import PARTITIONS_MAX, WAIT_MS_MAX, IdleFetch
from rivven.api.memory import Lease, MemoryBudget
from rivven.api.rules import READ_TOPIC
from rivven.api.topic_handle import TopicHandles
from rivven.api.topology import LEADER_MOVED, Topology, read_replica
from rivven.cluster.partition import Partition
from rivven.cluster.waiting import FetchWaiter
from rivven.core.shares import Ledger
from rivven.core.timer_wheel import TimerWheel
from rivven.core.turns import this_turn
from rivven.errors import (
    ErrorCode,
    NotLeaderOrFollower,
    OffsetOutOfRange,
    PartitionDeleted,
    RivvenError,
    UnknownTopicOrPartition,
)
from rivven.protocol import messages as m
from rivven.records.memory import uncleared
from rivven.telemetry import Metrics
from rivven.types import Operation, ResourceType

_Data = m.FetchResponse.PartitionData
_Topic = m.FetchResponse.FetchableTopicResponse
_Aborted = m.FetchResponse.AbortedTransaction
_EpochEnd = m.FetchResponse.EpochEndOffset

READ_COMMITTED = 1

ERROR_OF_ALL_SINCE = 7
"""The first Fetch version with a top-level error code."""

FOLLOWERS_SINCE = 11
"""The first version that may read from a follower (KIP-392)."""

WAITING_PARTITIONS_MAX = 1_000_000
"""The most partitions in all parked fetches. Each uses about 30 times its request bytes in memory."""

MAX_WAIT_MS = 5 * 60 * 1000
"""No fetch parks longer than this whatever it asks for: a dead peer's request must end some day."""

MASKED_GROWTH, MASKED_SPARE_BYTES = 4, 64 << 10
"""A masked response may take MASKED_GROWTH times its stored bytes, plus MASKED_SPARE_BYTES."""

HEAP_PIN_BYTES, HEAP_PIN_SECONDS = 2 << 20, 1.0
"""The size of the block that `_pin_heap` holds (too large for any heap gap), and for how long."""

FETCH_RULES = (READ_TOPIC,)


def fetch_failed(request: m.FetchRequest, version: int, code: ErrorCode) -> m.FetchResponse:
    """The response to an unexpected Fetch error. Before version 7, each partition carries the code."""
    if version >= ERROR_OF_ALL_SINCE:
        return m.FetchResponse(error_code=code)
    return m.FetchResponse(
        responses=[
            _Topic(topic=topic.topic, partitions=[_failed(part.partition, code) for part in topic.partitions])
            for topic in request.topics
        ]
    )


def _failed(index: int, code: ErrorCode) -> _Data:
    return _Data(partition_index=index, error_code=code, high_watermark=-1, records=b"")


class _Wanted:
    """One readable partition of a fetch."""

    __slots__ = ("available", "committed_only", "entry", "max_bytes", "offset", "partition", "role")

    def __init__(self, partition: Partition, offset: int, max_bytes: int, entry: _Data) -> None:
        self.partition = partition
        self.offset = offset
        self.max_bytes = max_bytes
        self.entry = entry
        self.committed_only = entry.aborted_transactions is not None
        self.role = None if partition.row is None else (partition.leads, partition.leader_epoch)
        self.available = 0
        """Bytes below the bound at the last check, up to min_bytes."""

    @property
    def bound(self) -> int:
        """The consumer's read limit: the high watermark, or the last stable offset for read_committed."""
        partition = self.partition
        end = partition.high_watermark
        return partition.log.stable_end(end) if self.committed_only else end

    @property
    def moved(self) -> bool:
        """Whether leadership changed since the request was checked, or the log is truncating or deleted."""
        if self.role is None:
            return False
        partition, log = self.partition, self.partition.log
        return self.role != (partition.leads, partition.leader_epoch) or log.truncating or log.deleted

    @property
    def must_answer(self) -> bool:
        """Whether waiting is pointless: the partition is offline, deleted, moved or past the offset."""
        partition = self.partition
        return (
            not partition.online or partition.kept or self.offset < partition.log_start_offset or self.moved
        )

    @property
    def idle(self) -> bool:
        """Whether the finished entry says that there is nothing to read, and that is still so."""
        entry, partition = self.entry, self.partition
        return (
            not entry.error_code
            and not entry.records
            and self.offset >= self.bound
            and entry.high_watermark == partition.high_watermark
            and entry.log_start_offset == partition.log_start_offset
            and partition.leads
            and not self.must_answer
        )

    def look(self, cap: int) -> int:
        """Recount the readable bytes, up to `cap`, and return the increase since the last call."""
        partition, before = self.partition, self.available
        if self.offset >= partition.high_watermark:
            return 0
        self.available = partition.bytes_available(self.offset, self.bound, cap)
        return self.available - before


class FetchHandler:
    """Handles Fetch 4-18. A single node has no `topology`."""

    bridges: Callable[[], BridgeAdmission]

    def __init__(
        self,
        handles: TopicHandles,
        sessions: FetchSessions,
        budget: MemoryBudget,
        fetch_bytes_max: int,
        observer: Metrics,
        topology: Topology | None = None,
    ) -> None:
        self._topology = topology
        self._handles = handles
        self._sessions = sessions
        self._budget = budget
        self._fetch_bytes_max = fetch_bytes_max
        self._metrics = observer
        self._timers = TimerWheel()
        self._parked = Ledger()
        self._heap_pins: list[bytearray] = []

    async def fetch(self, context: RequestContext, request: m.FetchRequest) -> m.FetchResponse:
        """Answer when min_bytes are there, something is wrong, or max_wait_ms passed."""
        context.access.used = True  # An empty fetch needs no authorisation.
        by_id = context.api_version >= TOPIC_IDS_SINCE
        subject = context.access.subject
        assert subject is not None  # dispatch lets nobody else in
        try:
            session = self._sessions.opened(subject.principal, by_id, request)
        except RivvenError as error:
            return m.FetchResponse(error_code=error.code)
        if session is None:
            response, waited = await self._answer(context, request, asked_for(request, by_id))
        else:
            session.busy = True
            try:
                await this_turn().through(session.update(request))
                response, waited = await self._answer(context, request, session.asked())
                await this_turn().through(session.leave_news(response))
                response.session_id = self._sessions.keep(session, asyncio.get_running_loop().time())
            finally:
                session.busy = False
        if response.session_id == NO_SESSION:
            session = None
        if (
            0 < len(waited) <= PARTITIONS_MAX
            and response.session_id == request.session_id
            and (session is None or not response.responses)
            and request.max_wait_ms <= WAIT_MS_MAX
            and not (request.rack_id and self._topology)  # A nearer follower may appear at any time.
            and all(want.idle for want in waited)
        ):
            partitions = [want.partition for want in waited]
            context.idle = IdleFetch(
                context,
                request,
                response,
                partitions,
                self._timers,
                self._handles.throttling,
                self._sessions,
                session,
            )
        return response

    async def _answer(
        self, context: RequestContext, request: m.FetchRequest, asked_for: Iterable[tuple[TopicKey, Asked]]
    ) -> tuple[m.FetchResponse, list[_Wanted]]:
        """Returns the response for these partitions and, if the fetch had to wait, those it waited on."""
        response = m.FetchResponse()
        waited: list[_Wanted] = []
        wanted: list[_Wanted] = []
        answer_now = denied = False
        committed_only, turn = request.isolation_level == READ_COMMITTED, this_turn()
        topics: dict[TopicKey, str | ErrorCode] = {}
        last: TopicKey | None = None
        entries: list[_Data] = []
        topology, rack = self._topology, request.rack_id
        near = topology.nearer_than_this(rack, context.session.listener) if topology and rack else None
        for key, asked in asked_for:
            name = topics.get(key)
            if name is None:
                name = topics[key] = context.names.resolve(READ_TOPIC, key)
                if isinstance(name, ErrorCode) and (isinstance(key, str) or context.names.by_id(key)):
                    denied = True
            if key != last:
                last, entries = key, []
                response.responses.append(_topic_entry(key, name, entries))
            if isinstance(name, ErrorCode):
                entries.append(_failed(asked.partition, name))
                want = None
            else:
                want = self._resolve(context, name, key, asked, entries, committed_only)
            if want is None or (
                near and not self._is_mirror(want.partition) and _sent_to_follower(want, near)
            ):
                answer_now = True
            else:
                wanted.append(want)
            if turn.over():
                await turn.next()
        if denied:
            self._metrics.denied(context.api_key)
        if (
            wanted
            and not answer_now
            and request.max_wait_ms > 0
            and await self._wait_for_bytes(context, wanted, request)
        ):
            waited, wanted = wanted, await _still_allowed(context, wanted)
        await self._read(context, request, wanted)
        if topology is not None:
            await _name_leaders(topology, context, response)
        return response, waited

    def _resolve(
        self,
        context: RequestContext,
        topic: str,
        key: TopicKey,
        asked: Asked,
        entries: list[_Data],
        committed_only: bool,
    ) -> _Wanted | None:
        """Build a partition's entry. Returns None if the entry is final and must be sent at once."""
        try:
            partition = self._check(context.api_version, topic, key, asked)
        except RivvenError as error:
            entries.append(_failed(asked.partition, error.code))
            return None
        entry = _Data(partition_index=asked.partition, records=b"")
        entry.aborted_transactions = [] if committed_only else None
        entries.append(entry)
        if self._diverges(partition, asked, entry):
            return None
        # The consumer may have read from a replica that knew a higher watermark than this one does yet.
        end = partition.high_watermark if partition.row is None else partition.log_end_offset
        if not partition.log_start_offset <= asked.fetch_offset <= end:
            entry.error_code = ErrorCode.OFFSET_OUT_OF_RANGE
            _fill_ends(entry, partition)
            return None
        return _Wanted(partition, asked.fetch_offset, asked.partition_max_bytes, entry)

    def _check(self, version: int, topic: str, key: TopicKey, asked: Asked) -> Partition:
        partition = self._handles.replicas.readable(topic, asked.partition)
        if key not in (topic, partition.topic_id):
            raise UnknownTopicOrPartition()  # The replica may belong to a deleted topic of this name.
        # A client takes UNKNOWN_LEADER_EPOCH for a short delay, and would wait here until the links heal.
        cut_off = self._topology is not None and self._topology.cut_off
        if not partition.leads and (partition.log.truncating or not partition.online or cut_off):
            raise NotLeaderOrFollower
        partition.check_online()
        check_leader_epoch(partition, asked.current_leader_epoch)
        if not partition.leads and not (version >= FOLLOWERS_SINCE and self._may_serve(partition, asked)):
            raise NotLeaderOrFollower
        if self._topology and asked.fetch_offset > partition.log_end_offset and not self._topology.informed:
            raise NotLeaderOrFollower  # The consumer may have that position from a newer leader.
        return partition

    def _is_mirror(self, partition: Partition) -> bool:
        """Whether the topic is a mirror. Its followers serve no reads: they may not know its masks yet."""
        return self._handles.replicas.is_mirror(partition.topic_name)

    def _may_serve(self, follower: Partition, asked: Asked) -> bool:
        """Whether a follower may serve. Only the leader may reject an offset, as that resets a consumer."""
        return (
            self._topology is not None
            and not self._is_mirror(follower)
            and self._topology.follows_closely(follower)
            and follower.local_start_offset <= asked.fetch_offset <= follower.log_end_offset
            and not self._diverges(follower, asked, _Data())
        )

    @staticmethod
    def _diverges(partition: Partition, asked: Asked, entry: _Data) -> bool:
        """KIP-595 truncation detection for clients that say which epoch they last read (v12+)."""
        if asked.last_fetched_epoch < 0:
            return False
        epoch, end_offset = partition.log.epoch_end_offset(asked.last_fetched_epoch)
        if epoch < 0 or (epoch >= asked.last_fetched_epoch and end_offset >= asked.fetch_offset):
            return False
        entry.diverging_epoch = _EpochEnd(epoch=epoch, end_offset=end_offset)
        _fill_ends(entry, partition)
        return True

    async def _wait_for_bytes(
        self, context: RequestContext, wanted: list[_Wanted], request: m.FetchRequest
    ) -> bool:
        """Park until min_bytes are below the high watermarks, a partition fails, or time is up; returns
        whether it had to."""
        min_bytes = min(request.min_bytes, request.max_bytes, self._fetch_bytes_max)
        if min_bytes <= 0 or (min_bytes == 1 and _any_readable(wanted)):
            return False
        who = context.principal
        if not self._parked.fits(who, len(wanted), WAITING_PARTITIONS_MAX):
            return False
        loop, turn = asyncio.get_running_loop(), this_turn()
        waiter = FetchWaiter()
        for want in wanted:
            want.partition.add_fetch_waiter(waiter)
        timer: asyncio.TimerHandle | None = None
        timed_out = False

        def time_out() -> None:
            nonlocal timed_out
            timed_out = True
            waiter.wake()

        by_partition: dict[object, list[_Wanted]] = {}
        for want in wanted:
            by_partition.setdefault(want.partition, []).append(want)
        total = 0
        look_at = wanted
        self._parked.add(who, len(wanted))
        try:
            while not timed_out:
                moved = waiter.arm()
                for want in look_at:
                    if want.must_answer:
                        return timer is not None
                    total += want.look(min_bytes)
                    if turn.over():
                        await turn.next()
                if total >= min_bytes:
                    return timer is not None
                if timer is None:
                    timer = loop.call_later(min(request.max_wait_ms, MAX_WAIT_MS) / 1000, time_out)
                await moved
                turn.again()
                look_at = [want for part in waiter.take_moved() for want in by_partition[part]]
            return True
        finally:
            self._parked.add(who, -len(wanted))
            if timer is not None:
                timer.cancel()
            for want in wanted:
                want.partition.remove_fetch_waiter(waiter)

    async def _read(self, context: RequestContext, request: m.FetchRequest, wanted: list[_Wanted]) -> None:
        """Read in request order within the request's, the broker's and the memory budget's limits."""
        limit, turn = min(request.max_bytes, self._fetch_bytes_max), this_turn()
        if not wanted:
            return
        subject, overdrawn = context.access.subject, False
        if subject and subject.principal.realm and (meter := self._handles.throttling.meter_of(subject)):
            room = meter.fetch_room()
            limit, overdrawn = int(max(min(limit, room), 0)), room <= 0
        available = largest = 0
        for want in wanted:
            end = want.partition.high_watermark
            largest = max(largest, want.partition.log.config.max_message_bytes)
            if want.offset < end and want.offset < want.bound and (want.role is None or not want.moved):
                log = want.partition.log
                # The index lookup lands before the bound, which would cut most transactions short.
                end = log.written_end if log.transactions else end
                most, local = min(want.max_bytes, limit), want.offset >= log.log_start_offset
                available += log.reader.bytes_available(want.offset, end, most) if local else most
            if turn.over():
                await turn.next()
        context.lease = self._budget.take_share(max(min(limit, available), 1), largest, context.principal)
        used, commits = 0, self._handles.commits
        for want in wanted:
            used += await self._read_one(context, want, limit, used, at_least_one=used == 0 and not overdrawn)
            if turn.over():
                await turn.next()
        if context.masks is not None or self._handles.commits != commits:
            used -= await self._drop_unmasked(context, wanted)
        if context.bridged:
            used -= self._drop_refused(context, request, wanted)
        context.lease.settle(used)
        self._metrics.fetched(used)
        if used > HEAP_PIN_BYTES and not self._heap_pins:
            self._pin_heap()

    def _pin_heap(self) -> None:
        """Hold an untouched block above a large answer. glibc would otherwise give the answer's memory back
        to the system, and the page faults of the next one would take a fifth of its time."""
        self._heap_pins.append(uncleared(HEAP_PIN_BYTES))
        asyncio.get_running_loop().call_later(HEAP_PIN_SECONDS, self._heap_pins.clear)

    def _widened(self, context: RequestContext, lease: Lease, limit: int) -> Lease:
        """Swap the lease for a larger one, because masks can lengthen records and starve later partitions."""
        held = lease.granted
        lease.release()
        wanted = min(limit, MASKED_GROWTH * held + MASKED_SPARE_BYTES)
        return self._budget.take_share(max(wanted, held), held, context.principal)

    async def _drop_unmasked(self, context: RequestContext, wanted: list[_Wanted]) -> int:
        """Drop records that lack a mask which has come to apply since the read. Returns the bytes dropped."""
        dropped, turn = 0, this_turn()
        for want in wanted:
            if (entry := want.entry).records:
                try:
                    self._handles.check_masks(context, want.partition)
                except RivvenError as error:
                    dropped += sum(map(len, entry.records))  # type: ignore[arg-type]  # They are buffers.
                    entry.error_code, entry.records = error.code, b""
                if turn.over():
                    await turn.next()
        return dropped

    def _drop_refused(self, context: RequestContext, request: m.FetchRequest, wanted: list[_Wanted]) -> int:
        """Drop records that the bridge policy refuses after the read. Returns the bytes dropped."""
        sizes = [sum(map(len, want.entry.records or ())) for want in wanted]  # type: ignore[arg-type]
        read = [(want.partition, want.offset, size) for want, size in zip(wanted, sizes, strict=True)]
        refused = self.bridges().refusals(context, request.rack_id, read)
        for want in wanted:
            if want.partition in refused:
                want.entry.error_code, want.entry.records = ErrorCode.POLICY_VIOLATION, b""
        return sum(size for partition, _, size in read if partition in refused)

    async def _read_one(
        self, context: RequestContext, want: _Wanted, limit: int, used: int, *, at_least_one: bool
    ) -> int:
        partition, entry, size = want.partition, want.entry, 0
        try:
            if want.role is not None and want.moved:
                raise NotLeaderOrFollower
            if partition.kept:
                raise PartitionDeleted
            partition.check_online()
            if want.offset < partition.high_watermark:
                topic, lease = self._handles.get(context, partition.topic_name), context.lease
                assert lease is not None
                if topic.rules is not None and topic.rules.masks and context.masks is None:
                    lease = context.lease = self._widened(context, lease, limit)
                buffers, found, aborted = await topic.read(
                    partition,
                    want.offset,
                    max(min(want.max_bytes, limit - used, lease.granted - used), 0),
                    committed_only=want.committed_only,
                    at_least_one=at_least_one,
                    context=context,
                    spans=lease.granted >= context.session.spans_from_bytes,
                )
                if aborted is not None:
                    if want.moved:
                        raise NotLeaderOrFollower
                    entry.aborted_transactions = [
                        _Aborted(producer_id=each.producer_id, first_offset=each.first_offset)
                        for each in aborted
                    ]
                entry.records = buffers or b""  # type: ignore[assignment]  # The codec takes a bytearray too.
                size = found
        except OffsetOutOfRange as error:
            entry.error_code = error.code if partition.leads else ErrorCode.NOT_LEADER_OR_FOLLOWER
        except RivvenError as error:
            entry.error_code = error.code
        _fill_ends(entry, partition)
        return size


def _any_readable(wanted: list[_Wanted]) -> bool:
    """Whether any partition has a readable byte. Offsets mostly tell, without an index or a waiter."""
    for want in wanted:
        partition, offset = want.partition, want.offset
        if offset >= partition.high_watermark or offset >= want.bound:
            continue
        if partition.remote is None or partition.bytes_available(offset, want.bound, 1):
            return True
    return False


def _sent_to_follower(want: _Wanted, near: list[int]) -> bool:
    """Name a follower in the consumer's rack instead of sending records, if there is one."""
    if not want.partition.leads or (node := read_replica(want.partition, want.offset, near)) < 0:
        return False
    want.entry.preferred_read_replica = node
    _fill_ends(want.entry, want.partition)
    return True


async def _name_leaders(topology: Topology, context: RequestContext, response: m.FetchResponse) -> None:
    turn, listener = this_turn(), context.session.listener
    for topic in response.responses:
        for entry in topic.partitions:
            if entry.error_code in LEADER_MOVED:
                topology.name_leader(response, entry, topic.topic, entry.partition_index, listener)
            if turn.over():
                await turn.next()


def _topic_entry(key: TopicKey, name: str | ErrorCode, entries: list[_Data]) -> _Topic:
    """Build a topic's entry, with its name whenever that is known, because quotas are counted by name."""
    if isinstance(key, str):
        return _Topic(topic=key, partitions=entries)
    return _Topic(topic=name if isinstance(name, str) else "", topic_id=key, partitions=entries)


async def _still_allowed(context: RequestContext, wanted: list[_Wanted]) -> list[_Wanted]:
    """Authorise a parked fetch again, because its permission may have been revoked. A revocation does not
    wake the fetch; it is enough that no records are sent."""
    denied, turn = set(), this_turn()
    for topic in {want.partition.topic_name for want in wanted if not want.partition.kept}:
        if context.names.revoked(Operation.READ, ResourceType.TOPIC, topic):
            denied.add(topic)
        if turn.over():
            await turn.next()
    if not denied:
        return wanted
    for want in wanted:
        if want.partition.topic_name in denied:
            want.entry.error_code = ErrorCode.TOPIC_AUTHORIZATION_FAILED
            want.entry.high_watermark = -1
    return [want for want in wanted if want.partition.topic_name not in denied]


def check_leader_epoch(partition: Partition, epoch: int) -> None:
    """Raises FENCED_LEADER_EPOCH or UNKNOWN_LEADER_EPOCH when a client's epoch is not ours; -1 skips
    (KIP-320)."""
    if epoch < 0:
        return
    if epoch < partition.leader_epoch:
        raise RivvenError("an older leader epoch", ErrorCode.FENCED_LEADER_EPOCH)
    if epoch > partition.leader_epoch:
        raise RivvenError("a newer leader epoch", ErrorCode.UNKNOWN_LEADER_EPOCH)


def _fill_ends(entry: _Data, partition: Partition) -> None:
    entry.high_watermark = partition.high_watermark
    entry.last_stable_offset = partition.log.stable_end(partition.high_watermark)
    entry.log_start_offset = partition.log_start_offset
