"""Erases the records of some orders from one replica, and says what keeps the replica from being clean.

`eraser` calls this module, and explains orders, parts and turns. `log.erasure` does the file work, and
defines listed and mismatched records and the floor. A mismatched record fails the order.

Terms
-----
- A replica is *clean* when none of its files has a listed record or one below the floor, and it cannot fetch
  one later, because it has committed everything that was searched.
- The *claim* is the partition's entry in `Tools.claims`. It keeps compaction and re-encryption away, which
  could otherwise put a copy of an old segment in place after the erasure.

Two ways to erase
-----------------
- From an ordinary topic, `_rewrite_segments` rewrites each segment that has a listed record.
- From a compacted topic, removing a key's newest value would revive an older one. So the client writes
  tombstones, and `_compact` forces compaction until neither the values nor the tombstones are left.

Both end with `remove_leftovers`, for the copies outside the segments.

Why it is safe
--------------
`erase` has three outcomes: the replica is clean, the turn is over, or it raises (`NotYet` if it must wait). A
crash leaves either the old segment or its copy (`log.compaction.swap`), and loses only the memory of what was
read. That memory belongs to one `LoadedLog`. A truncation or a new copy of the replica replaces that object,
and then everything is read again. All state belongs to the event loop.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from rivven.audit.events import timestamp
from rivven.clock import Clock
from rivven.cluster.metadata.erasure_orders import ErasedRange, ErasedTopic, ErasureStatus
from rivven.cluster.partition import Partition
from rivven.log.compaction.batch import SKEW_MS
from rivven.log.compaction.compactor import Compactor
from rivven.log.compaction.swap import CHECKPOINT_NAME
from rivven.log.erasure import record_list
from rivven.log.erasure.batch import Sighting
from rivven.log.erasure.leftovers import remove_leftovers
from rivven.log.erasure.segments import NotYet, Search, SegmentEraser, Throttle
from rivven.log.partition_log import PartitionLog
from rivven.log.store import LoadedLog
from rivven.types import PartitionById

PASS_SECONDS = 1.0
PASS_SECONDS_LONGEST = 600.0
"""The pause after a forced compaction that changed nothing doubles up to this, as each pass reads the whole
log.
"""


WAS_COMPACTED = (
    "the topic was compacted formerly, so other copies may hold values that no search can see;"
    " make it compacted again, and search again"
)


class OrderedRange(NamedTuple):
    """The records that one erasure order lists in one partition. `key` is the order's key."""

    key: str
    topic: ErasedTopic
    range: ErasedRange
    status: ErasureStatus

    @property
    def can_be_certified(self) -> bool:
        """Whether the order may still get a certificate. If not, the node only removes what it can."""
        return self.status.open and not self.status.failure

    @property
    def end(self) -> int:
        """The offset up to which the partition was searched, also by the later check of compacted keys."""
        return max(self.range.end, self.range.checked_end)


class Tools(NamedTuple):
    """What the work on all replicas of a node shares. `claims` is shared with compaction too."""

    segments: SegmentEraser
    compactor: Compactor
    claims: set[PartitionById]
    throttle: Throttle
    clock: Clock


class _ForcedPass(NamedTuple):
    """The last compaction pass that an erasure has forced."""

    state: object
    """What the forced compaction pass was meant to change. If this value is the same afterwards, the pass has
    achieved nothing.
    """
    retry_at: float
    pause_seconds: float


def packed_offset_lists(parts: Sequence[OrderedRange]) -> tuple[bytes, ...]:
    """Returns the packed lists (`log.erasure.record_list`) of all records and tombstones that these erasure
    orders name in a partition.
    """
    return tuple(each for part in parts for each in (part.range.records, part.range.tombstones) if each)


def was_compacted(partition: Partition) -> bool:
    """Whether the topic was compacted formerly, and has other copies (replicas, the bucket).

    Those may still hold older values that this replica has compacted away, so that no search can have found
    them.
    """
    log = partition.log
    if log.config.compacted or not (log.context.replicated or partition.remote):
        return False
    return log.tombstones_end > 0 or log.context.files.exists(f"{log.path}/{CHECKPOINT_NAME}")


class ReplicaErasure:
    """Erases the records of some erasure orders from one replica, on the event loop. It remembers which
    segments it has read.
    """

    def __init__(self, partition: Partition, parts: Sequence[OrderedRange], tools: Tools) -> None:
        self.partition = partition
        self._parts = parts
        self.compacted = any(part.topic.compacted for part in parts)
        self._tools = tools
        self.mismatched: set[int] = set()
        """The listed offsets at which another record was found than the order names."""
        self._search = Search(0, packed_offset_lists(parts), mismatched=self.mismatched)
        self.done_bytes = 0
        self._read: LoadedLog | None = None
        """The open log that the erasure has last searched. A truncation, or copying the replica anew,
        replaces that log object.
        """
        self._clean = False
        self._tombstone: Sighting | None = None
        """The first of the erasure's tombstones that was found in the log. The log is not read again until
        that tombstone expires.
        """
        self._last_pass = _ForcedPass(state=None, retry_at=0.0, pause_seconds=0.0)

    def update_orders(self, parts: Sequence[OrderedRange]) -> bool:
        """Adopts the current state of the erasure orders for this partition (`parts`), and returns True.

        Returns False if an order is new or has grown. The caller must then start over, because the segments
        that were read were not searched for that order's records.
        """
        known = {part.key: part.range for part in self._parts}
        if any(known.get(part.key) != part.range for part in parts):
            return False
        self._parts = parts
        self._search.lists = packed_offset_lists(parts)
        return True

    @property
    def is_clean(self) -> bool:
        """Whether `erase` has succeeded, and the log was not truncated or replaced since."""
        log = self.partition.log
        return self._clean and log.loaded is self._read and log.online and not log.truncating

    def left_bytes(self) -> int:
        """The size of the segments that must still be read, for the order's progress."""
        log = self.partition.log
        if self.is_clean or not self.partition.online or log.truncating:
            return 0
        return sum(segment.written_position for segment in self._search.unread(log))

    def failure_of(self, part: OrderedRange) -> str:
        """Why the order can never be certified, or "". Call it after `erase`."""
        partition = self.partition
        # A former leader's uncommitted records lie at the offsets of others until it has truncated them.
        # So mismatched records count only once the replica is clean.
        if self.is_clean and self.mismatched:
            ours = self.mismatched.intersection(record_list.offsets(b"".join(packed_offset_lists([part]))))
            if ours:
                return (
                    f"offset {min(ours)} holds another record than at the search, which stays; search again"
                )
        if not part.topic.compacted and was_compacted(partition):
            return WAS_COMPACTED
        if partition.leads and partition.online and partition.log_end_offset < part.end:
            return "the log is shorter than at the search; search again"
        return ""

    async def erase(self, has_time: Callable[[], bool]) -> bool:
        """Erases while `has_time` allows. Returns whether the replica is clean.

        Raises NotYet if it must wait for something, and other RivvenErrors and OSError for failures.
        """
        if self.is_clean:
            return True
        partition = self.partition
        claims = self._tools.claims
        await partition.log.wait_to_open()
        log = partition.log
        if not partition.online:
            raise NotYet("the replica is offline")
        if log.key in claims:
            raise NotYet("the replica is being compacted or re-encrypted")
        if (loaded := log.usable()) is not self._read:
            self._read = loaded
            self._clean = False
            self.mismatched.clear()
            self._search.clean.clear()
        # Judge this before reading: a replica that is behind may copy a record that is sought meanwhile.
        behind = next(
            filter(
                None, (self._missing_offsets_reason(part) for part in self._parts if part.can_be_certified)
            ),
            "",
        )
        # An order must never move the log start, so the floor stays below this replica's own.
        floor = min(max(part.range.start for part in self._parts), partition.log_start_offset)
        if floor > self._search.floor:
            self._search.clean.clear()
        self._search.floor = floor
        claims.add(log.key)
        try:
            if self.compacted:
                finished = await self._compact(log, has_time)
            else:
                finished = await self._rewrite_segments(log, has_time)
            if not finished:
                return False
            await remove_leftovers(log)
        finally:
            claims.discard(log.key)
        if behind:
            raise NotYet(behind)
        if partition.log is not log or log.usable() is not loaded:
            raise NotYet("the replica was truncated while the erasure was working on it")
        self._clean = True
        return True

    def _missing_offsets_reason(self, part: OrderedRange) -> str:
        """Returns why this replica cannot vouch for all offsets that an erasure order covers in the
        partition, or "" if it can.
        """
        partition = self.partition
        log = partition.log
        if log.stable_end(log.committed_end) < part.end:
            return "the replica has not committed all that was searched, or a transaction is open there"
        if partition.log_start_offset < part.range.start:
            return (
                "the log begins earlier than at the search; if that lasts, abandon the order and search again"
            )
        if log.context.replicated or partition.remote:
            for lost in log.usable().notes.lost_ranges:
                if lost.first_offset < part.end and lost.next_offset > partition.log_start_offset:
                    return (
                        f"a repair gave up the offsets {lost.first_offset} to {lost.next_offset - 1}, so they"
                        " were not searched, and other copies may have them; trim the topic past them"
                    )
        return ""

    async def _rewrite_segments(self, log: PartitionLog, has_time: Callable[[], bool]) -> bool:
        """Rewrites the segments that have records to erase. Returns False if the tenant's time in this round
        is used up first.
        """
        has_other_copies = log.context.replicated or self.partition.remote
        for segment in list(self._search.unread(log)):
            if not self._may_remove_by_offset(log):
                break
            if not has_time():
                return False
            size = segment.written_position
            if has_other_copies and segment.holes and segment.base_offset >= log.log_start_offset:
                # A rewrite would drop the note of the lost range, which `_missing_offsets_reason` must keep
                # seeing.
                if await self._tools.segments.find(log, segment, self._search):
                    raise NotYet(
                        "a segment cannot be rewritten for the erasure,"
                        " because a repair marked some of its offsets as lost; trim the topic past them"
                    )
            else:
                await self._tools.segments.erase(log, segment, self._search)
            self.done_bytes += size
        return True

    def _may_remove_by_offset(self, log: PartitionLog) -> bool:
        """Whether listed records may be removed although the topic's policy can have changed.

        If the topic has become compacted, removing a key's newest value would revive an older one. An order
        that could be certified then waits, and a failing one stops. Only complete orders go on, because the
        other replicas have removed their records already.
        """
        if not log.config.compacted:
            return True
        if any(part.can_be_certified for part in self._parts):
            raise NotYet("the topic has become compacted since the search for the records")
        return not any(part.status.open for part in self._parts)

    # -- compacted topics ------------------------------------------------------------------------------------

    async def _compact(self, log: PartitionLog, has_time: Callable[[], bool]) -> bool:
        """Erases from a compacted topic: compacts the log past the erasure's tombstones, and again when they
        expire. Returns False if the tenant's time in this round is used up first.

        Only compaction knows which older values of a key this replica holds. So nothing is removed by offset,
        except what lies below the log start.
        """
        tools = self._tools
        end = min(max(part.end for part in self._parts), log.log_end_offset)
        if self._tombstone is not None and log.config.compacted:
            self._check_expired(log, self._tombstone)
        while has_time():
            # A match that has fallen below the start since the search gets no tombstone.
            hidden = Search(self.partition.log_start_offset, ())
            for segment in list(hidden.unread(log)):
                await tools.segments.erase(log, segment, hidden)
            reached = max(hidden.floor, await tools.compactor.compacted_end(log))
            # A copy of a log that was compacted to its end cannot be compacted again.
            exhausted = log.tombstones_end >= max(1, log.high_watermark())
            past_tombstones = reached >= end or not log.size_bytes or exhausted
            found = None
            if past_tombstones:
                found = await self._first_unerased_record(log)
                if found is None:
                    return True
            if not log.config.compacted:
                if not any(part.can_be_certified for part in self._parts):
                    return True
                raise NotYet("the topic is no longer compacted, so its tombstones erase nothing")
            self._tombstone = found if found is not None and found.tombstone else None
            if found is not None:
                self._check_expired(log, found)
            await self._force_compaction(log, end, (reached, found), again=past_tombstones)
        return False

    async def _first_unerased_record(self, log: PartitionLog) -> Sighting | None:
        """Returns the first record or tombstone that an erasure order lists and that is still in the log, or
        None.
        """
        for segment in list(self._search.unread(log)):
            if found := await self._tools.segments.find(log, segment, self._search):
                return found
        return None

    def _check_expired(self, log: PartitionLog, found: Sighting) -> None:
        """Checks the listed record that is still in the log after compaction. Raises NotYet unless it is a
        tombstone which has expired, so that another compaction pass can drop it.
        """
        if not found.tombstone:
            raise NotYet(f"offset {found.offset} is still its key's newest value; write the tombstones again")
        expiry_ms = self._tools.clock.expiry_ms()
        # A horizon further ahead than the topic's retention allows is not waited for.
        if expiry_ms < found.horizon_ms <= expiry_ms + log.config.delete_retention_ms + SKEW_MS:
            raise NotYet(
                f"the values are gone, and the tombstones stay until {timestamp(found.horizon_ms)}"
                " (delete.retention.ms)"
            )

    async def _force_compaction(self, log: PartitionLog, end: int, state: object, *, again: bool) -> None:
        """Runs a compaction pass over the log up to `end`. With `again`, it runs even without new records.

        Raises NotYet during the pause that follows a pass which has left `state` unchanged.
        """
        tools = self._tools
        began = tools.clock.monotonic()
        last = self._last_pass
        unchanged = state == last.state
        if unchanged and began < last.retry_at:
            if log.tombstones_end >= log.high_watermark():  # It must rise with each drop, and cannot.
                raise NotYet(
                    "compaction cannot remove the remaining tombstones until the partition gets one more"
                    " record"
                )
            raise NotYet(
                "compaction waits for min.compaction.lag.ms, an open transaction, an upload or disk space"
            )
        await log.close_segments(end)
        size = log.size_bytes
        pause = PASS_SECONDS
        if log.context.accepting and await tools.compactor.force(log, again=again):
            self.done_bytes += size
            await tools.throttle.spend(size, began)
            if unchanged:
                pause = min(2 * last.pause_seconds, PASS_SECONDS_LONGEST)
        self._last_pass = _ForcedPass(state, tools.clock.monotonic() + pause, pause)
