"""The topic side of key operations: lists segments by key, starts new ones and deletes a topic's files.

It touches no key.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Collection, Container
from uuid import UUID

from rivven.cluster.metadata.commands import DeleteTopic
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topic_settings import ALWAYS
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.partition import Partition
from rivven.cluster.replicas import Replicas
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import ErrorCode, RivvenError, StorageFailed
from rivven.keys.inventory import NOTHING, Stored
from rivven.keys.shredding.record import ErasedPartition, ErasedSegment, partition_of
from rivven.log.partition_log import PartitionLog
from rivven.log.retention import delete_records_before
from rivven.log.store import SegmentInfo

PARTITIONS_PER_TURN = 8
"""The partitions inspected before yielding to the event loop. Opening an unused log takes about 0.3 ms."""

FILES_SECONDS_MAX = 60.0
"""How long to wait for the removal of a deleted topic's files. After that the erasure is retried."""
_POLL_SECONDS = 0.02
_PREFIX_LENGTH = len(f"{UUID(int=0)}-")

_log = logging.getLogger("rivven.keys")


class TopicErasure:
    """Inspects, rolls and deletes the segments of topics for key operations. It implements
    `steps.TopicDeletion`.
    """

    def __init__(self, metadata: MetadataService, replicas: Replicas, partitions_path: str) -> None:
        self._metadata = metadata
        self._replicas = replicas
        self._path = partitions_path

    async def delete(self, topic_id: UUID) -> None:
        if topic_id in self._metadata.image.topics_by_id:
            try:
                await self._metadata.submit(DeleteTopic(topic_id, despite=ALWAYS))
            except RivvenError as error:
                if error.code is not ErrorCode.UNKNOWN_TOPIC_ID:
                    raise
        # Removing the partitions also removes their caches, decrypted tails and waiting readers.
        await self._replicas.sync_with(self._metadata.image, [topic_id])
        await self._wait_for_file_removal([topic_id])

    def existing_topic_ids(self) -> Container[UUID]:
        return self._metadata.image.topics_by_id

    async def remove(self, topic_ids: Collection[UUID]) -> None:
        image = self._metadata.image
        if any(topic_id in image.topics_by_id for topic_id in topic_ids):
            raise StorageFailed(
                "the metadata is older than this erasure, and still lists the erased topics;"
                " erase the tenant again"
            )
        await self._replicas.sync_with(image, topic_ids)
        await self._wait_for_file_removal(topic_ids)

    async def _wait_for_file_removal(self, topic_ids: Collection[UUID]) -> None:
        for _ in range(int(FILES_SECONDS_MAX / _POLL_SECONDS)):
            if not await asyncio.to_thread(self._files_of, topic_ids):
                return
            await asyncio.sleep(_POLL_SECONDS)
        raise StorageFailed("files of the deleted topic are still on disk; the broker's log says why")

    def _files_of(self, topic_ids: Collection[UUID]) -> list[str]:
        prefixes = {f"{topic_id}-" for topic_id in topic_ids}
        return [name for name in os.listdir(self._path) if name[:_PREFIX_LENGTH] in prefixes]

    # -- a topic's segments ----------------------------------------------------------------------------------

    async def partitions(self, topic: Topic) -> list[ErasedPartition]:
        """Every partition with its segments, as they are now."""
        return [erased_partition(partition.log) async for partition in self._paced_partitions(topic)]

    async def _paced_partitions(self, topic: Topic) -> AsyncIterator[Partition]:
        """Yields the topic's partitions, pausing in between so that opening their logs does not hold up the
        event loop.
        """
        async for partition in iterate_with_pauses(
            self._replicas.partitions_of(topic.name), PARTITIONS_PER_TURN
        ):
            await partition.log.wait_to_open()
            yield partition

    async def has_lost_key(self, topic: Topic, known: Collection[bytes], *, anywhere: bool) -> bool:
        """Whether some partition's newest segment is encrypted with a topic key that is not in `known`. With
        `anywhere`, all segments are checked.
        """
        async for partition in self._paced_partitions(topic):
            segments = partition.log.segments_view() if partition.online else []
            held = [segment for segment in segments if segment.stored_bytes]
            if not all(_is_readable(segment, known) for segment in (held if anywhere else held[-1:])):
                return True
        return False

    async def roll_segments(self, topic: Topic, known: Collection[bytes], now_ms: int) -> int:
        """Start a new segment in each partition whose newest segment is encrypted with a lost key, which is
        one that is not in `known`.

        Returns the number of partitions affected. Raises RivvenError.
        """
        begun = 0
        async for partition in self._paced_partitions(topic):
            held = (
                [segment for segment in partition.log.segments_view() if segment.stored_bytes]
                if partition.online
                else []
            )
            if held and not _is_readable(held[-1], known):
                partition.log.writer.roll(now_ms)
                begun += 1
        return begun

    async def delete_lost(self, topic: Topic, known: Collection[bytes]) -> int:
        """Delete everything up to the end of the last segment whose topic key is not `known`. Returns the
        number of partitions affected. Raises RivvenError."""
        shortened = 0
        async for partition in self._paced_partitions(topic):
            held = partition.log.segments_view() if partition.online else []
            lost = [
                segment.end_offset
                for segment in held
                if segment.stored_bytes and not _is_readable(segment, known)
            ]
            if lost and max(lost) > partition.log_start_offset:
                await delete_records_before(partition.log, max(lost))
                shortened += 1
        return shortened

    def size(self, topic: Topic) -> Stored:
        """The topic's stored bytes, found without opening its logs. Segments are not counted."""
        partitions = self._replicas.partitions_of(topic.name)
        return Stored(0, sum(partition.log.size_bytes for partition in partitions))

    async def sealed(self, topic: Topic) -> tuple[dict[str | None, Stored], bool]:
        """The data under each topic key (None for unencrypted data), and whether the topic ever had
        plaintext."""
        found: dict[str | None, Stored] = {}
        partitions = await self.partitions(topic)
        for segment in (segment for partition in partitions for segment in partition.segments):
            key = segment.topic_key_id
            found[key] = found.get(key, NOTHING) + Stored(1, segment.stored_bytes)
        return found, any(partition.plaintext_history for partition in partitions)


def _is_readable(segment: SegmentInfo, known: Collection[bytes]) -> bool:
    return segment.topic_key_id is None or segment.topic_key_id in known


def erased_partition(log: PartitionLog) -> ErasedPartition:
    """Describe a partition for a certificate.

    One that cannot be inspected is assumed to have had plaintext.
    """
    try:
        segments = [
            ErasedSegment(
                segment.base_offset,
                segment.end_offset,
                segment.stored_bytes,
                None if segment.topic_key_id is None else segment.topic_key_id.hex(),
            )
            for segment in log.segments_view()
            if segment.stored_bytes
        ]
    except RivvenError as error:
        _log.warning("%s: its segments cannot be listed: %s", log.path, error)
        return partition_of(log.partition, True, ())
    return partition_of(log.partition, log.plaintext_history, segments)
