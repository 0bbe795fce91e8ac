"""Fetch sessions (KIP-227) remember which partitions a client reads, so that it sends only changes.

A session stays registered with its partitions. A partition is either *due*, and the next request checks it,
or it *rests*: the client has read it to its end and knows its offsets. A resting partition costs a request
nothing, and becomes due when it wakes the session or when a request names it.

Between two requests, a partition may also be *delivered*: `fetch_fast_path` has sent its records
up to its end. If the next request asks for exactly that end, it rests without another check. Otherwise it
becomes due, and so it does at any wake.

The handler and the fast path take turns on one session. So between two requests no partition is `settled`,
and no due one has an `entry`: both describe one request only, and `finish_request` clears them.

A `FetchSession` has `WantedTopic`s, which have `WantedPartition`s. `FetchSessions` is a bounded pool of
sessions. A session belongs to the principal that created it, and may continue on another connection. One that
no longer fits the pool is dropped; the client then gets session id 0 and sends a full request.

Everything runs on the event loop. Long methods are generators that yield where the caller may pause. The
session is *busy* for the whole request, and a second request for it is refused. If it is closed meanwhile, it
leaves the pool at once, but keeps its partitions until `finish_request`.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Generator, Iterable, Set
from operator import attrgetter
from typing import Final, NamedTuple
from uuid import UUID

from rivven.cluster.metadata.topic_names import NAME_CHARACTERS_MAX
from rivven.cluster.partition import Partition
from rivven.cluster.partition_waiters import Wakeable
from rivven.core.fair_share import Ledger, allowance
from rivven.errors import ErrorCode, RivvenError
from rivven.protocol import messages as m
from rivven.protocol.fetch_layout import Row
from rivven.protocol.namespaces import strip_namespace_prefix
from rivven.types import Principal

NO_SESSION: Final = 0
INITIAL_EPOCH: Final = 0
"""The epoch of a full request that asks for a session."""
FINAL_EPOCH: Final = -1
"""The epoch of a full request that wants no session."""
EPOCH_MAX: Final = 2**31 - 1

SESSIONS_MAX: Final = 1_000
"""Kafka's default of max.incremental.fetch.session.cache.slots.

Pool (Connections and requests): fetch sessions. Refusal: session id 0: the client sends full requests.
Share: nine tenths. Kept in: api.fetch_sessions.
"""
PARTITIONS_MAX: Final = 200_000
"""The most partitions in all fetch sessions together, which take about 70 MB.

Pool (Connections and requests): partitions of all fetch sessions. Refusal: session id 0: the client sends
full requests. Share: nine tenths. Kept in: api.fetch_sessions.
"""
PARTITIONS_OF_ONE_MAX: Final = 10_000
"""The most partitions in one session (3 ms to free). A client that reads more must send full requests.

Limit (Requests and connections): partitions of a fetch session. Refusal: session id 0: the client sends full
requests.
"""
SESSIONLESS_PARTITIONS_MAX: Final = 50_000
"""The most partitions that are remembered for all connections that fetch without a session (about 30 MB).

Pool (Connections and requests): partitions remembered for all fetches without a session. Refusal: each such
fetch checks all its partitions. Share: nine tenths. Kept in: api.fetch_sessions.
"""
IDLE_SECONDS: Final = 120.0
"""A session used within this time is not evicted, as in Kafka."""

TOPIC_IDS_SINCE: Final = 13
"""The first Fetch version that names topics by id."""

TopicKey = str | UUID
"""How a request names its topics: by name before version 13, by id since."""

Asked = m.FetchRequest.FetchPartition
Entry = m.FetchResponse.PartitionData

_STEP: Final = 256
"""How many partitions are handled between two chances to pause."""
_RANK = attrgetter("rank")
_NO_ROWS: Final = frozenset[Row]()


class SessionView(NamedTuple):
    """Facts that affect every partition of a session, but wake none. If they change, all become due."""

    replicas_version: int
    api_version: int
    committed_only: bool
    may_rest: bool
    cluster_facts: tuple[int, bool, bool] | None = None
    """For a client that names its rack: the count of metadata commits, `informed` and `cut_off`."""


class WantedTopic:
    """A topic of a fetch session, with the partitions that the client reads of it."""

    __slots__ = ("key", "name", "partitions", "rows")

    def __init__(self, key: TopicKey) -> None:
        self.key = key
        self.name: str | ErrorCode = ""
        """The topic's stored name, or why the caller may not read it. Every request decides this anew."""
        self.partitions: dict[object, WantedPartition] = {}
        """By index. A request without a session may repeat an index, and the repeats get other keys."""
        self.rows: Set[Row] = _NO_ROWS
        """The rows of the last request, if it had no session and took the fast path."""


class WantedPartition:
    """A partition of a fetch session: the client's position and limits, and the offsets last sent to it."""

    __slots__ = (
        "asked",
        "entry",
        "high_watermark",
        "log_start_offset",
        "partition",
        "rank",
        "read_bytes",
        "role",
        "session",
        "settled",
        "topic",
    )

    partition: Partition
    """The partition that passed the last check. It is set only while `role` is not None."""
    read_bytes: int
    """The size of the records in `entry`, if it has any."""

    def __init__(self, session: FetchSession, topic: WantedTopic, asked: Asked, rank: int) -> None:
        self.session = session
        self.topic = topic
        self.asked = asked
        self.rank = rank
        """The partition's position in the order in which the session's partitions are read."""
        self.role: tuple[bool, int] | tuple[()] | None = None
        """Whether the replica led at the last check, and in which epoch. It is empty on a single node, and
        None while this is not registered with a partition."""
        self.entry = NO_ENTRY
        """The partition's entry in the current response. Without a session id, a resting one keeps it."""
        self.settled = False
        """Whether the current request reads nothing, because `entry` is an error or a redirection."""
        self.high_watermark = self.log_start_offset = -1
        """The offsets that the client was last sent, or -1."""

    def follow(self, partition: Partition) -> None:
        """Register with the partition, which from now on calls `wake` when it changes."""
        self.release()
        self.partition, self.role = partition, ()
        partition.add_fetch_waiter(self)

    def release(self) -> None:
        if self.role is not None:
            self.partition.remove_fetch_waiter(self)
            self.role = None
            del self.partition

    def wake(self, _partition: object, /) -> None:
        """Mark the partition as changed, so that it is checked again, and wake the waiting request if any."""
        session = self.session
        if self.role is None:
            return  # Another waiter of the partition has just ended the session.
        if session.waiter is not None:
            session.waiter.wake(self)
        elif not session.busy and (self in session.due or self.partition.deleted):
            self.release()  # The client may be dead. It must neither slow appends nor keep a log in memory.
        session.due[self] = None

    def may_read(self, topic: str) -> bool:
        """Whether this is registered with a usable log of the topic, which this node leads in the epoch that
        the client names. If so, the role is noted as checked.
        """
        if self.role is None:
            return False
        partition = self.partition
        log = partition.log
        if (
            not partition.leads
            or partition.deleted
            or partition.soft_deleted
            or partition.topic_name != topic
        ):
            return False
        if log.deleted or log.truncating or log.offline_reason is not None or log.loaded is None:
            return False
        epoch = partition.leader_epoch
        if 0 <= self.asked.current_leader_epoch != epoch:
            return False
        if partition.row is not None:
            self.role = (True, epoch)
        return True

    @property
    def has_leadership_changed(self) -> bool:
        """Whether leadership changed since the last check, or the replica's log is truncating or deleted."""
        if not self.role:
            return False
        partition, log = self.partition, self.partition.log
        return self.role != (partition.leads, partition.leader_epoch) or log.truncating or log.deleted

    @property
    def must_answer(self) -> bool:
        """Whether a waiting fetch must end with an error for this partition: it is offline or deleted, has
        another leader, or no longer has the requested offset.
        """
        partition = self.partition
        return (
            not partition.online
            or partition.soft_deleted
            or self.asked.fetch_offset < partition.log_start_offset
            or self.has_leadership_changed
        )


NO_ENTRY: Final = Entry()
"""A placeholder that replaces a response entry once it is sent, so that no session keeps records in
memory.
"""


class FetchSession:
    """The partitions that one client fetches, with what it was last told about each (KIP-227)."""

    __slots__ = (
        "_ranks",
        "busy",
        "by_id",
        "counted",
        "delivered",
        "due",
        "epoch",
        "holder",
        "id",
        "owner",
        "size",
        "topics",
        "used_s",
        "view",
        "waiter",
    )

    def __init__(self, owner: Principal, by_id: bool) -> None:
        self.id = NO_SESSION
        """The session id, which is assigned with the first response."""
        self.holder: FetchSessions | None = None
        """The pool that stores the session, if any does."""
        self.owner = owner
        self.by_id = by_id
        self.epoch = 1
        """The epoch that the next request must have."""
        self.busy = False
        """Whether a request is in progress. Only that request may change the session."""
        self.topics: dict[TopicKey, WantedTopic] = {}
        self.size = 0
        """The number of partitions in the session."""
        self.due: dict[WantedPartition, None] = {}
        """The partitions that may have news for the client, so that the next request must check them."""
        self.delivered: dict[WantedPartition, None] = {}
        """The partitions whose records the last answer had, if the fast path has built it."""
        self.view: SessionView | None = None
        """The view in which the resting partitions were checked."""
        self.waiter: Wakeable | None = None
        """The parked request. It is woken with the `WantedPartition` whose partition changed."""
        self.counted = 0
        """The number of partitions that the pool has counted for this session. `keep` updates it."""
        self.used_s = 0.0
        """When the last request was answered. A full pool evicts only sessions that have long been idle."""
        self._ranks = 0

    def _topic(self, key: TopicKey) -> WantedTopic:
        topic = self.topics.get(key)
        if topic is None:
            topic = self.topics[key] = WantedTopic(key)
        return topic

    def update(self, request: m.FetchRequest) -> Generator[None]:
        """Apply the additions, changes and removals of a request that has or begins a session."""
        self.recheck_delivered()
        due = self.due
        for named in request.topics:
            if named.partitions:
                topic = self._topic(named.topic_id if self.by_id else named.topic)
                for count, asked in enumerate(named.partitions, 1):
                    want = topic.partitions.get(asked.partition)
                    if want is None:
                        want = self._add(topic, asked)
                    want.asked = asked
                    due[want] = None
                    if not count % _STEP:
                        yield
            yield
        for forgotten in request.forgotten_topics_data:
            key = forgotten.topic_id if self.by_id else forgotten.topic
            for start in range(0, len(forgotten.partitions), _STEP):
                self.forget(key, forgotten.partitions[start : start + _STEP])
                yield

    def replace(self, request: m.FetchRequest) -> Generator[None, None, list[list[WantedPartition]]]:
        """Make the session hold exactly the partitions of a request that has no session id. Returns them
        in request order, with a list for each run of one topic. A partition goes on resting if the
        previous request asked for the same offset and epochs."""
        self.recheck_delivered()
        # Ranks only grow, so a rank above `before` marks a partition that this request has named.
        due, before, listed = self.due, self._ranks, list[list[WantedPartition]]()
        for named in request.topics:
            if named.partitions:
                topic = self._topic(named.topic_id if self.by_id else named.topic)
                topic.rows = _NO_ROWS
                if not listed or listed[-1][0].topic is not topic:
                    listed.append([])
                known, run, first = topic.partitions, listed[-1], self._ranks + 1
                self._ranks += len(named.partitions)
                for rank, asked in enumerate(named.partitions, first):
                    want = known.get(asked.partition)
                    if want is None or want.rank > before:
                        # New, or named twice. A repeat gets its own entry, under a key that is no index.
                        key = asked.partition if want is None else (rank,)
                        want = known[key] = WantedPartition(self, topic, asked, rank)
                        self.size += 1
                        due[want] = None
                    else:
                        old, want.asked, want.rank = want.asked, asked, rank
                        if (
                            old.fetch_offset != asked.fetch_offset
                            or old.current_leader_epoch != asked.current_leader_epoch
                            or old.last_fetched_epoch != asked.last_fetched_epoch
                        ):
                            due[want] = None
                    run.append(want)
                    if not rank % _STEP:
                        yield
            yield
        if self.size > self._ranks - before:
            # Some partitions are left from the previous request.
            for topic in list(self.topics.values()):
                for partition_key in [
                    partition_key for partition_key, want in topic.partitions.items() if want.rank <= before
                ]:
                    self._remove(topic, partition_key)
                yield
        return listed

    def apply_topic_changes(self, key: TopicKey, rows: Iterable[Row]) -> None:
        """Apply the rows of one topic in a request that was not decoded.

        `recheck_delivered` must follow the last topic.
        """
        topic, due, delivered = self._topic(key), self.due, self.delivered
        known = topic.partitions
        for index, leader_epoch, offset, last_epoch, bytes_max in rows:
            want = known.get(index)
            if want is None:
                want = self._add(topic, Asked(partition=index))
                due[want] = None
            asked = want.asked
            asked.partition_max_bytes = bytes_max
            if asked.current_leader_epoch != leader_epoch or asked.last_fetched_epoch != last_epoch:
                asked.current_leader_epoch, asked.last_fetched_epoch = leader_epoch, last_epoch
                due[want] = None
            if asked.fetch_offset != offset:
                asked.fetch_offset = offset
                # With a last fetched epoch, each new offset must be checked for a divergence.
                if offset == want.high_watermark and want in delivered and last_epoch < 0:
                    del delivered[want]
                else:
                    due[want] = None

    def apply_full_topic(self, key: TopicKey, rows: Set[Row]) -> WantedTopic:
        """Like `apply_topic_changes`, for all rows of a topic in a request without a session. Most of them
        are unchanged.
        """
        topic = self._topic(key)
        self.apply_topic_changes(key, rows - topic.rows)
        topic.rows = rows
        return topic

    def note_sent(self, wanted: list[WantedPartition]) -> int:
        """Note that the fast path has sent these partitions of one topic up to their ends. Returns the bytes
        of their records. As in `changed_partitions`, those with records move to the end of the reading order.
        """
        due, delivered, rank, size = self.due, self.delivered, self._ranks, 0
        for want in wanted:
            partition = want.partition
            want.high_watermark, want.log_start_offset = partition.high_watermark, partition.log_start_offset
            if want.read_bytes:
                size += want.read_bytes
                want.rank = rank = rank + 1
                delivered[want] = due.pop(want)
        self._ranks = rank
        if size:
            partition.traffic.fetched_bytes += size  # All partitions of a topic share these counters.
        return size

    def recheck_delivered(self) -> None:
        """Make the partitions due whose delivered records the client has not moved past."""
        if self.delivered:
            self.due.update(self.delivered)
            self.delivered.clear()

    def forget(self, key: TopicKey, indexes: Iterable[int]) -> None:
        """Remove these partitions of a topic, as far as the session has them."""
        topic = self.topics.get(key)
        if topic is not None:
            for index in indexes:
                if index in topic.partitions:
                    self._remove(topic, index)

    def keep_only(self, kept: Container[WantedPartition]) -> None:
        """Remove the session's partitions that are not in `kept`."""
        for topic in list(self.topics.values()):
            for partition_key in [
                partition_key for partition_key, want in topic.partitions.items() if want not in kept
            ]:
                self._remove(topic, partition_key)

    def advance_epoch(self) -> None:
        """Raise the session epoch to the one that the client's next request must have."""
        self.epoch = self.epoch % EPOCH_MAX + 1

    def _add(self, topic: WantedTopic, asked: Asked) -> WantedPartition:
        self._ranks += 1
        self.size += 1
        want = topic.partitions[asked.partition] = WantedPartition(self, topic, asked, self._ranks)
        return want

    def _remove(self, topic: WantedTopic, partition_key: object) -> None:
        want = topic.partitions.pop(partition_key)
        want.release()
        self.due.pop(want, None)
        self.size -= 1
        if not topic.partitions:
            del self.topics[topic.key]

    def make_due(self, topic: WantedTopic) -> None:
        self.due.update(dict.fromkeys(topic.partitions.values()))

    def due_in_order(self) -> list[WantedPartition]:
        if self.size > PARTITIONS_OF_ONE_MAX and self.id == NO_SESSION:
            return list(self.due)  # Sorting would hold the loop. Nothing has rested, so this is the order.
        return sorted(self.due, key=_RANK)

    def changed_partitions(
        self, answered: list[WantedPartition]
    ) -> Generator[None, None, list[list[WantedPartition]]]:
        """Returns the partitions whose entries tell the client something new, with a list for each run of
        one topic, and notes their offsets as sent. Partitions that return records move to the end of the
        reading order, so that the same ones do not fill every response."""
        runs, topic = list[list[WantedPartition]](), None
        for count, want in enumerate(answered, 1):
            entry = want.entry
            if not count % _STEP:
                yield
            if entry.records:
                want.rank = self._ranks = self._ranks + 1
            if entry.error_code or entry.preferred_read_replica >= 0:
                want.high_watermark = -1  # The entry after an error or a redirection is always sent.
            elif (
                entry.records
                or entry.high_watermark != want.high_watermark
                or entry.log_start_offset != want.log_start_offset
                or entry.diverging_epoch is not None
            ):
                want.high_watermark, want.log_start_offset = entry.high_watermark, entry.log_start_offset
            else:
                continue
            if want.topic is not topic:
                topic = want.topic
                runs.append([])
            runs[-1].append(want)
        return runs

    def unregister_partitions(self) -> Generator[None]:
        """Unregister the session from all its partitions. Yields where the caller may pause."""
        self.delivered.clear()
        while self.topics:
            topic = next(reversed(self.topics.values()))
            while topic.partitions:
                want = topic.partitions.popitem()[1]
                want.release()
                self.due.pop(want, None)
                self.size -= 1
                if not self.size % _STEP:
                    yield
            self.topics.popitem()

    def finish_request(self) -> None:
        """End the request in progress: close the session if no pool keeps it, and drop the sent records."""
        self.busy = False
        if self.holder is None:
            self.close()
        for want in self.due:
            want.entry = NO_ENTRY
            want.settled = False

    def close(self) -> None:
        """End the session. If a request is in progress, the partitions are released when it finishes."""
        if self.holder is not None:
            self.holder.forget(self)
        if not self.busy:
            for _ in self.unregister_partitions():
                pass


def fits_a_session(request: m.FetchRequest) -> bool:
    """Whether a request is within a session's limits on partitions and on the length of topic names."""
    allowance = PARTITIONS_OF_ONE_MAX
    for topic in request.topics:
        allowance -= max(1, len(topic.partitions))
        if allowance < 0 or len(strip_namespace_prefix(topic.topic)) > NAME_CHARACTERS_MAX:
            return False
    return True


class FetchSessions:
    """A bounded pool of fetch sessions. `new_id` returns unpredictable positive session ids."""

    def __init__(
        self,
        new_id: Callable[[], int],
        sessions_max: int = SESSIONS_MAX,
        partitions_max: int = PARTITIONS_MAX,
    ) -> None:
        self._new_id = new_id
        self._sessions_max = sessions_max
        self._partitions_max = partitions_max
        self._sessions: dict[int, FetchSession] = {}
        """The stored fetch sessions, least recently used first."""
        self._counts, self._partitions = Ledger(), Ledger()

    def __len__(self) -> int:
        return len(self._sessions)

    def open_or_continue(self, owner: Principal, by_id: bool, request: m.FetchRequest) -> FetchSession | None:
        """The session that a request continues or starts, or None if it wants none.

        The epoch takes precedence: a full request is answered whatever id it names, and closes that session.
        Raises RivvenError if the session cannot be continued.
        """
        session = self._sessions.get(request.session_id)
        if session is not None and session.owner != owner:
            session = None
        if request.session_epoch in (INITIAL_EPOCH, FINAL_EPOCH):
            if session is not None:
                session.close()
            wanted = request.session_epoch == INITIAL_EPOCH and fits_a_session(request)
            return FetchSession(owner, by_id) if wanted else None
        if session is not None and not fits_a_session(request):
            session.close()
            session = None
        if session is None:
            raise RivvenError("there is no such fetch session", ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
        if session.busy or session.epoch != request.session_epoch:
            raise RivvenError(
                "the fetch session has another request in progress, or expects another session epoch",
                ErrorCode.INVALID_FETCH_SESSION_EPOCH,
            )
        if session.by_id != by_id:
            raise RivvenError(
                "a fetch session cannot switch between topic names and topic ids",
                ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR,
            )
        session.advance_epoch()
        return session

    def find_for_incremental(self, session_id: int, epoch: int, owner: Principal) -> FetchSession | None:
        """The session that an incremental request continues, or None if it would be refused."""
        session = self._sessions.get(session_id)
        if session is None or session.busy or session.epoch != epoch:
            return None
        return session if session.owner is owner or session.owner == owner else None

    def may_grow(self, session: FetchSession, count: int) -> bool:
        """Whether a stored session could get `count` more partitions, without an eviction."""
        return session.counted + count <= PARTITIONS_OF_ONE_MAX and self._partitions.fits(
            session.owner, count, self._partitions_max
        )

    def count_growth(self, session: FetchSession) -> None:
        """Count the partitions that a stored session has gained. `may_grow` must have allowed them."""
        self._partitions.add(session.owner, session.size - session.counted)
        session.counted = session.size

    def would_refuse(self, owner: Principal, count: int, now_s: float) -> bool:
        """Whether `keep` would refuse a new session of `count` partitions, without evicting any other."""
        if not self._sessions or self._fits(owner, count):
            return False
        return not _may_evict(next(iter(self._sessions.values())), now_s)

    def keep(self, session: FetchSession, now_s: float) -> int:
        """Store the session. Returns its id for the client's next request, or 0 if it was not stored."""
        if session.id != NO_SESSION:
            if session.holder is None:
                return NO_SESSION  # somebody ended it meanwhile
            if (
                session.size == session.counted
                and 4 * self._counts.used <= self._sessions_max
                and 4 * self._partitions.used <= self._partitions_max
            ):  # Nobody can be above their fair share of pools that are so empty.
                self._sessions[session.id], session.used_s = self._sessions.pop(session.id), now_s
                return session.id
            self.forget(session)
        count = session.size
        if not 0 < count <= PARTITIONS_OF_ONE_MAX or not self._has_room(session.owner, count, now_s):
            return NO_SESSION
        while session.id == NO_SESSION or session.id in self._sessions:
            session.id = self._new_id()
        self._sessions[session.id] = session
        session.holder, session.counted, session.used_s = self, count, now_s
        self._counts.add(session.owner)
        self._partitions.add(session.owner, count)
        return session.id

    def forget(self, session: FetchSession) -> None:
        """Take the session out of the pool, and give its owner its fair share back."""
        del self._sessions[session.id]
        session.holder = None
        self._counts.add(session.owner, -1)
        self._partitions.add(session.owner, -session.counted)

    def _has_room(self, owner: Principal, count: int, now_s: float) -> bool:
        """Whether a session of this size fits its owner's fair share, after idle ones are evicted."""
        if count > allowance(0, 0, self._partitions_max):
            return False
        while not self._fits(owner, count):
            oldest = next(iter(self._sessions.values()))
            if not _may_evict(oldest, now_s):
                return False
            oldest.close()
        return True

    def _fits(self, owner: Principal, count: int) -> bool:
        return self._counts.fits(owner, 1, self._sessions_max) and self._partitions.fits(
            owner, count, self._partitions_max
        )


def _may_evict(session: FetchSession, now_s: float) -> bool:
    return not session.busy and now_s - session.used_s >= IDLE_SECONDS
