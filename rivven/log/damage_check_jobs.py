"""The worker job that reads a part of a segment's file and looks for corruption.

The broker rereads all logs slowly in the background (`damage_check.LogChecker`). It hands each segment to
this module in *parts* of a few megabytes, so that it can limit the rate. Each batch of a part must match its
checksum, follow the offsets of the batch before it, and have the leader epoch that the log expects.

A job only reads, and keeps no state: it gets the `CheckProgress` of the previous part and returns its own. It
does not decide what damage means, because only the broker knows whether the file has changed meanwhile.

Only built-in values can cross the pipe to a worker process. So the named values below travel as ordinary
tuples, which `as_builtins` and `from_builtins` convert.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from rivven.log import partition_notes
from rivven.log.batch_order import BatchFault, EpochCheck, SuspectEpoch, offset_fault
from rivven.log.byte_source import FileSource
from rivven.log.epochs import decode_epochs
from rivven.log.files import Files, OsFiles
from rivven.log.segment_scan import BatchDamaged, Hole, scan

Builtins = tuple[Any, ...]
"""The fields of a named tuple as an ordinary tuple, which can be sent to a worker process."""


class SegmentCheck(NamedTuple):
    """Describes a segment that is checked for damage. It is the same for all parts of that segment."""

    path: str
    base_offset: int
    end_offset: int
    """The base offset of the next segment, or the log end offset. No batch may reach it."""
    end_position: int
    """The file position up to which the segment is checked. Later appends are left to the next check."""
    sealed: bool
    """Whether the segment is encrypted. Checking its checksums and headers needs no key."""
    holes: tuple[Hole, ...]
    """The damaged byte ranges that an operator has already accepted as lost. They are skipped."""
    encoded_notes: bytes
    """The log's `PartitionNotes`, which have its start offset and say which gaps in the offsets are legal."""
    encoded_epochs: bytes
    """The log's `LeaderEpochs`, which say which leader epoch each offset should have."""
    part_bytes: int
    """A job stops after the batch with which it has checked this many bytes."""
    from_disk: bool
    """Whether to drop the file's cached pages first, because they would hide damage on the disk."""


class CheckProgress(NamedTuple):
    """How far the check of a segment for damage has come."""

    position: int
    """The file position of the next batch to check."""
    expected_offset: int
    """The offset after the last checked batch."""
    suspect: SuspectEpoch | None
    """An unexpected leader epoch in the last checked batch. The next batch shows whether it is damage."""
    fault: BatchFault | None = None
    """The first damage that was found. It ends the check."""

    def as_builtins(self) -> Builtins:
        return _as_plain_tuples(self)

    @classmethod
    def from_builtins(cls, fields: Builtins) -> CheckProgress:
        position, expected_offset, suspect, fault = fields
        if suspect is not None:
            epoch, suspect_fault = suspect
            suspect = SuspectEpoch(epoch, _fault_of(suspect_fault))
        return cls(position, expected_offset, suspect, _fault_of(fault))


def _as_plain_tuples(value: tuple[Any, ...]) -> Builtins:
    return tuple(_as_plain_tuples(field) if isinstance(field, tuple) else field for field in value)


def _fault_of(fields: Builtins | None) -> BatchFault | None:
    return None if fields is None else BatchFault(*fields)


def check_part(segment: Builtins, progress: Builtins) -> Builtins:
    """The worker job that checks a part of a segment for damage: `check_batches` on the real file system."""
    return check_batches(OsFiles(), segment, progress)


def check_batches(files: Files, segment: Builtins, progress: Builtins) -> Builtins:
    """Checks the next part of a segment for damage. Takes a `SegmentCheck` and a `CheckProgress`, and returns
    the new `CheckProgress`, all as ordinary tuples. Raises OSError.
    """
    return _check(files, SegmentCheck(*segment), CheckProgress.from_builtins(progress)).as_builtins()


def _check(files: Files, segment: SegmentCheck, start: CheckProgress) -> CheckProgress:
    notes = partition_notes.decode(segment.path, segment.encoded_notes)
    epochs = EpochCheck(decode_epochs(segment.encoded_epochs), notes.log_start_offset, start.suspect)
    file = files.open(segment.path, "read")
    if segment.from_disk:
        file.forget_cached(start.position)
    base = segment.base_offset
    expected = start.expected_offset
    # `scan` verifies each batch's length and checksum, and raises BatchDamaged if one is wrong.
    batches = scan(
        FileSource(file), start.position, segment.end_position, sealed=segment.sealed, holes=segment.holes
    )
    try:
        for position, header, stored in batches:
            reason = offset_fault(
                notes, header, segment_base=base, expected=expected, limit=segment.end_offset
            )
            if reason:
                return start._replace(fault=BatchFault(base, position, reason))
            if fault := epochs.check_next(base, position, header, sealed=segment.sealed):
                return start._replace(fault=fault)
            expected = header.last_offset + 1
            next_position = position + len(stored)
            if next_position - start.position >= segment.part_bytes:
                return CheckProgress(next_position, expected, epochs.suspect)
    except BatchDamaged as damage:
        return start._replace(fault=BatchFault(base, damage.position, damage.reason))
    return CheckProgress(segment.end_position, expected, epochs.suspect)
