"""Keeps a topic's former bucket folder until the backup has caught up in the new one.

Turning tiering off gives a topic a new folder, to which its local logs are uploaded again. Until then the
former folder is the topic's backup: the sweeper spares it, and a restore reads it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final
from uuid import UUID

from rivven.cluster.metadata.bucket_folders import RemoteFolders
from rivven.cluster.metadata.image import MetadataImage
from rivven.features.tiered_storage.backup import object_format
from rivven.remote import sealing
from rivven.remote.bucket import Altered, Missing
from rivven.remote.manifest import HEAD_NAME, MANIFEST_BYTES_MAX, decode_head, topic_folder
from rivven.remote.store import RemoteStore

MARGIN_MS: Final = 60_000
"""A margin for clock skew against the controller, and for nodes that learn late of the new folder."""


def former_folder_versions(image: MetadataImage, topic_id: UUID) -> list[int]:
    """Returns the eras (folder versions) of a topic's abandoned folders that are not yet deleted."""
    released = image.of(RemoteFolders).released.values()
    return [each.era for each in released if each.topic_id == topic_id and not each.swept_ms]


async def folder_end_offset(store: RemoteStore, topic_id: UUID, era: int, index: int) -> int:
    """Returns a partition's end offset in one folder, or 0 without a valid manifest. Raises BucketError.

    The manifest's signature is not checked, because only the nodes with a replica have the key.
    """
    folder = f"{topic_folder(topic_id, era)}{index}/"
    with store.reporting_faults("reading manifests"):
        try:
            stored = (await store.bucket.get(folder + HEAD_NAME, 0, MANIFEST_BYTES_MAX)).data
            return decode_head(folder, sealing.strip_signature(stored)).end
        except Missing, Altered:
            return 0


class FormerFolders:
    """Decides which of the bucket folders that topics have abandoned are still needed as a backup, and so
    must not be deleted yet.
    """

    def __init__(self, store: RemoteStore, image: Callable[[], MetadataImage]) -> None:
        self._store = store
        self._image = image
        self._waiting: dict[tuple[UUID, int], tuple[int, int]] = {}
        """By abandoned bucket folder: the version (era) of the topic's current folder, and the first
        partition whose upload to that folder had not caught up.
        """

    async def is_needed(self, topic_id: UUID, era: int) -> bool:
        """Whether an abandoned folder has records that the current folder lacks. Raises BucketError."""
        image, store = self._image(), self._store
        topic, present = image.topics_by_id.get(topic_id), image.of(RemoteFolders).era(topic_id)
        checked_era, first = self._waiting.pop((topic_id, era), (present, 0))
        if topic is None or era not in former_folder_versions(image, topic_id):
            return False
        for index in range(first if checked_era == present else 0, topic.partitions):
            if await folder_end_offset(store, topic_id, present, index) < await folder_end_offset(
                store, topic_id, era, index
            ):
                self._waiting[topic_id, era] = present, index
                # A log that has diverged from its former folder may never reach that folder's end.
                with store.reporting_faults("reading the backup"):
                    return (await object_format.read_contents(store.bucket)).complete_ms < present + MARGIN_MS
        return False
