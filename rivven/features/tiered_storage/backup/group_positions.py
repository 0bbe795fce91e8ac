"""Moves the groups of one partition of `__consumer_offsets` back to where they skip no record. Pure.

`position_history` says which positions are late. Consumer groups, streams groups, transforms and the offsets
that a bridge has copied are *offsets*. Share groups, queues and their redrives have *delivery states*.

| the position in the backup                    | after the restore                                        |
|-----------------------------------------------|----------------------------------------------------------|
| is late                                       | the last early one, or a lower one to which it was reset |
| is late, and no early one is known            | the start of the log, because a reset could skip records |
| was deleted late                              | the last early one                                       |
| lies beyond the restored end of its partition | that end, because those offsets are used again           |
| belongs to a topic that is not restored       | none                                                     |

Positions are matched by topic id, because an offset's key changes when its topic is deleted or renamed.
Members are left as they are: they are gone anyway, and expire.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple
from uuid import UUID

from msgspec.structs import replace

from rivven.features.tiered_storage.backup.position_history import PositionHistory
from rivven.groups import stored_records
from rivven.groups.events import CommittedOffset, DurableEvent, OffsetStored, ShareStored
from rivven.groups.share.delivery import Window, undo_delivery
from rivven.groups.share.waiting_jobs import OpenRecords, WaitingJobs, jobs_of, page_of
from rivven.machine.state_machine import JournalRecord
from rivven.records.record import Record
from rivven.shards.memory_pools import read_headers, stored_record_headers, with_principal


class RestoredPartition(NamedTuple):
    topic: str
    topic_id: UUID
    start: int
    end: int


FindPartition = Callable[[str | UUID, int], RestoredPartition | None]
"""Finds a partition by its topic's id, or by the name in an old offset. None if it is not restored."""


class GroupPartition(NamedTuple):
    """Names one position: that of a group in a partition."""

    group_id: str
    topic_id: UUID
    partition: int


class FirstOffset(NamedTuple):
    """Where a transform with `start` set to latest begins in a partition, if its group has no offset."""

    deployed: int
    """The offset at which its runner would begin."""
    earliest: int
    """The lowest offset at which this deployment or an earlier one may have begun."""


class GroupMove(NamedTuple):
    """A position that a restore moves back. The offsets are those of the first unfinished record."""

    group_id: str
    topic: str
    partition: int
    from_offset: int | None
    """None if the position had been deleted."""
    to_offset: int
    to_start: bool = False
    """Whether no early position is known, so that the group begins anew."""
    deleted_offsets: int = 0
    """How many offsets the group should repeat, but cannot, because their records are deleted."""


class _DeliveryState(NamedTuple):
    """A share group's progress in one partition. `pages` has its waiting jobs, by page number."""

    window: Window | None
    pages: dict[int, bytes]
    principal: str = ""


_NO_STATE = _DeliveryState(None, {})
_Events = Mapping[bytes, DurableEvent | None]


class GroupPositions:
    """Plans the corrections of one shard. Give its batches to `history`, and then call `correct`, which
    raises ValueError for a record that does not parse.

    `first_offsets` has the offsets at which the shard's transforms were told to begin.
    """

    def __init__(
        self,
        cutoff_ms: int,
        find_partition: FindPartition,
        first_offsets: Mapping[GroupPartition, FirstOffset],
    ) -> None:
        self._find_partition = find_partition
        self._first_offsets = first_offsets
        self._lowest: dict[GroupPartition, int] = {}
        """The lowest late offset, or end of a late window. If it is below the early one, it was a reset."""
        self.history = PositionHistory(cutoff_ms, self._note_lowest, self._forget_lowest)
        self.corrections: dict[bytes, Record] = {}
        """By key: the record to append to the shard."""
        self.moves: list[GroupMove] = []

    def correct(self, now_ms: int) -> None:
        self.history.finish()
        early = {key: _decode(record) for key, record in self.history.early.items()}
        last = early | {key: _decode(record) for key, record in self.history.late.items()}
        positions = self._correct_offsets(early, last)
        self._commit_first_offsets(positions, now_ms)
        self._correct_delivery_states(early, last)

    def _note_lowest(self, record: Record) -> None:
        if found := self._read_position(record):
            position, offset = found
            self._lowest[position] = min(offset, self._lowest.get(position, offset))

    def _forget_lowest(self, record: Record) -> None:
        if found := self._read_position(record):
            self._lowest.pop(found[0], None)

    def _read_position(self, record: Record) -> tuple[GroupPartition, int] | None:
        """Returns a record's position with its offset, or the end of its window. None for other records."""
        match event := _decode(record):
            case OffsetStored(group_id, _, index, CommittedOffset(offset)) if offset >= 0:
                if (partition := self._partition_of(event)) is not None:
                    return GroupPartition(group_id, partition.topic_id, index), offset
            case ShareStored(group_id, (UUID() as topic_id, int(index)), Window(end)):
                return GroupPartition(group_id, topic_id, index), end
        return None

    def _store(self, event: OffsetStored | ShareStored) -> None:
        stored = stored_records.encode(event)
        assert stored.key is not None
        self.corrections[stored.key] = Record(0, 0, stored.key, stored.value, stored_record_headers(stored))

    # -- offsets ---------------------------------------------------------------------------------------------

    def _partition_of(self, event: OffsetStored) -> RestoredPartition | None:
        return self._find_partition(event.committed.topic_id or event.topic, event.partition)

    def _correct_offsets(self, early: _Events, last: _Events) -> set[GroupPartition]:
        """Returns the positions that have an offset afterwards."""
        earlier: dict[GroupPartition, tuple[CommittedOffset, RestoredPartition]] = {}
        for event in early.values():
            if not isinstance(event, OffsetStored) or event.committed.offset < 0:
                continue
            if (partition := self._partition_of(event)) is not None:
                position = GroupPartition(event.group_id, partition.topic_id, event.partition)
                earlier[position] = event.committed, partition
        positions = set()
        for key, event in last.items():
            if not isinstance(event, OffsetStored):
                continue
            if (partition := self._partition_of(event)) is None:
                record = self.history.last_record(key)
                assert record is not None
                self.corrections[key] = record._replace(value=None)
                continue
            position = GroupPartition(event.group_id, partition.topic_id, event.partition)
            positions.add(position)
            before = earlier[position][0] if position in earlier else None
            self._move_offset(position, partition, before, event)
        for position in earlier.keys() - positions:
            before, partition = earlier[position]
            self._revive_offset(position, partition, before)
        return positions | earlier.keys()

    def _move_offset(
        self,
        position: GroupPartition,
        partition: RestoredPartition,
        before: CommittedOffset | None,
        event: OffsetStored,
    ) -> None:
        last = event.committed
        if before is not None:
            wanted = before.offset
        elif position in self._first_offsets:
            wanted = max(partition.start, self._first_offsets[position].earliest)
        else:
            wanted = partition.start
        wanted = min(wanted, self._lowest.get(position, wanted), last.offset)
        # An offset below the log's start would make the consumer reset, perhaps to the end.
        available = max(wanted, min(partition.start, last.offset))
        offset = min(available, partition.end)
        if offset != last.offset:
            # The time of the last commit stays, or an old offset could expire at once.
            if before is not None and offset == before.offset:
                moved = replace(
                    last, offset=offset, leader_epoch=before.leader_epoch, metadata=before.metadata
                )
            else:
                # A client's metadata is about its offset. A mere cap keeps it, because the work is done.
                metadata = last.metadata if wanted == last.offset else ""
                moved = replace(last, offset=offset, leader_epoch=-1, metadata=metadata)
            self._store(replace(event, committed=moved))
        if offset != last.offset or available != wanted:
            move = GroupMove(event.group_id, partition.topic, event.partition, last.offset, offset)
            to_start = before is None and offset == partition.start
            self.moves.append(move._replace(to_start=to_start, deleted_offsets=available - wanted))

    def _revive_offset(
        self, position: GroupPartition, partition: RestoredPartition, before: CommittedOffset
    ) -> None:
        group_id, topic_id, index = position
        wanted = min(before.offset, self._lowest.get(position, before.offset))
        offset = min(max(wanted, partition.start), partition.end)
        if offset != before.offset:
            before = replace(before, offset=offset, leader_epoch=-1, metadata="")
        self._store(OffsetStored(group_id, partition.topic, index, replace(before, topic_id=topic_id)))
        self.moves.append(GroupMove(group_id, partition.topic, index, None, offset))

    def _commit_first_offsets(self, committed: set[GroupPartition], now_ms: int) -> None:
        """Gives offsets to each transform that has none, and would otherwise begin too far ahead.

        It commits all of them, because a runner uses the deployment's only if the group has no offset at all.
        """
        begun = {(position.group_id, position.topic_id) for position in committed}
        starts: dict[tuple[str, UUID], list[GroupMove]] = {}
        for (group_id, topic_id, index), first in self._first_offsets.items():
            if (group_id, topic_id) not in begun and (partition := self._find_partition(topic_id, index)):
                offset = min(max(first.earliest, partition.start), first.deployed, partition.end)
                move = GroupMove(group_id, partition.topic, index, first.deployed, offset)
                starts.setdefault((group_id, topic_id), []).append(move)
        for (group_id, topic_id), partitions in starts.items():
            if moves := [move for move in partitions if move.to_offset != move.from_offset]:
                self.moves += moves
                for each in partitions:
                    start = CommittedOffset(each.to_offset, -1, "", now_ms, topic_id=topic_id)
                    self._store(OffsetStored(group_id, each.topic, each.partition, start))

    # -- share groups ----------------------------------------------------------------------------------------

    def _correct_delivery_states(self, early: _Events, last: _Events) -> None:
        before, after = _delivery_states(early), _delivery_states(last)
        revived = set()
        for position in before.keys() | after.keys():
            old, new = before.get(position, _NO_STATE), after.get(position, _NO_STATE)
            partition = self._find_partition(position.topic_id, position.partition)
            if partition is None:
                self._store_delivery_state(position, new, _cap_delivery_state(new, 0))
                continue
            to_start = _lacks_early_state(old, new)
            if to_start and new.window is not None:
                window = Window(min(partition.start, new.window.start), new.window.leader_epoch)
                wanted = _DeliveryState(window, {}, new.principal)
            elif old == new and position not in self._lowest:
                wanted = new
            else:
                wanted = _resume_delivery_state(old, self._lowest.get(position))
            wanted = _cap_delivery_state(wanted, partition.end)
            self._store_delivery_state(position, new, wanted)
            if move := _describe_share_move(position, partition, new, wanted):
                self.moves.append(move._replace(to_start=to_start))
            if new.window is None and wanted.window is not None:
                revived.add(position.group_id)
        # A share group exists only with its epoch, which a late deletion has removed too.
        for group_id in revived:
            key = stored_records.encode(ShareStored(group_id, None, None)).key or b""
            if (
                key in self.history.early
                and key in self.history.late
                and self.history.late[key].value is None
            ):
                self.corrections[key] = self.history.early[key]

    def _store_delivery_state(
        self, position: GroupPartition, stored: _DeliveryState, wanted: _DeliveryState
    ) -> None:
        group_id, topic_id, index = position
        if wanted.window != stored.window:
            self._store(ShareStored(group_id, (topic_id, index), wanted.window, wanted.principal))
        for number in sorted(stored.pages.keys() | wanted.pages.keys()):
            if (page := wanted.pages.get(number)) != stored.pages.get(number):
                self._store(ShareStored(group_id, (topic_id, index, number), page, wanted.principal))


def _decode(record: Record) -> DurableEvent | None:
    return stored_records.decode(
        with_principal(JournalRecord(record.key, record.value), *read_headers(record))
    )


def _delivery_states(events: _Events) -> dict[GroupPartition, _DeliveryState]:
    states: dict[GroupPartition, _DeliveryState] = {}
    for event in events.values():
        match event:
            case ShareStored(group_id, (UUID() as topic_id, int(index)), Window() as window, principal):
                position = GroupPartition(group_id, topic_id, index)
                pages = states[position].pages if position in states else {}
                states[position] = _DeliveryState(window, pages, principal)
            case ShareStored(group_id, (UUID() as topic_id, int(index), int(number)), bytes(page)):
                position = GroupPartition(group_id, topic_id, index)
                states.setdefault(position, _DeliveryState(None, {})).pages[number] = page
    return states


def _lacks_early_state(old: _DeliveryState, new: _DeliveryState) -> bool:
    """Whether a delivery state as of the cutoff is unknown, because it is new or was compacted.

    A new page comes with a change of its window. So a page that appears beside an unchanged window may have
    had an early value, whose jobs are unknown.
    """
    return old.window is None or (old.window == new.window and not new.pages.keys() <= old.pages.keys())


def _resume_delivery_state(old: _DeliveryState, lowest_end: int | None) -> _DeliveryState:
    """Returns the early state without its locks, or the start to which the group was reset after it."""
    if (window := old.window) is None:
        return old
    if lowest_end is not None and lowest_end < window.end:
        start = min(lowest_end, _open_records(window, old.pages).start)
        return _DeliveryState(Window(start, window.leader_epoch), {}, old.principal)
    # The outcome of these deliveries is lost, which must not cost a job its last attempt.
    runs = tuple(undo_delivery(run) if run.holder else run for run in window.runs)
    return old._replace(window=window._replace(runs=runs))


def _cap_delivery_state(state: _DeliveryState, end: int) -> _DeliveryState:
    """Returns a delivery state without what it says about the offsets from `end` on."""
    if (window := state.window) is not None and window.end > end:
        runs = tuple(run._replace(end=min(run.end, end)) for run in window.runs if run.first < end)
        window = Window(end, -1, runs)
    return _DeliveryState(window, dict(_pages_below(state.pages, end)), state.principal)


def _pages_below(pages: Mapping[int, bytes], end: int) -> Iterator[tuple[int, bytes]]:
    for number, page in pages.items():
        if kept := page_of(job for job in jobs_of(page) if job.offset < end):
            yield number, kept


def _open_records(window: Window, pages: Mapping[int, bytes]) -> OpenRecords:
    waiting = WaitingJobs()
    for number, page in pages.items():
        waiting.put(number, page)
    return OpenRecords(window, waiting if pages else None)


def _describe_share_move(
    position: GroupPartition, partition: RestoredPartition, stored: _DeliveryState, wanted: _DeliveryState
) -> GroupMove | None:
    """Returns None if the same records are unfinished in both states."""
    if wanted.window is None or wanted == stored:
        return None
    after = _open_records(wanted.window, wanted.pages)
    move = GroupMove(position.group_id, partition.topic, position.partition, None, after.start)
    if stored.window is None:
        return move
    before = _open_records(stored.window, stored.pages)
    end = max(stored.window.end, wanted.window.end)
    if (before.start, before.lag(0, end)) == (after.start, after.lag(0, end)):
        return None
    deleted = max(0, min(before.start, partition.start) - after.start)
    return move._replace(from_offset=before.start, deleted_offsets=deleted)
