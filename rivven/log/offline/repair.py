"""Finds the lost parts of a partition offline and declares them lost (`rivven log repair`).

A partition that lacks acknowledged records stays offline until an operator decides. The calls block, and the
broker must be stopped.

Terms
-----
- No data moves when a range is declared lost (`losses`): the partition's notes list the bytes and
  offsets that readers skip. Only a segment that is no part of the log is renamed to a cut file.
- A *doubt* comes from a lost frame of the write-ahead log. Such a frame does not say whose records it had, so
  every partition without a later frame may have lost its newest ones.
- In a cluster, a replica that the damaged write-ahead log may have hurt is *fenced* instead. It starts
  offline, and is copied again from another replica.

A repair has two steps. `Repair.losses` changes no log: it searches a view of the files as they would be after
a replay of the write-ahead log. It also tries the repair and a start in memory, to learn whether the
partition would be served. `Repair.declare_lost` then saves the notes first and replays last, so a repair that
is interrupted leaves no hole that a start would not know of.
"""

from __future__ import annotations

from typing import NamedTuple

from rivven.log import framed_file, partition_notes, wal_replay
from rivven.log.checkpoint import (
    CHECKPOINT_MAGIC,
    CHECKPOINT_NAME,
    CHECKPOINT_VERSION,
    ENDS_NAME,
    DurableEnds,
    entry_prefix,
    load_or_create_ends,
    load_table,
    read_ends,
)
from rivven.log.epoch_file import EPOCHS_NAME, read_epochs, save_epochs
from rivven.log.epochs import LeaderEpochs
from rivven.log.files import Files
from rivven.log.identity import IDENTITY_NAME, DirectoryRefused, lock_directory, read_identity
from rivven.log.offline.losses import (
    Known,
    Loss,
    batch_loss,
    find_losses,
    key_of,
    read_saved_offsets,
    segment_loss,
    with_losses,
)
from rivven.log.offline.overlay_files import DryRun
from rivven.log.offline.startup_dry_run import files_at_startup, notes_at_start, startup_failure
from rivven.log.offline.wal_overlay import ReplayedFiles
from rivven.log.partition_files import PartitionDamaged, finish_interrupted_operations
from rivven.log.partition_notes import PartitionNotes
from rivven.log.segment import Segment, base_offset_of, segment_bases
from rivven.log.segment_index import companion_files
from rivven.log.truncated_data import cut_file_names, kept_bytes, set_segment_aside
from rivven.log.wal_format import WAL_NAMES
from rivven.log.wal_inspection import WalInspection, WalProblem


class Doubt(NamedTuple):
    """A partition whose acknowledged records from `first_offset` on may have been in lost frames of the
    write-ahead log.
    """

    path: str
    first_offset: int
    saved_epoch: int


def _open_durable_ends(files: Files, root: str) -> DurableEnds | None:
    """Opens the file `durable-ends` for changes, or returns None if it is lost. A lost file is not created,
    or recovery would treat the missing partitions as never synced.
    """
    path = f"{root}/{ENDS_NAME}"
    return load_or_create_ends(files, path, ()) if files.exists(path) else None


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
        self.wal: WalInspection | None = None
        """The write-ahead log that `declare_lost` replays. `losses` finds it."""
        self.doubts: list[Doubt] = []
        """The partitions that may have lost their newest records with lost frames of the write-ahead log."""
        self.fenced: dict[str, int] = {}
        """In a cluster: the end offsets, by directory, of the replicas that may have lost records with
        damaged frames of the write-ahead log.

        Their losses are not accepted, because they would then stay in sync without those records. They start
        offline, and are copied again from another replica.
        """
        self.to_recover: list[str] = []
        """The partitions whose files differ from what the last, clean shutdown has noted. A start serves them
        only if it reads them as after a crash.
        """
        self.still_refused: list[PartitionDamaged] = []
        """Why a start would take partitions offline even after this repair."""
        self._lock = lock_directory(files, self._root)

    def __enter__(self) -> Repair:
        return self

    def __exit__(self, *_: object) -> None:
        self._lock.release()

    def set_log_start(self, log_start: int) -> None:
        """Sets the log start offset of a single partition whose stored one is lost. Raises ValueError."""
        if len(self._partitions) != 1:
            raise ValueError("--log-start applies to one partition: give that partition's directory")
        self._log_start = log_start

    def losses(self, position: int | None) -> list[Loss]:
        """Returns the damaged or missing parts. With `position`, returns the batch there, damaged or not."""
        view = ReplayedFiles(self._files, self._root)
        wal = view.wal or WalInspection()
        if self._all_partitions or not wal.damage:
            self.wal = view.wal
        elif self._log_start is None:
            raise ValueError(f"the write-ahead log of all partitions is damaged: repair {self._root} first")
        if not self._partitions and any(each.problem is WalProblem.NO_SEGMENT for each in wal.damage):
            raise ValueError(
                f"{self._root}/partitions is empty, but the write-ahead log has records for it: mount its"
                f" volume. If that is gone for good, remove {' and '.join(WAL_NAMES)}, and repair again"
            )
        for partition, known in read_saved_offsets(view, self._root, self._partitions).items():
            directory = f"{self._root}/partitions/{partition}"
            files = files_at_startup(view, directory)
            notes = self._load_notes(files, directory, known)
            if wal.damage and not self._all_partitions:
                # The repair of the whole directory needs this log start first.
                self._found.append(_Searched(directory, notes, []))
                continue
            if self._segment is None:
                losses = self._losses_of(files, view, directory, notes, known)
            elif position is None:
                losses = [segment_loss(files, directory, self._segment, known.durable_end)]
            else:
                losses = [batch_loss(files, directory, self._segment, position)]
            self._found.append(_Searched(directory, notes, losses))
            if directory not in self.fenced:
                self._dry_run_start(files, self._found[-1], known)
        return [loss for _, _, losses in self._found for loss in losses]

    def _dry_run_start(self, files: Files, searched: _Searched, known: Known) -> None:
        """Repairs a partition in memory, and notes what else a start would need to serve it."""
        repaired = DryRun().view(files)
        self._repair_partition(repaired, searched)
        refusal = startup_failure(repaired, searched.directory, known)
        if refusal is not None and known.clean:
            refusal = startup_failure(repaired, searched.directory, known._replace(clean=False))
            if refusal is None:
                self.to_recover.append(searched.directory)
        if refusal is not None:
            self.still_refused.append(refusal)

    def _repair_partition(self, files: Files, searched: _Searched) -> None:
        """Accepts one partition's losses, durably. Raises OSError."""
        directory, notes, losses = searched
        if directory in self.fenced:
            losses = []
        if not losses and self._log_start is None:
            return
        names = finish_interrupted_operations(files, directory)
        partition_notes.save(files, directory, with_losses(notes, losses))
        for loss in losses:
            if loss.set_aside:
                for path in filter(files.exists, companion_files(Segment(directory, loss.part.segment))):
                    files.remove(path)
                set_segment_aside(files, directory, names, loss.path, loss.part.segment)
        files.sync_directory(directory)

    def _losses_of(
        self, files: Files, view: ReplayedFiles, directory: str, notes: PartitionNotes, known: Known
    ) -> list[Loss]:
        """Searches one partition for lost records, and notes whether damage to the write-ahead log may have
        cost it more.
        """
        wal = view.wal or WalInspection()
        losses, end, _ = find_losses(files, directory, notes, known)
        name = entry_prefix(key_of(directory.rpartition("/")[2]))
        doubted = wal.frames_lost and name not in view.exact
        if doubted:
            self.doubts.append(Doubt(directory, end, known.saved.leader_epoch))
        # The start has forced this repair, so it must not cost a record that other replicas have.
        if wal.damage and (doubted or losses) and self.is_member:
            self.fenced[directory] = end
        return losses

    def missing_folders(self) -> list[str]:
        """The folders that a whole data directory lacks, although their partitions had durable records.

        They are not declared lost, because their volume may only be unmounted. After a crash, the list may
        include a topic that had just been deleted. Raises FramedFileDamaged, FormatTooNew and OSError.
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
            for name, known in read_saved_offsets(files, self._root, absent).items()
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

    def _load_notes(self, files: Files, directory: str, known: Known) -> PartitionNotes:
        """Loads the partition's `partition-notes`. A lost file is recreated, which needs the log start
        offset. Raises ValueError.
        """
        stored = partition_notes.load(files, directory)
        if stored is not None and self._log_start is not None:
            raise ValueError(
                f"{directory}: --log-start is not needed, as the log starts at {stored.log_start_offset}"
            )
        if stored is None and self._log_start is None and known.saved.log_start_offset < 0:
            first = min(segment_bases(files.list(directory)), default=0)
            raise ValueError(
                f"{directory}: the partition's log start offset is not known; name it with --log-start"
                f" ({first} unless records were deleted later)"
            )
        return stored or notes_at_start(files, directory, known, self._log_start)

    @property
    def truncated_bytes(self) -> int:
        """The size of the files in which recoveries have saved the bytes that they truncated."""
        return sum(
            kept_bytes(self._files, directory, self._files.list(directory)) for directory, _, _ in self._found
        )

    def declare_lost(self) -> None:
        """Durably record the losses as accepted, so that readers skip them, and replay the write-ahead log.
        Raises OSError.
        """
        if self.to_recover:
            _ask_for_recovery(self._files, self._root)
        for searched in self._found:
            self._repair_partition(self._files, searched)
        if self.wal is not None:
            self._replay(self.wal)

    def _replay(self, wal: WalInspection) -> None:
        """Replays the write-ahead log. Partitions that may have lost records are first taken offline if they
        are replicas, and otherwise get a new leader epoch.
        """
        files, partitions = self._files, f"{self._root}/partitions"
        present = (key_of(name) for name in files.list(partitions) if "." not in name)
        ends = load_or_create_ends(files, f"{self._root}/{ENDS_NAME}", present, logged=True)
        # Recovery takes a log offline that ends before its durable end.
        beyond = {entry_prefix(key_of(path.rpartition("/")[2])): end + 1 for path, end in self.fenced.items()}
        if beyond:
            ends.move(beyond)  # Unlike `raise_offsets`, this replaces an unknown end too.
            ends.raise_offsets(beyond)()
        for doubt in self.doubts:
            if doubt.path not in self.fenced:
                _begin_epoch(files, doubt)
        wal_replay.replay(files, self._root, ends, wal)

    def remove_cut_files(self) -> None:
        """Removes the files in which recovery has kept the bytes that it truncated, and their recorded
        size. Raises OSError.
        """
        ends = _open_durable_ends(self._files, self._root)
        for directory, _, _ in self._found:
            for name in cut_file_names(self._files.list(directory)):
                self._files.remove(f"{directory}/{name}")
            self._files.sync_directory(directory)
            key = key_of(directory.rpartition("/")[2])
            if ends is not None and (noted := ends.get(key)) is not None:
                ends.put(key, noted._replace(kept_bytes=0))
        if ends is not None and (note := ends.take()) is not None:
            note()


def _ask_for_recovery(files: Files, root: str) -> None:
    """Removes the checkpoint's clean mark, so that the next start recovers as after a crash."""
    path = f"{root}/{CHECKPOINT_NAME}"
    found = framed_file.read(files, path, CHECKPOINT_MAGIC, CHECKPOINT_VERSION)
    if found is not None:
        flags, payload = found
        framed_file.replace(files, path, load_table(path, payload, flags).image(clean=False))


def _begin_epoch(files: Files, doubt: Doubt) -> None:
    """Begin a new leader epoch, which tells consumers that the lost offsets will be given out again."""
    epochs = read_epochs(files, doubt.path)
    if epochs is None and (doubt.saved_epoch > 0 or files.exists(f"{doubt.path}/{EPOCHS_NAME}")):
        return  # Recovery rebuilds the lost file from the batches.
    epochs = epochs or LeaderEpochs()
    save_epochs(files, doubt.path, epochs.with_new_epoch(epochs.current + 1, doubt.first_offset))
