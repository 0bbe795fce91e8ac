"""Offline verification of logs (`rivven log verify`): every CRC, record, offset, index entry and small file.

It only reads and needs no keys: it checks the frames of a sealed segment without decrypting them. A finding
is `damage` if records may be lost or wrong, and `hint` if the broker rebuilds the data by itself. Files are
checked as the replay of a write-ahead log will leave them. It blocks and loops in Python, so the broker's
process must not run it.

Terms
-----
- *Sealed* means encrypted, and *plain* means not encrypted. A sealed segment has a header, and then one
  *frame* for each batch. A batch's offsets and size can be read without the key.
- The *notes* are the file `partition-notes`. It has the log start offset, and says which gaps in the offsets
  are no damage: those that compaction left, and those that an operator has *given up* (accepted as lost).
- A *hole* is a damaged byte range of a segment that was given up with `rivven log repair`. Readers skip it.
- The checkpoint and `durable-ends` are files of the data directory that say how far each partition was synced
  (`Known`). A log that ends before that has lost records.
"""

from __future__ import annotations

import bisect
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field

from rivven.config.processes import PROCESSES_NAME
from rivven.config.settings import LONG_MAX
from rivven.log import framed_file, partition_notes
from rivven.log.aborted_files import ABORTED_MAGIC, ABORTED_SUFFIX, ABORTED_VERSION
from rivven.log.batch_order import last_segment_limit, offset_fault
from rivven.log.byte_source import FileSource
from rivven.log.checkpoint import (
    CHECKPOINT_MAGIC,
    CHECKPOINT_NAME,
    CHECKPOINT_VERSION,
    ENDS_NAME,
    load_table,
    read_ends,
)
from rivven.log.encryption.sealing import SEGMENT_HEADER_BYTES
from rivven.log.epoch_file import EPOCHS_NAME
from rivven.log.epochs import EPOCHS_MAGIC, EPOCHS_VERSION, decode_epochs
from rivven.log.files import Files, Lock
from rivven.log.framed_file import FormatTooNew, FramedFileDamaged
from rivven.log.identity import DirectoryNotPermitted, lock_directory
from rivven.log.index import OFFSET_ENTRY_BYTES, TIME_ENTRY_BYTES, SegmentIndex
from rivven.log.offline.repair import Known, epoch_faults, known_of
from rivven.log.offline.replayed import ReplayedFiles, replayed_around
from rivven.log.partition_files import UNKNOWN, was_thinned
from rivven.log.partition_notes import NO_SEGMENT, NOTES_NAME, PartitionNotes
from rivven.log.producer_snapshots import read_snapshot, snapshot_offsets
from rivven.log.scanning import BatchDamaged, scan
from rivven.log.segment import base_offset_of, segment_path
from rivven.log.segment_kind import header_in
from rivven.log.wal_format import WAL_NAMES
from rivven.records.batch import BatchHeader
from rivven.records.control import read_marker
from rivven.records.stored import true_max_timestamp
from rivven.records.unreadable import RecordsUnreadable

PARTITIONS_NAME = "partitions"
FINDINGS_MAX = 10_000
"""The most hints in a report, and also the most findings of damage. A file that is garbage would give
millions.
"""


@dataclass(frozen=True, slots=True)
class LogFinding:
    """One problem. `position` is a byte in the file, None for the file as a whole."""

    path: str
    position: int | None
    reason: str
    damage: bool


@dataclass(slots=True)
class LogReport:
    """The counts of what was verified, and the findings."""

    partitions: int = 0
    segments: int = 0
    sealed_segments: int = 0
    batches: int = 0
    records: int = 0
    size_bytes: int = 0
    findings: list[LogFinding] = field(default_factory=list)
    _counts: Counter[bool] = field(default_factory=Counter, init=False, repr=False)
    """How many findings `add` has kept, by their `damage`."""

    @property
    def damaged(self) -> bool:
        """Whether records may be lost or wrong."""
        return any(finding.damage for finding in self.findings)

    def add(self, path: str, position: int | None, reason: str, *, damage: bool = False) -> None:
        """Keeps a finding. Hints and damage are limited separately, so that hints never hide damage."""
        if self._counts[damage] < FINDINGS_MAX:
            self._counts[damage] += 1
            self.findings.append(LogFinding(path, position, reason, damage))


def verify(files: Files, path: str) -> LogReport:
    """Verify a data directory, one partition's directory, or one `.log` file.

    A data directory is locked meanwhile, unless it is read-only. Raises OSError and DirectoryRefused, which
    is DirectoryLocked while a broker uses the directory.
    """
    report = LogReport()
    if path.endswith(".log"):
        base, directory = base_of(path), path.rpartition("/")[0] or "."
        files = _replayed(files, directory, replayed_around, report)
        single = _Partition(files, directory, report, _known_beside(files, directory))
        single.take_notes(files.list(directory))
        single.segment(base, None, base)
        single.epochs(base)
        return report
    names = files.list(path)
    if PARTITIONS_NAME not in names:
        files = _replayed(files, path, replayed_around, report)
        _verify_partition(files, path, report, _known_beside(files, path))
        return report
    for directory in (path, *further_directories(files, path)):
        _verify_directory(files, directory, report)
    return report


def further_directories(files: Files, path: str) -> list[str]:
    """Returns the data directories of the broker's additional processes, which lie inside `path`."""
    folder = f"{path}/{PROCESSES_NAME}"
    names = sorted(filter(str.isdigit, files.list(folder))) if files.exists(folder) else []
    return [f"{folder}/{name}" for name in names if files.exists(f"{folder}/{name}/{PARTITIONS_NAME}")]


def _lock_if_writable(files: Files, path: str, report: LogReport) -> Lock | None:
    """Lock the directory. A read-only one, such as a snapshot or a failing disk, is verified without."""
    try:
        return lock_directory(files, path)
    except DirectoryNotPermitted:
        report.add(path, None, "is not writable, and so not locked: the result holds if no broker uses it")
        return None


def _verify_directory(files: Files, path: str, report: LogReport) -> None:
    lock = _lock_if_writable(files, path, report)
    try:
        files = _replayed(files, path, ReplayedFiles, report)
        partitions = sorted(files.list(f"{path}/{PARTITIONS_NAME}"))
        known = _known(
            files, path, [name for name in partitions if not name.endswith((".deleted", ".damaged"))]
        )
        ends = {
            name: _verify_partition(files, f"{path}/{PARTITIONS_NAME}/{name}", report, known[name])
            for name in known
        }
        _verify_checkpoint(files, f"{path}/{CHECKPOINT_NAME}", ends, report)
        _verify_ends(files, f"{path}/{ENDS_NAME}", ends, report)
    finally:
        if lock is not None:
            lock.release()


def _replayed(
    files: Files, path: str, replay: Callable[[Files, str], ReplayedFiles | None], report: LogReport
) -> Files:
    """Check the write-ahead log, if there is one, and return the files as its replay will leave them."""
    try:
        view = replay(files, path)
    except FormatTooNew as error:
        report.add(path, None, str(error), damage=True)
        return files
    if view is None or view.wal is None:
        return files
    reason = f"{len(view.wal.frames)} frames of {' and '.join(WAL_NAMES)} wait for a start to replay them"
    report.add(view.root, None, reason)
    if view.wal.torn is not None:
        reason = "the last frame is incomplete; it was not acknowledged, unless in the crash's last second"
        report.add(*view.wal.torn, reason)
    for place in view.wal.damage:
        report.add(place.path, place.position or None, place.reason, damage=True)
    return view


def base_of(path: str) -> int:
    """The base offset in the name of a segment file; raises ValueError."""
    base = base_offset_of(path.rpartition("/")[2])
    if base is None:
        raise ValueError(f"{path}: the file is not named like a segment (20 digits and .log)")
    return base


def _known(files: Files, root: str, partitions: list[str]) -> dict[str, Known]:
    """Read the partitions' checkpoint entries and durable ends. For a copied partition they are unknown."""
    try:
        return known_of(files, root, partitions)
    except (FramedFileDamaged, FormatTooNew, OSError, ValueError):
        return dict.fromkeys(partitions, Known(UNKNOWN, None))


def _known_beside(files: Files, directory: str) -> Known:
    parent, _, name = directory.rpartition("/")
    return _known(files, parent.rpartition("/")[0], [name])[name]


def _verify_partition(files: Files, directory: str, report: LogReport, known: Known) -> int:
    """Verify a partition's directory; returns the log's end."""
    report.partitions += 1
    names = files.list(directory)
    partition = _Partition(files, directory, report, known)
    partition.take_notes(names)
    bases = sorted(base for name in names if (base := base_offset_of(name)) is not None)
    end = bases[0] if bases else partition.notes.log_start_offset
    # strict is off for a partition without segments: one that was created and never written
    for base, following in zip(bases, [*bases[1:], None], strict=False):
        end = partition.segment(base, following, end)
    partition.epochs()
    partition.small_files(names, end)
    return partition.notes.past_given_up(end)


class _Partition:
    """Verifies the files of one partition, and adds the findings to a report. Call `take_notes` first, and
    then `segment` for each segment in order.
    """

    def __init__(self, files: Files, directory: str, report: LogReport, known: Known) -> None:
        self._files = files
        self._directory = directory
        self._report = report
        self._known = known
        self.notes = PartitionNotes()
        self._before = NO_SEGMENT
        """The base offset of the segment that was verified last."""

    def take_notes(self, names: list[str]) -> None:
        """Loads the file `partition-notes`, with its accepted gaps and damage, and reports the ranges that a
        repair has given up as hints.
        """
        path = f"{self._directory}/{NOTES_NAME}"
        try:
            found = partition_notes.load(self._files, self._directory)
            # The notes of gaps may be lost, and older versions wrote none.
            self.notes = found or PartitionNotes(0, LONG_MAX if was_thinned(names) else 0)
        except FormatTooNew as error:
            self._report.add(path, None, str(error))
        for part in self.notes.given_up:
            reason = f"offsets {part.first_offset} to {part.next_offset - 1} are given up"
            self._report.add(path, None, reason)

    def segment(self, base: int, following: int | None, expected: int) -> int:
        """Verify one segment; returns the offset after its last record."""
        path = segment_path(self._directory, base)
        report = self._report
        file = self._files.open(path, "read")
        size = file.size()
        report.segments += 1
        report.size_bytes += size
        if isinstance(self._files, ReplayedFiles) and (lacking := self._files.lacking_bytes(path)):
            report.add(path, None, f"{lacking} bytes are only in the write-ahead log")
        holes = self.notes.holes_in(base, file)
        if (0, size) in holes:  # A repair has given up the whole file.
            return expected
        if base < expected:
            report.add(path, None, f"begins at {base}, the one before reaches {expected}", damage=True)
        elif base > expected:
            # A gap that the notes allow is no damage. It still gets a hint if it is from before gaps were
            # noted, because a loss would look the same there.
            accepted = self.notes.explains(self._before, expected, base)
            if not accepted or base <= self.notes.gaps_noted_from:
                report.add(path, None, f"offsets {expected} to {base - 1} are missing", damage=not accepted)
        self._before = base
        # The indexes are checked against these three lists.
        positions: list[int] = []
        last_offsets: list[int] = []
        timestamps: list[int] = []
        end = base
        limit = following or last_segment_limit(self._known.durable_end, self._known.saved.log_start_offset)
        try:
            sealed = header_in(file.read(SEGMENT_HEADER_BYTES, 0), path) is not None
            report.sealed_segments += sealed
            start = SEGMENT_HEADER_BYTES if sealed else 0
            for position, header, stored in scan(FileSource(file), start, size, sealed=sealed, holes=holes):
                if reason := offset_fault(self.notes, header, segment_base=base, expected=end, limit=limit):
                    report.add(path, position, reason, damage=True)
                end = header.last_offset + 1
                report.batches += 1
                report.records += header.record_count
                positions.append(position)
                last_offsets.append(header.last_offset)
                timestamps.append(header.max_timestamp)
                if not sealed:
                    # Sealed records cannot be read without a key, so only their checksums are verified.
                    self._check_records(path, position, header, stored)
        except BatchDamaged as damage:
            report.add(path, damage.position, damage.reason, damage=True)
            return end
        if following is not None and end > following:
            report.add(path, None, f"reaches {end}, the next one begins at {following}", damage=True)
        self._indexes(base, size, positions, last_offsets, timestamps)
        return end

    def _check_records(self, path: str, position: int, header: BatchHeader, batch: memoryview) -> None:
        try:
            true_max_timestamp(batch, header)
            if header.is_control:
                read_marker(batch, 0, header)
        except RecordsUnreadable as error:
            offsets = f"offsets {header.base_offset} to {header.last_offset}"
            self._report.add(path, position, f"nobody can read {offsets}: {error.message}", damage=True)

    def epochs(self, only: int | None = None) -> None:
        """Check the leader epochs of all batches, or of those in the segment with this base offset."""
        with suppress(FormatTooNew):  # `small_files` reports it.
            for base, at, reason in epoch_faults(self._files, self._directory, self.notes, self._known.saved):
                if only in (None, base):
                    self._report.add(segment_path(self._directory, base), at, reason, damage=True)

    def _indexes(
        self, base: int, size: int, positions: list[int], last_offsets: list[int], timestamps: list[int]
    ) -> None:
        index_path = segment_path(self._directory, base, "index")
        time_path = segment_path(self._directory, base, "timeindex")
        if not (self._files.exists(index_path) and self._files.exists(time_path)):
            return  # The active segment has no index file until it is full or the broker stops.
        index = SegmentIndex.decode(self._read(index_path), self._read(time_path), size)
        if index is None:
            self._report.add(index_path, None, "is not the index of a segment of this size")
            return
        for number, reason in _wrong_positions(index, base, positions, last_offsets):
            self._report.add(index_path, number * OFFSET_ENTRY_BYTES, reason)
        for number, reason in _wrong_times(index, base, last_offsets, timestamps):
            self._report.add(time_path, number * TIME_ENTRY_BYTES, reason)

    def small_files(self, names: list[str], end: int) -> None:
        """Check epochs, snapshots and indexes of aborts. Findings are hints, as all can be rebuilt."""
        path = f"{self._directory}/{EPOCHS_NAME}"
        try:
            found = framed_file.read(self._files, path, EPOCHS_MAGIC, EPOCHS_VERSION)
            if found is not None:
                decode_epochs(found[1])
        except (FramedFileDamaged, FormatTooNew, ValueError) as error:
            self._report.add(path, None, str(error))
        for offset in snapshot_offsets(names):
            path = segment_path(self._directory, offset, "snapshot")
            try:
                read_snapshot(self._files, path, 1 << 30)
            except (FramedFileDamaged, FormatTooNew, ValueError) as error:
                self._report.add(path, None, str(error))
            if offset > end:
                self._report.add(path, None, f"is beyond the end of the log, {end}")
        for path in (f"{self._directory}/{name}" for name in names if name.endswith(ABORTED_SUFFIX)):
            try:
                framed_file.read(self._files, path, ABORTED_MAGIC, ABORTED_VERSION)
            except (FramedFileDamaged, FormatTooNew) as error:
                self._report.add(path, None, str(error))

    def _read(self, path: str) -> bytes:
        file = self._files.open(path, "read")
        return file.read(file.size(), 0)


def _wrong_positions(
    index: SegmentIndex, base: int, positions: list[int], last_offsets: list[int]
) -> Iterator[tuple[int, str]]:
    """Yields the number and the fault of each offset index entry that does not match its batch."""
    for number, (relative, position) in enumerate(index.entries):
        at = bisect.bisect_left(positions, position)
        if at >= len(positions) or positions[at] != position:
            yield number, f"no batch begins at position {position}"
        elif last_offsets[at] != base + relative:
            yield number, f"the batch at {position} ends with {last_offsets[at]}, not {base + relative}"


def _wrong_times(
    index: SegmentIndex, base: int, last_offsets: list[int], timestamps: list[int]
) -> Iterator[tuple[int, str]]:
    """Yields the number and the fault of each time index entry that does not match the segment's batches."""
    latest = -1
    at = 0
    for number, (timestamp, relative) in enumerate(index.time_entries):
        while at < len(last_offsets) and last_offsets[at] <= base + relative:
            latest = max(latest, timestamps[at])
            at += 1
        if latest != timestamp:
            yield number, f"the largest timestamp up to {base + relative} is {latest}, not {timestamp}"


def _verify_checkpoint(files: Files, path: str, ends: dict[str, int], report: LogReport) -> None:
    try:
        found = framed_file.read(files, path, CHECKPOINT_MAGIC, CHECKPOINT_VERSION)
        if found is None:
            return
        flags, payload = found
        table = load_table(path, payload, flags)
    except (FramedFileDamaged, FormatTooNew) as error:
        report.add(path, None, str(error), damage=True)
        return
    for key in table.keys():  # noqa: SIM118 - not a mapping
        entry = table.get(key)
        name = f"{key[0]}-{key[1]}"
        if entry is not None and entry.recovery_point > max(ends.get(name, 0), entry.log_start_offset):
            reason = f"{name} ends at {ends.get(name, 0)}, {entry.recovery_point} was durable"
            report.add(path, None, reason, damage=True)


def _verify_ends(files: Files, path: str, ends: dict[str, int], report: LogReport) -> None:
    try:
        noted = read_ends(files, path)
    except (FramedFileDamaged, FormatTooNew) as error:
        report.add(path, None, str(error), damage=True)
        return
    if noted is None:
        return
    for key in noted.keys():  # noqa: SIM118 - not a mapping
        name = f"{key[0]}-{key[1]}"
        found = noted.get(key)
        if name in ends and found is not None and found.durable_end > ends[name]:
            reason = f"{name} ends at {ends[name]}, {found.durable_end} was durable"
            report.add(path, None, reason, damage=True)
