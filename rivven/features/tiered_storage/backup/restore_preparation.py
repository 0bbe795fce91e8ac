"""The part of a restore that works on the bucket: it checks the backup, and fences the old cluster.

An *archive* is one partition's manifest in one folder. A topic may have *former* folders from earlier eras,
if its storage in the bucket was turned off and on again. Each partition is restored from the archive that
ends last.

`survey` only reads, so a dry run ends after it. `fence` then writes the new generation into the prefix's
owner object and into the manifests, after which every write of a manifest by the old cluster fails. Until
then that cluster may still upload, so end offsets are final only afterwards.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import json
from msgspec.structs import asdict, replace

from rivven.cluster.metadata.bucket_folders import RemoteFolders
from rivven.cluster.metadata.bucket_key_holders import RemoteKeyState, SavedKek
from rivven.cluster.metadata.placement import RECOVERY_LEAP
from rivven.cluster.metadata.topic_names import TRANSACTION_TOPIC
from rivven.cluster.metadata.topic_settings import running_config
from rivven.cluster.metadata.topic_state import Topic
from rivven.config.topic_settings import TopicConfig
from rivven.features.tiered_storage.backup import object_format
from rivven.features.tiered_storage.backup.bucket_check import BucketCheck, run_concurrently
from rivven.features.tiered_storage.backup.former_bucket_folders import (
    folder_end_offset,
    former_folder_versions,
)
from rivven.features.tiered_storage.backup.log_restore import SplitTransactions
from rivven.features.tiered_storage.backup.missing_ends import without_expired_start, without_missing_end
from rivven.features.tiered_storage.backup.object_format import Contents
from rivven.features.tiered_storage.backup.reader import KeksMissing, OpenedBackup, RestoredKeys
from rivven.features.tiered_storage.backup.upload_history import Histories, read_histories
from rivven.groups.topic_renames import owner_of
from rivven.keys.topic_keyring import TopicKey
from rivven.remote.bucket import Altered, Bucket, Conflict
from rivven.remote.manifest import ManifestHead, Piece, topic_folder
from rivven.remote.manifest_reader import ManifestReader
from rivven.remote.store import OWNER_BYTES_MAX, OWNER_KEY, OwnerMark, RemoteStore

GRACE_MS: Final = 5_000
"""A restore watches the heartbeats for two heartbeat periods plus this grace time."""


async def writing_nodes(bucket: Bucket, contents: Contents) -> list[int]:
    """Returns the nodes that still write the backup. Clocks may differ, so it watches for new heartbeats."""
    recent = {key: beat for key, beat in contents.heartbeats.items() if not beat.stopped}
    watch_ms = max((2 * beat.period_ms + GRACE_MS for beat in recent.values()), default=0)
    for _ in range(0, watch_ms, 500):
        await asyncio.sleep(0.5)
        later = (await object_format.read_contents(bucket, recent)).heartbeats
        if nodes := sorted({beat.node for key, beat in later.items() if beat != recent[key]}):
            return nodes
    return []


class MissingEnd(NamedTuple):
    """The last offsets of a partition, or its expired first ones, whose pieces the backup lacks."""

    topic: str
    partition: int
    from_offset: int
    to_offset: int | None
    """None if the partition's folder is empty."""


class Restoration:
    """Prepares a restore from a decrypted backup: checks it, fences the old cluster, and finds each
    partition's objects in the bucket. The methods raise RivvenError.
    """

    def __init__(
        self,
        store: RemoteStore,
        backup: OpenedBackup,
        defaults: Mapping[str, str],
        left_out: Collection[UUID],
        *,
        accept_missing_end: bool = False,
    ) -> None:
        self._accept_missing_end = accept_missing_end
        self.missing_ends: list[MissingEnd] = []
        """Unless they are accepted, their objects are among the findings too."""
        self._shortened: dict[ManifestReader, ManifestHead] = {}
        self.histories = Histories([], has_all_nodes=False)
        self._store = store
        self.backup = backup
        self._defaults = defaults
        self.image = backup.image
        self.topics = [topic for topic in self.image.topics_by_id.values() if topic.topic_id not in left_out]
        self.left_out = left_out
        self.check = BucketCheck(store.bucket, backup.contents)
        self.keys: dict[UUID, list[TopicKey]] = {}
        self._archives: dict[tuple[UUID, int], list[ManifestReader]] = {}
        """By partition: its manifest in the current bucket folder, and the manifests in former folders that
        end later.
        """
        self._split: dict[ManifestReader, SplitTransactions] = {}
        self.locked: dict[str, str] = {}
        """By topic name: a description of the KEKs that are missing to decrypt it."""
        self.saved_keks: list[SavedKek] = []
        """The KEKs of saved keyrings that are to open the restored cluster's backup too."""
        self.may_have_fenced = False
        """Whether the prefix may have been taken over. A write that has failed may still have arrived."""

    def config_of(self, topic: Topic) -> TopicConfig:
        return running_config(topic.configs, self._defaults)

    def era(self, topic: Topic) -> int:
        return self.image.of(RemoteFolders).era(topic.topic_id)

    def archive_of(self, topic_id: UUID, index: int) -> ManifestReader | None:
        """Returns the partition's manifest with the highest end offset among its bucket folders, or None. The
        result is final after `fence`.
        """
        return max(self._archives.get((topic_id, index), ()), key=lambda archive: archive.end, default=None)

    def start_of(self, topic_id: UUID, index: int) -> int:
        """Returns a partition's log start offset. It is the highest among its folders in the bucket, because
        an abandoned folder keeps deleted records.
        """
        return max(archive.start for archive in self._archives[topic_id, index])

    def is_in_former_folder(self, topic: Topic, archive: ManifestReader) -> bool:
        """Whether a partition's objects lie in a bucket folder that the topic has abandoned, and that the
        restored cluster will delete.
        """
        return not archive.folder.startswith(topic_folder(topic.topic_id, self.era(topic)))

    async def survey(self) -> None:
        """Reads every manifest and footer, and tests every data key. Transaction state is not restored."""
        topics = [topic for topic in self.topics if topic.name != TRANSACTION_TOPIC]

        async def open_keys(topic: Topic) -> None:
            self.keys[topic.topic_id] = await asyncio.to_thread(self.backup.keys_of, topic.topic_id)

        await run_concurrently(topics, open_keys)
        self.histories = await read_histories(self._store.bucket, self.backup.contents)
        await run_concurrently(
            ((topic, index) for topic in topics for index in range(topic.partitions)), self._check_partition
        )
        await self.check.find_unknown_objects(lambda: self.image)
        self.backup.contents = self.backup.contents._replace(limit_ms=self._limit_ms(topics))

    def _limit_ms(self, topics: list[Topic]) -> int | None:
        if self.missing_ends and not self.histories.has_all_nodes:
            return 0  # Nothing tells how old the missing records are.
        heads = {}
        for topic in topics:
            for index in range(topic.partitions):
                archive = self.archive_of(topic.topic_id, index)
                heads[topic.topic_id, index] = ManifestHead("") if archive is None else archive.head
        return self.histories.limit_ms(self.backup.contents, heads)

    async def _check_partition(self, partition: tuple[Topic, int]) -> None:
        topic, index = partition
        await self._check_folder(topic, index, self.era(topic))
        for era in former_folder_versions(self.image, topic.topic_id):
            former_end = await folder_end_offset(self._store, topic.topic_id, era, index)
            if former_end > (self.end_of(topic.topic_id, index) or 0):
                await self._check_folder(topic, index, era)

    async def _check_folder(self, topic: Topic, index: int, era: int) -> None:
        state = self.image.remote_keys.get(topic.topic_id) or RemoteKeyState(topic.topic_id)
        plain = state.plain or not self.config_of(topic).encryption_enabled
        keys = RestoredKeys(self.backup, topic.topic_id, index, self.keys[topic.topic_id], plain=plain)
        archive = ManifestReader(self._store, topic.topic_id, index, keys, era)
        split = self._split[archive] = SplitTransactions(archive)

        async def check(piece: Piece) -> None:
            if (sealed := piece.sealed) is not None:
                keys.sealer(sealed)
            await split.track(piece)

        try:
            if (sizes := await self.check.load_manifest(archive, topic.name)) is not None:
                await self._shorten(topic, index, archive, sizes)
                await self.check.verify_pieces(archive, topic.name, sizes, check)
                self._archives.setdefault((topic.topic_id, index), []).append(archive)
            elif archive.folder in self.check.heads and not await self._store.bucket.holds(archive.folder):
                self._note_empty_folder(topic, index, archive.folder)
        except KeksMissing as error:
            self.locked[topic.name] = error.message
        if keys.found_plain and not state.plain:  # The snapshot predates the first upload.
            self.image.apply(replace(state, plain=True, was_plain=True))

    async def _shorten(
        self, topic: Topic, index: int, archive: ManifestReader, stored: Collection[str]
    ) -> None:
        """Changes the manifest only in memory. `fence` writes it."""
        loaded = archive.head
        start = max((each.start for each in self.histories.of((topic.topic_id, index))), default=0)
        config = self.config_of(topic)
        expires = config.deletes and config.retention_ms >= 0
        before_ms = self._store.clock.expiry_ms() - config.retention_ms if expires else 0
        archive.head = without_expired_start(loaded, stored, start, before_ms)
        with suppress(Altered):  # The check of the pieces reports a damaged page.
            archive.head = await without_missing_end(archive, stored)
        for first, end in ((loaded.start, archive.start), (archive.end, loaded.end)):
            if first < end:
                self.missing_ends.append(MissingEnd(topic.name, index, first, end - 1))
        if not self._accept_missing_end:
            archive.head = loaded
        elif archive.head is not loaded:
            self._shortened[archive] = archive.head

    def _note_empty_folder(self, topic: Topic, index: int, folder: str) -> None:
        """A copy has nothing of a partition that was created after it had listed the folders."""
        self.missing_ends.append(MissingEnd(topic.name, index, 0, None))
        if self._accept_missing_end:
            self.check.findings = [each for each in self.check.findings if not each.key.startswith(folder)]

    async def fence(self, owner: OwnerMark, etag: str | None) -> None:
        """Takes over the bucket's prefix for the restored cluster, so that the old cluster can upload no
        more. The partitions' end offsets are final from then on.
        """
        self.may_have_fenced = True
        await self._write_owner(owner, etag)
        if self._shortened and not self.histories.has_all_nodes:
            await self._clear_complete_times()
        archives = (archive for found in self._archives.values() for archive in found)
        await run_concurrently(
            archives, lambda archive: archive.raise_generation(owner.generation, self._shortened.get(archive))
        )

    async def _write_owner(self, owner: OwnerMark, etag: str | None) -> None:
        # Without the id, two restores of one backup would write the same bytes.
        content = json.encode(asdict(owner) | {"restore_id": self._store.random_bytes(16).hex()})
        try:
            await self._store.put_if(OWNER_KEY, content, etag)
        except Conflict:
            if (await self._store.bucket.get(OWNER_KEY, 0, OWNER_BYTES_MAX)).data == content:
                return  # The write was retried after its answer had been lost.
            self.may_have_fenced = False
            raise Conflict(
                f"another restore has taken {self._store.place} meanwhile; run only one restore at a time"
            ) from None

    async def _clear_complete_times(self) -> None:
        """Without a history, a shortened manifest looks whole, and the next restore would believe them."""
        for key in self.backup.contents.heartbeats:
            content = await object_format.changed_heartbeat(
                self._store.bucket, key, complete_ms=0, led_complete_ms=None
            )
            await self._store.put(key, [content])

    async def markers_of(self, topic_id: UUID, archive: ManifestReader) -> list[bytearray]:
        """Returns a partition's missing transaction markers. A mirror gets them from its source instead."""
        return [] if topic_id in self.image.mirrors else await self._split[archive].markers()

    def epoch_of(self, topic_id: UUID, index: int) -> int:
        """Returns a leader epoch above any that a client of the old cluster may remember."""
        rows, archive = self.image.topics_by_id[topic_id].rows, self.archive_of(topic_id, index)
        uploaded = archive.epoch_for(archive.end) if archive else 0
        return max(uploaded, rows[index].leader_epoch if rows else 0, 0) + RECOVERY_LEAP

    def end_of(self, topic: str | UUID, index: int) -> int | None:
        """Returns a partition's restored end offset, or None if it is not restored."""
        if isinstance(topic, str):
            found = owner_of(self.image, topic, None)
        else:
            found = self.image.topics_by_id.get(topic)
        if found is None or found.topic_id in self.left_out or index >= found.partitions:
            return None
        archive = self.archive_of(found.topic_id, index)
        return 0 if archive is None else archive.end
