"""Re-encrypts the uploaded pieces of the partitions that this node leads, after their local segments.

The manifest shows what is left, so a crash or a new leader loses only the work on one piece. The old remote
key is retired once the leaders of all partitions have reported completion.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable
from typing import Any
from uuid import UUID

from rivven.cluster.metadata.bucket_key_holders import (
    PartitionResealed,
    RemoteKeyState,
    rotation_round_of_key,
)
from rivven.cluster.metadata.image import ImageReplaced
from rivven.cluster.metadata.key_operations import KeyOrders
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.partition import Partition
from rivven.core.tasks import wait_for_event
from rivven.errors import RivvenError, StorageFailed
from rivven.features.tiered_storage.key_manager import RemoteKeyManager
from rivven.features.tiered_storage.partition_keys import PartitionKeys
from rivven.log.encryption.frame_runs import open_frames
from rivven.log.encryption.reencryption import ReencryptionProgress
from rivven.log.encryption.sealing import SEGMENT_HEADER_BYTES, Seal, seal_batch
from rivven.records.batch import iterate_batches
from rivven.remote.manifest import Piece
from rivven.remote.manifest_reader import ManifestReader
from rivven.remote.remote_log import RemoteLog, Resealed

POLL_SECONDS = 0.25
FAILURE_SECONDS_MAX = 60.0
"""The backoff after a failure doubles up to this, because every retry may download a piece in vain."""
TURN_BYTES = 1 << 20
"""Re-encryption yields to the event loop after this many bytes, or after 128 batches."""

_log = logging.getLogger("rivven.keys")


class Resealer:
    """Re-encrypts the objects that partitions have uploaded to the bucket, on the event loop. `archive_of`
    opens the bucket folder of a partition that is not tiered.
    """

    def __init__(
        self,
        metadata: MetadataService,
        manager: RemoteKeyManager,
        partitions_of: Callable[[str], Iterable[Partition]],
        archive_of: Callable[[Partition], ManifestReader],
        bytes_per_second: int,
    ) -> None:
        self.manager = manager
        self._metadata = metadata
        self._partitions_of = partitions_of
        self._archive_of = archive_of
        self._rate = bytes_per_second
        self._done: dict[UUID, tuple[int, Counter[int]]] = {}
        """The progress of re-encryption by topic: the number of the re-encryption round, and the bytes that
        were replaced in each partition.
        """
        self._problems: dict[UUID, str] = {}
        self._changed = asyncio.Event()
        metadata.on_commit(self._on_commit)

    def _on_commit(self, events: tuple[Any, ...]) -> None:
        if any(
            isinstance(e, ImageReplaced) or (isinstance(e, RemoteKeyState) and e.resealing) for e in events
        ):
            self._changed.set()

    def progress(self, topic_id: UUID) -> ReencryptionProgress | None:
        """Returns a topic's re-encryption progress, or None if none has run since this node started."""
        state = self.manager.state(topic_id)
        number, done = self._done.get(topic_id, (0, Counter()))
        if not state.resealing and not number:
            return None
        done = done if number == state.round else Counter()
        sizes = ((each.index, each.remote.log) for each in self._pending_partitions(state) if each.remote)
        left = sum(max(0, remote.size_bytes - done[index]) for index, remote in sizes if remote)
        kept = any(
            rotation_round_of_key(key.hex()) < state.round
            for key in self.manager.keys.remote_ids(topic_id) or ()
        )
        problem = self._problems.get(topic_id) or self.manager.problems.get(topic_id, "")
        return ReencryptionProgress(done.total(), left, not state.resealing and not kept, problem)

    def _pending_partitions(self, state: RemoteKeyState) -> list[Partition]:
        topic = self._metadata.image.topics_by_id.get(state.topic_id)
        if topic is None or not state.resealing:
            return []
        hosted, done = self._partitions_of(topic.name), set(state.resealed)
        return [
            each
            for each in hosted
            if each.topic_id == topic.topic_id and each.leads and each.index not in done
        ]

    async def run(self) -> None:
        delay = POLL_SECONDS
        while True:
            self._changed.clear()
            states = self._metadata.image.remote_keys
            topic_ids = [state.topic_id for state in states.values() if state.resealing]
            self._done = {key: done for key, done in self._done.items() if key in states}
            self._problems = {key: text for key, text in self._problems.items() if key in topic_ids}
            for topic_id in topic_ids:
                await self._reseal_topic(self.manager.state(topic_id))
            delay = min(2 * delay, FAILURE_SECONDS_MAX) if self._problems else POLL_SECONDS
            await wait_for_event(self._changed, delay if topic_ids else None)

    async def _reseal_topic(self, state: RemoteKeyState) -> None:
        topic_id, problem = state.topic_id, ""
        if self._done.get(topic_id, (0,))[0] != state.round:
            self._done[topic_id] = state.round, Counter()
        orders = self._metadata.image.of(KeyOrders).due(self.manager.member)
        if topic_id in self.manager.keys.rewriting() or any(order.topic_id == topic_id for order in orders):
            return  # Until the local segments have new data keys, new pieces would carry the old ones.
        for partition in self._pending_partitions(state):
            report = PartitionResealed(topic_id, partition.index, partition.leader_epoch, state.round)
            try:
                await self._reseal(partition, state.round)
                await self._metadata.submit(report)
            except RivvenError as error:
                problem = problem or f"partition {partition.index}, in the bucket: {error}"
        if problem and problem != self._problems.get(topic_id):
            _log.warning("the re-encryption of topic %s waits: %s", topic_id, problem)
        self._problems.pop(topic_id, None)
        if problem:
            self._problems[topic_id] = problem

    async def _reseal(self, partition: Partition, number: int) -> None:
        if partition.remote is None:
            if await (archive := self._archive_of(partition)).load():
                raise StorageFailed(
                    f"{archive.folder} is no longer updated; turn the backup on, or delete that bucket folder"
                )
            return
        remote = partition.remote.readable()
        async for size in reseal(remote, self.manager, number):
            self._done[partition.topic_id][1][partition.index] += size
            await asyncio.sleep(size / self._rate)


async def reseal(remote: RemoteLog, manager: RemoteKeyManager, number: int) -> AsyncIterator[int]:
    """Re-encrypts each uploaded piece of a partition that is plaintext or under an outdated key, and yields
    its size. Raises RivvenError.
    """
    keys = remote.keys
    assert isinstance(keys, PartitionKeys)

    def needs_resealing(piece: Piece) -> bool:
        return piece.sealed is None or rotation_round_of_key(piece.sealed.topic_key_id.hex()) < number

    async def reseal_piece(piece: Piece, data: memoryview) -> Resealed:
        key_id = await keys.reencryption_key_id()
        header, sealer = manager.keys.create(remote.log.topic_id, remote.log.partition)
        old = None if piece.sealed is None else Seal(piece.sealed, keys.sealer(piece.sealed))
        listed = manager.keys.rewrapped(header, key_id).encode()
        return (
            await _reencrypt_batches(data, old, piece.position, Seal(header, sealer)),
            listed,
            SEGMENT_HEADER_BYTES,
        )

    await keys.reencryption_key_id()
    # Rewrite the manifest head before the last check, so that a delayed conditional write must fail.
    while True:
        await remote.rewrite_head()
        piece = await remote.reseal(needs_resealing, reseal_piece)
        if piece is None:
            return
        while piece is not None:
            yield piece.size
            piece = await remote.reseal(needs_resealing, reseal_piece, piece.end_offset)


async def _reencrypt_batches(data: memoryview, old: Seal | None, position: int, new: Seal) -> bytearray:
    """Returns the batches of an uploaded piece, encrypted under a new data key. Raises FrameRefused."""
    if old is None:
        batches = (data[at : at + header.size_bytes] for at, header in iterate_batches(data))
    else:
        batches = (batch for batch, _ in open_frames(old, data, position))
    frames, count = bytearray(), 0
    for batch in batches:
        frames += seal_batch(new.sealer, new.header, SEGMENT_HEADER_BYTES + len(frames), batch)
        count += max(len(batch), TURN_BYTES // 128)
        if count >= TURN_BYTES:
            count = 0
            await asyncio.sleep(0)
    return frames
