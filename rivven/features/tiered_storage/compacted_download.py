"""Gives the uncleanly elected leader of a compacted partition the records that only the backup has.

The leader of an ordinary partition begins at the backup's end, and reads the rest from the bucket. A
compacted log must be whole on the disk, so its leader downloads it. The replica has no role meanwhile, and
nothing changes the partition's objects.

Steps
-----
1. If the local log does not continue the backup, check that the disk has room and that every piece can be
   read. Only then is the log replaced, because it may have the last copy of a lost piece. It is not replaced
   by a backup that ends in a gap (`_check_no_gap`).
2. Download the whole backup. Appending to the old log could keep a value whose tombstone compaction has
   dropped. For the same reason `tombstones_end` makes the followers that are behind copy the log anew.
3. Append the markers of the transactions that the backup leaves open, or else an empty batch. A batch of the
   new epoch shows every later leader that the backup was compared (`RemotePart.must_check`), so no clean
   election waits for the bucket. A mirror gets none, because its offsets are its source's.

A failed step is reported as a fault, and is tried again. After a crash the log has no batch of the new epoch,
so the next leader compares again. Everything runs on the event loop.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial

from rivven.cluster.partition import Partition
from rivven.cluster.replicas import Replicas
from rivven.cluster.replication.replica import Replica
from rivven.errors import RivvenError, StorageFailed
from rivven.features.tiered_storage.backup.log_restore import (
    Download,
    SplitTransactions,
    append_new,
    empty_batch,
    gap_filler_batch,
)
from rivven.log.epochs import LeaderEpochs
from rivven.log.partition_log import PartitionLog
from rivven.log.retention import delete_records_before
from rivven.records.batch import parse_header
from rivven.remote.manifest_reader import ManifestReader
from rivven.remote.manifest_writer import Fenced
from rivven.remote.remote_log import RemoteLog
from rivven.workers.threads import run_on_worker

POLL_SECONDS = 0.2
"""How soon a replica that waits for the next attempt notices that its leadership has ended."""
RETRY_POLLS = 25
"""The pause between two attempts, as a multiple of `POLL_SECONDS`."""

_log = logging.getLogger("rivven.remote")


class CompactedDownload:
    """Prepares one replica for one leadership, after `remote` has taken the manifest over.

    `promised` is shared by the node's downloads, and has the bytes of disk space that each still needs.
    """

    def __init__(
        self,
        replicas: Replicas,
        replica: Replica,
        remote: RemoteLog,
        promised: dict[Partition, int],
        *,
        is_mirror: bool,
    ) -> None:
        self._replicas = replicas
        self._replica = replica
        self._part = replica.remote
        self._epoch = remote.epoch
        self._promised = promised
        self._is_mirror = is_mirror
        # `remote` is closed as soon as the replica is held.
        self._archive = ManifestReader(remote.store, replica.topic_id, replica.index, remote.keys)
        self._archive.folder, self._archive.head = remote.folder, remote.head
        self._lacks_records = not remote.fits()
        self._ends_with_backup = self._lacks_records or replica.log_end_offset == remote.end
        self._readable_end = remote.start
        """The pieces below this offset were read once."""
        self._replaced = False

    async def run(self) -> None:
        """Returns when the replica may lead, or is no longer elected. The caller holds the replica."""
        replica, folder, store = self._replica, self._archive.folder, self._archive.store
        try:
            while self._is_elected():
                try:
                    await self._prepare()
                    return
                except (RivvenError, OSError) as error:
                    if self._is_elected():
                        why = f"{replica} stays offline after an unclean election: {error}"
                        store.faults.report(f"{folder} (download)", "not_downloaded", why)
                for _ in range(RETRY_POLLS):
                    if self._is_elected():
                        await asyncio.sleep(POLL_SECONDS)
        finally:
            store.faults.clear_below(folder)

    def _is_elected(self) -> bool:
        replica = self._replica
        return replica.online and replica.remote is self._part and replica.leader_epoch == self._epoch

    def _check_elected(self) -> None:
        if not self._is_elected():
            raise Fenced("this node does not lead the partition")

    async def _prepare(self) -> None:
        replica, archive = self._replica, self._archive
        if self._lacks_records:
            try:
                await self._download()
            finally:
                self._promised.pop(replica, None)
        log = replica.log
        await log.wait_to_open()
        await log.writer.flush()
        replica.commit(archive.end)  # Only committed records are uploaded.
        if log.log_start_offset < archive.start:
            await delete_records_before(log, archive.start)
        if not self._is_mirror:
            await self._begin_epoch()

    async def _download(self) -> None:
        replica, archive = self._replica, self._archive
        await self._claim_room()
        if replica.log.size_bytes and not self._replaced:
            await self._check_no_gap()
            await self._read_every_piece()
        download = Download(self._replace_log, replica.log, archive, archive.start, self._on_piece)
        await download.copy(resume=self._replaced)
        self._lacks_records = False
        _log.info("%s is downloaded from the backup, up to offset %d", replica, archive.end)

    async def _claim_room(self) -> None:
        """Raises unless the backup fits. A download that filled the disk would stop all producers."""
        log = self._replica.log
        context = log.context
        measure = partial(context.files.free_bytes, log.path)
        free = await run_on_worker(context.threads, context.readers, measure)
        room = max(0, free - context.limits.reserve_bytes - sum(self._promised.values()))
        needed = self._missing_bytes()
        if needed > room or not context.accepting:
            raise StorageFailed(f"its backup needs {needed} more bytes, and the disk has room for {room}")
        self._promised[self._replica] = needed

    def _missing_bytes(self) -> int:
        """The present log is either replaced or continued, so its bytes count in both cases."""
        return max(0, self._archive.size_bytes - self._replica.log.size_bytes)

    async def _check_no_gap(self) -> None:
        """Raises if the backup's last offsets have no batch.

        Compaction keeps the last batch that it covers. So such a backup is the beginning of a log that was
        compacted further, and lacks the keys whose newer values were not uploaded. The local log may
        still have them.
        """
        if await gap_filler_batch(self._archive):
            raise StorageFailed("its backup ends in a gap, and may lack keys that this node's log has")

    async def _read_every_piece(self) -> None:
        archive = self._archive
        async for piece in archive.pieces(self._readable_end):
            if (sealed := piece.sealed) is not None:
                archive.keys.sealer(sealed)  # It raises if this node lacks the key.
            async with archive.store.uploading:  # The semaphore bounds the pieces in memory.
                await archive.download(piece)
            self._readable_end = piece.end_offset
            self._check_elected()

    async def _replace_log(self, start: int, epochs: LeaderEpochs) -> PartitionLog:
        replica, end = self._replica, self._archive.end
        self._check_elected()
        _log.warning(
            "%s is downloaded from the backup, which ends at offset %d; its log had %d..%d",
            replica,
            end,
            replica.local_start_offset,
            replica.log_end_offset,
        )
        await self._replicas.renew(replica, start, epochs)
        self._check_elected()
        log = replica.log
        log.tombstones_end = end  # The backup does not say where tombstones were dropped.
        await log.context.checkpoints.save(log)
        self._replaced = True
        return log

    def _on_piece(self, _size: int) -> None:
        self._check_elected()
        self._promised[self._replica] = self._missing_bytes()

    async def _begin_epoch(self) -> None:
        replica, now_ms = self._replica, self._archive.store.clock.now_ms()
        batches = await self._missing_markers() or [empty_batch(0, now_ms)]
        self._check_elected()
        was_committed = replica.high_watermark == replica.log_end_offset
        await append_new(replica.log, batches, self._epoch, now_ms, internal=True)
        # ListOffsets would otherwise wait until `min.insync.replicas` replicas are back.
        if was_committed and self._is_elected() and replica.row is not None and len(replica.row.synced) == 1:
            replica.commit(replica.log_end_offset)

    async def _missing_markers(self) -> list[bytearray]:
        """The backup knows how its transactions have ended, also if a marker came after the last upload."""
        transactions = self._replica.log.usable().producers.transactions
        if not (self._ends_with_backup and transactions and transactions.open):
            return []
        markers = await SplitTransactions(self._archive).markers()
        return [marker for marker in markers if parse_header(marker).producer_id in transactions.open]
