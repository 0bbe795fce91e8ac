"""Share sessions: the partitions that a member fetches from this node, and which of them have changed."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Collection
from uuid import UUID
from weakref import WeakValueDictionary

from rivven.api.share.masked_waits import MaskedWait
from rivven.cluster.partition import Partition
from rivven.core.fair_share import tenant_of_holder
from rivven.errors import ErrorCode, RivvenError
from rivven.types import PartitionById

OPEN, CLOSE = 0, -1
EPOCH_MAX = (1 << 31) - 1

PARTITIONS_MAX = 20_000
"""The most partitions in one share session or one request.

Limit (Share groups): partitions of a share session. Refusal: `SHARE_SESSION_LIMIT_REACHED` (133).
"""

ALL_PARTITIONS_MAX = 500_000
"""Pool (Connections and requests): partitions of all share sessions.
Refusal: `SHARE_SESSION_LIMIT_REACHED` (133). Share: all; when full, the principal with the most is evicted
first. Kept in: api.share.sessions."""

POLL_SECONDS = 1.0
"""How often a share group asks its coordinator about partitions without new records.

That is needed because the coordinator announces neither an expired lock nor a release through another node.
"""

DUE_SECONDS = 0.05
"""The shortest wait for a record whose delivery is delayed.

Records that become due within this time are acquired by one command.
"""

MASKED_WAIT_SECONDS = 30.0
"""How long a refusal of masked jobs is reported. A member that still waits is refused at each fetch."""

Key = tuple[object, str, str]
"""What identifies a share session: its principal, its group and its member."""


class FetchQueue(asyncio.Lock):
    """Serialises a share group's fetches on this node, which would otherwise all read the same records."""

    def __init__(self) -> None:
        super().__init__()
        self.sessions: dict[ShareSession, None] = {}
        """The group's sessions, with the one that got records longest ago first."""
        self.poll_at = 0.0
        self.drained: set[PartitionById] = set()
        """The partitions in which some member of the group has found no record to acquire, since the current
        poll interval began.

        That interval ends at `poll_at`.
        """
        self.warn_of_masks_at = 0.0
        """When the node may next log that the group's jobs are masked."""
        self._due: dict[PartitionById, asyncio.TimerHandle] = {}

    def schedule_wake_up(self, topic_partition: PartitionById, seconds: float) -> None:
        """Schedule a wake-up of the sessions for when a partition's next delayed job is
        due, unless they poll sooner.
        """
        if seconds < 2 * POLL_SECONDS:
            loop, timer = asyncio.get_running_loop(), self._due.get(topic_partition)
            at = loop.time() + max(seconds, DUE_SECONDS)
            if timer is None or at + DUE_SECONDS < timer.when():
                if timer is not None:
                    timer.cancel()
                self._due[topic_partition] = loop.call_at(at, self._on_delivery_due, topic_partition)

    def _on_delivery_due(self, topic_partition: PartitionById) -> None:
        del self._due[topic_partition]
        self.changed(topic_partition)

    def changed(self, topic_partition: PartitionById) -> None:
        """Wakes the group's share sessions in their order, so that the members take turns at new records."""
        for session in self.sessions:
            session.changed(topic_partition)


class ShareSession:
    """The partitions that one member of a share group fetches from this node.

    Each partition is either `pending`, or wakes the session at its next change. It does so once for each
    `watch`, so an abandoned session costs producers nothing.
    """

    __slots__ = (
        "connection_id",
        "epoch",
        "line",
        "masked",
        "news",
        "partitions",
        "pending",
        "poll_at",
        "served",
        "topics",
    )

    def __init__(self, connection_id: str, line: FetchQueue) -> None:
        self.connection_id = connection_id
        self.line = line
        self.epoch = OPEN
        self.partitions: dict[PartitionById, Partition | None] = {}
        """The session's partitions, each with its local replica while that is watched."""
        self.topics = Counter[UUID]()
        """The number of the session's partitions in each topic."""
        self.pending: dict[PartitionById, None] = {}
        """The partitions that may have records or an error. One that has delivered goes to the end."""
        self.served: set[PartitionById] = set()
        """The partitions in which the member may hold locks, even if it no longer fetches from them."""
        self.masked: dict[UUID, tuple[MaskedWait, float]] = {}
        """The topics whose last read was refused because of a mask, each with the time of that refusal."""
        self.news = asyncio.Event()
        self.poll_at = 0.0
        line.sessions[self] = None

    def add(self, topic_partition: PartitionById) -> None:
        if topic_partition not in self.partitions:
            self.partitions[topic_partition] = None
            self.topics[topic_partition[0]] += 1
        self.pending[topic_partition] = None

    def forget(self, topic_partition: PartitionById) -> None:
        if topic_partition in self.partitions:
            if (partition := self.partitions.pop(topic_partition)) is not None:
                partition.remove_fetch_waiter(self)
            self.pending.pop(topic_partition, None)
            self.topics[topic_partition[0]] -= 1
            if not self.topics[topic_partition[0]]:
                del self.topics[topic_partition[0]]
                self.masked.pop(topic_partition[0], None)

    def close(self) -> None:
        self.epoch = CLOSE
        del self.line.sessions[self]
        for partition in filter(None, self.partitions.values()):
            partition.remove_fetch_waiter(self)
        self.partitions.clear()
        self.pending.clear()
        self.news.set()

    def watch(self, topic_partition: PartitionById, partition: Partition) -> None:
        """Asks a partition to wake this session at its next change.

        Call it before asking the coordinator, so that no change is missed.
        """
        if topic_partition in self.partitions:
            self.partitions[topic_partition] = partition
            partition.add_fetch_waiter(self)

    def wake(self, partition: object, /) -> None:
        assert isinstance(partition, Partition)
        if self.partitions.get(topic_partition := (partition.topic_id, partition.index)) is not None:
            self.line.changed(topic_partition)

    def changed(self, topic_partition: PartitionById) -> None:
        """Marks a watched partition as possibly having records, and wakes the waiting ShareFetch.

        A partition that is not watched has that mark already.
        """
        if (partition := self.partitions.get(topic_partition)) is not None:
            partition.remove_fetch_waiter(self)
            self.partitions[topic_partition] = self.pending[topic_partition] = None
            self.news.set()

    def drained(self, topic_partition: PartitionById) -> None:
        """Notes that a partition has nothing to acquire, unless it has changed since `watch`."""
        if self.partitions.get(topic_partition) is not None:
            self.pending.pop(topic_partition, None)
            self.line.drained.add(topic_partition)

    def delivered(self, topic_partition: PartitionById) -> None:
        self.served.add(topic_partition)
        if topic_partition in self.pending:
            self.pending[topic_partition] = self.pending.pop(topic_partition)
            self.line.sessions[self] = self.line.sessions.pop(self)

    def recheck_if_due(self, now: float) -> None:
        """Once per poll interval, mark for another try the partitions that no other
        member has just found empty.
        """
        line = self.line
        if now >= line.poll_at:
            line.poll_at = now + POLL_SECONDS
            line.drained.clear()
        if self.poll_at != line.poll_at:
            self.poll_at = line.poll_at
            self.pending.update(
                (topic_partition, None)
                for topic_partition in self.partitions
                if topic_partition not in line.drained
            )


class ShareSessions:
    def __init__(self, sessions_max: int) -> None:
        self._sessions_max = sessions_max
        self._sessions: dict[Key, ShareSession] = {}
        self._lines: WeakValueDictionary[str, FetchQueue] = WeakValueDictionary()

    def advance(self, key: Key, epoch: int, connection_id: str) -> ShareSession:
        """Returns a request's session with its epoch advanced. Call `keep` afterwards to store a new one."""
        session = self._sessions.get(key)
        if epoch == OPEN:
            session = ShareSession(connection_id, self._lines.setdefault(key[1], FetchQueue()))
            self._end(key)
        elif session is None:
            raise RivvenError("there is no such share session", ErrorCode.SHARE_SESSION_NOT_FOUND)
        elif epoch == CLOSE:
            self._end(key)
            return session
        elif epoch != session.epoch:
            raise RivvenError(
                f"the share session expects the epoch {session.epoch}", ErrorCode.INVALID_SHARE_SESSION_EPOCH
            )
        session.epoch, session.connection_id = epoch % EPOCH_MAX + 1, connection_id
        return session

    def keep(self, key: Key, session: ShareSession, connected: Callable[[], Collection[str]]) -> None:
        """Stores a share session that is new or has grown, and evicts others if a limit is exceeded.

        Sessions without a connection are evicted first, and then those of the user who has the most.
        """
        self._sessions[key] = session
        if self._usage_over_limit():
            live = connected()
            for gone in [each for each, held in self._sessions.items() if held.connection_id not in live]:
                self._end(gone)
        fits = len(session.partitions) <= PARTITIONS_MAX
        while fits and (usage := self._usage_over_limit()):
            ((greediest, most),) = usage.most_common(1)
            if fits := most > usage[_charged_owner(key)]:
                self._end(next(each for each in self._sessions if _charged_owner(each) == greediest))
        if not fits:
            self._end(key)
            raise RivvenError(
                "the limit on share sessions or their partitions is reached",
                ErrorCode.SHARE_SESSION_LIMIT_REACHED,
            )

    def list_masked_waits(self, group_id: str | None) -> list[MaskedWait]:
        """Returns where the members of one group, or of all, have lately been refused masked jobs."""
        since = asyncio.get_running_loop().time() - MASKED_WAIT_SECONDS
        refusals = (each for session in self._sessions.values() for each in session.masked.values())
        return sorted({wait for wait, at in refusals if at > since and group_id in (None, wait.group_id)})

    def _usage_over_limit(self) -> Counter[object]:
        """Returns each user's usage of the limit that is exceeded, or nothing if none is exceeded."""
        if len(self._sessions) > self._sessions_max:
            return Counter[object](map(_charged_owner, self._sessions))
        usage = Counter[object]()
        if sum(len(session.partitions) for session in self._sessions.values()) > ALL_PARTITIONS_MAX:
            for key, session in self._sessions.items():
                usage[_charged_owner(key)] += len(session.partitions)
        return usage

    def _end(self, key: Key) -> None:
        if session := self._sessions.pop(key, None):
            session.close()


def _charged_owner(key: Key) -> object:
    """Returns whom a session is charged to: its tenant, or else its principal."""
    return tenant_of_holder(key[0]) or key[0]
