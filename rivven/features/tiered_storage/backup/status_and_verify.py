"""Serves `rivven remote status` and `rivven remote verify` on a running node."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple
from uuid import UUID

from rivven.cluster.metadata.bucket_folders import RemoteFolders
from rivven.cluster.metadata.identifiers import Identifiers
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topic_names import TRANSACTION_TOPIC
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.tiering.remote_log_view import uploads_records
from rivven.errors import UnknownTopicOrPartition
from rivven.features.tiered_storage.backup import object_format
from rivven.features.tiered_storage.backup.bucket_check import (
    BucketCheck,
    HeldKeys,
    KeyOf,
    ObjectFinding,
    Unreported,
    read_backup_status,
)
from rivven.features.tiered_storage.backup.object_format import Contents
from rivven.features.tiered_storage.backup.partition_check import head_fault
from rivven.features.tiered_storage.backup.regular_check import RegularCheck
from rivven.features.tiered_storage.backup.verdict import folder_of, topic_of, verdict_of
from rivven.features.tiered_storage.service import Tiering
from rivven.remote.bucket import BucketError
from rivven.remote.manifest import HEAD_NAME
from rivven.remote.manifest_reader import ManifestReader
from rivven.remote.store import RemoteStore

VERIFY_SECONDS: Final = 20.0
"""The time limit of one `verify` call. Its response then names the position at which to continue."""
ADMISSION_SECONDS: Final = 3
LISTED_MAX: Final = 1_000
"""The most faults in a status, and the most findings in one `verify` response."""
_FOUND: Final = "verifying "


class VerifiedUpTo(NamedTuple):
    """The position at which a verification continues."""

    topic_id: UUID
    partition: int = 0
    offset: int = 0


class RemoteInspection:
    """Reports on and verifies the bucket. `secret` returns the backup's key. It and `regular` are None
    without a backup.
    """

    def __init__(
        self,
        store: RemoteStore,
        metadata: MetadataService,
        tiering: Tiering,
        key_of: KeyOf,
        secret: Callable[[], Awaitable[bytes]] | None,
        regular: RegularCheck | None = None,
    ) -> None:
        self._regular = regular
        self._store = store
        self._metadata = metadata
        self._tiering = tiering
        self._key_of = key_of
        self._secret = secret

    async def status(self) -> dict[str, Any]:
        """Returns the status of remote storage. A bucket error is reported in `problem`, not raised."""
        found: dict[str, Any] = {"backup": self._secret is not None, "node": self._metadata.node_id}
        found["backup_folder"] = str(self._store.folder or "")
        own = self._regular.result if self._regular else None
        try:
            found |= await read_backup_status(self._store.bucket, self._store.clock.now_ms, own)
        except BucketError as error:
            found["problem"] = error.message
        if found.get("complete_ms") and not await self._owns_backup(found["generation"]):
            # The backup is another copy's, not this node's.
            found |= {"complete_ms": None, "age_seconds": None}
        for each in found.get("damage", ()):
            topic = topic_of(self._metadata.image, each["key"])
            each["topic"] = topic.name if topic else ""
        if self._regular is not None:
            found["interval_seconds"] = self._regular.backup_interval_s
        if self._secret is not None:
            topics = self._metadata.image.topics.values()
            excluded = (topic for topic in topics if not uploads_records(self._metadata.topic_config(topic)))
            found["excluded_topics"] = sorted(topic.name for topic in excluded)[:LISTED_MAX]
            found["backup_partitions"] = sum(
                topic.partitions for topic in topics if topic.name != TRANSACTION_TOPIC
            )
        led = list(self._tiering.led.values())
        faults = list(self._store.faults.open.items())[:LISTED_MAX]
        return found | {
            "partitions": len(led),
            "remote_bytes": sum(each.remote.size_bytes for each in led),
            "waiting_bytes": sum(each.part.waiting_bytes for each in led),
            "faults": [
                {"subject": subject, "reason": why, "message": text} for subject, (why, text) in faults
            ],
        }

    async def _owns_backup(self, generation: int | None) -> bool:
        """Whether this node may write to the bucket, and writes the backup of the cluster generation
        `generation`. Waits briefly after a start.
        """
        store = self._store
        for _ in range(10 * ADMISSION_SECONDS):
            if store.writable or store.faults.open:
                break
            await asyncio.sleep(0.1)
        admitted = store.fence is None or store.fence.admitted
        return admitted and store.owner is not None and store.owner.generation == generation

    async def verify(
        self, name: str | None, after: tuple[UUID, int, int] | None, *, quick: bool
    ) -> dict[str, Any]:
        """Verifies one topic, or everything if `name` is None, resuming at `after`. Raises RivvenError."""
        bucket, clock, image = self._store.bucket, self._store.clock, self._metadata.image
        if name is not None and name not in image.topics:
            raise UnknownTopicOrPartition("there is no such topic")
        until, contents = clock.monotonic() + VERIFY_SECONDS, await object_format.read_contents(bucket)
        check, unchecked = BucketCheck(bucket, contents), 0
        check.heads.update(remote.folder for remote in self._tiering.logs() if remote.end)
        bad_heads = self._known_bad_heads(contents)
        faults = self._store.faults
        if after is None and name is None:
            for subject in [] if quick else [each for each in faults.open if each.startswith(_FOUND)]:
                faults.clear(subject)  # Faults that persist are found again.
            await check.find_unknown_objects(lambda: self._metadata.image)
            if self._secret is not None:
                members = [image.nodes.by_id[node].member for node in image.nodes.alive] or [0]
                await check.verify_backup(image.of(Identifiers).generation, members, await self._secret())
        position = VerifiedUpTo(*after) if after else VerifiedUpTo(UUID(int=0))
        topics = image.topics_by_id.values() if name is None else [image.topics[name]]
        left = deque(sorted(topic.topic_id for topic in topics if topic.topic_id >= position.topic_id))

        def may_continue() -> bool:
            return clock.monotonic() < until and len(check.findings) < LISTED_MAX

        while left:
            position = max(position, VerifiedUpTo(left[0]))
            topic = self._metadata.image.topics_by_id.get(left[0])
            if (
                topic is None
                or position.partition >= topic.partitions
                or topic.topic_id not in self._folder_versions
            ):
                left.popleft()
                continue
            offset, was_unchecked = await self._verify_partition(
                check, topic, position, quick, may_continue, bad_heads
            )
            unchecked += was_unchecked and not position.offset
            position = (
                position._replace(offset=offset)
                if offset
                else VerifiedUpTo(topic.topic_id, position.partition + 1)
            )
            if not may_continue():
                break
        damage = (each for each in check.findings if each.problem != "unknown")
        self._report([each for each in damage if folder_of(each.key) not in bad_heads], ended=not left)
        check.findings.sort(key=lambda finding: finding.problem == "unknown")  # Damage survives the cut-off.
        counts = {"objects": check.objects, "bytes": check.bytes, "unlisted": check.unlisted}
        return counts | {
            "unauthenticated": unchecked,
            "findings": [finding._asdict() for finding in check.findings[:LISTED_MAX]],
            "next": position._asdict() if left else None,
        }

    def _known_bad_heads(self, contents: Contents) -> dict[str, ObjectFinding]:
        """Returns the heads that the status lists as damaged, by folder. Only a partition's leader can tell
        that an empty folder had a head, or that a valid head is outdated.
        """
        detail = "the partition's leader reports that"
        reported = verdict_of(contents, None).damage if self._regular else ()
        found = {
            folder_of(each.key): ObjectFinding(each.problem, each.key, "", detail)
            for each in reported
            if each.key.endswith(f"/{HEAD_NAME}")
        }
        for led in self._tiering.led.values():
            found.pop(led.remote.folder, None)
            if finding := head_fault(led):
                found[led.remote.folder] = finding
        return found

    def _report(self, damage: list[ObjectFinding], *, ended: bool) -> None:
        """Raises the alert. With a backup, the regular check does that, and repairs what it can."""
        if self._regular is None:
            for each in damage:
                self._store.faults.report(_FOUND + each.key, f"{each.problem}_object", each.detail)
            return
        self._regular.note_damage(damage)
        if ended:
            self._regular.check_damage_now()

    @property
    def _folder_versions(self) -> dict[UUID, int]:
        return self._metadata.image.of(RemoteFolders).eras

    async def _verify_partition(
        self,
        check: BucketCheck,
        topic: Topic,
        position: VerifiedUpTo,
        quick: bool,
        go_on: Callable[[], bool],
        bad_heads: dict[str, ObjectFinding],
    ) -> tuple[int | None, bool]:
        """Verifies a partition. Returns the resume offset, and whether its signature was not checked."""
        state, era = (
            self._metadata.image.remote_keys.get(topic.topic_id),
            self._folder_versions[topic.topic_id],
        )
        keys = HeldKeys(self._key_of, topic.topic_id, position.partition, state)
        # A separate store has no cached manifest pages or footers, so everything is read from the bucket.
        store = RemoteStore(self._store.bucket, Unreported(), self._store.clock)
        archive, offset = ManifestReader(store, topic.topic_id, position.partition, keys, era), None
        known = len(check.findings)
        if position == VerifiedUpTo(topic.topic_id):
            await check.check_topic_folder(topic, era)
        if (sizes := await check.load_manifest(archive, topic.name)) is not None:
            read_piece = archive.footer if quick else archive.download
            offset = await check.verify_pieces(archive, topic.name, sizes, read_piece, position.offset, go_on)
        bad_head = None if position.offset else bad_heads.get(archive.folder)
        if bad_head and all(each.key != bad_head.key for each in check.findings[known:]):
            check.findings.append(bad_head._replace(topic=topic.name))
        if self._folder_versions.get(topic.topic_id) != era:  # The folder was abandoned and is being deleted.
            del check.findings[known:]
        return offset, keys.unchecked
