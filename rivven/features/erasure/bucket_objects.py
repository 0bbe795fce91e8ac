"""Erases the records of some orders from a partition's objects in the bucket. Only its leader does this.

It begins when every replica is clean, so no later upload brings a record back. `remote.manifest_writer`
explains pieces and the manifest. The steps are:

1. For a compacted topic, upload all pieces again from the compacted local log.
2. Download each piece that may have a listed record, and replace it by a copy without those.
3. List the objects that the manifest no longer names, and wait `settle_seconds`.
4. Delete them, and list the bucket again. If another old object has appeared, go back to step 3. A listing
   that ends early may hide one, so this step is repeated until a listing is whole.

Nothing is stored. After a crash or an election the new leader begins again, and step 3 finds the old objects
in the bucket's listing.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from rivven.clock import Clock
from rivven.log.compaction.compactor import Workers
from rivven.log.encryption.sealing import SEGMENT_HEADER_BYTES, KeyUnavailable, parse_segment_header
from rivven.log.erasure.segments import NotYet, Search, Throttle
from rivven.log.segment_rewrite_keys import RewritingKeys, TargetFields, plain_target, sealed_target
from rivven.remote.manifest import Piece
from rivven.remote.remote_log import RemoteLog, Resealed

_NAME_DIGITS = 20
_SHORT_LISTING = (
    "the store ends its listing of the partition early, and may hide old objects that the erasure must"
    " delete; see docs/reference/bucket.md"
)


class Replaced(NamedTuple):
    """The state of a partition's bucket objects after an erasure has rewritten them: the `old` objects to
    delete, those that the manifest has `listed`, and when the deletion is due.
    """

    old: set[str]
    listed: set[str]
    due_at: float


class ObjectErasure:
    """Erases records from one partition's objects in the bucket, during one leadership. Runs on the event
    loop.

    `settle_seconds` is the time allowed for reads of replaced objects, and for a former leader's uploads, to
    end.
    """

    def __init__(
        self,
        remote: RemoteLog,
        orders: set[str],
        search: Search,
        end: int,
        *,
        compacted: bool,
        settle_seconds: float,
        workers: Workers,
        keys: RewritingKeys | None,
        throttle: Throttle,
    ) -> None:
        self.remote = remote
        self.orders = orders
        self._search = search
        self._end = end
        self._from_log = compacted
        self._settle_seconds = settle_seconds
        self._workers = workers
        self._keys = keys
        self._throttle = throttle
        self._clock: Clock = remote.store.clock
        self._offset = 0
        """The partition's objects in the bucket below this offset were read, and hold no record that must be
        erased.
        """
        self._replaced: Replaced | None = None
        self._done = False
        self._list_again_at = 0.0
        self.done_bytes = 0

    async def left_bytes(self) -> int:
        if self._replaced is not None:
            return 0
        return sum(
            [piece.size async for piece in self.remote.pieces(self._offset) if self._needs_rewrite(piece)]
        )

    async def erase(self, has_time: Callable[[], bool]) -> bool:
        """Erases the records from the bucket. Returns True once the bucket is clean, and False if the
        tenant's time in this round is used up first. Raises RivvenError.
        """
        while self._replaced is None:
            if not has_time():
                return False
            await (self._upload_again() if self._from_log else self._next_piece())
        if not self._done:
            await self._delete(self._replaced)
        return True

    async def _upload_again(self) -> None:
        began = self._clock.monotonic()
        if not await self.remote.replace_from_log():
            raise NotYet("the partition's log changed while the erasure was uploading it to the bucket again")
        self._from_log = False
        await self._throttle.spend(self.remote.size_bytes, began)

    def _needs_rewrite(self, piece: Piece) -> bool:
        # The first piece may begin with a batch that has records below its base offset.
        first = piece.base_offset <= self.remote.start or piece.base_offset < self._search.floor
        return first or bool(self._search.between(piece.base_offset, piece.end_offset))

    async def _next_piece(self) -> None:
        """Downloads the next bucket object that may hold a record to erase, and replaces the object if it
        does. The following call downloads the replacement to check it. After the last object, this finds the
        old objects that must be deleted.
        """
        remote = self.remote
        began = self._clock.monotonic()
        read: list[Piece] = []

        async def rewrite_piece(piece: Piece, data: memoryview) -> Resealed | None:
            read.append(piece)
            return await self._without_erased_records(piece, data)

        new = await remote.reseal(self._needs_rewrite, rewrite_piece, self._offset)
        if new is None:
            listed, found = await remote.sweep()
            old = self._pieces_in_search((found - listed).union(*(keys for _, keys in remote.doomed)))
            self._replaced = Replaced(old, listed, self._clock.monotonic() + self._settle_seconds)
            return
        if new == read[0]:  # The piece needed no change.
            self._offset = new.end_offset
            self.done_bytes += new.size
        await self._throttle.spend(read[0].size, began)

    async def _without_erased_records(self, piece: Piece, data: memoryview) -> Resealed | None:
        """Returns the batches of one bucket object without the records to erase, or None if the object has
        none of those records.
        """
        remote = self.remote
        log = remote.log
        search = self._search
        sealed = piece.sealed is not None or log.config.encryption_enabled
        target = sealed_target(self._keys, *log.key, "") if sealed else plain_target("")
        start = SEGMENT_HEADER_BYTES if sealed else 0
        first = 0 if piece.base_offset <= remote.start else piece.base_offset
        # A restored log ends with the bucket's last batch.
        wanted = search.floor, search.between(first, piece.end_offset), (remote.end - 1,)
        source = self._encryption_fields(piece)
        stays = bytearray()
        at = 0
        changed = False
        # Each job of the worker process gets whole blocks, about `part_bytes` of them.
        for block in (await remote.footer(piece)).blocks:
            if block.end - at >= self._throttle.part_bytes or block.end == len(data):
                part = bytes(data[at : block.end]), source, piece.position + at, target, start + len(stays)
                kept, lost, mismatched = await self._workers.run("erase_batches", *part, wanted)
                stays += kept
                at = block.end
                changed = changed or lost
                search.mismatched.update(mismatched)
        if not changed:
            return None
        header = await remote.keys.admit(parse_segment_header(target[1] or b"")) if stays else b""
        return stays, header, start

    def _encryption_fields(self, piece: Piece) -> TargetFields:
        if (header := piece.sealed) is None:
            return plain_target("")
        if self._keys is None:
            raise KeyUnavailable("the topic's objects are encrypted, and this node has no storage.encryption")
        return "", piece.header, self._keys.export(header)

    async def _delete(self, replaced: Replaced) -> None:
        if self._clock.monotonic() < replaced.due_at:
            raise NotYet(
                "the erasure waits to delete the bucket's old objects until their readers have had time to"
                " finish"
            )
        if self._clock.monotonic() < self._list_again_at:
            raise NotYet(_SHORT_LISTING)
        await self.remote.store.delete(sorted(replaced.old))
        listed, found = await self.remote.sweep()
        if left := self._pieces_in_search(found - listed - replaced.listed):
            self._replaced = Replaced(left, listed, self._clock.monotonic() + self._settle_seconds)
            raise NotYet("the bucket still lists an old object that the erasure must delete")
        self._check_listing()
        self.remote.reader.forget(0, self._end)  # A download of an old piece may have ended meanwhile.
        self._done = True

    def _check_listing(self) -> None:
        """Raises NotYet after a short listing. The next must wait, because it costs a request per piece."""
        if self.remote.listing_was_short:
            self._list_again_at = self._clock.monotonic() + self._settle_seconds
            raise NotYet(_SHORT_LISTING)

    def _pieces_in_search(self, keys: set[str]) -> set[str]:
        """Returns those of these bucket objects that may hold offsets which the erasure has searched.

        Objects of later offsets are left out, because a busy topic keeps replacing them. So are the
        manifest's pages, which hold no records.
        """
        pieces = (key for key in keys if not key.endswith(".page"))
        bases = {key: key.removeprefix(self.remote.folder)[:_NAME_DIGITS] for key in pieces}
        return {key for key, base in bases.items() if not base.isdecimal() or int(base) < self._end}
