"""Starts the backup, and builds the service behind `rivven remote`. Only `start.py` imports this module."""

from __future__ import annotations

import asyncio
import math
from contextlib import suppress
from functools import partial
from uuid import UUID

from rivven.app.services import Services, Stage
from rivven.cluster.metadata.bucket_key_holders import RemoteKeys, SavedKek
from rivven.features.tiered_storage.backup.envelopes import seal_envelopes
from rivven.features.tiered_storage.backup.leaderless_partitions import UploadedEnds
from rivven.features.tiered_storage.backup.regular_check import RegularCheck
from rivven.features.tiered_storage.backup.status_and_verify import RemoteInspection
from rivven.features.tiered_storage.backup.writer import BackupWriter, StoreCopy
from rivven.features.tiered_storage.service import Tiering
from rivven.keys.agreed_secret import AgreedSecret
from rivven.keys.bootstrap import BOOTSTRAP_NAME
from rivven.keys.key_file import PrivateOsFiles, disk_failures
from rivven.keys.key_store_backup import export_store
from rivven.keys.topic_keyring import TopicKey
from rivven.log.encryption.sealing import KeyUnavailable
from rivven.remote.store import RemoteStore

FLUSH_FRACTION, LAST_ROUND_FRACTION = 1 / 3, 1 / 6
"""The fractions of `shutdown_timeout_secs` for the last records, and for the last metadata and heartbeat. The
other half is left for closing the logs."""


def start_backup(s: Services, remote: RemoteStore, tiering: Tiering, secret: AgreedSecret) -> BackupWriter:
    """Starts the backup writer. The nodes must already share the secret that encrypts the metadata."""
    encryption, settings = s.storage.encryption, s.config.storage.remote
    assert encryption is not None
    assert settings is not None
    bootstrap, store, metadata_key = (
        s.config.data_dir / BOOTSTRAP_NAME,
        encryption.store,
        encryption.metadata_key,
    )
    cluster_id, node_id = s.metadata.image.cluster_id, s.metadata.node_id

    def saved_keks() -> list[SavedKek]:
        return [each for each in s.metadata.image.of(RemoteKeys).saved_keks if each.node == node_id]

    def copy() -> StoreCopy:
        with disk_failures(str(bootstrap)):
            wrapped = bootstrap.read_bytes()
        files = export_store(PrivateOsFiles(), store.path)
        envelopes = seal_envelopes(saved_keks(), files, metadata_key.wrapped, encryption.provider, cluster_id)
        return StoreCopy(files, wrapped, metadata_key.backup_key(), envelopes)

    writer = BackupWriter(
        remote,
        s.metadata,
        s.replicas,
        s.membership,
        secret,
        copy,
        lambda: (store.changes, metadata_key.wrapped, saved_keks()),
        settings.backup_interval,
        skew_ms=s.clock.date_skew_ms,
    )
    if hasattr(s, "departures"):
        writer.export_directory_users = s.departures.export_directory_users
    encryption.copies.upload = writer.renew
    encryption.copies.review = writer.review_former_stores
    encryption.copies.wait_for_admission = writer.wait_for_admission
    tiering.flush_ms = round(settings.backup_interval * 1000)
    check = writer.check = RegularCheck(
        remote, s.metadata, tiering, writer, partial(_held_key, s), secret.get, settings.backup_interval
    )
    check.start(s.tasks)

    def age_seconds() -> float:
        result = check.result()
        return writer.age_seconds() if result.checked_ms and not result.damaged else math.inf

    s.metrics.watch_backup(age_seconds, lambda: settings.backup_interval)
    running = s.tasks.spawn(writer.run(), "backup")

    async def stop() -> None:
        ends = UploadedEnds(s.replicas, remote, tiering)
        with suppress(TimeoutError):
            async with asyncio.timeout(s.config.shutdown_timeout_secs * FLUSH_FRACTION):
                await tiering.flush_for_stop()
                await ends.read()
        running.cancel()
        await writer.stop(s.config.shutdown_timeout_secs * LAST_ROUND_FRACTION, ends.read)

    s.on_stop(Stage.UPLOADS, stop)
    return writer


async def flush_backup(s: Services, tiering: Tiering) -> None:
    """Upload the records that the backup lacks, for a bounded time."""
    with suppress(TimeoutError):
        async with asyncio.timeout(s.config.shutdown_timeout_secs * FLUSH_FRACTION):
            await tiering.flush_for_stop()


def _held_key(s: Services, topic_id: UUID, key_id: bytes) -> TopicKey | None:
    with suppress(KeyUnavailable):
        return keys.remote_key(topic_id, key_id) if (keys := s.storage.topic_keys) else None
    return None


def build_inspection(
    s: Services, remote: RemoteStore, tiering: Tiering, secret: AgreedSecret, writer: BackupWriter | None
) -> RemoteInspection:
    get_secret = secret.get if s.replicas.backs_up else None
    check = writer.check if writer else None
    return RemoteInspection(remote, s.metadata, tiering, partial(_held_key, s), get_secret, check)
