"""Offline verification of logs (`rivven log verify`): every CRC, record, offset, index entry and small file.

It only reads and needs no keys: it checks the frames of a sealed segment without decrypting them. A finding
is `damage` if records may be lost or wrong, and `hint` if the broker rebuilds the data by itself. Damage is
what `rivven log repair` would declare lost (`losses`), or what a start would refuse (`startup_dry_run`).
Files are checked as the replay of a write-ahead log will leave them. It blocks and loops in Python, so the
broker's process must not run it.

Terms
-----
- The checkpoint and `durable-ends` are files of the data directory that say how far each partition was synced
  (`Known`). A log that ends before that has lost records.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Container, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import pairwise

from rivven.config.processes import PROCESSES_NAME
from rivven.log import framed_file
from rivven.log.abort_index_files import ABORTED_MAGIC, ABORTED_SUFFIX, ABORTED_VERSION
from rivven.log.checkpoint import (
    CHECKPOINT_MAGIC,
    CHECKPOINT_NAME,
    CHECKPOINT_VERSION,
    ENDS_NAME,
    load_table,
    read_ends,
)
from rivven.log.epoch_file import EPOCHS_NAME
from rivven.log.epochs import EPOCHS_MAGIC, EPOCHS_VERSION, decode_epochs
from rivven.log.files import Files, Lock
from rivven.log.framed_file import FormatTooNew, FramedFileDamaged
from rivven.log.identity import IDENTITY_NAME, DirectoryNotPermitted, lock_directory
from rivven.log.index import OFFSET_ENTRY_BYTES, TIME_ENTRY_BYTES, SegmentIndex
from rivven.log.offline.losses import Known, LossReport, find_losses, read_saved_offsets
from rivven.log.offline.startup_dry_run import files_at_startup, notes_at_start, startup_failure
from rivven.log.offline.wal_overlay import ReplayedFiles, replayed_view
from rivven.log.partition_files import UNKNOWN
from rivven.log.partition_notes import NO_SEGMENT, NOTES_NAME
from rivven.log.producer_snapshots import read_snapshot, snapshot_offsets
from rivven.log.segment import base_offset_of, segment_bases, segment_path
from rivven.log.wal_format import WAL_NAMES
from rivven.records.batch import BatchHeader
from rivven.records.control import read_marker
from rivven.records.decode_errors import RecordsUnreadable
from rivven.records.stored_timestamps import true_max_timestamp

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
        files = _check_and_replay_wal(files, directory, replayed_view, report)
        _verify_partition(files, directory, report, _saved_offsets_of(files, directory), only=base)
        return report
    names = files.list(path)
    if PARTITIONS_NAME not in names:
        files = _check_and_replay_wal(files, path, replayed_view, report)
        _verify_partition(files, path, report, _saved_offsets_of(files, path))
        return report
    for directory in (path, *process_directories(files, path)):
        _verify_directory(files, directory, report)
    return report


def process_directories(files: Files, path: str) -> list[str]:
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
        files = _check_and_replay_wal(files, path, ReplayedFiles, report)
        partitions = sorted(files.list(f"{path}/{PARTITIONS_NAME}"))
        known = _read_saved_offsets(
            files, path, [name for name in partitions if not name.endswith((".deleted", ".damaged"))]
        )
        for name, entry in known.items():
            _verify_partition(files, f"{path}/{PARTITIONS_NAME}/{name}", report, entry)
        _verify_checkpoint(files, f"{path}/{CHECKPOINT_NAME}", known, report)
        _verify_ends(files, f"{path}/{ENDS_NAME}", report)
    finally:
        if lock is not None:
            lock.release()


def _check_and_replay_wal(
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
    for each in view.wal.damage:
        report.add(each.path, each.position or None, each.reason, damage=True)
    return view


def base_of(path: str) -> int:
    """The base offset in the name of a segment file; raises ValueError."""
    base = base_offset_of(path.rpartition("/")[2])
    if base is None:
        raise ValueError(f"{path}: the file is not named like a segment (20 digits and .log)")
    return base


def _read_saved_offsets(files: Files, root: str, partitions: list[str]) -> dict[str, Known | None]:
    """Read the partitions' checkpoint entries and durable ends. They are None for a copied partition, and if
    their files are damaged.
    """
    if any(files.exists(f"{root}/{name}") for name in (IDENTITY_NAME, CHECKPOINT_NAME, ENDS_NAME)):
        with suppress(FramedFileDamaged, FormatTooNew, OSError, ValueError):
            return dict(read_saved_offsets(files, root, partitions))
    return dict.fromkeys(partitions)


def _saved_offsets_of(files: Files, directory: str) -> Known | None:
    parent, _, name = directory.rpartition("/")
    return _read_saved_offsets(files, parent.rpartition("/")[0], [name])[name]


def _verify_partition(
    files: Files, directory: str, report: LogReport, known: Known | None, only: int | None = None
) -> None:
    """Verify a partition's directory, or `only` its segment with this base offset."""
    report.partitions += only is None
    if isinstance(files, ReplayedFiles):
        for base in segment_bases(files.list(directory)) if only is None else [only]:
            if lacking := files.wal_only_bytes(path := segment_path(directory, base)):
                report.add(path, None, f"{lacking} bytes are only in the write-ahead log")
    try:
        _Partition(files_at_startup(files, directory), directory, report, known).verify(only)
    except FormatTooNew as error:
        report.add(directory, None, str(error), damage=True)


type _SeenBatches = dict[int, tuple[int, int]]
"""A segment's batches in the order of their positions, each with its last offset and largest timestamp."""


class _Partition:
    """Verifies the files of one partition, and adds the findings to a report."""

    def __init__(self, files: Files, directory: str, report: LogReport, known: Known | None) -> None:
        self._files = files
        self._directory = directory
        self._report = report
        self._can_start = known is not None
        self._known = known or Known(UNKNOWN, None)
        self._notes = notes_at_start(files, directory, self._known)
        self._base = NO_SEGMENT
        """The base offset of the segment that is being read."""
        self._batches: _SeenBatches = {}
        """That segment's batches so far, against which its indexes are checked."""
        self._wrong_indexes = LogReport()
        """The findings about indexes. They are reported only for segments without damage."""
        self._ends: dict[int, int] = {}
        """The offset after the last batch of each segment that has any."""

    def verify(self, only: int | None) -> None:
        """Verifies the partition, or `only` its segment with this base offset."""
        files, directory, report = self._files, self._directory, self._report
        for part in self._notes.lost_ranges:
            reason = f"offsets {part.first_offset} to {part.next_offset - 1} are given up"
            report.add(f"{directory}/{NOTES_NAME}", None, reason)
        names = files.list(directory)
        bases = segment_bases(names) if only is None else [only]
        report.segments += len(bases)
        report.size_bytes += sum(files.size(segment_path(directory, base)) for base in bases)
        search = find_losses(files, directory, self._notes, self._known, visit=self._check_batch, only=only)
        self._end_segment()
        self._add_losses(search)
        if only is not None:
            return
        self._add_old_gaps(bases)
        # A loss already says why the start refuses.
        asks_start = self._can_start and not search.losses
        if asks_start and (refusal := startup_failure(files, directory, self._known)):
            report.add(refusal.path, refusal.position or None, refusal.reason, damage=True)
        self._check_side_files(names, search.end)

    def _add_losses(self, search: LossReport) -> None:
        damaged = {loss.path for loss in search.losses}
        for loss in search.losses:
            position = loss.part.start if loss.part.end and not loss.set_aside else None
            self._report.add(loss.path, position, loss.reason, damage=True)
        if (tail := search.torn_tail) is not None:
            damaged.add(tail.path)
            # A clean shutdown leaves no torn bytes. Without a durable end, they may have been acknowledged.
            if (self._known.clean and tail.position is not None) or self._known.durable_end is None:
                self._report.add(*tail, damage=True)
            else:
                reason = f"{tail.reason}; a start cuts the log here, and loses nothing that was synced"
                self._report.add(tail.path, tail.position, reason)
        for finding in self._wrong_indexes.findings:
            if f"{finding.path.rpartition('.')[0]}.log" not in damaged:
                self._report.add(finding.path, finding.position, finding.reason)

    def _add_old_gaps(self, bases: list[int]) -> None:
        """Adds a hint for each gap between segments from before gaps were noted, where a loss looks alike."""
        for base, following in pairwise(bases):
            end = self._ends.get(base, base)
            if end < following <= self._notes.gaps_noted_from:
                path = segment_path(self._directory, following)
                self._report.add(path, None, f"offsets {end} to {following - 1} are missing")

    def _check_batch(
        self, base: int, position: int, header: BatchHeader, stored: memoryview, sealed: bool
    ) -> None:
        if base != self._base:
            self._end_segment()
            self._base = base
            self._report.sealed_segments += sealed
        self._report.batches += 1
        self._report.records += header.record_count
        last_offset = header.last_offset
        self._ends[base] = last_offset + 1
        self._batches[position] = last_offset, header.max_timestamp
        if not sealed:  # Sealed records cannot be read without a key, so only their checksums are verified.
            self._check_records(segment_path(self._directory, base), position, header, stored)

    def _end_segment(self) -> None:
        if self._batches:
            self._check_indexes(self._base, self._batches)
        self._batches = {}

    def _check_records(self, path: str, position: int, header: BatchHeader, batch: memoryview) -> None:
        try:
            true_max_timestamp(batch, header)
            if header.is_control:
                read_marker(batch, 0, header)
        except RecordsUnreadable as error:
            offsets = f"offsets {header.base_offset} to {header.last_offset}"
            self._report.add(path, position, f"nobody can read {offsets}: {error.message}", damage=True)

    def _check_indexes(self, base: int, batches: _SeenBatches) -> None:
        index_path = segment_path(self._directory, base, "index")
        time_path = segment_path(self._directory, base, "timeindex")
        if not (self._files.exists(index_path) and self._files.exists(time_path)):
            return  # The active segment has no index file until it is full or the broker stops.
        size = self._files.size(segment_path(self._directory, base))
        index = SegmentIndex.decode(self._read(index_path), self._read(time_path), size)
        if index is None:
            self._wrong_indexes.add(index_path, None, "is not the index of a segment of this size")
            return
        for number, reason in _wrong_positions(index, base, batches):
            self._wrong_indexes.add(index_path, number * OFFSET_ENTRY_BYTES, reason)
        for number, reason in _wrong_times(index, base, batches):
            self._wrong_indexes.add(time_path, number * TIME_ENTRY_BYTES, reason)

    def _check_side_files(self, names: list[str], end: int) -> None:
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


def _wrong_positions(index: SegmentIndex, base: int, batches: _SeenBatches) -> Iterator[tuple[int, str]]:
    """Yields the number and the fault of each offset index entry that does not match its batch."""
    for number, (relative, position) in enumerate(index.entries):
        if position not in batches:
            yield number, f"no batch begins at position {position}"
        elif (last_offset := batches[position][0]) != base + relative:
            yield number, f"the batch at {position} ends with {last_offset}, not {base + relative}"


def _wrong_times(index: SegmentIndex, base: int, batches: _SeenBatches) -> Iterator[tuple[int, str]]:
    """Yields the number and the fault of each time index entry that does not match the segment's batches."""
    unseen = deque(batches.values())
    latest = -1
    for number, (timestamp, relative) in enumerate(index.time_entries):
        while unseen and unseen[0][0] <= base + relative:
            latest = max(latest, unseen.popleft()[1])
        if latest != timestamp:
            yield number, f"the largest timestamp up to {base + relative} is {latest}, not {timestamp}"


def _verify_checkpoint(files: Files, path: str, present: Container[str], report: LogReport) -> None:
    """Checks the checkpoint's file, and that no partition with durable records lacks its directory."""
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
        if (
            entry is not None
            and name not in present
            and entry.recovery_point > max(0, entry.log_start_offset)
        ):
            reason = f"{name} ends at 0, {entry.recovery_point} was durable"
            report.add(path, None, reason, damage=True)


def _verify_ends(files: Files, path: str, report: LogReport) -> None:
    try:
        read_ends(files, path)
    except (FramedFileDamaged, FormatTooNew) as error:
        report.add(path, None, str(error), damage=True)
