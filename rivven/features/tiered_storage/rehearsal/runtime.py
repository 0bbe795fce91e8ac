"""Serves a rehearsal's records from the bucket. It stands in for `tiered_storage.runtime`.

Nothing that writes is started: no probe, no claim of the prefix, no fence, no sweeper and no re-encryption.
The store is therefore never writable, in which state a leader reads its manifest and does nothing else. The
bucket below it refuses every write all the same.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any
from uuid import UUID

from rivven.app.services import Services
from rivven.features.tiered_storage.backup.bucket_check import Unreported
from rivven.features.tiered_storage.backup.status_and_verify import LISTED_MAX, RemoteInspection
from rivven.features.tiered_storage.bucket import connect_bucket
from rivven.features.tiered_storage.rehearsal.bucket import Gone, RehearsalBucket
from rivven.features.tiered_storage.rehearsal.directory import read_mark
from rivven.features.tiered_storage.rehearsal.gone_records import REASONS, GoneRecords
from rivven.features.tiered_storage.runtime import set_up_keys
from rivven.features.tiered_storage.service import Tiering
from rivven.features.tiered_storage.sweeper import register_folder
from rivven.remote.bucket import Missing
from rivven.remote.cache import ReadCache
from rivven.remote.faults import BucketFaults
from rivven.remote.store import RemoteStore


class _Faults(BucketFaults):
    """Leaves out what production has deleted, for which there is nothing to mend."""

    def __init__(self, changed: Callable[[str, int], None], gone: GoneRecords) -> None:
        super().__init__(changed)
        self._gone = gone

    def report(self, subject: str, reason: str, message: str) -> None:
        if reason not in (Gone.reason, Missing.reason) or self._gone.known_reason(subject) is None:
            super().report(subject, reason, message)


class Rehearsal:
    """The remote storage of a rehearsal, and its answers to `rivven remote`. The constructor starts it, and
    raises StartFailed. `inspection` returns the verifier of any node.
    """

    def __init__(self, s: Services, inspection: Callable[[], RemoteInspection]) -> None:
        assert s.config.storage.remote is not None
        self._s = s
        self._inspection = inspection
        self._mark = read_mark(s.config.data_dir)
        production = connect_bucket(s)
        bucket = RehearsalBucket(production, s.config.data_dir, self._why_gone)
        self._gone = GoneRecords(
            RemoteStore(bucket, Unreported(), s.clock),
            RemoteStore(production, Unreported(), s.clock),
            self._move_start,
            self._name_of,
        )
        self.store = RemoteStore(bucket, _Faults(s.metrics.remote_faults, self._gone), s.clock, lambda: False)
        self.store.folder = s.config.storage.remote.folder
        self.store.cache = ReadCache(s.tasks, s.config.storage.remote.cache_bytes)
        self.store.read_only = True
        use_folder = partial(register_folder, s.metadata)
        self.tiering = Tiering(s.replicas, self.store, s.config.node.id, use_folder, s.tasks)
        set_up_keys(s, self.tiering)
        self.tiering.start()

    async def _why_gone(self, key: str) -> str | None:
        return await self._gone.explain(key)

    def _name_of(self, topic_id: UUID) -> str:
        topic = self._s.metadata.image.topics_by_id.get(topic_id)
        return str(topic_id) if topic is None else topic.name

    async def _move_start(self, topic_id: UUID, index: int, offset: int) -> None:
        for partition in self._s.replicas.partitions_of(self._name_of(topic_id)):
            part = partition.remote
            if partition.index == index and part is not None and part.saved_start < offset:
                await part.follow_start(offset)

    async def status(self) -> dict[str, Any]:
        """Returns the fields of `RemoteStatus`. Production's backup is not this node's, and is left out."""
        s, led = self._s, list(self.tiering.led.values())
        gone = [
            {
                "topic": self._name_of(each.topic_id),
                "partition": each.partition,
                "first_offset": each.start,
                "last_offset": each.end - 1,
                "cause": each.cause,
                "message": REASONS[each.cause],
            }
            for each in self._gone.ranges[:LISTED_MAX]
        ]
        faults = list(self.store.faults.open.items())[:LISTED_MAX]
        return {
            "rehearsal": {"made_ms": self._mark.made_ms, "complete_ms": self._mark.complete_ms, "gone": gone},
            "backup": False,
            "cluster_id": s.metadata.image.cluster_id,
            "node": s.metadata.node_id,
            "partitions": len(led),
            "remote_bytes": sum(each.remote.size_bytes for each in led),
            "waiting_bytes": 0,
            "backup_folder": str(self.store.folder or ""),
            "faults": [{"subject": key, "reason": why, "message": text} for key, (why, text) in faults],
        }

    async def verify(
        self, name: str | None, after: tuple[UUID, int, int] | None, *, quick: bool
    ) -> dict[str, Any]:
        """Verifies the objects that the rehearsal reads. What production has added since is no finding."""
        found = await self._inspection().verify(name, after, quick=quick)
        findings = [each for each in found["findings"] if each["problem"] != "unknown"]
        for finding in findings:
            if finding["problem"] == "missing" and (why := self._gone.known_reason(finding["key"])):
                finding["detail"] = why
        return found | {"findings": findings}
