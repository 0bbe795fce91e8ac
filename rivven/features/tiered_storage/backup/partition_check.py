"""Checks one partition's objects in the bucket as a restore does, and uploads lost ones again. On its leader.

The check is the restore's own (`BucketCheck`), without any cache. It reads the head and the pages, and finds
each missing piece and each wrong size in one listing. A restore then reads the footer of every piece. This
check reads `PIECES_READ` pieces: the oldest, which a lifecycle rule would archive first, and others in turn.
Only damage makes it read more.

Why a repair is safe
--------------------
- A lost piece is not put back. It is replaced by what the local log has now, under the manifest's lock, like
  any upload. So it passes the fence, and has no record that was trimmed or erased.
- The head that is put back lists the lost pieces too. So a restore refuses until all are replaced, and after
  a crash the next check finds the rest.
- The metadata is brought up to date first. Otherwise a leader might refill the folder of a topic that was
  deleted a moment ago, or overwrite the head of its successor.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Final, NamedTuple

from rivven.cluster.metadata.commands import InitialiseCluster
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.tiering.remote_log_view import uploads_records
from rivven.config.settings import LONG_MAX
from rivven.features.tiered_storage.backup.bucket_check import (
    BucketCheck,
    HeldKeys,
    KeyOf,
    ObjectFinding,
    Unreported,
)
from rivven.features.tiered_storage.backup.object_format import Contents
from rivven.features.tiered_storage.backup.verdict import topic_of
from rivven.features.tiered_storage.service import LedPart
from rivven.log.compaction.swap import load_first_dirty_offset
from rivven.remote.bucket import Altered, Missing
from rivven.remote.manifest import HEAD_NAME, ManifestEntry, Piece
from rivven.remote.manifest_reader import ManifestReader
from rivven.remote.manifest_writer import Fenced
from rivven.remote.store import RemoteStore
from rivven.workers.threads import run_on_worker

PIECES_READ: Final = 4
SMALL_BYTES: Final = 64 << 10
"""A piece up to this size is read whole. Of a larger one only the footer is read, unless it is suspected."""
DAMAGE_REASONS: Final = (Missing.reason, Altered.reason)


class Loss(NamedTuple):
    """What one check has found."""

    findings: list[ObjectFinding]
    entries: list[ManifestEntry]
    """The pages and pieces among the findings, by offset."""
    has_head: bool


def head_fault(led: LedPart) -> ObjectFinding | None:
    """Returns the fault for which a leader cannot use its manifest's head, such as a gap after its end."""
    folder, faults = led.remote.folder, led.remote.store.faults.open
    for subject in (folder + HEAD_NAME, folder):
        reason, message = faults.get(subject, ("", ""))
        if reason == Missing.reason:
            return ObjectFinding("missing", folder + HEAD_NAME, led.partition.topic_name, message)
        if reason == Altered.reason:
            return ObjectFinding("altered", folder + HEAD_NAME, led.partition.topic_name, message)
    return None


class _PieceReader:
    """Decides which pieces one check reads, and reads them. Raises Missing and Altered."""

    def __init__(
        self,
        archive: ManifestReader,
        sizes: Collection[str],
        turn: int,
        suspects: Collection[str],
        known: dict[str, ObjectFinding],
        shared: RemoteStore,
    ) -> None:
        self._archive = archive
        self._sizes = sizes
        self._turn = turn
        self._suspects = suspects
        self._known = known
        self._shared = shared
        self._left = PIECES_READ
        self._confirmed = 0
        self._reads_all = False
        self.next_turn = 0
        """The offset from which the next check reads pieces."""

    async def check(self, piece: Piece) -> None:
        key = self._archive.key(piece)
        if key not in self._sizes:
            raise Missing(key)
        known = self._known.get(key)
        if known is not None and self._confirmed >= PIECES_READ:  # Lasting damage must stay cheap.
            raise Missing(key) if known.problem == "missing" else Altered(known.detail)
        suspected = known is not None or key in self._suspects
        if not (self._takes_turn(piece) or suspected or self._reads_all):
            return
        try:
            await self._read(piece, whole=suspected or piece.size <= SMALL_BYTES)
        except Missing, Altered:
            self._confirmed += known is not None
            self._reads_all = self._reads_all or known is None  # The listing hides this kind of damage.
            raise

    def _takes_turn(self, piece: Piece) -> bool:
        is_oldest = self._left == PIECES_READ
        if not is_oldest and not (self._left and piece.end_offset > self._turn):
            return False
        self._left -= 1
        if not self._left and piece.end_offset < self._archive.end:
            self.next_turn = piece.end_offset
        return True

    async def _read(self, piece: Piece, *, whole: bool) -> None:
        if not whole:
            await self._archive.footer(piece)
            return
        async with self._shared.uploading if piece.size > SMALL_BYTES else nullcontext():  # Bounds memory.
            await self._archive.download(piece)


class PartitionCheck:
    """Checks and repairs a partition's objects during one leadership. Methods raise RivvenError."""

    def __init__(self, led: LedPart, metadata: MetadataService, key_of: KeyOf) -> None:
        self._led = led
        self._remote = led.remote
        self._metadata = metadata
        self._key_of = key_of
        self._turn: int | None = None
        self._known: dict[str, ObjectFinding] = {}
        """By key: the pieces that the last check has found damaged, although the bucket lists them."""

    async def find_loss(self, suspects: Collection[str]) -> Loss:
        """Checks the partition, and has its replicas keep what the bucket lacks. `suspects` are the keys of
        objects that were reported as damaged. They are read whole.
        """
        led, remote, store = self._led, self._remote, self._remote.store
        partition, name, taken = led.partition, led.partition.topic_name, remote.taken
        state = self._metadata.image.remote_keys.get(partition.topic_id)
        keys = HeldKeys(self._key_of, partition.topic_id, partition.index, state)
        uncached = RemoteStore(store.bucket, Unreported(), store.clock)
        archive = ManifestReader(uncached, partition.topic_id, partition.index, keys, led.part.era)
        check = BucketCheck(store.bucket, Contents({}, {}, {}, {}))
        if taken:
            archive.head = remote.head  # So an earlier version of the head counts as altered.
        if taken or led.part.noted:
            check.heads.add(archive.folder)
        with store.reporting_faults("checking the backup"):
            sizes = await check.load_manifest(archive, name)
            if sizes is not None:
                reader = _PieceReader(
                    archive, sizes, self._first_in_turn(archive), suspects, self._known, store
                )
                await check.verify_pieces(archive, name, sizes, reader.check)
                self._turn = reader.next_turn

        # What has left the manifest during the check may be deleted already.
        doomed = {key for _, some in remote.doomed for key in some}
        findings = [each for each in check.findings if each.problem != "unknown" and each.key not in doomed]
        has_head = sizes is not None or not findings
        if has_head and not taken and (fault := head_fault(led)):
            findings, has_head = [fault, *findings], False
        entries = [span for span in check.lost if archive.key(span) not in doomed]
        loss = Loss(findings, sorted(entries, key=lambda span: span.base_offset), has_head)
        self._known = {each.key: each for each in findings if sizes and each.key in sizes}
        if taken:
            self._keep_segments(loss)
        return loss

    def _first_in_turn(self, archive: ManifestReader) -> int:
        """A leadership begins at a random offset, so that frequent restarts leave no piece unread."""
        if self._turn is not None:
            return self._turn
        if not archive.head.pages and len(archive.head.pieces) <= PIECES_READ:
            return 0
        chance = int.from_bytes(self._remote.store.random_bytes(8), "big")
        return archive.start + chance % (archive.end - archive.start)

    def _keep_segments(self, loss: Loss) -> None:
        log = self._remote.log
        on_disk = (span.base_offset for span in loss.entries if span.end_offset > log.log_start_offset)
        kept_from = next(on_disk, LONG_MAX) if loss.has_head else 0
        if kept_from != self._remote.kept_from:
            self._remote.kept_from = kept_from
            log.notify_progress()  # The followers are told.

    def describe_obstacle(self, loss: Loss) -> str:
        """Says why a loss cannot be uploaded again, or returns "" if some of it can."""
        remote = self._remote
        if not remote.taken:
            return "the leader cannot take the manifest over"
        if not loss.has_head:
            return ""
        if not uploads_records(remote.log.config):
            return "the topic has remote.log.copy.disable"
        if not any(remote.has_local_copy(span.base_offset) for span in loss.entries):
            return "the leader's disk lacks these records"
        return ""

    async def repair(self, loss: Loss) -> bool:
        """Uploads again what this node has of a loss. Returns whether it has uploaded anything."""
        remote = self._remote
        if self.describe_obstacle(loss):
            return False
        if not loss.has_head:
            await remote.put_head_back(self._confirm_leadership)
            return True
        await self._confirm_leadership()
        context = remote.log.context
        load = partial(load_first_dirty_offset, context.files, remote.log.path)
        compacted_end = await run_on_worker(context.threads, context.readers, load)
        local = [span for span in loss.entries if remote.has_local_copy(span.base_offset)]
        if remote.log.config.compacted or any(span.base_offset < compacted_end for span in local):
            return await remote.upload_again(local, compacted=True)
        uploaded = False
        for run in _adjacent_runs(local, remote.store.sizes.piece_bytes):
            uploaded = await remote.upload_again(run, compacted=False) or uploaded
        return uploaded

    async def _confirm_leadership(self) -> None:
        """Raises unless this cluster owns the prefix, and this node leads the partition in its folder."""
        remote, metadata = self._remote, self._metadata
        owner = remote.store.check_writable()
        await remote.store.check_owner(owner.cluster_id, owner.generation)
        await metadata.submit(InitialiseCluster(owner.cluster_id))  # It changes nothing, and catches up.
        topic = topic_of(metadata.image, remote.folder)
        if topic is None or (
            topic.rows and topic.rows[self._led.partition.index].leader_epoch != remote.epoch
        ):
            raise Fenced("this node does not lead the partition")


def _adjacent_runs(spans: Sequence[ManifestEntry], size: int) -> Iterator[list[ManifestEntry]]:
    """Groups entries into runs without a gap. A run ends at `size` bytes, so that uploads wait briefly."""
    run: list[ManifestEntry] = []
    run_bytes = 0
    for span in spans:
        if run and (run[-1].end_offset != span.base_offset or run_bytes + span.size > size):
            yield run
            run, run_bytes = [], 0
        run.append(span)
        run_bytes += span.size
    if run:
        yield run
