"""The status of a backup without a node or a key. It may be a copy, which no node has ever checked."""

from __future__ import annotations

from typing import Any

from rivven.clock import Clock
from rivven.features.tiered_storage.backup import object_format
from rivven.features.tiered_storage.backup.bucket_check import (
    BucketCheck,
    Unreported,
    read_backup_status,
    run_concurrently,
)
from rivven.features.tiered_storage.backup.upload_history import read_histories
from rivven.remote import sealing
from rivven.remote.bucket import Bucket, Missing
from rivven.remote.manifest import ManifestHead, Piece
from rivven.remote.manifest_reader import ManifestReader
from rivven.remote.store import RemoteStore
from rivven.types import PartitionById


class _AnySignature(sealing.NoKeys):
    async def verify(self, stored: bytes) -> bytes:
        return sealing.strip_signature(stored)


async def read_copy_status(bucket: Bucket, clock: Clock) -> dict[str, Any]:
    """Like `read_backup_status`, but also reads each manifest and lists its folder. Raises BucketError."""
    status = await read_backup_status(bucket, clock.now_ms)
    contents = await object_format.read_contents(bucket)
    histories = await read_histories(bucket, contents)
    store, check = RemoteStore(bucket, Unreported(), clock), BucketCheck(bucket, contents)
    heads: dict[PartitionById, ManifestHead] = {}
    serial = contents.snapshot.serial if contents.snapshot else 0
    existing = {key for node in histories.nodes if node.has_seen(serial) for key in node.partitions}

    async def check_partition(partition: PartitionById) -> None:
        era = max(each.era for each in histories.of(partition))
        archive = ManifestReader(store, *partition, _AnySignature(), era)
        if partition not in existing and not await bucket.holds(archive.folder):
            return  # Its topic may have been deleted while the nodes that list it were down.
        sizes = await check.load_manifest(archive, "") or {}

        async def require_stored(piece: Piece) -> None:
            if archive.key(piece) not in sizes:
                raise Missing(archive.key(piece))

        heads[partition] = archive.head
        await check.verify_pieces(archive, "", sizes, require_stored)

    await run_concurrently({key for node in histories.nodes for key in node.partitions}, check_partition)
    named = {each["key"] for each in status["damage"]}
    status["damage"] += [
        {"problem": each.problem, "key": each.key, "topic": ""}
        for each in sorted(check.findings)
        if each.problem != "unknown" and each.key not in named
    ]
    uploaded_ms = contents._replace(limit_ms=histories.limit_ms(contents, heads)).complete_ms
    complete_ms = uploaded_ms if status["complete_ms"] and not status["damage"] else 0
    return status | {
        "complete_ms": complete_ms or None,
        "complete_verified": histories.has_all_nodes,
        "age_seconds": max(0, clock.now_ms() - complete_ms) / 1000 if complete_ms else None,
        "uploaded_ms": uploaded_ms or None,
        "damaged_objects": max(status["damaged_objects"], len(status["damage"])),
    }
