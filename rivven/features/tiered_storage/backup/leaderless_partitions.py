"""Tells a stopping follower what the last leaders of its partitions have uploaded.

A node that stops must report what the backup lacks of each partition that has no leader. Its last heartbeat
dates the backup by these partitions, even if the node has just left their ISR. A follower hears of uploads
only in its fetches, and when nodes stop together it misses the last ones. So it reads the manifests. Whatever
it cannot read, or cannot match with its own log, counts as not uploaded.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from rivven.cluster.partition import Partition
from rivven.cluster.replicas import Replicas
from rivven.cluster.tiering.remote_log_view import RemotePart
from rivven.errors import RivvenError
from rivven.features.tiered_storage.service import Tiering
from rivven.remote.manifest_reader import Archive
from rivven.remote.manifest_writer import Fenced
from rivven.remote.sealing import PieceKeys
from rivven.remote.store import RemoteStore
from rivven.remote.upload_source import batch_fingerprint

READS_AT_ONCE: Final = 16


async def read_uploaded_ends(replicas: Replicas, store: RemoteStore, tiering: Tiering) -> None:
    """Sets `RemotePart.end_at_stop` of the leaderless partitions. The caller sets a timeout."""

    async def read_each(partitions: Iterator[Partition]) -> None:
        for partition in partitions:
            part = partition.remote
            if part is None or partition in tiering.led or not _is_in_doubt(partition, part):
                continue
            manifest = _FollowersManifest(store, replicas, partition, part, tiering.keys_of(partition))
            with suppress(RivvenError):
                await manifest.load()
                if await manifest.has_local_records() and manifest.end > _known_end(part):
                    part.end_at_stop = manifest.end

    if store.writable:
        shared = iter(list(replicas.with_remote))
        await asyncio.gather(*(read_each(shared) for _ in range(READS_AT_ONCE)))


def _known_end(part: RemotePart) -> int:
    return max(part.start, part.end, part.end_at_stop or 0)


def _is_in_doubt(partition: Partition, part: RemotePart) -> bool:
    row = partition.row
    if row is None or row.leader >= 0:
        return False
    if part.end < part.highest_end:
        return False  # A leader lowers the end when it finds an object lost, which the manifest still lists.
    return _known_end(part) < partition.log_end_offset


class _FollowersManifest(Archive):
    """A partition's manifest, as a replica reads it that does not lead."""

    def __init__(
        self, store: RemoteStore, replicas: Replicas, partition: Partition, part: RemotePart, keys: PieceKeys
    ) -> None:
        super().__init__(store, partition.topic_id, partition.index, keys, part.era)
        self._replicas = replicas
        self._partition = partition
        self._part = part

    def _check_open(self) -> None:
        if self._partition not in self._replicas.with_remote or self._partition.remote is not self._part:
            raise Fenced("the topic was deleted, or its storage in the bucket was turned off")

    async def has_local_records(self) -> bool:
        """Whether the uploaded records are those of the local log. An unclean election, a restore or a
        cluster that runs on a copy of the disks can put other records at the same offsets.
        """
        log, owner, last_batch = self._partition.log, self.store.owner, self.head.last_batch
        if not 0 < self.end <= log.log_end_offset:
            return False
        if owner is None or self.head.generation > owner.generation:
            return False
        await log.wait_to_open()
        if self.epoch_for(self.end - 1) != log.epoch_for_offset(self.end - 1):
            return False
        # Epochs repeat in a copy of the disks. No fingerprint means that the local log cannot tell.
        return last_batch is None or await batch_fingerprint(log, last_batch[0]) in (None, last_batch)
