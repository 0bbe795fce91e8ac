"""Finds the lost parts of a partition offline and records them as given up (`rivven log repair`).

A partition that lacks acknowledged records stays offline until an operator decides. The calls block, and the
broker must be stopped.

Terms
-----
- A *loss* is a damaged range of a file, or a range of offsets that no file has. Damage beyond the durable end
  is no loss, because those records were never acknowledged, and recovery cuts them.
- To *give up* a loss is to accept it. No data moves: the partition's notes list the bytes and offsets that
  readers skip.
- A *doubt* comes from a lost frame of the write-ahead log. Such a frame does not say whose records it had, so
  every partition without a later frame may have lost its newest ones.
- In a cluster, a replica that the damaged write-ahead log may have hurt is *fenced* instead. It starts
  offline, and is copied again from another replica.

A repair has two steps. `Repair.losses` changes no log: it searches a view of the files as they would be after
a replay of the write-ahead log. `Repair.give_up` then saves the notes first and replays last, so a repair
that is interrupted leaves no hole that a start would not know of.

Further terms
-------------
- The *durable end* is the offset below which a log was synced, so that its records may have been
  acknowledged.
- The *notes* are the file `partition-notes`. It has the log start offset, and says which gaps in the offsets
  are no damage: those that compaction left, and those that an operator has given up.
- A *hole* is a damaged byte range of a segment that was given up. Readers skip it.
- A *cut file* (`cut-*.bin`) keeps the bytes that recovery or a truncation has removed from a log's end.
- *Sealed* means encrypted, and *plain* means not encrypted.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple
from uuid import UUID

from rivven.log import framed_file, partition_notes, wal_replay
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
    DurableEnds,
    Noted,
    PartitionKey,
    load_or_begin,
    load_table,
    name_of,
    read_ends,
)
from rivven.log.cut_files import cut_names, kept_bytes
from rivven.log.encryption.sealing import SEGMENT_HEADER_BYTES
from rivven.log.epoch_file import EPOCHS_NAME, read_epochs, rebuild_epochs, save_epochs
from rivven.log.epochs import LeaderEpochs
from rivven.log.files import File, Files
from rivven.log.identity import IDENTITY_NAME, DirectoryRefused, lock_directory, read_identity
from rivven.log.offline.replayed import ReplayedFiles
from rivven.log.partition_files import NEVER_SAVED, UNKNOWN, was_thinned
from rivven.log.partition_notes import NO_SEGMENT, GivenUp, PartitionNotes
from rivven.log.scanning import BatchDamaged, Hole, next_whole, scan, scan_headers
from rivven.log.segment import base_offset_of, segment_path
from rivven.log.segment_kind import header_in
from rivven.log.wal_format import WAL_NAMES
from rivven.log.wal_survey import WalProblem, WalSurvey
from rivven.records.batch import BatchHeader


class Loss(NamedTuple):
    """A damaged or missing part of a log. `part` has the bytes and offsets that giving it up would lose."""

    path: str
    reason: str
    part: GivenUp


class Doubt(NamedTuple):
    """A partition whose acknowledged records from `first_offset` on may have been in lost frames of the
    write-ahead log.
    """

    path: str
    first_offset: int
    saved_epoch: int


class Known(NamedTuple):
    """A partition's checkpoint entry and durable end offset, which are stored outside its directory."""

    saved: CheckpointEntry
    durable_end: int | None
    """The offset below which the partition was synced, or None if that is unknown. Every whole batch then
    counts as synced.
    """


def known_of(files: Files, root: str, partitions: Iterable[str]) -> dict[str, Known]:
    """Read each partition's checkpoint and durable end. Raises FramedFileDamaged, FormatTooNew, OSError."""
    keys = {partition: _key_of(partition) for partition in partitions}
    path = f"{root}/{CHECKPOINT_NAME}"
    found = framed_file.read(files, path, CHECKPOINT_MAGIC, CHECKPOINT_VERSION)
    table = None if found is None else load_table(path, found[1], found[0])
    ends = read_ends(files, f"{root}/{ENDS_NAME}")
    known = {}
    for partition, key in keys.items():
        entry = UNKNOWN if table is None else table.get(key) or NEVER_SAVED
        if table is not None and table.replicated:
            entry = entry._replace(high_watermark=max(0, entry.high_watermark))
        noted = Noted(UNKNOWN_END, 0) if ends is None else ends.get(key)
        end = 0 if noted is None else noted.durable_end
        known[partition] = Known(entry, None if end == UNKNOWN_END else max(entry.recovery_point, end))
    return known


def _ends_in(files: Files, root: str) -> DurableEnds | None:
    """Opens the file `durable-ends` for changes, or returns None if it is lost. A lost file is not created,
    or recovery would treat the missing partitions as never synced.
    """
    path = f"{root}/{ENDS_NAME}"
    return load_or_begin(files, path, ()) if files.exists(path) else None


def _key_of(partition: str) -> PartitionKey:
    """The partition's key, taken from the name of its directory."""
    topic_id, _, number = partition.rpartition("-")
    return UUID(topic_id), int(number)


def find_losses(files: Files, directory: str, notes: PartitionNotes, known: Known) -> tuple[list[Loss], int]:
    """Find all damage that keeps the broker from opening or reading the partition, and the offset at which
    the log ends once that is given up. Raises OSError."""
    bases = sorted(base for name in files.list(directory) if (base := base_offset_of(name)) is not None)
    while len(bases) > 1 and bases[1] <= notes.log_start_offset:
        bases.pop(0)
    search = _LossSearch(files, directory, notes, known)
    for number, base in enumerate(bases):
        if not search.segment(base, bases[number + 1] if number + 1 < len(bases) else None):
            break
    else:
        search.missing_until(known.durable_end or 0, directory)
    losses = search.losses
    notes = dataclasses.replace(notes, given_up=(*notes.given_up, *(loss.part for loss in losses)))
    for base, position, reason in epoch_faults(files, directory, notes, known.saved):
        with suppress(BatchDamaged):  # Recovery cuts this batch and all that the search did not reach.
            loss = batch_at(files, directory, base, position)
            if base <= loss.part.first_offset < search.expected:
                losses.append(loss._replace(reason=reason))
    return losses, notes.past_given_up(max(search.expected, known.saved.log_start_offset))


def epoch_faults(
    files: Files, directory: str, notes: PartitionNotes, saved: CheckpointEntry
) -> Iterator[BatchFault]:
    """The batches of a partition whose leader epoch is damaged. Raises FormatTooNew and OSError."""
    names = sorted(files.list(directory))
    bases = [base for name in names if (base := base_offset_of(name)) is not None]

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

    headers = (header for _, _, header, _ in batches())
    epochs = read_epochs(files, directory) or rebuild_epochs(headers, saved, names)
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


def whole_segment(files: Files, directory: str, base: int, durable_end: int | None) -> Loss:
    """Describes the bytes and offsets that are lost if a whole segment is discarded. Raises OSError."""
    path = segment_path(directory, base)
    file = files.open(path, "read")
    bases = sorted(offset for name in files.list(directory) if (offset := base_offset_of(name)) is not None)
    later = [offset for offset in bases if offset > base]
    end = later[0] if later else max(durable_end or 0, _end_of(file, path, base))
    return Loss(path, "the whole segment", _part(file, base, 0, file.size(), base, end))


def batch_at(files: Files, directory: str, base: int, position: int) -> Loss:
    """Describes the bytes and offsets that are lost if one batch is discarded, for example one with
    unreadable records. Raises BatchDamaged if no batch begins there, and OSError.
    """
    path = segment_path(directory, base)
    file = files.open(path, "read")
    sealed = header_in(file.read(SEGMENT_HEADER_BYTES, 0), path) is not None
    for at, header, stored in scan(FileSource(file), position, file.size(), sealed=sealed):
        part = _part(file, base, at, at + len(stored), header.base_offset, header.last_offset + 1)
        return Loss(path, "one batch", part)
    raise BatchDamaged(position, "no batch begins at this position, because the segment ends before it")


class _Searched(NamedTuple):
    """A partition that a repair has searched, with its current `partition-notes` and the losses found."""

    directory: str
    notes: PartitionNotes
    losses: list[Loss]


class Repair:
    """The repair of a data directory, a partition's directory or a segment's file.

    The data directory is locked until the `with` block ends. Raises DirectoryLocked while a broker uses it,
    ValueError for a path that is none of these, and whatever reading its files raises.
    """

    def __init__(self, files: Files, path: str) -> None:
        self._files = files
        self._segment: int | None = None
        """The base offset of the segment, if the operator has named one segment's file."""
        if path.endswith(".log"):
            path, _, name = path.rpartition("/")
            self._segment = base_offset_of(name)
            if self._segment is None:
                raise ValueError(f"{name}: the file is not named like a segment (20 digits and .log)")
        names = files.list(path)
        self._all_partitions = IDENTITY_NAME in names
        """Whether the whole data directory is repaired, and not just one partition or segment."""
        if self._all_partitions:
            self._root = path
            if "partitions" not in names:
                raise ValueError(
                    f"{path}/partitions is missing: mount its volume. If that is gone for good, make the"
                    " empty folder, and repair again"
                )
            partitions = sorted(
                name for name in files.list(f"{path}/partitions") if not name.endswith(".damaged")
            )
        else:
            parent, _, partition = path.rpartition("/")
            self._root, partitions = parent.rpartition("/")[0], [partition]
            if not files.exists(f"{self._root}/{IDENTITY_NAME}"):
                raise ValueError(f"{path} is neither a data directory nor a partition's directory in one")
        self._partitions = [name for name in partitions if not name.endswith(".deleted")]
        self._log_start: int | None = None
        self._found: list[_Searched] = []
        self.wal: WalSurvey | None = None
        """The write-ahead log that `give_up` replays. `losses` finds it."""
        self.doubts: list[Doubt] = []
        """The partitions that may have lost their newest records with lost frames of the write-ahead log."""
        self.fenced: dict[str, int] = {}
        """In a cluster: the end offsets, by directory, of the replicas that may have lost records with
        damaged frames of the write-ahead log.

        Their losses are not accepted, because they would then stay in sync without those records. They start
        offline, and are copied again from another replica.
        """
        self._lock = lock_directory(files, self._root)

    def __enter__(self) -> Repair:
        return self

    def __exit__(self, *_: object) -> None:
        self._lock.release()

    def name_start(self, log_start: int) -> None:
        """Sets the log start offset of a single partition whose stored one is lost. Raises ValueError."""
        if len(self._partitions) != 1:
            raise ValueError("--log-start applies to one partition: give that partition's directory")
        self._log_start = log_start

    def losses(self, position: int | None) -> list[Loss]:
        """Returns the damaged or missing parts. With `position`, returns the batch there, damaged or not."""
        view = ReplayedFiles(self._files, self._root)
        wal = view.wal or WalSurvey()
        if self._all_partitions or not wal.damage:
            self.wal = view.wal
        elif self._log_start is None:
            raise ValueError(f"the write-ahead log of all partitions is damaged: repair {self._root} first")
        if not self._partitions and any(place.problem is WalProblem.NO_SEGMENT for place in wal.damage):
            raise ValueError(
                f"{self._root}/partitions is empty, but the write-ahead log has records for it: mount its"
                f" volume. If that is gone for good, remove {' and '.join(WAL_NAMES)}, and repair again"
            )
        for partition, known in known_of(view, self._root, self._partitions).items():
            directory = f"{self._root}/partitions/{partition}"
            notes = self._notes_in(directory, known)
            if wal.damage and not self._all_partitions:
                losses: list[Loss] = []  # The repair of the whole directory needs this log start first.
            elif self._segment is None:
                losses = self._losses_of(view, wal, directory, notes, known)
            elif position is None:
                losses = [whole_segment(view, directory, self._segment, known.durable_end)]
            else:
                losses = [batch_at(view, directory, self._segment, position)]
            self._found.append(_Searched(directory, notes, losses))
        return [loss for _, _, losses in self._found for loss in losses]

    def _losses_of(
        self, view: ReplayedFiles, wal: WalSurvey, directory: str, notes: PartitionNotes, known: Known
    ) -> list[Loss]:
        """Searches one partition for lost records, and notes whether damage to the write-ahead log may have
        cost it more.
        """
        losses, end = find_losses(view, directory, notes, known)
        name = name_of(_key_of(directory.rpartition("/")[2]))
        doubted = wal.frames_lost and name not in view.exact
        if doubted:
            self.doubts.append(Doubt(directory, end, known.saved.leader_epoch))
        # The start has forced this repair, so it must not cost a record that other replicas have.
        if wal.damage and (doubted or losses) and self.is_member:
            self.fenced[directory] = end
        return losses

    def missing_folders(self) -> list[str]:
        """The folders that a whole data directory lacks, although their partitions had durable records.

        They are not given up, because their volume may only be unmounted. After a crash, the list may include
        a topic that had just been deleted. Raises FramedFileDamaged, FormatTooNew and OSError.
        """
        if not self._all_partitions:
            return []
        files, path = self._files, f"{self._root}/{CHECKPOINT_NAME}"
        found = framed_file.read(files, path, CHECKPOINT_MAGIC, CHECKPOINT_VERSION)
        keys = [] if found is None else load_table(path, found[1], found[0]).keys()
        if (ends := read_ends(files, f"{self._root}/{ENDS_NAME}")) is not None:
            keys += ends.keys()
        # A folder that is being deleted or copied anew has a suffix, and is not missing.
        present = {name.partition(".")[0] for name in files.list(f"{self._root}/partitions")}
        absent = sorted({f"{topic_id}-{number}" for topic_id, number in keys} - present)
        return [
            f"{self._root}/partitions/{name}"
            for name, known in known_of(files, self._root, absent).items()
            if (known.durable_end or known.saved.recovery_point) > max(known.saved.log_start_offset, 0)
        ]

    @property
    def is_member(self) -> bool:
        """True if the directory belongs to a cluster, and also if its identity file cannot tell. Raises
        OSError.
        """
        try:
            identity = read_identity(self._files, f"{self._root}/{IDENTITY_NAME}")
        except DirectoryRefused:
            return True
        return identity is None or identity.member

    def _notes_in(self, directory: str, known: Known) -> PartitionNotes:
        """Loads the partition's `partition-notes`. A lost file is recreated, which needs the log start
        offset. Raises ValueError.
        """
        notes = partition_notes.load(self._files, directory)
        if notes is None:
            names = self._files.list(directory)
            bases = [base for name in names if (base := base_offset_of(name)) is not None]
            log_start = known.saved.log_start_offset if self._log_start is None else self._log_start
            if log_start < 0:
                first = min(bases, default=0)
                raise ValueError(
                    f"{directory}: the partition's log start offset is not known; name it with --log-start"
                    f" ({first} unless records were deleted later)"
                )
            # The notes of gaps may be lost, and older versions wrote none.
            notes = PartitionNotes(log_start, max(bases, default=0) if was_thinned(names) else 0)
        elif self._log_start is not None:
            raise ValueError(
                f"{directory}: --log-start is not needed, as the log starts at {notes.log_start_offset}"
            )
        return notes

    @property
    def cut_bytes(self) -> int:
        """The size of the files in which recoveries have saved the bytes that they cut off logs."""
        return sum(
            kept_bytes(self._files, directory, self._files.list(directory)) for directory, _, _ in self._found
        )

    def give_up(self) -> None:
        """Durably record the losses as accepted, so that readers skip them, and replay the write-ahead log.
        Raises OSError.
        """
        _ask_for_recovery(self._files, self._root, [path for path, _, losses in self._found if losses])
        for directory, notes, losses in self._found:
            given_up = () if directory in self.fenced else tuple(loss.part for loss in losses)
            if given_up or self._log_start is not None:
                noted = dataclasses.replace(notes, given_up=(*notes.given_up, *given_up))
                partition_notes.save(self._files, directory, noted)
        if self.wal is not None:
            self._replay(self.wal)

    def _replay(self, wal: WalSurvey) -> None:
        """Replays the write-ahead log. Partitions that may have lost records are first taken offline if they
        are replicas, and otherwise get a new leader epoch.
        """
        files, partitions = self._files, f"{self._root}/partitions"
        present = (_key_of(name) for name in files.list(partitions) if "." not in name)
        ends = load_or_begin(files, f"{self._root}/{ENDS_NAME}", present, logged=True)
        # Recovery takes a log offline that ends before its durable end.
        beyond = {name_of(_key_of(path.rpartition("/")[2])): end + 1 for path, end in self.fenced.items()}
        if beyond:
            ends.move(beyond)  # Unlike `raise_to`, this replaces an unknown end too.
            ends.raise_to(beyond)()
        for doubt in self.doubts:
            if doubt.path not in self.fenced:
                _begin_epoch(files, doubt)
        wal_replay.replay(files, self._root, ends, wal)

    def remove_cut(self) -> None:
        """Removes the files in which recovery has kept the bytes that it cut off logs, and their recorded
        size. Raises OSError.
        """
        ends = _ends_in(self._files, self._root)
        for directory, _, _ in self._found:
            for name in cut_names(self._files.list(directory)):
                self._files.remove(f"{directory}/{name}")
            self._files.sync_directory(directory)
            key = _key_of(directory.rpartition("/")[2])
            if ends is not None and (noted := ends.get(key)) is not None:
                ends.put(key, noted._replace(kept_bytes=0))
        if ends is not None and (note := ends.take()) is not None:
            note()


def _ask_for_recovery(files: Files, root: str, directories: Iterable[str]) -> None:
    """Make the next start recover as after a crash, if one of these partitions has changed its size.

    After a clean shutdown a start only compares sizes, and would keep the repaired partition offline.
    """
    path = f"{root}/{CHECKPOINT_NAME}"
    found = framed_file.read(files, path, CHECKPOINT_MAGIC, CHECKPOINT_VERSION)
    if found is None or not found[0] & CLEAN_FLAG:
        return
    table = load_table(path, found[1], found[0])
    for directory in directories:
        saved = table.get(_key_of(directory.rpartition("/")[2]))
        segments = [name for name in files.list(directory) if base_offset_of(name) is not None]
        size = sum(files.size(f"{directory}/{name}") for name in segments)
        if saved is not None and saved.size_bytes != size:
            framed_file.replace(files, path, table.image(clean=False))
            return


def _begin_epoch(files: Files, doubt: Doubt) -> None:
    """Begin a new leader epoch, which tells consumers that the lost offsets will be given out again."""
    epochs = read_epochs(files, doubt.path)
    if epochs is None and (doubt.saved_epoch > 0 or files.exists(f"{doubt.path}/{EPOCHS_NAME}")):
        return  # Recovery rebuilds the lost file from the batches.
    epochs = epochs or LeaderEpochs()
    save_epochs(files, doubt.path, epochs.continued(epochs.current + 1, doubt.first_offset))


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

    def __init__(self, files: Files, directory: str, notes: PartitionNotes, known: Known) -> None:
        self._files = files
        self._directory = directory
        self._notes = notes
        self._durable_end = known.durable_end
        self._last_limit = last_segment_limit(known.durable_end, known.saved.log_start_offset)
        self.expected = notes.past_given_up(notes.log_start_offset)
        """The offset at which the next batch should begin."""
        self._before = NO_SEGMENT
        """The base offset of the last segment that was searched."""
        self.losses: list[Loss] = []

    def segment(self, base: int, following: int | None) -> bool:
        """Searches one segment for lost records. Returns False if the rest of the log was never acknowledged,
        so that recovery cuts it.
        """
        path = segment_path(self._directory, base)
        file = self._files.open(path, "read")
        size = file.size()
        holes = self._notes.holes_in(base, file)
        # An earlier repair has given up the whole file.
        if (0, size) in holes:
            ends = [part.next_offset for part in self._notes.given_up if part.segment == base]
            self.expected = max(self.expected, *ends)
            return True
        if base > self.expected and not self._notes.explains(self._before, self.expected, base):
            self.missing_until(base, path)
        if base < self.expected and self._before != NO_SEGMENT:
            self._lose(path, "repeats offsets of the one before", _part(file, base, 0, size, base, base))
            return True
        self._before = self.expected = base
        end = max(self._durable_end or 0, base) if following is None else following
        try:
            sealed = header_in(file.read(SEGMENT_HEADER_BYTES, 0), path) is not None
        except BatchDamaged as damage:
            if self._cut_by_recovery(data_follows=following is not None):
                return False
            self._lose(path, damage.reason, _part(file, base, 0, size, base, end))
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
                    found, expected = header.base_offset, self.expected
                    reason = offset_fault(
                        self._notes, header, segment_base=base, expected=expected, limit=bound
                    )
                    if reason:
                        if gap is not None and gap.earliest_next <= found < expected:
                            # Either of the two batches may have the wrong offset, so both go.
                            self.expected = gap.first_offset
                            resume = position
                            raise BatchDamaged(
                                gap.position, f"the batch is out of order with the next batch: {reason}"
                            )
                        # If the batch fits between its neighbours, it is sound and offsets before it are
                        # lost.
                        behind = next_whole(FileSource(file), position, size, expected, sealed=sealed)
                        limit = end if behind is None else behind[1].base_offset
                        if not expected <= found <= header.last_offset < limit:
                            raise BatchDamaged(at, reason)
                        self.missing_until(found, path)
                    self.expected = header.last_offset + 1
                    gap = None
                    if found > expected and found > (earliest := self._notes.past_given_up(expected)):
                        gap = _Gap(at, earliest, earliest + self.expected - found)
                return True
            except BatchDamaged as damage:
                at = damage.position
                found_whole = next_whole(
                    FileSource(file), max(at + 1, resume), size, self.expected, sealed=sealed
                )
                if self._cut_by_recovery(data_follows=found_whole is not None or following is not None):
                    return False
                if found_whole is None:
                    # The rest of the file is lost. A header without any batch goes with it.
                    start = 0 if sealed and at <= SEGMENT_HEADER_BYTES else at
                    self._lose(path, damage.reason, _part(file, base, start, size, self.expected, end))
                    self.expected = end
                    return True
                position, header = found_whole
                part = _part(file, base, at, position, self.expected, header.base_offset)
                self._lose(path, damage.reason, part)
                self.expected = header.base_offset
        return True

    def _cut_by_recovery(self, *, data_follows: bool) -> bool:
        """Whether no record from the expected offset on was acknowledged, so that recovery cuts them all.

        If the durable end is unknown, damage counts as unacknowledged unless a batch or segment follows it.
        """
        if self._durable_end is None:
            return not data_follows
        return self.expected >= self._durable_end

    def missing_until(self, offset: int, path: str) -> None:
        """Record a loss for the offsets between the expected offset and `offset`, which no file has."""
        expected = self._notes.past_given_up(self.expected)
        if expected < offset:
            part = GivenUp(NO_SEGMENT, 0, 0, expected, offset)
            self._lose(path, f"offsets {expected} to {offset - 1} are missing", part)
            self.expected = offset

    def _lose(self, path: str, reason: str, part: GivenUp) -> None:
        self.losses.append(Loss(path, reason, part))


def _part(file: File, base: int, start: int, end: int, first_offset: int, next_offset: int) -> GivenUp:
    return GivenUp(base, start, end, first_offset, next_offset, partition_notes.check_of(file, start))


def _end_of(file: File, path: str, base: int) -> int:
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
