"""Tells a stopping follower what the last leaders of its partitions have uploaded.

A node that stops must report what the backup lacks of each partition that has no leader. Its last heartbeat
dates the backup by these partitions, even if the node has just left their ISR. A follower hears of uploads
only in its fetches, and when nodes stop together it misses the last ones. So it reads the manifests. Whatever
it cannot read, or cannot match with its own log, counts as not uploaded.

The node also answers for a partition that it has led during its stop. If that was only for a moment, it has
not taken the manifest over, and knows no more than a follower.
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
from rivven.remote.manifest_reader import ManifestReader
from rivven.remote.manifest_writer import Fenced
from rivven.remote.sealing import PieceKeys
from rivven.remote.store import RemoteStore
from rivven.remote.upload_source import batch_fingerprint

READS_AT_ONCE: Final = 16


class UploadedEnds:
    """Sets `RemotePart.end_at_stop` of the partitions for which a stopping node answers."""

    def __init__(self, replicas: Replicas, store: RemoteStore, tiering: Tiering) -> None:
        self._replicas = replicas
        self._store = store
        self._tiering = tiering
        self._read_epochs: dict[Partition, int] = {}
        """By partition: the leader epoch in which its manifest was read."""

    async def read(self) -> None:
        """Returns once no manifest is left to read, whichever leaders go meanwhile. The caller sets a
        timeout, and must use the result before its next await.
        """
        while self._store.writable and (unread := list(filter(self._is_unread, self._replicas.with_remote))):
            shared = iter(unread)
            await asyncio.gather(*(self._read_each(shared) for _ in range(READS_AT_ONCE)))

    async def _read_each(self, partitions: Iterator[Partition]) -> None:
        for partition in partitions:
            part, epoch = partition.remote, partition.leader_epoch
            if part is None or not self._is_unread(partition):
                continue
            keys = self._tiering.keys_of(partition)
            manifest = _FollowersManifest(self._store, self._replicas, partition, part, keys)
            with suppress(RivvenError):
                await manifest.load()
                if await manifest.has_local_records() and manifest.end > _known_end(part):
                    part.end_at_stop = manifest.end
            self._read_epochs[partition] = epoch

    def _is_unread(self, partition: Partition) -> bool:
        part, row, led = partition.remote, partition.row, self._tiering.led.get(partition)
        if part is None or row is None or self._read_epochs.get(partition) == partition.leader_epoch:
            return False
        if led is not None and led.remote.taken:
            return False  # This node writes the manifest.
        has_led = led is not None or part.end_at_stop is not None
        if row.leader >= 0 and not has_led:
            return False
        if part.end < part.highest_end:
            return False  # A leader lowers the end for a lost object, which the manifest still lists.
        return _known_end(part) < partition.log_end_offset


def _known_end(part: RemotePart) -> int:
    return max(part.start, part.end, part.end_at_stop or 0)


class _FollowersManifest(ManifestReader):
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
