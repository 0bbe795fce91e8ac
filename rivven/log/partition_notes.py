"""The file `partition-notes` holds the facts about a partition that its segments do not show.

Recovery and the checks for damage take missing offsets for lost records, unless these notes explain them:

- The log start offset. The checkpoint has it too, and either of them may get lost.
- The reach of each compacted segment: the offset up to which it covers the log. Such a segment may have
  gaps between its batches, and after its last one up to its reach. A reach is saved before the segment takes
  its place, and is *confirmed* afterwards. Only a confirmed one proves that the files within it are replaced.
- What an operator has declared lost with `rivven log repair`. Readers skip those offsets. The damaged bytes
  stay in their segment, as a hole.

The file is created empty with the directory, which means that there are no notes. Later it has a checksum
(`framed_file`) and is replaced as a whole, so a crash leaves the old notes or the new ones. `PartitionNotes`
is immutable. The caller decides what a gap or damage means. File access blocks.
"""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from struct import Struct

from crc32c import crc32c

from rivven.log import framed_file
from rivven.log.files import File, Files
from rivven.log.framed_file import FramedFileDamaged
from rivven.log.segment_scan import Hole

NOTES_NAME = "partition-notes"
NOTES_MAGIC = b"RVPN"
NOTES_VERSION = 1

NO_SEGMENT = -1
CHECKED_BYTES = 64
"""How many leading bytes of a damaged range that readers skip are checksummed. They are enough to notice that
the file was rewritten.
"""

_head = Struct(">qqII")
_reach = Struct(">qq")
_lost_range = Struct(">qqqqqI")

_log = logging.getLogger("rivven.log")


@dataclass(frozen=True, slots=True)
class LostRange:
    """A range that an operator declared lost: readers skip offsets `first_offset` up to `next_offset`.

    `start` and `end` are its positions in the segment with base offset `segment` (`NO_SEGMENT` if missing).
    """

    segment: int
    start: int
    end: int
    first_offset: int
    next_offset: int
    check: int = 0
    """The CRC-32C of the first `CHECKED_BYTES` of a lost range. If it no longer matches, the segment was
    rewritten, and these positions must not be skipped.
    """


@dataclass(frozen=True, slots=True)
class PartitionNotes:
    """The content of the file `partition-notes`: a log's start offset, and which gaps in its offsets are no
    damage.
    """

    log_start_offset: int = 0
    gaps_noted_from: int = 0
    """Offset gaps below this offset are accepted without an entry in `reaches`, because they come from
    compactions that recorded none.
    """
    reaches: Mapping[int, int] = field(default_factory=dict)
    """Maps the base offset of a compacted segment to the offset after the last one it covers. A segment that
    a follower wrote with gaps maps to its own base offset, which allows no gap after its last batch."""
    lost_ranges: tuple[LostRange, ...] = ()
    confirmed: Mapping[int, int] = field(default_factory=dict)
    """Maps the base offset of a rewritten segment to an offset below which no other segment of the log
    begins. It is lower than the entry in `reaches` while a further rewrite may still fail.
    """

    def with_compacted_range(
        self, base_offset: int, end_offset: int, present: Container[int] = ()
    ) -> PartitionNotes:
        """Returns a copy which records that one compacted segment covers these offsets, in place of the
        segments that were there.

        The entries of the segments in `present` are kept, because replacing them may still fail.
        """
        reaches = {
            base: end
            for base, end in self.reaches.items()
            if base in present or not base_offset <= base < end_offset
        } | {base_offset: end_offset}
        return self._with_reaches(reaches)

    def confirmed_by(self, bases: Sequence[int]) -> PartitionNotes:
        """Returns a copy in which the reaches of these segments are confirmed. `bases` are the base offsets
        of all segments of the log, in order, and no rewrite may be about to replace any.
        """
        reaches = dict(self.reaches)
        confirmed = {}
        for base, following in pairwise(bases):
            if base in reaches:
                # A rewrite that failed has left a reach beyond the next segment.
                reaches[base] = min(reaches[base], following)
                confirmed[base] = reaches[base]
        present = set(bases)
        # The entries of replaced segments would excuse the gaps of their old files.
        reaches = {base: end for base, end in reaches.items() if base in present or base > bases[-1]}
        return dataclasses.replace(self, confirmed=confirmed)._with_reaches(reaches)

    def _with_reaches(self, reaches: Mapping[int, int]) -> PartitionNotes:
        """Returns a copy with these reaches, in which nothing is confirmed beyond them."""
        ends = {base: min(end, reaches.get(base, base)) for base, end in self.confirmed.items()}
        confirmed = {base: end for base, end in ends.items() if end > base}
        return dataclasses.replace(self, reaches=reaches, confirmed=confirmed)

    def with_log_start(self, log_start_offset: int, first_segment: int) -> PartitionNotes:
        """Returns a copy with a new log start offset. The gaps and lost ranges from `first_segment` on are
        kept.
        """
        reaches = {
            base: end for base, end in self.reaches.items() if end > log_start_offset or base >= first_segment
        }
        lost_ranges = tuple(
            part
            for part in self.lost_ranges
            if part.next_offset > log_start_offset or part.segment >= first_segment
        )
        started = dataclasses.replace(self, log_start_offset=log_start_offset, lost_ranges=lost_ranges)
        return started._with_reaches(reaches)

    def ending_at(self, active_base: int, log_end: int) -> PartitionNotes:
        """Returns a copy for a log that may have been truncated, which permits no offset gap in later
        appends.
        """
        # From the active segment on, old gaps stay permitted, but none after a segment's last batch.
        reaches = {base: max(base, min(end, active_base)) for base, end in self.reaches.items()}
        ended = dataclasses.replace(self, gaps_noted_from=min(self.gaps_noted_from, log_end))
        return ended._with_reaches(reaches)

    def without(self, rewritten: Iterable[int]) -> PartitionNotes:
        """Returns a copy without the lost ranges of these segments, which were rewritten from their readable
        parts.
        """
        gone = set(rewritten)
        return dataclasses.replace(
            self, lost_ranges=tuple(part for part in self.lost_ranges if part.segment not in gone)
        )

    def skip_lost(self, offset: int) -> int:
        """The first offset from `offset` on that lies in no range which a repair has declared lost."""
        for part in sorted(self.lost_ranges, key=lambda part: part.first_offset):
            if part.first_offset <= offset < part.next_offset:
                offset = part.next_offset
        return offset

    def ends_with_loss(self, log_end: int) -> bool:
        """Whether the log ends with a range of offsets that a repair has declared lost."""
        return any(part.next_offset == log_end for part in self.lost_ranges)

    def allows_gap(self, base_offset: int, expected: int, found: int) -> bool:
        """Whether a gap inside a segment is permitted: a batch begins at offset `found` where `expected`
        would be next.
        """
        if base_offset in self.reaches or found <= self.gaps_noted_from:
            return True
        return found <= self.skip_lost(expected)

    def allows_gap_between(self, base_offset: int, end_offset: int, following: int) -> bool:
        """Whether offsets may be missing between the end of a segment's batches and the next segment."""
        reach = max(end_offset, self.reaches.get(base_offset, end_offset))
        return following <= max(self.skip_lost(reach), self.gaps_noted_from)

    def holes_in(self, base_offset: int, file: File) -> tuple[Hole, ...]:
        """Returns the damaged byte ranges of a segment's file that readers must skip, in order. Raises
        OSError.
        """
        return tuple(
            sorted(
                (part.start, part.end)
                for part in self.lost_ranges
                if part.segment == base_offset and range_checksum(file, part.start) == part.check
            )
        )


def range_checksum(file: File, position: int) -> int:
    """Computes the checksum that identifies a lost range of a segment's file, from its first bytes at this
    position.
    """
    return crc32c(file.read(CHECKED_BYTES, position))


def begin(files: Files, directory: str) -> None:
    """Create an empty `partition-notes` in a new directory. It is durable once the directory is synced.

    Raises OSError.
    """
    files.open(f"{directory}/{NOTES_NAME}", "create")


def load(files: Files, directory: str) -> PartitionNotes | None:
    """Read the file `partition-notes`, or return None if the file is missing or damaged. Raises FormatTooNew
    and OSError.
    """
    path = f"{directory}/{NOTES_NAME}"
    if not files.exists(path):
        return None
    if files.size(path) == 0:
        return PartitionNotes()
    try:
        found = framed_file.read(files, path, NOTES_MAGIC, NOTES_VERSION)
        if found is None:
            return None
        _, payload = found
        return decode(path, payload)
    except FramedFileDamaged as error:
        _log.error("%s", error)
        return None


def save(files: Files, directory: str, notes: PartitionNotes) -> None:
    """Durably replaces the file `partition-notes`. Raises OSError."""
    content = framed_file.encode(NOTES_MAGIC, NOTES_VERSION, encode(notes))
    framed_file.replace(files, f"{directory}/{NOTES_NAME}", content)


def save_if_possible(files: Files, directory: str, notes: PartitionNotes) -> None:
    """Saves the file `partition-notes`, and only logs a failure. For partitions that can be opened without
    it.
    """
    try:
        save(files, directory, notes)
    except OSError as error:
        _log.warning("%s: notes not saved: %s", directory, error)


def encode(notes: PartitionNotes) -> bytes:
    """Returns the payload of the file `partition-notes`."""
    # A confirmed reach is an additional, earlier entry of its segment. Version 0.6.0 reads only the last one,
    # and so drops the confirmation with any change that could make it untrue.
    confirmed = [pair for pair in notes.confirmed.items() if pair[0] in notes.reaches]
    pairs = sorted([*confirmed, *notes.reaches.items()])
    head = _head.pack(notes.log_start_offset, notes.gaps_noted_from, len(pairs), len(notes.lost_ranges))
    reaches = b"".join(_reach.pack(*pair) for pair in pairs)
    lost_ranges = b"".join(_lost_range.pack(*dataclasses.astuple(part)) for part in notes.lost_ranges)
    return head + reaches + lost_ranges


def decode(path: str, payload: bytes) -> PartitionNotes:
    """Decode the payload of a `partition-notes` file. Raises FramedFileDamaged."""
    if len(payload) < _head.size:
        raise FramedFileDamaged(path, "the file partition-notes is too short to hold its header")
    log_start, gaps_from, reaches, lost_ranges = _head.unpack_from(payload)
    middle = _head.size + reaches * _reach.size
    if len(payload) != middle + lost_ranges * _lost_range.size:
        raise FramedFileDamaged(
            path,
            f"the file's size does not fit the {reaches} compacted segments and {lost_ranges} lost ranges"
            " that its header announces",
        )
    pairs = list(_reach.iter_unpack(payload[_head.size : middle]))
    return PartitionNotes(
        log_start,
        gaps_from,
        dict(pairs),
        tuple(LostRange(*fields) for fields in _lost_range.iter_unpack(payload[middle:])),
        {base: end for (base, end), (following, _) in pairwise(pairs) if base == following},
    )
