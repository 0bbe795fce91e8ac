"""Searches a partition's segments for what is damaged or missing. `rivven log verify` reports the result, and
`rivven log repair` declares it lost. It only reads, and the calls block.

A *loss* is a damaged range of a file, a range of offsets that no file has, or a segment that does not belong
to the log. Damage beyond the durable end is no loss, because those records were never acknowledged, and
recovery truncates them. `partition_notes` says how a loss is recorded once a repair has accepted it.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import pairwise
from typing import NamedTuple
from uuid import UUID

from rivven.log import framed_file, partition_notes
from rivven.log.batch_order import BatchFault, EpochCheck, last_segment_limit, offset_fault
from rivven.log.byte_source import FileSource
from rivven.log.checkpoint import (
    CHECKPOINT_MAGIC,
    CHECKPOINT_NAME,
    CHECKPOINT_VERSION,
    CLEAN_FLAG,
    ENDS_NAME,
    UNKNOWN_END,
    CheckpointEntry,
    Noted,
    load_table,
    read_ends,
)
from rivven.log.encryption.sealing import SEGMENT_HEADER_BYTES
from rivven.log.encryption_header import header_in
from rivven.log.epoch_file import read_epochs, rebuild_epochs
from rivven.log.files import File, FileCache, Files
from rivven.log.partition_files import NEVER_SAVED, UNKNOWN, split_at_start
from rivven.log.partition_notes import NO_SEGMENT, LostRange, PartitionNotes
from rivven.log.replaced_segments import find_replaced
from rivven.log.segment import segment_bases, segment_path
from rivven.log.segment_scan import BatchDamaged, Hole, next_intact_batch, scan, scan_headers
from rivven.records.batch import BatchHeader
from rivven.types import PartitionById

OPEN_FILES = 4
"""The files that a search keeps open. It reads one segment at a time."""

Visitor = Callable[[int, int, BatchHeader, memoryview, bool], None]
"""Sees each batch whose checksum is right: its segment's base offset, its position, its header, its stored
bytes, and whether those are encrypted.
"""


class Loss(NamedTuple):
    """A damaged or missing part of a log. `part` has the bytes and offsets that a repair would lose."""

    path: str
    reason: str
    part: LostRange
    set_aside: bool = False
    """Whether the file is no part of the log, so that it must be taken out, which loses no offset."""


class TornTail(NamedTuple):
    """The position from which recovery truncates a log, because the rest is damaged and not known to be
    synced.
    """

    path: str
    position: int | None
    reason: str


class LossReport(NamedTuple):
    """The result of searching one partition."""

    losses: list[Loss]
    end: int
    """The offset at which the log ends once the losses are accepted."""
    torn_tail: TornTail | None


class Known(NamedTuple):
    """A partition's checkpoint entry and durable end offset, which are stored outside its directory."""

    saved: CheckpointEntry
    durable_end: int | None
    """The offset below which the partition was synced, or None if that is unknown. Every whole batch then
    counts as synced.
    """
    clean: bool = False
    """Whether the last shutdown was clean, so that a start trusts the checkpoint entry."""


def read_saved_offsets(files: Files, root: str, partitions: Iterable[str]) -> dict[str, Known]:
    """Read each partition's checkpoint and durable end. Raises FramedFileDamaged, FormatTooNew, OSError."""
    keys = {partition: key_of(partition) for partition in partitions}
    path = f"{root}/{CHECKPOINT_NAME}"
    found = framed_file.read(files, path, CHECKPOINT_MAGIC, CHECKPOINT_VERSION)
    table = None if found is None else load_table(path, found[1], found[0])
    ends = read_ends(files, f"{root}/{ENDS_NAME}")
    was_clean = found is not None and bool(found[0] & CLEAN_FLAG)
    known = {}
    for partition, key in keys.items():
        entry = UNKNOWN if table is None else table.get(key) or NEVER_SAVED
        if table is not None and table.replicated:
            entry = entry._replace(high_watermark=max(0, entry.high_watermark))
        noted = Noted(UNKNOWN_END, 0) if ends is None else ends.get(key)
        end = 0 if noted is None else noted.durable_end
        clean = was_clean and table is not None and table.get(key) is not None
        known[partition] = Known(entry, None if end == UNKNOWN_END else max(entry.recovery_point, end), clean)
    return known


def key_of(partition: str) -> PartitionById:
    """The partition's key, taken from the name of its directory."""
    topic_id, _, number = partition.rpartition("-")
    return UUID(topic_id), int(number)


def find_losses(
    files: Files,
    directory: str,
    notes: PartitionNotes,
    known: Known,
    *,
    visit: Visitor | None = None,
    only: int | None = None,
) -> LossReport:
    """Finds all damage that keeps the broker from opening or reading the partition, or with `only`, that of
    the segment with this base offset. Raises FormatTooNew and OSError.
    """
    names = files.list(directory)
    search = _LossSearch(files, directory, notes, known, visit)
    replaced = find_replaced(files, FileCache(files, OPEN_FILES), directory, names, notes)
    for base, reason in replaced.items():
        if only in (None, base):
            search.set_aside(base, reason)
    bases = [base for base in segment_bases(names) if base not in replaced]
    following = dict(pairwise(bases))
    if only is None:
        _, bases = split_at_start(bases, search.log_start)
        if all(search.segment(base, following.get(base)) for base in bases):
            search.record_missing_offsets(known.durable_end or 0, directory)
    elif only not in replaced:
        search.expected = only
        search.segment(only, following.get(only))
    losses = search.losses
    foreign = {*replaced, *(loss.part.segment for loss in losses if loss.set_aside)}
    notes = with_losses(notes, losses)
    staying = [base for base in bases if base not in foreign]
    for base, position, reason in epoch_faults(files, directory, staying, notes, known.saved):
        with suppress(BatchDamaged):  # Recovery truncates this batch and all that the search did not reach.
            loss = batch_loss(files, directory, base, position)
            if only in (None, base) and base <= loss.part.first_offset < search.expected:
                losses.append(loss._replace(reason=reason))
    return LossReport(losses, notes.skip_lost(max(search.expected, search.log_start)), search.torn_tail)


def with_losses(notes: PartitionNotes, losses: Iterable[Loss]) -> PartitionNotes:
    """Returns the notes in which these losses are accepted."""
    parts = (loss.part for loss in losses if not loss.set_aside)
    return dataclasses.replace(notes, lost_ranges=(*notes.lost_ranges, *parts))


def epoch_faults(
    files: Files, directory: str, bases: list[int], notes: PartitionNotes, saved: CheckpointEntry
) -> Iterator[BatchFault]:
    """The batches of these segments whose leader epoch is damaged. Raises FormatTooNew and OSError."""
    names = sorted(files.list(directory))

    def batches() -> Iterator[tuple[int, int, BatchHeader, bool]]:
        for base in bases:
            path = segment_path(directory, base)
            file = files.open(path, "read")
            with suppress(BatchDamaged):  # The callers find other damage themselves.
                sealed = header_in(file.read(SEGMENT_HEADER_BYTES, 0), path) is not None
                start = SEGMENT_HEADER_BYTES if sealed else 0
                holes = notes.holes_in(base, file)
                for at, header in scan_headers(
                    FileSource(file), start, file.size(), sealed=sealed, holes=holes
                ):
                    yield base, at, header, sealed

    epochs = read_epochs(files, directory)
    # The checksum of an encrypted batch covers its epoch, so `EpochCheck` blames no such batch.
    if all(_is_sealed(files, segment_path(directory, base)) for base in bases):
        return
    epochs = epochs or rebuild_epochs((header for _, _, header, _ in batches()), saved, names)
    check = EpochCheck(epochs, max(notes.log_start_offset, saved.log_start_offset))
    replicated = saved.high_watermark >= 0
    for base, position, header, sealed in batches():
        # Above the recovery point of a replicated log, the epoch file may not have the epochs yet.
        if replicated and header.last_offset >= saved.recovery_point:
            continue
        if fault := check.check_next(base, position, header, sealed=sealed):
            yield fault
    if check.pending_fault is not None:
        yield check.pending_fault


def _is_sealed(files: Files, path: str) -> bool:
    """Whether a segment has an intact header of encryption."""
    try:
        return header_in(files.open(path, "read").read(SEGMENT_HEADER_BYTES, 0), path) is not None
    except BatchDamaged:
        return False


def segment_loss(files: Files, directory: str, base: int, durable_end: int | None) -> Loss:
    """Describes the bytes and offsets that are lost if a whole segment is discarded. Raises OSError."""
    path = segment_path(directory, base)
    file = files.open(path, "read")
    later = [offset for offset in segment_bases(files.list(directory)) if offset > base]
    end = later[0] if later else max(durable_end or 0, _readable_end_offset(file, path, base))
    return Loss(path, "the whole segment", _lost_range(file, base, 0, file.size(), base, end))


def batch_loss(files: Files, directory: str, base: int, position: int) -> Loss:
    """Describes the bytes and offsets that are lost if one batch is discarded, for example one with
    unreadable records. Raises BatchDamaged if no batch begins there, and OSError.
    """
    path = segment_path(directory, base)
    file = files.open(path, "read")
    sealed = header_in(file.read(SEGMENT_HEADER_BYTES, 0), path) is not None
    for at, header, stored in scan(FileSource(file), position, file.size(), sealed=sealed):
        part = _lost_range(file, base, at, at + len(stored), header.base_offset, header.last_offset + 1)
        return Loss(path, "one batch", part)
    raise BatchDamaged(position, "no batch begins at this position, because the segment ends before it")


class _Gap(NamedTuple):
    """A gap in the offsets before the batch that a repair has just scanned. Gaps are permitted there, but
    this one may also come from a damaged base offset, which only the next batch can show.
    """

    position: int
    """The position of the batch after the gap."""
    first_offset: int
    """The first offset that is missing."""
    earliest_next: int
    """The offset at which the next batch could begin if there were no gap."""


class _LossSearch:
    """Searches a partition's segments for losses. Call `segment` for each, in the order of offsets."""

    def __init__(
        self, files: Files, directory: str, notes: PartitionNotes, known: Known, visit: Visitor | None
    ) -> None:
        self._files = files
        self._directory = directory
        self._notes = notes
        self._durable_end = known.durable_end
        self._last_limit = last_segment_limit(known.durable_end, known.saved.log_start_offset)
        self._visit = visit
        self.log_start = max(notes.log_start_offset, known.saved.log_start_offset)
        self.expected = notes.skip_lost(self.log_start)
        """The offset at which the next batch should begin."""
        self._before = NO_SEGMENT
        """The base offset of the last segment that was searched."""
        self._batches_end = 0
        """The offset after the last sound batch."""
        self.losses: list[Loss] = []
        self.torn_tail: TornTail | None = None

    def segment(self, base: int, following: int | None) -> bool:
        """Searches one segment for lost records. Returns False if the rest of the log was never acknowledged,
        so that recovery truncates it.
        """
        path = segment_path(self._directory, base)
        file = self._files.open(path, "read")
        size = file.size()
        holes = self._notes.holes_in(base, file)
        if base < self._batches_end:
            # An empty file was created for an append that failed, and recovery removes it.
            if size:
                self.set_aside(base, "repeats offsets of the one before")
            return True
        # An earlier repair has declared the whole file lost.
        if (0, size) in holes:
            ends = [part.next_offset for part in self._notes.lost_ranges if part.segment == base]
            self.expected = max(self.expected, *ends)
            return True
        if base > self.expected and not self._notes.allows_gap_between(self._before, self.expected, base):
            reason = f"begins at offset {base}, where {self.expected} is next"
            if self._recovery_truncates(TornTail(path, None, reason), data_follows=True):
                return False
            self.record_missing_offsets(base, path)
        self._before = self.expected = base
        end = max(self._durable_end or 0, base) if following is None else following
        try:
            sealed = header_in(file.read(SEGMENT_HEADER_BYTES, 0), path) is not None
        except BatchDamaged as damage:
            if self._recovery_truncates(TornTail(path, 0, damage.reason), data_follows=following is not None):
                return False
            self._record_loss(path, damage.reason, _lost_range(file, base, 0, size, base, end))
            self.expected = end
            return True
        return self._batches(file, base, following, end, holes, sealed=sealed)

    def _batches(
        self, file: File, base: int, following: int | None, end: int, holes: tuple[Hole, ...], *, sealed: bool
    ) -> bool:
        """Searches the batches of a segment that should reach the offset `end`. Returns False if the rest of
        the log was never acknowledged.
        """
        path, size = segment_path(self._directory, base), file.size()
        position = SEGMENT_HEADER_BYTES if sealed else 0
        bound = following or self._last_limit
        # Each iteration scans up to the next damage, records that loss, and resumes at the next whole batch.
        while position < size:
            gap: _Gap | None = None
            resume = 0
            try:
                for at, header, stored in scan(FileSource(file), position, size, sealed=sealed, holes=holes):
                    position = at + len(stored)
                    if self._visit is not None:
                        self._visit(base, at, header, stored, sealed)
                    found, expected = header.base_offset, self.expected
                    reason = offset_fault(
                        self._notes, header, segment_base=base, expected=expected, limit=bound
                    )
                    if reason:
                        if gap is not None and gap.earliest_next <= found < expected:
                            # Either of the two batches may have the wrong offset, so both go.
                            self.expected = self._batches_end = gap.first_offset
                            resume = position
                            raise BatchDamaged(
                                gap.position, f"the batch is out of order with the next batch: {reason}"
                            )
                        # If the batch fits between its neighbours, it is sound and offsets before it are
                        # lost.
                        behind = next_intact_batch(FileSource(file), position, size, expected, sealed=sealed)
                        limit = end if behind is None else behind[1].base_offset
                        if not expected <= found <= header.last_offset < limit:
                            raise BatchDamaged(at, reason)
                        self.record_missing_offsets(found, path)
                    self.expected = self._batches_end = header.last_offset + 1
                    gap = None
                    if found > expected and found > (earliest := self._notes.skip_lost(expected)):
                        gap = _Gap(at, earliest, earliest + self.expected - found)
                return True
            except BatchDamaged as damage:
                at = damage.position
                found_whole = next_intact_batch(
                    FileSource(file), max(at + 1, resume), size, self.expected, sealed=sealed
                )
                data_follows = found_whole is not None or following is not None
                if self._recovery_truncates(TornTail(path, at, damage.reason), data_follows=data_follows):
                    return False
                if found_whole is None:
                    # The rest of the file is lost. A header without any batch goes with it.
                    start = 0 if sealed and at <= SEGMENT_HEADER_BYTES else at
                    self._record_loss(
                        path, damage.reason, _lost_range(file, base, start, size, self.expected, end)
                    )
                    self.expected = end
                    return True
                position, header = found_whole
                part = _lost_range(file, base, at, position, self.expected, header.base_offset)
                self._record_loss(path, damage.reason, part)
                self.expected = header.base_offset
        return True

    def _recovery_truncates(self, tail: TornTail, *, data_follows: bool) -> bool:
        """Whether no record from the expected offset on was acknowledged, so that recovery truncates them
        all.

        If the durable end is unknown, damage counts as unacknowledged unless a batch or segment follows it.
        """
        truncates = not data_follows if self._durable_end is None else self.expected >= self._durable_end
        if truncates:
            self.torn_tail = tail
        return truncates

    def set_aside(self, base: int, reason: str) -> None:
        """Records that a segment's file is no part of the log."""
        path = segment_path(self._directory, base)
        file = self._files.open(path, "read")
        self.losses.append(
            Loss(path, reason, _lost_range(file, base, 0, file.size(), base, base), set_aside=True)
        )

    def record_missing_offsets(self, offset: int, path: str) -> None:
        """Record a loss for the offsets between the expected offset and `offset`, which no file has."""
        expected = self._notes.skip_lost(self.expected)
        if expected < offset:
            part = LostRange(NO_SEGMENT, 0, 0, expected, offset)
            self._record_loss(path, f"offsets {expected} to {offset - 1} are missing", part)
            self.expected = offset

    def _record_loss(self, path: str, reason: str, part: LostRange) -> None:
        self.losses.append(Loss(path, reason, part))


def _lost_range(
    file: File, base: int, start: int, end: int, first_offset: int, next_offset: int
) -> LostRange:
    return LostRange(base, start, end, first_offset, next_offset, partition_notes.range_checksum(file, start))


def _readable_end_offset(file: File, path: str, base: int) -> int:
    """The offset after the last batch that can be read."""
    end = base
    try:
        sealed = header_in(file.read(SEGMENT_HEADER_BYTES, 0), path) is not None
        for _, header, _ in scan(
            FileSource(file), SEGMENT_HEADER_BYTES if sealed else 0, file.size(), sealed=sealed
        ):
            end = header.last_offset + 1
    except BatchDamaged:
        pass
    return end
