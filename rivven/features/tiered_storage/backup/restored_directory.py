"""The part of a restore that writes: the key store, the metadata and the logs of the founding node.

A marker file (`RESTORING_NAME`) is made durable before anything else changes, and is removed last. A broker
does not start on a directory that has it, so an interrupted restore never passes for a complete one. Once
only the logs are left, the marker gets a fingerprint of the restore. Another restore with that fingerprint
resumes the download. Any other empties the directory and begins again.

In between, the order is: audit the intent, restore the keys, fence the old cluster, and restore the metadata
and the logs. The keys come first, so that a key provider that refuses them leaves the old cluster its prefix.
A key store outside the data directory is moved aside, never deleted.
"""

from __future__ import annotations

import asyncio
import logging
import os
import shutil
from contextlib import suppress
from functools import partial
from hashlib import sha256
from pathlib import Path

from rivven.app.audit.auditing import Auditing
from rivven.app.keys.encryption import Encryption
from rivven.app.metadata import configured_location, offline_storage
from rivven.app.offline.password_reset import system_user
from rivven.app.reused_user_names import FILE_NAMES
from rivven.app.storage import RESTORING_NAME, Storage
from rivven.audit.events import INTENT, SUCCESS, AuditEvent, Fact
from rivven.clock import SystemClock
from rivven.cluster.metadata import records
from rivven.cluster.metadata.bucket_key_holders import FormerKeks, RemoteKeys
from rivven.cluster.metadata.topic_state import Topic
from rivven.config.models import Config
from rivven.config.processes import PROCESSES_NAME
from rivven.config.rehearsal import MARK_NAME
from rivven.core.private_files import write_private
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.errors import StorageFailed
from rivven.features.tiered_storage.backup import log_restore
from rivven.features.tiered_storage.backup.bucket_check import run_concurrently
from rivven.features.tiered_storage.backup.download_plan import DownloadPlan
from rivven.features.tiered_storage.backup.position_plan import PositionPlan, plan_positions
from rivven.features.tiered_storage.backup.reader import OpenedBackup
from rivven.features.tiered_storage.backup.restore_preparation import Restoration
from rivven.features.tiered_storage.backup.restored_metadata import restored_events, topics_once_unencrypted
from rivven.features.tiered_storage.backup.saved_keyrings import name_successors
from rivven.features.tiered_storage.rehearsal.directory import Mark, write_mark
from rivven.features.tiered_storage.rehearsal.preparation import HeldWrites
from rivven.keys import key_file
from rivven.keys.former_keks import FORMER_KEKS_NAME
from rivven.keys.key_store import STATE_NAME, open_key_store
from rivven.keys.key_store_backup import keks_in, restore_remote_keys
from rivven.keys.secrets import AUDIT_SIGNING, ERASURE_SIGNING, PLAIN_FILES
from rivven.log.directory import LogDirectory
from rivven.log.files import OsFiles
from rivven.log.identity import LOCK_NAME, lock_directory
from rivven.machine.journal_frames import chunk_records
from rivven.peers.certificates import KEY_FILE
from rivven.remote.bucket import Altered
from rivven.remote.store import OwnerMark
from rivven.telemetry import Metrics
from rivven_keys.files import path_exists
from rivven_keys.provider import BuiltInProvider, KeyGone, KeyProvider, KeyRefused

_STORE_PARTS = (
    "topics",
    "secrets",
    "public",
    "certificates",
    "plain",
    "plans",
    "keks",
    FORMER_KEKS_NAME,
    STATE_NAME,
)


def check_empty(config: Config) -> None:
    """Raises StartFailed unless the data directory is empty, or holds an interrupted restore."""
    held = _directory_entries(config.data_dir)
    if held and RESTORING_NAME not in held:
        reason = f"{config.data_dir} is not empty: it holds {held[0]}"
        raise StartFailed(reason, "restore into an empty data directory", ExitCode.DATA_DIRECTORY)


def _directory_entries(directory: Path) -> list[str]:
    """The names in the directory, apart from those that even an empty data directory may have."""
    unused = {"lost+found", LOCK_NAME, KEY_FILE}  # A node that waits to join has made its key.
    return sorted(set(os.listdir(directory)) - unused) if path_exists(directory) else []


def _fingerprint(config: Config, restoration: Restoration, owner: OwnerMark) -> bytes:
    """A digest of all that decides the restored keys, metadata and records."""
    encryption = config.storage.encryption
    node = config.node.id, bool(config.cluster), configured_location(config), sorted(config.broker.items())
    keys = encryption.key_source, sorted((each.node, each.kek) for each in restoration.saved_keks)
    digest = sha256(repr((owner, restoration.backup.contents.snapshot, node, keys)).encode())
    for topic in restoration.topics:
        for index in range(topic.partitions):
            archive = restoration.archive_of(topic.topic_id, index)
            digest.update(repr((topic.topic_id, archive and archive.head)).encode())
    return digest.hexdigest().encode()


def can_resume(config: Config, restoration: Restoration, owner: OwnerMark) -> bool:
    """Whether the directory holds this same restore, interrupted after it became the backup's `owner`."""
    marker = config.data_dir / RESTORING_NAME
    keys = config.storage.encryption.key_directory_of(config.data_dir)
    if config.rehearsal or not path_exists(marker) or not path_exists(keys / STATE_NAME):
        return False
    return marker.read_bytes() == _fingerprint(config, restoration, owner)


def _write_marker(config: Config, fingerprint: bytes) -> None:
    """Writes in place, since a temporary file would make the directory non-empty."""
    with open(config.data_dir / RESTORING_NAME, "wb", opener=partial(os.open, mode=0o600)) as marker:
        marker.write(fingerprint)
        marker.flush()
        os.fsync(marker.fileno())
    OsFiles().sync_directory(str(config.data_dir))


def _clear_for_restore(config: Config, cluster_id: str, now_ms: int) -> None:
    """Marks the directory as restoring, clears an interrupted restore, and moves key stores aside."""
    files, keys = key_file.PrivateOsFiles(), config.storage.encryption.key_directory_of(config.data_dir)
    lock = lock_directory(OsFiles(), str(config.data_dir))
    try:
        check_empty(config)
        # This raises for a key store that is in use or belongs to another cluster.
        if path_exists(keys / STATE_NAME):
            open_key_store(files, str(keys), cluster_id, may_create=False).close()
        _write_marker(config, b"")
        if config.rehearsal:  # Otherwise a real restore would take an interrupted rehearsal for its own.
            write_mark(config.data_dir, Mark(now_ms, None))
        leftovers = set(_directory_entries(config.data_dir)) - {RESTORING_NAME, MARK_NAME}
        for path in (config.data_dir / name for name in leftovers):
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path)
            else:
                path.unlink()
        further = keys / PROCESSES_NAME
        for store in (*(further.iterdir() if path_exists(further) else ()), keys):
            for name in (name for name in _STORE_PARTS if path_exists(store / name)):
                key_file.make_directory(files, str(aside := store / f"before-restore-{now_ms}"))
                (store / name).rename(aside / name)
    finally:
        lock.release()


async def fill_directory(
    config: Config,
    restoration: Restoration,
    owner: OwnerMark,
    etag: str | None,
    details: dict[str, Fact],
    downloads: DownloadPlan,
    *,
    resume: bool,
) -> PositionPlan:
    """Fills the data directory from the backup. `etag` is that of the bucket's owner object, as the old
    cluster left it. Raises StartFailed, RivvenError, OSError.
    """
    details = details | {"system_user": system_user()} | ({"rehearsal": True} if config.rehearsal else {})
    intent, result = (
        AuditEvent("cluster_change", "restore", "cluster", each, details=details)
        for each in (INTENT, SUCCESS)
    )
    if not resume:
        _clear_for_restore(config, owner.cluster_id, SystemClock().now_ms())
    auditing = Auditing(config, OsFiles(), SystemClock(), Metrics())
    await auditing.start()
    try:
        await auditing.trail.intent(intent)
        if not resume:
            async with offline_storage(config, restoring=owner.cluster_id) as (storage, _):
                assert storage.encryption is not None
                await asyncio.to_thread(
                    _restore_keys, config, storage.encryption, restoration, restoration.backup
                )
                await restoration.fence(owner, etag)
                await _restore_metadata(config, storage, restoration, owner.generation)
            _write_marker(config, _fingerprint(config, restoration, owner))
        # Reopen the storage, because topic keys are loaded only when the directory is opened.
        async with offline_storage(config, restoring=owner.cluster_id) as (storage, _):
            positions = await _restore_logs(storage, restoration, downloads, resume=resume)
        if isinstance(bucket := restoration.backup.bucket, HeldWrites):
            await bucket.finish_rehearsal(config.data_dir, restoration.backup.contents.complete_ms)
        await auditing.trail.result(result)
    finally:
        await auditing.close_trail()
    key_file.remove(OsFiles(), str(config.data_dir / RESTORING_NAME))
    return positions


def _restore_keys(
    config: Config, encryption: Encryption, restoration: Restoration, backup: OpenedBackup
) -> None:
    """Fills the new key store from the backup. Signing keys are new, since the audit trail starts anew."""
    files, provider, image = key_file.PrivateOsFiles(), encryption.provider, backup.image
    for name in PLAIN_FILES.keys() - {AUDIT_SIGNING, ERASURE_SIGNING}:
        if secret := backup.secret(name):
            encryption.secrets.rotate(name, partial(bytes, secret))
    own = next((store for store in backup.stores if store.label.node == config.node.id), backup.stores[0])
    # Only a single node resumes an erasure from its key store. In a cluster, the metadata's key order does.
    state = () if image.nodes.by_id else (STATE_NAME,)
    kept = ("public/", "certificates/", "plain/", FORMER_KEKS_NAME, *state)
    for name, content in own.files.items():
        if name.startswith(kept):
            path = f"{encryption.store.path}/{name}"
            key_file.make_directory(files, os.path.dirname(path))
            key_file.replace_plain(files, path, content)
    # The old nodes' KEKs become former KEKs of the cluster, except those that this node still has.
    former: dict[str, str | None] = {
        kek: None for label in backup.contents.stores.values() for kek in label.keks
    }
    for store in backup.stores:
        former |= keks_in(store.files)
    if own.label.node == config.node.id:
        unreachable = {kek for record in encryption.files.former.read() for kek in record.keks}
        mine = {
            kek: name
            for kek, name in keks_in(own.files).items()
            if kek not in unreachable and _has_kek(provider, kek)
        }
        encryption.files.remember_keks(mine)
        former = {kek: name for kek, name in former.items() if kek not in mine}
    saved = tuple(name_successors(restoration.saved_keks, config.node.id, provider))
    # A saved KEK goes on opening new uploads, so certificates must name it even if it has wrapped nothing.
    of_saved: dict[str, str | None] = {each.kek: each.key_name for each in saved}
    former = of_saved | image.of(RemoteKeys).former_keks | former
    image.apply(FormerKeks(former, histories=topics_once_unencrypted(image), saved=saved))
    for topic in restoration.topics:
        stored = [store.topics[topic.topic_id] for store in backup.stores if topic.topic_id in store.topics]
        for name in {restoration.config_of(topic).encryption_key, *(old.key_name for old in stored[:1])}:
            if provider.name == "file" and not _has_kek_named(provider, name):
                provider.rotate(name)  # A new keyring lacks this key name.
        if keys := restoration.keys.get(topic.topic_id):
            now_ms = SystemClock().now_ms()
            restore_remote_keys(
                encryption.store, provider, image.cluster_id, stored[0], keys, os.urandom, now_ms
            )


def _has_kek(provider: BuiltInProvider, kek: str) -> bool:
    try:
        return provider.state(kek) != "destroyed"
    except KeyGone, KeyRefused:
        return False


def _has_kek_named(provider: KeyProvider, name: str) -> bool:
    with suppress(KeyGone):
        return bool(provider.current_id(name))
    return False


async def _restore_metadata(
    config: Config, storage: Storage, restoration: Restoration, generation: int
) -> None:
    founder = config.node.id if config.cluster else None
    events = restored_events(
        restoration.image,
        generation,
        founder,
        configured_location(config),
        restoration.left_out,
        restoration.epoch_of,
        SystemClock().now_ms(),
    )
    journal = storage.metadata_journal()
    try:
        # A journal must be loaded before its first append, even a new one.
        _ = [record async for record in journal.load()]
        for some in chunk_records(map(records.encode, events)):
            await journal.append(some)
    finally:
        await journal.close()
    await storage.metadata_opened()
    if users := restoration.backup.directory_users:
        sealed = storage.secrets.seal_file(FILE_NAMES, users.encode())
        await asyncio.to_thread(write_private, config.data_dir / FILE_NAMES, sealed)


async def _drop_unfinished_logs(directory: LogDirectory, restoration: Restoration) -> None:
    """Recovers the logs of an interrupted restore, and deletes those that it has left half made.

    The backup has their records, so recovery's reports of damage would be false alarms.
    """
    logger = logging.getLogger("rivven.log")
    level = logger.level
    logger.setLevel(logging.CRITICAL)  # A failure of the whole directory still shows.
    try:
        for topic in restoration.topics:
            config = restoration.config_of(topic)
            for log in await directory.open_partitions(topic.topic_id, range(topic.partitions), config):
                if not log.online:
                    await directory.delete_partition(*log.key)
    finally:
        logger.setLevel(level)


async def _restore_logs(
    storage: Storage, restoration: Restoration, downloads: DownloadPlan, *, resume: bool = False
) -> PositionPlan:
    """Creates all local logs, and returns how it has moved groups and sources back."""
    directory, keys = storage.directory, storage.topic_keys
    assert directory is not None
    assert keys is not None
    configs = {topic.topic_id: restoration.config_of(topic) for topic in restoration.topics}
    await keys.prepare(
        {key: each.encryption_key if each.encryption_enabled else None for key, each in configs.items()}
    )
    for topic_id, why in keys.waiting().items():
        raise StorageFailed(f"topic {restoration.image.topics_by_id[topic_id].name} gets no keys: {why}")
    if resume:
        await _drop_unfinished_logs(directory, restoration)
    now_ms = SystemClock().now_ms()
    positions = await plan_positions(restoration, now_ms)

    async def restore_log(partition: tuple[Topic, int]) -> None:
        topic, index = partition
        config, archive = configs[topic.topic_id], restoration.archive_of(topic.topic_id, index)
        log = await directory.open_partition(topic.topic_id, index, config)
        epoch = restoration.epoch_of(topic.topic_id, index)
        corrections = positions.batches_for(topic.topic_id, index, now_ms)
        if archive is None:
            await log_restore.start_empty_log(directory, log, epoch, corrections, now_ms)
            return
        appended = await restoration.markers_of(topic.topic_id, archive) + corrections
        if downloads.includes(topic, archive):
            start = restoration.start_of(topic.topic_id, index)
            download = log_restore.Download(
                partial(directory.renew, log), log, archive, start, downloads.advance
            )
            try:
                # Corrections come in no fixed order, so it is unknown which ones an interrupted run wrote.
                await download.run(epoch, appended, resume=not corrections)
            except Altered as error:
                if downloads.is_required(topic, archive):
                    raise
                # The records around the damage can still be read from the backup.
                downloads.give_up(topic, archive, error.message)
                log = await directory.open_partition(topic.topic_id, index, config)
            else:
                return
        if not appended and topic.topic_id not in restoration.image.mirrors:  # A mirror adds no offset.
            appended = await log_restore.gap_filler_batch(archive)
        await log_restore.start_log_at_remote_end(
            directory, log, archive, restoration.era(topic), epoch, appended
        )

    await run_concurrently(
        ((topic, index) for topic in restoration.topics for index in range(topic.partitions)), restore_log
    )
    return positions
