"""Decides which partitions a restore downloads, by the room on the node's disk.

Compacted topics and most internal ones are *required*, because they are read only locally. So is a partition
in a former folder, which will be deleted. Other topics that are not tiered are downloaded as far as they fit,
smallest first. The rest begin empty, and are read from the backup.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from rivven.cluster.metadata.topic_names import TRAIL_TOPIC
from rivven.cluster.metadata.topic_state import Topic
from rivven.config.models import Config
from rivven.features.tiered_storage.backup.restore_preparation import Restoration
from rivven.log.directory import PARTITIONS_NAME
from rivven.log.files import OsFiles
from rivven.log.wal import FILE_BYTES, FREE_FACTOR
from rivven.remote.manifest_reader import ManifestReader

FILLED_SHARE: Final = 0.9
"""The part of the spare room that downloads may take. The rest is for indexes and new records."""
PARTITION_BYTES: Final = 32 << 10
"""The disk blocks of a partition's directory and small files."""

OnProgress = Callable[[int, int], None]
"""Gets the bytes that are downloaded, and their total."""


def free_bytes(data_dir: Path) -> int:
    """The room for logs. Those that the directory has now are either replaced or continued. Blocks."""
    logs = data_dir.absolute() / PARTITIONS_NAME
    free = OsFiles().free_bytes(str(next(each for each in (logs, *logs.parents) if os.path.exists(each))))
    for folder, _, names in os.walk(logs):
        for name in names:
            with suppress(OSError):  # A dry run may look at a running node.
                free += os.path.getsize(f"{folder}/{name}")
    return free


def room_for_downloads(config: Config, free: int) -> int:
    """The bytes that can be downloaded so that the node still accepts records afterwards."""
    reserve = config.broker["log.dir.reserve.bytes"]
    assert isinstance(reserve, int)
    spare = max(0, free - reserve)
    wal_bytes = min(2 * FILE_BYTES, spare // FREE_FACTOR)
    return int((spare - wal_bytes) * FILLED_SHARE)


class DownloadPlan:
    """The choice of partitions, and the progress of their download. With no `room`, only required ones."""

    def __init__(self, restoration: Restoration, room: int, on_progress: OnProgress | None = None) -> None:
        self._restoration = restoration
        self._on_progress = on_progress
        self._done = 0
        self.total_bytes = 0
        self.required_bytes = 0
        """A lower bound, since the first entry of a manifest may consist mostly of deleted records."""
        self.left: Counter[str] = Counter()
        """By name of a topic that is not tiered: the bytes that stay only in the backup."""
        self.altered: list[str] = []
        """The errors for which the download of a partition was given up."""
        for topic in restoration.topics:
            room -= topic.partitions * PARTITION_BYTES
            for index in range(topic.partitions):
                self._count(topic, index)
        for name, size in sorted(self.left.items(), key=lambda item: item[::-1]):
            if self.total_bytes + size < room:
                self.total_bytes += self.left.pop(name)
        self._skipped = set(self.left)

    def _count(self, topic: Topic, index: int) -> None:
        archive = self._restoration.archive_of(topic.topic_id, index)
        if archive is None or archive.start == archive.end:
            return
        if self.is_required(topic, archive):
            start = self._restoration.start_of(topic.topic_id, index)
            spans = (*archive.head.pages, *archive.head.pieces)
            self.required_bytes += sum(span.size for span in spans if span.base_offset >= start)
            self.total_bytes += archive.size_bytes
        elif not self._restoration.config_of(topic).remote_storage_enable:
            self.left[topic.name] += archive.size_bytes

    def is_required(self, topic: Topic, archive: ManifestReader) -> bool:
        if topic.internal and topic.name != TRAIL_TOPIC:
            return True
        restoration = self._restoration
        return restoration.config_of(topic).compacted or restoration.is_in_former_folder(topic, archive)

    def includes(self, topic: Topic, archive: ManifestReader) -> bool:
        if self.is_required(topic, archive):
            return True
        if archive.start == archive.end or topic.name in self._skipped:
            return False
        return not self._restoration.config_of(topic).remote_storage_enable

    def give_up(self, topic: Topic, archive: ManifestReader, why: str) -> None:
        self.left[topic.name] += archive.size_bytes
        self.altered.append(f"topic {topic.name}: {why}")

    def advance(self, size: int) -> None:
        self._done += size
        if self._on_progress is not None and size:
            # The old cluster may have uploaded more between the plan and its fencing.
            self._on_progress(self._done, max(self._done, self.total_bytes))

    def summary(self) -> dict[str, Any]:
        return {
            "download_bytes": self.total_bytes,
            "only_in_backup": [{"topic": name, "bytes": size} for name, size in sorted(self.left.items())],
            "altered": sorted(self.altered),
        }
