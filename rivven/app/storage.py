"""The data directory as the broker uses it: its log directory, its keys and its metadata journal."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING
from uuid import UUID

from rivven.api.encryption_check import KeyNames
from rivven.app.host_checks import volume_hint
from rivven.app.metadata_journal import OLD_JOURNAL_WARNING, MetadataJournal
from rivven.app.process_tuning import descriptor_limit
from rivven.clock import Clock
from rivven.cluster.metadata.topic_state import Topic
from rivven.config.models import Config
from rivven.config.rehearsal import is_rehearsal
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.core.tasks import Tasks
from rivven.keys.key_file import PrivateOsFiles
from rivven.keys.secrets import PLAIN_FILES, SCRAM_DECOY, Secrets
from rivven.log.checkpoint import CHECKPOINT_NAME
from rivven.log.context import LogLimits
from rivven.log.directory import PARTITIONS_NAME, LogDirectory
from rivven.log.disk_reserve import DiskReserve, ReservedFiles
from rivven.log.files import Files, OsFiles, SyncGuardedFiles
from rivven.log.identity import (
    IDENTITY_NAME,
    DirectoryIdentity,
    DirectoryNotPermitted,
    DirectoryRefused,
    hint_for,
    lock_directory,
    mark_as_cluster_member,
    read_identity,
)
from rivven.log.timestamp_lookup import WorkerBatchOpener
from rivven.log.wal import FILE_BYTES, FREE_FACTOR
from rivven.machine.journal_sealing import is_sealed
from rivven.machine.local_journal import LocalJournal
from rivven.telemetry import Metrics
from rivven.telemetry.fsync_latency import WalState
from rivven.workers.pool import WorkerPool
from rivven.workers.threads import LoopThreads
from rivven_keys.files import path_exists
from rivven_shared.file_owners import why_failed

if TYPE_CHECKING:  # only an encrypted broker or a dry run needs them
    from rivven.app.keys.encryption import Encryption
    from rivven.keys.topic_keys import TopicKeys
    from rivven.log.offline.overlay_files import DryRun


METADATA_JOURNAL = "metadata.journal"
QUORUM_JOURNAL = "quorum.journal"

BOOTSTRAP_NAME = "encryption.key"
"""A copy of the name in `keys.bootstrap`, so that an unencrypted broker need not import that module."""

RESTORING_NAME = "restoring"
"""The name of the file that marks the data directory until `rivven cluster restore` has finished."""

SEALED_MARK = "secrets/metadata-journal"
"""The key store file that `app.keys.encryption` writes once the metadata is encrypted."""

OPEN_FILES_MIN, OPEN_FILES_MAX = 64, 4096
"""Bounds on the log's open files. The minimum suits a descriptor limit of 1,024. The maximum keeps a large
node's hot partitions open, at about 200 bytes each."""


class Storage:
    """Owns the log directory between `open` and `close`; implements `cluster_admin.DiskView`.

    Even opening and closing write. With `dry_run`, all changes to the directory and its keys stay in memory.
    """

    def __init__(
        self,
        config: Config,
        clock: Clock,
        metrics: Metrics,
        workers: WorkerPool,
        dry_run: DryRun | None = None,
    ) -> None:
        self._config = config
        self._clock = clock
        self._metrics = metrics
        self._workers = workers
        self._dry_run = dry_run
        files = SyncGuardedFiles(self._dry_run_view(OsFiles()), self.sync_failed)
        self.reserve = DiskReserve(files, str(config.data_dir), CHECKPOINT_NAME, os.urandom)
        self.files = ReservedFiles(files, self.reserve)
        self.directory: LogDirectory | None = None
        self.encryption: Encryption | None = None
        """The keys, where anything in the directory is, was or is to be encrypted."""
        private = SyncGuardedFiles(self._dry_run_view(PrivateOsFiles()), self.sync_failed)
        self._private = ReservedFiles(private, self.reserve)
        self.secrets = Secrets(self._private, str(config.data_dir), os.urandom)
        """The secrets that the broker generates once. They are in the key store, if there is one."""
        self._metadata_journal: MetadataJournal | None = None
        self._quorum_journal: LocalJournal | None = None

    def _dry_run_view(self, files: Files) -> Files:
        return files if self._dry_run is None else self._dry_run.view(files)

    @property
    def is_new(self) -> bool:
        return is_new(self._config)

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Create and lock the data directory without opening its logs. Raises StartFailed."""
        try:
            lock = lock_directory(OsFiles(), str(self._config.data_dir))
        except DirectoryRefused as error:
            raise self._start_failure(error) from None
        try:
            yield
        finally:
            lock.release()

    def open(self, cluster_id: str | None = None, *, restoring: bool = False) -> LogDirectory:
        """Lock and open the directory. Raises StartFailed."""
        config = self._config
        if not restoring:
            refuse_unfinished_restore(config.data_dir)
        try:
            self.directory = LogDirectory.open(
                str(config.data_dir),
                self._dry_run_view(OsFiles()),
                LoopThreads(asyncio.get_running_loop()),
                self._clock,
                node_id=config.node.id,
                cluster_id=cluster_id,
                limits=_log_limits(config),
                events=self._metrics,
                opener=WorkerBatchOpener(self._workers),
                reserve=self.reserve,
            )
        except DirectoryRefused as error:
            raise self._start_failure(error) from None
        if self.is_member:
            self.directory.become_replicated()
        return self.directory

    def sync_failed(self, path: str, error: OSError) -> None:
        """After a failed fsync of `path`, take the data directory offline, unless `path` is on another disk.

        An audit log or a key store may be. Any thread may call this.
        """
        if (directory := self.directory) is None:
            return
        with suppress(OSError):  # A disk that cannot tell may be this one.
            outside = not path.startswith(f"{directory.path}/")
            if outside and self.files.disk_of(path) != self.files.disk_of(directory.path):
                return
        directory.committer.sync_failed(path, error)

    def _start_failure(self, error: DirectoryRefused) -> StartFailed:
        hint = volume_hint(self._config.data_dir) if isinstance(error, DirectoryNotPermitted) else None
        return StartFailed(error.message, hint or error.hint, ExitCode.DATA_DIRECTORY)

    async def open_keys(self, tasks: Tasks) -> None:
        """Open the encryption keys, if any, before anything encrypted is read. Raises StartFailed."""
        files, data_dir = self._private, self._config.data_dir
        journal = QUORUM_JOURNAL if self.is_member else METADATA_JOURNAL
        sealed = await asyncio.to_thread(is_sealed, self.files, f"{data_dir}/{journal}")
        # A dry run must not begin to encrypt, because the first keyring is written past its view.
        may_begin = self._config.storage.encryption.enabled and self._dry_run is None
        wanted = may_begin or sealed
        if not wanted and not files.exists(f"{data_dir}/{BOOTSTRAP_NAME}"):
            await asyncio.to_thread(self._refuse_if_sealed_before)
            return
        from rivven.app.keys.encryption import open_encryption  # only an encrypted broker needs it

        self.encryption = await open_encryption(
            self._config, files, self.cluster_id, journal_sealed=sealed, clock=self._clock, tasks=tasks
        )
        self.secrets = self.encryption.secrets
        self._open_directory().use_keys(self.encryption.topic_keys)

    def _refuse_if_sealed_before(self) -> None:
        """Prevent turning encryption off by removing files from the data directory. Raises StartFailed."""
        store = self._config.storage.encryption.key_directory_of(self._config.data_dir)
        if file_exists(store / SEALED_MARK, ExitCode.KEYS):
            raise StartFailed(
                f"{self._config.data_dir / BOOTSTRAP_NAME}: the key file is missing, and the key store"
                f" {store} shows that the metadata was encrypted",
                "restore it from the newest backup, and the journal too if that is missing or was replaced;"
                " where this is another data directory, move the key store away",
                ExitCode.KEYS,
            )

    @property
    def topic_keys(self) -> TopicKeys | None:
        """The encryption keys of the topics, or None without encryption."""
        return None if self.encryption is None else self.encryption.topic_keys

    @property
    def key_names(self) -> KeyNames | None:
        """The object that checks key names with the key provider, or None without encryption."""
        return None if self.encryption is None else self.encryption.key_names

    @property
    def cluster_id(self) -> str:
        """The cluster this data directory belongs to."""
        return self._open_directory().identity.cluster_id

    def metadata_journal(self) -> MetadataJournal:
        """The journal of the metadata machine, beside the partitions and synced by the same committer.

        Raises StartFailed if it is missing from a directory that has been used.
        """
        directory = self._open_directory()
        if self.is_member:
            raise member_alone_failure(Path(directory.path))
        path = f"{directory.path}/{METADATA_JOURNAL}"
        if not self.files.exists(path):
            self._refuse_if_used(path)
        encryption = self.encryption
        self._metadata_journal = MetadataJournal(
            directory,
            path,
            None if encryption is None else encryption.journal_key(),
            was_sealed=encryption is not None and encryption.journal_was_sealed,
            compacted=self._metrics.snapshot_written,
        )
        return self._metadata_journal

    def _refuse_if_used(self, missing_journal: str) -> None:
        """Raises StartFailed if a new journal would take the place of a lost one."""
        directory = self._open_directory()
        names = set(self.files.list(f"{directory.path}/{PARTITIONS_NAME}")) - {"lost+found"}
        if names or directory.stored():  # The checkpoint knows them even if their volume is not mounted.
            evidence = "there are partitions"
        elif self.files.exists(f"{directory.path}/{PLAIN_FILES[SCRAM_DECOY]}"):  # Every start makes it.
            evidence = "a broker has run here"
        else:
            return
        raise StartFailed(
            f"{missing_journal}: the metadata journal is missing, and {evidence}",
            f"restore it, or the whole data directory, from the newest backup; {OLD_JOURNAL_WARNING}."
            " Without a backup, keep this directory and begin with an empty one",
            ExitCode.STORAGE,
        )

    def check_partitions(self, topics: Mapping[UUID, Topic]) -> None:
        """Raises StartFailed if a single node's loaded journal and its partitions do not fit."""
        assert self._metadata_journal is not None
        self._metadata_journal.check_partitions(topics)

    @property
    def is_member(self) -> bool:
        return self._open_directory().identity.member

    def become_member(self) -> None:
        """Permanently marks the data directory as that of a cluster member. Raises OSError."""
        if not self.is_member:
            directory = self._open_directory()
            directory.identity = mark_as_cluster_member(self.files, directory.path, directory.identity)
            directory.become_replicated()

    @property
    def has_quorum_journal(self) -> bool:
        return self.files.exists(f"{self._open_directory().path}/{QUORUM_JOURNAL}")

    def quorum_journal(self) -> LocalJournal:
        """This member's copy of the cluster's metadata log."""
        directory, encryption = self._open_directory(), self.encryption
        self._quorum_journal = LocalJournal(
            directory.files,
            f"{directory.path}/{QUORUM_JOURNAL}",
            directory.committer,
            directory.threads,
            None if encryption is None else encryption.journal_key(),
            was_sealed=encryption is not None and encryption.journal_was_sealed and self.has_quorum_journal,
            compacted=self._metrics.snapshot_written,
        )
        return self._quorum_journal

    @property
    def journal(self) -> LocalJournal:
        """The journal that holds the metadata, once that is open."""
        journal = self._quorum_journal if self.is_member else self._metadata_journal
        assert journal is not None
        return journal

    def remove_quorum_journal(self) -> None:
        """Delete the Raft journal, so that a new member has no votes or entries. Raises OSError."""
        self._remove(QUORUM_JOURNAL)

    def remove_metadata_journal(self) -> None:
        """Delete the single-node journal, which a member would never encrypt or prune. Raises OSError."""
        self._remove(METADATA_JOURNAL)

    def _remove(self, journal: str) -> None:
        path = self._open_directory().path
        for name in self.files.list(path):
            if name.startswith(journal):
                self.files.remove(f"{path}/{name}")
        self.files.sync_directory(path)

    async def metadata_opened(self) -> None:
        """Record in the key store, if there is one, that the journal is encrypted. Raises RivvenError."""
        if self.encryption is not None:
            await self.encryption.mark_journal_sealed()

    async def remove_unknown_topics(self, known_ids: Iterable[UUID], former_ids: Iterable[UUID] = ()) -> None:
        """Remove the partitions and keys of topics whose deletion this node missed or did not finish.

        `former_ids` are the topics that the node knew before. It may have their keys without any partition.
        A member has caught up with the cluster by now, and a single node has passed
        `check_partitions`, so a topic that is not known is a deleted one.
        """
        if self._metadata_journal is not None:
            former_ids = {*former_ids, *self._metadata_journal.deleted_ids}
        known = list(known_ids)
        removed = await self._open_directory().retain_only(known)
        if self.encryption is not None:
            topics = {topic for name in removed if (topic := _topic_id_of_directory(name)) is not None}
            topics |= set(former_ids).difference(known).intersection(self.encryption.topic_keys.stored())
            await self.encryption.destroy_removed_keys(topics, known)

    async def close(self) -> None:
        """Flush and close the data directory, and record that the shutdown was clean."""
        if self.directory is not None:
            await self.directory.close()
            self.directory = None
        if self.encryption is not None:
            self.encryption.close()
            self.encryption = None

    # -- DiskView --------------------------------------------------------------------------------------------

    @property
    def log_dir(self) -> str:
        """The absolute path of the data directory."""
        return os.path.abspath(self._config.data_dir)

    @property
    def online(self) -> bool:
        return self.directory is not None and self.directory.online

    def is_full(self) -> bool:
        """Whether the disk is full, so that only the reserve for freeing space is left."""
        return self.reserve.full

    def allow_disk_reserve(self, topic_id: UUID) -> None:
        """Allows the only partition of a topic to write into the disk space that is reserved for when the
        disk is full.
        """
        self.reserve.allowed_partitions.add(f"{self._open_directory().path}/{PARTITIONS_NAME}/{topic_id}-0")

    async def space(self) -> tuple[int, int]:
        """Returns the total and the usable bytes of the data directory's volume."""
        found = await asyncio.to_thread(os.statvfs, self._config.data_dir)
        return found.f_blocks * found.f_frsize, found.f_bavail * found.f_frsize

    async def usage(self) -> tuple[int, int]:
        """Returns the used and the usable bytes of the data directory's volume.

        Blocks that only root may take are in neither.
        """
        found = await asyncio.to_thread(os.statvfs, self._config.data_dir)
        return (found.f_blocks - found.f_bfree) * found.f_frsize, found.f_bavail * found.f_frsize

    def free_bytes(self) -> float:
        """Usable bytes of the volume, for a gauge."""
        return self.files.free_bytes(self.log_dir)

    def wal_state(self) -> WalState:
        """Whether there is a write-ahead log, or what would keep one from being made."""
        limits = _log_limits(self._config)
        if self._open_directory().wal_bytes:
            return "used"
        if not limits.wal_file_bytes:
            return "off"
        with suppress(OSError):
            if self.free_bytes() < limits.reserve_bytes + FREE_FACTOR * 2 * limits.wal_file_bytes:
                return "no_room"
        return "unused"

    def _open_directory(self) -> LogDirectory:
        assert self.directory is not None, "the data directory is not open"
        return self.directory


@contextmanager
def refusing_file_errors(exit_code: ExitCode = ExitCode.DATA_DIRECTORY) -> Iterator[None]:
    """Turns the error of a file or folder into StartFailed, with its path and a hint."""
    try:
        yield
    except OSError as error:
        if error.filename is None:  # Only its traceback tells what failed.
            raise
        hint = hint_for(error)
        if isinstance(error, PermissionError):
            seen = (folder for folder in Path(error.filename).absolute().parents if os.path.exists(folder))
            hint = volume_hint(next(seen)) or hint
        raise StartFailed(f"{error.filename}: {why_failed(error)}", hint, exit_code) from None


def refuse_unfinished_restore(data_dir: Path) -> None:
    if file_exists(data_dir / RESTORING_NAME):
        reason = f"{data_dir} holds a restore that has not finished"
        option = " --rehearse" if is_rehearsal(data_dir) else ""
        raise StartFailed(reason, f"run `rivven cluster restore{option}` again", ExitCode.DATA_DIRECTORY)


def member_alone_failure(data_dir: Path) -> StartFailed:
    return StartFailed(
        f"{data_dir} belongs to a node of a cluster, and cannot be used or changed alone",
        "start the node with the `cluster` section in its configuration, or if it ran with"
        " --processes, put back its folder `processes`; for lost nodes, see"
        " docs/operate/cluster-runbooks.md",
        ExitCode.CLUSTER,
    )


def single_joining_failure(data_dir: Path) -> StartFailed:
    return StartFailed(
        f"{data_dir} has the data of a single node, which cannot join another cluster",
        "remove cluster.join to found a cluster with it, or join with an empty data directory",
        ExitCode.CLUSTER,
    )


def file_exists(path: Path, exit_code: ExitCode = ExitCode.DATA_DIRECTORY) -> bool:
    """Whether a file or folder exists. Raises StartFailed if that cannot be seen."""
    with refusing_file_errors(exit_code):
        return path_exists(path)


def stored_identity(data_dir: Path) -> DirectoryIdentity | None:
    """The identity of a directory that is not open, if it has one. Raises DirectoryRefused and OSError."""
    return read_identity(OsFiles(), str(data_dir / IDENTITY_NAME))


def is_new(config: Config) -> bool:
    """Whether no broker has opened the data directory yet. Raises StartFailed."""
    return not file_exists(config.data_dir / IDENTITY_NAME)


def _topic_id_of_directory(name: str) -> UUID | None:
    """The topic id in the name of a partition's directory."""
    try:
        return UUID(name.rpartition("-")[0])
    except ValueError:
        return None


def _log_limits(config: Config) -> LogLimits:
    broker = config.broker
    producers = broker["max.producer.ids.per.partition"]
    expiration = broker["producer.id.expiration.ms"]
    reserve = broker["log.dir.reserve.bytes"]
    assert isinstance(producers, int)
    assert isinstance(expiration, int)
    assert isinstance(reserve, int)
    return LogLimits(
        producers_per_partition=producers,
        producer_expiration_ms=expiration,
        reserve_bytes=reserve,
        open_files=open_files(descriptor_limit()),
        hot_tail_bytes=config.storage.encryption.hot_tail_bytes,
        wal_file_bytes=FILE_BYTES if broker["log.wal.enable"] else 0,
    )


def open_files(limit: int) -> int:
    """Returns how many files the logs keep open: an eighth of the descriptor limit, where a limit of 0 means
    unknown.

    The logs may hold three times that for a moment, and the rest is for connections.
    """
    return OPEN_FILES_MAX if limit == 0 else min(OPEN_FILES_MAX, max(OPEN_FILES_MIN, limit // 8))
