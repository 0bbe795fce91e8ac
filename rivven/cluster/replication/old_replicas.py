"""The replicas that a new member has brought along on its disk, which must pass nothing on.

Such an *old replica* may have missed an erasure or a re-encryption, or belong to a history that a restore has
undone. Offsets and leader epochs show none of that. So it never catches up as other followers do:

| while it is     | the replica                                                                           |
|-----------------|---------------------------------------------------------------------------------------|
| outside the ISR | is emptied as soon as a leader answers for the partition (`follower_truncation`)      |
|                 | stays while there is no leader, because it may be the only copy                       |
| in the ISR      | has won an election. It has no role until `features.erasure` has applied its erasures |

A replica that is in the ISR at the member's first start is not old. That happens after `cluster recover`.

Why a crash is safe
-------------------
The file `old-replicas` lists them before the member first registers. A replica gets an ordinary role only
after the file has ceased to list it. So a start finds each old replica listed, and none that has been in use.
"""

from __future__ import annotations

import logging
from functools import partial

from msgspec import json

from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.replicas import Replicas
from rivven.cluster.replication.partition_work_queue import Backlog
from rivven.cluster.replication.replica import Replica
from rivven.core.tasks import Tasks
from rivven.core.time_slices import iterate_with_pauses
from rivven.log import framed_file
from rivven.log.files import Files
from rivven.types import PartitionById
from rivven.workers.threads import run_on_worker

OLD_REPLICAS_NAME = "old-replicas"
_MAGIC, _VERSION = b"RVOR", 1

_log = logging.getLogger("rivven.replication")


class OldReplicas:
    """Keeps `Replicas.old` and its file, on the event loop."""

    def __init__(self, replicas: Replicas, metadata: MetadataService) -> None:
        self._replicas = replicas
        self._metadata = metadata
        self._context = replicas.directory.context
        self._path = f"{replicas.directory.path}/{OLD_REPLICAS_NAME}"
        self._releases = Backlog(self._release)

    async def open(self) -> None:
        """Finds the old replicas. Call it before the node registers. Raises RivvenError."""
        node = self._metadata.image.nodes.by_id.get(self._metadata.node_id)
        stored = await self._load()
        if node is not None and not node.epoch:
            await self._replicas.remove_unknown_partitions()
            on_disk = self._replicas.directory.partitions_on_disk()
            old = {key async for key in iterate_with_pauses(on_disk) if key in stored or self._is_old(key)}
        else:
            old = stored and stored & self._replicas.directory.partitions_on_disk()
        if old != stored:
            await self._save(old)
        self._replicas.old = old
        if old:
            _log.warning(
                "%d replicas are older than this node's membership; each is copied anew once it has a leader",
                len(old),
            )

    def start(self, tasks: Tasks) -> None:
        if self._replicas.old:
            tasks.spawn(self._releases.run(), "release old replicas")

    def holds_back(self, replica: Replica) -> bool:
        """Whether an old replica may have no role now. One that is done with is queued for its release."""
        if self._is_done(replica):
            self._releases.add(replica)
            return True
        return replica.row is not None and self._metadata.node_id in replica.row.synced

    def _is_old(self, key: PartitionById) -> bool:
        topic = self._metadata.image.topics_by_id.get(key[0])
        if topic is None or key[1] >= len(topic.rows):
            return True  # It is of a history that was undone, and its deletion is not done yet.
        partition = self._replicas.partition(topic.name, key[1])
        is_empty = partition is not None and partition.online and not partition.log_end_offset
        return not is_empty and self._metadata.node_id not in topic.rows[key[1]].synced

    def _is_done(self, replica: Replica) -> bool:
        """Whether the replica is empty, or is in the ISR and has nothing to erase."""
        if replica.row is None or not replica.online:
            return False
        if not replica.log_end_offset:
            return True
        if self._metadata.node_id not in replica.row.synced:
            return False
        return replica.erased_again or not self._replicas.has_erased(replica)

    async def _release(self, replicas: list[Replica]) -> None:
        done = {replica.log.key for replica in replicas if self._is_done(replica)}
        await self._save(self._replicas.old - done)
        self._replicas.old -= done
        assert self._replicas.review is not None
        async for replica in iterate_with_pauses(replicas):
            self._replicas.review(replica)

    async def _load(self) -> set[PartitionById]:
        context = self._context
        read = partial(framed_file.read, context.files, self._path, _MAGIC, _VERSION)
        try:
            found = await run_on_worker(context.threads, context.readers, read)
        except OSError as error:
            raise context.refused(error, f"{self._path} cannot be read: {error}") from error
        return set() if found is None else json.decode(found[1], type=set[PartitionById])

    async def _save(self, old: set[PartitionById]) -> None:
        context = self._context
        write = partial(_write, context.files, self._path, sorted(old))
        try:
            await run_on_worker(context.threads, context.janitor, write)
        except OSError as error:
            raise context.refused(error, f"{self._path} cannot be written: {error}") from error


def _write(files: Files, path: str, old: list[PartitionById]) -> None:
    if old:
        framed_file.replace(files, path, framed_file.encode(_MAGIC, _VERSION, json.encode(old)))
        return
    if files.exists(path):
        files.remove(path)
    files.sync_directory(path.rpartition("/")[0])
