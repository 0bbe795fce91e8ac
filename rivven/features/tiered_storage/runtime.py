"""Starts remote storage. Only a broker with `storage.remote` imports this module."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING

from rivven.app.services import Services, Stage
from rivven.cluster.metadata.bucket_folders import RemoteFolders
from rivven.cluster.metadata.identifiers import Identifiers
from rivven.cluster.partition import Partition
from rivven.features.tiered_storage.backup import object_format
from rivven.features.tiered_storage.bucket import OpenedBucket, open_bucket
from rivven.features.tiered_storage.bucket_fencing import Fence
from rivven.features.tiered_storage.partition_keys import PartitionKeys
from rivven.features.tiered_storage.service import Tiering
from rivven.features.tiered_storage.sweeper import Sweeper, register_folder
from rivven.remote.bucket import Altered, BucketError, Missing
from rivven.remote.manifest_reader import ManifestReader
from rivven.remote.store import ForeignPrefix, NotWritable, RemoteStore

if TYPE_CHECKING:
    from rivven.features.tiered_storage.backup.writer import BackupWriter
    from rivven.features.tiered_storage.key_manager import RemoteKeyManager

CLAIM_SECONDS = 60.0
"""The interval at which a node checks that the bucket's prefix still belongs to its cluster."""
CLAIM_AGAIN_SECONDS = 2.0

_log = logging.getLogger("rivven.remote")


def start_remote(
    s: Services, backup_writer: Callable[[], BackupWriter | None]
) -> tuple[RemoteStore, Tiering]:
    """Starts tiered storage without I/O, so a broker starts and takes records while its bucket is down."""
    opened = open_bucket(s)
    store = RemoteStore(opened.bucket, opened.faults, s.clock, lambda: opened.probe.passed)
    opened.probe.check_owner = partial(_check_owner, s, store)
    assert s.config.storage.remote is not None
    store.folder = s.config.storage.remote.folder
    store.cache, store.pace = opened.cache, opened.probe.pace
    fence = Fence(store, s.metadata, _directory_id(s.config.data_dir))
    fence.start(s.tasks)
    s.on_stop(Stage.NOTICE, fence.stop)

    node_id, membership = s.config.node.id, s.membership
    tiering = Tiering(s.replicas, store, node_id, partial(register_folder, s.metadata), s.tasks)
    tiering.awaits_check = s.replicas.backs_up
    tiering.is_mirror = lambda topic_id: topic_id in s.metadata.image.mirrors
    _start_reencryption(s, store, tiering, set_up_keys(s, tiering))

    def may_delete_folders() -> bool:
        """Whether this node may delete abandoned bucket folders. A deleted topic's objects stay while the
        backup may list the topic.
        """
        backup = backup_writer()
        if s.replicas.backs_up and (backup is None or backup.lists_deleted_topics):
            return False
        return membership is None or membership.controller == node_id

    sweeper = Sweeper(store, s.metadata, may_delete_folders)
    if s.replicas.backs_up:
        from rivven.features.tiered_storage.backup.former_bucket_folders import FormerFolders

        sweeper.needed = FormerFolders(store, lambda: s.metadata.image).is_needed
    s.tasks.spawn(sweeper.run(), "sweep the bucket")
    s.metrics.watch_tiering(
        lambda: tiering.uploaded_bytes,
        lambda: sum(led.part.waiting_bytes for led in tiering.led.values()),
        lambda: sum(remote.size_bytes for remote in tiering.logs()),
    )
    s.tasks.spawn(_keep_bucket_claimed(s, opened, store), "claim the prefix")
    tiering.start()
    return store, tiering


def set_up_keys(s: Services, tiering: Tiering) -> RemoteKeyManager | None:
    """Gives the partitions their remote keys. Returns the manager of those, or None without encryption."""
    manager = None
    tiering.keys_of = lambda partition: PartitionKeys(
        s.metadata, manager, partition.topic_id, partition.index
    )
    if (encryption := s.storage.encryption) is None:
        return None
    from rivven.features.tiered_storage import key_manager

    manager = key_manager.RemoteKeyManager(
        s.metadata, encryption.topic_keys, encryption.copies, s.links, os.urandom
    )
    s.tasks.spawn(manager.follow(), "remote keys")
    return manager


def _start_reencryption(
    s: Services, store: RemoteStore, tiering: Tiering, manager: RemoteKeyManager | None
) -> None:
    if manager is None or (encryption := s.storage.encryption) is None:
        return
    from rivven.features.tiered_storage.reencryption import Resealer

    def archive_of(partition: Partition) -> ManifestReader:
        era = s.metadata.image.of(RemoteFolders).era(partition.topic_id)
        return ManifestReader(store, partition.topic_id, partition.index, tiering.keys_of(partition), era)

    rate = s.config.storage.encryption.reencrypt_bytes_per_second
    resealer = Resealer(s.metadata, manager, s.replicas.partitions_of, archive_of, rate)
    encryption.copies.resealed = resealer.progress
    s.tasks.spawn(resealer.run(), "re-encryption of pieces")


def _cluster_identity(s: Services) -> tuple[str, int]:
    return s.metadata.image.cluster_id, s.metadata.image.of(Identifiers).generation


async def _check_owner(s: Services, store: RemoteStore) -> None:
    await store.check_owner(*_cluster_identity(s))
    if store.superseded:
        raise ForeignPrefix(f"another copy of this cluster uses {store.place}")


def _directory_id(directory: Path) -> str:
    """Returns an id of this data directory that no copy of it shares, for `FenceMark.place`. It is random if
    the machine has no boot id.
    """
    try:
        boot, found = Path("/proc/sys/kernel/random/boot_id").read_text(), directory.stat()
    except OSError:
        return os.urandom(16).hex()
    facts = boot, str(directory.resolve()), found.st_dev, found.st_ino
    return sha256(repr(facts).encode()).hexdigest()[:32]


async def _mark_backup_off(s: Services, store: RemoteStore) -> None:
    """Marks this node's last backup heartbeat as `turned_off`. Otherwise a restore would conclude from the
    missing heartbeats that this cluster is gone.
    """
    key = object_format.heartbeat_key(_cluster_identity(s)[1], s.metadata.node_id)
    with suppress(Missing, Altered):
        content = await object_format.changed_heartbeat(store.bucket, key, turned_off=True)
        store.check_writable()
        await store.put(key, [content])
        _log.warning(
            "the backup is turned off, and what it has uploaded stays in the %s and grows old", store.kind
        )


async def _keep_bucket_claimed(s: Services, opened: OpenedBucket, store: RemoteStore) -> None:
    noted = s.replicas.backs_up
    while True:
        try:
            await store.claim(*_cluster_identity(s))
            if not noted:
                await _mark_backup_off(s, store)
                noted = True
        except NotWritable:
            await (asyncio.sleep(CLAIM_AGAIN_SECONDS) if opened.probe.passed else opened.probe.wait())
        except BucketError:  # The store has reported the error.
            await asyncio.sleep(CLAIM_AGAIN_SECONDS)
        else:
            await asyncio.sleep(CLAIM_SECONDS)
