"""Dates a copy of the backup whose objects were read at different times, as by rsync or rclone.

Such a copy may have a new heartbeat beside an old manifest. So each heartbeat carries the recent *versions*
of its node's manifests and of the metadata, each with the time up to which it was complete. If a copy lacks
an object's last version, it is complete only up to the time of the newest version that it has.

The history follows the heartbeat's label in the same object, so no copy can separate them. Its times are the
cluster's agreed ones, which makes those of different nodes comparable.
"""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Container, Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple
from uuid import UUID

from msgspec import Struct, msgpack

from rivven.core.time_slices import iterate_with_pauses
from rivven.features.tiered_storage.backup.object_format import OBJECT_BYTES_MAX, Contents
from rivven.remote.bucket import Bucket, Missing
from rivven.remote.manifest import ManifestHead
from rivven.types import PartitionById

if TYPE_CHECKING:
    from rivven.cluster.partition import Partition
    from rivven.cluster.tiering.remote_log_view import RemotePart

VERSIONS_KEPT: Final = 16
_UNREACHABLE_END: Final = 1 << 62
_INLINE_BYTES: Final = 32 << 10
"""A larger history is compressed in a thread, so that it does not hold up the event loop."""


class Version(Struct, frozen=True, array_like=True, gc=False):
    """An object with at least this `counter` and `end` has everything from before `complete_ms`."""

    counter: int
    """That of a manifest's head, which trims and erasures raise too. For the metadata, its `serial`."""
    end: int
    complete_ms: int = 0


class PartitionHistory(Struct, array_like=True):
    versions: list[Version]
    era: int = 0
    start: int = 0
    """The manifest's newest start offset. Pieces below it were deleted on purpose."""


def add_version(versions: list[Version], new: Version) -> None:
    """Appends a version. Older ones are thinned out, so that their distances grow with their age."""
    if versions:
        last = versions[-1]
        if (last.counter, last.end) == (new.counter, new.end):
            versions[-1] = new if new.complete_ms else last
            return
        if not last.complete_ms:
            versions.pop()
    versions.append(new)
    if len(versions) > VERSIONS_KEPT:
        times = [each.complete_ms for each in versions[:-1]]
        newest = max(times)

        def relative_gap(at: int) -> float:
            return (times[at + 1] - times[at - 1]) / (newest - times[at] + 1)

        del versions[min(range(1, len(times) - 1), key=relative_gap)]


class UploadHistory(Struct):
    """What one node knows of the backup's versions."""

    complete_ms: int = 0
    metadata: list[Version] = []
    partitions: dict[PartitionById, PartitionHistory] = {}
    oldest_serial: int = 0
    """An older snapshot may list a deleted topic whose versions are forgotten, so nothing dates it."""

    def has_seen(self, serial: int) -> bool:
        """Whether the node has run with the metadata of that serial. If not, it may list deleted topics."""
        return self.complete_ms >= serial or any(each.counter >= serial for each in self.metadata)

    def note_deletion(self, topic_id: UUID, empty_ms: int) -> None:
        """Makes `record` notice even a topic that it has never seen. It had no records before `empty_ms`."""
        self.partitions.setdefault((topic_id, 0), PartitionHistory([Version(0, 0, empty_ms)]))

    async def record(
        self,
        partitions: Iterable[Partition],
        topics: Container[UUID],
        serial: int,
        complete_ms: int,
        *,
        lists_deleted_topics: bool = False,
    ) -> None:
        """Notes the present versions. `serial` is that of the uploaded metadata, or 0 if unknown."""
        for key in [key for key in self.partitions if key[0] not in topics]:
            if lists_deleted_topics:
                # A restore would bring it back, and its last records may never have been uploaded.
                add_version(self.partitions[key].versions, Version(0, _UNREACHABLE_END))
            else:
                del self.partitions[key]
                self.oldest_serial = serial
        # A version that is uploaded during a pause has all that the one before had.
        async for partition in iterate_with_pauses(partitions):
            if partition.remote is not None:
                self._record_partition(partition, partition.remote, complete_ms)
        if serial:
            self.oldest_serial = min(self.oldest_serial, serial)  # Serials restart if the snapshot is lost.
            add_version(self.metadata, Version(serial, 0, complete_ms))
        self.complete_ms = complete_ms

    def _record_partition(self, partition: Partition, part: RemotePart, complete_ms: int) -> None:
        key = partition.topic_id, partition.index
        if key not in self.partitions:
            # A new partition had no records at the last call. One that has moved here may have had some.
            is_new = partition.row is None or partition.row.partition_epoch == 0
            self.partitions[key] = PartitionHistory([Version(0, 0, self.complete_ms if is_new else 0)])
        history = self.partitions[key]
        history.era = part.era
        last = history.versions[-1]
        if part.log is None or not part.log.taken:
            # Only a leader can date a version, but this node's heartbeat relies on the end that it was told.
            end = max(part.end, part.end_at_stop or 0)
            if end > last.end:
                add_version(history.versions, Version(0, end))
            return
        head = part.log.head
        if head.end < last.end <= partition.log_end_offset:
            return  # The manifest was begun anew, and has not caught up.
        history.start = head.start
        counter = head.counter if head.end else 0  # An empty manifest is no better than none.
        add_version(history.versions, Version(counter, head.end, complete_ms))

    async def encode(self) -> bytes:
        """Returns what follows the heartbeat's label."""
        content = msgpack.encode(self)
        if len(content) < _INLINE_BYTES:
            return b"\n" + zlib.compress(content, 1)
        return b"\n" + await asyncio.to_thread(zlib.compress, content, 1)


async def read_history(bucket: Bucket, key: str) -> UploadHistory | None:
    """Returns a heartbeat's history, or None if it has no valid one, as up to 0.8.0. Raises BucketError."""
    with suppress(Missing, zlib.error, ValueError, RecursionError):
        stored = (await bucket.get(key, 0, OBJECT_BYTES_MAX)).data
        inflater = zlib.decompressobj()
        content = inflater.decompress(stored.partition(b"\n")[2], OBJECT_BYTES_MAX)
        history = msgpack.decode(content, type=UploadHistory)
        if inflater.eof and all(each.versions for each in history.partitions.values()):
            return history
    return None


class Histories(NamedTuple):
    """The histories of all nodes of the newest generation."""

    nodes: list[UploadHistory]
    has_all_nodes: bool

    def of(self, partition: PartitionById) -> list[PartitionHistory]:
        return [node.partitions[partition] for node in self.nodes if partition in node.partitions]

    def limit_ms(self, contents: Contents, heads: Mapping[PartitionById, ManifestHead]) -> int | None:
        """Returns the value for `Contents.limit_ms`, given the manifests that the backup really has."""
        if (snapshot := contents.snapshot) is None:
            return None
        if any(snapshot.serial < node.oldest_serial for node in self.nodes):
            return 0
        limits = [_limit_ms([node.metadata for node in self.nodes if node.metadata], snapshot.serial, 0)]
        for partition, head in heads.items():
            # An interrupted restore has raised the counter by as much as the generation.
            counter = head.counter - max(0, head.generation - snapshot.generation)
            limits.append(_limit_ms([each.versions for each in self.of(partition)], counter, head.end))
        return min((limit for limit in limits if limit is not None), default=None)


def _limit_ms(histories: list[list[Version]], counter: int, end: int) -> int | None:
    """Returns the time up to which an object is complete, or None if no node knows a later version."""

    def has(version: Version) -> bool:
        return counter >= version.counter and end >= version.end

    if all(has(versions[-1]) for versions in histories):
        return None
    return max((each.complete_ms for versions in histories for each in versions if has(each)), default=0)


async def read_histories(bucket: Bucket, contents: Contents) -> Histories:
    """Call it before reading the manifests, or those of a running cluster seem old. Raises BucketError."""
    generation = None if contents.snapshot is None else contents.snapshot.generation
    keys = [key for key, beat in contents.heartbeats.items() if beat.generation == generation]
    found = [history for key in keys if (history := await read_history(bucket, key)) is not None]
    return Histories(found, len(found) == len(keys))
