"""What all partitions of a node share of the bucket: whose prefix it is, the bounds, and the reports."""

from __future__ import annotations

import asyncio
import os
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from enum import Enum, auto
from typing import Any, NamedTuple, Protocol, TypeVar

import msgspec
from msgspec import Struct

from rivven.clock import Clock
from rivven.remote.bucket import Body, Bucket, BucketError, Conflict, Denied, Missing, NoVerdict
from rivven.remote.cache import ReadCache
from rivven.remote.faults import BucketFaults
from rivven.remote.manifest import HEAD_NAME, MANIFEST_BYTES_MAX, VERSION, Count

OWNER_KEY = "owner"
FENCE_KEY = "fence"
BACKUP_FOLDER = "backup/"
OWNER_BYTES_MAX = 4096
CHANGES_MAX = 16
"""Most partitions of a node that change their manifest at once."""
LARGE_UPLOADS_MAX = 4
"""Most of those that hold a large piece in memory."""
REMEMBERED_BYTES_MAX = 4 << 20
"""Pages and footers in memory, by their stored size. Decoded, they take about eight times as much."""
STALE_SECONDS = 900
"""Nobody tries an action any more that has not failed for this long, so its alert ends."""

T = TypeVar("T")


class ForeignPrefix(BucketError):
    """The prefix belongs to another cluster, or to one that was restored from this one."""

    reason = "foreign_prefix"


class NotWritable(BucketError):
    """The prefix is not claimed, the probe has not passed, or the fence is shut. Each has its own report."""


class BucketChange(Enum):
    """What a request does to the bucket, which decides how much the fence has to do before it."""

    PIECE = auto()
    """A piece or page has a new name, and counts only once a head lists it."""
    HEAD = auto()
    DELETION = auto()
    BACKUP = auto()
    """Replaces the metadata or a key store."""
    HEARTBEAT = auto()
    """Vouches for the changes before it."""


class WriteFence(Protocol):
    """What is needed here of `features.tiered_storage.fence.Fence`."""

    admitted: bool
    superseded: bool
    """Another copy of this cluster has gone on with the bucket."""

    async def permit(self, change: BucketChange) -> None: ...


class OwnerMark(Struct, frozen=True):
    """The mark of ownership. Each restore raises the generation."""

    cluster_id: str
    generation: Count
    version: int = VERSION


class Sizes(NamedTuple):
    piece_bytes: int = 64 << 20
    """A piece is larger only if its one batch is."""
    page_pieces: int = 128
    """The entries of a page, and the most that the head has."""


async def read_owner(bucket: Bucket) -> tuple[OwnerMark | None, str | None]:
    """The mark and its ETag, or None twice. Raises BucketError."""
    try:
        got = await bucket.get(OWNER_KEY, 0, OWNER_BYTES_MAX)
        owner = msgspec.json.decode(got.data, type=OwnerMark)
    except Missing:
        return None, None
    except (ValueError, RecursionError):
        raise ForeignPrefix(f"the object {OWNER_KEY} is not the mark of a cluster") from None
    if owner.version != VERSION:
        raise ForeignPrefix(f"the object {OWNER_KEY} has format {owner.version}, and {VERSION} is known")
    return owner, got.etag


class RemoteStore:
    """Its calls raise BucketError, and have reported it by then unless they say otherwise."""

    def __init__(
        self,
        bucket: Bucket,
        faults: BucketFaults,
        clock: Clock,
        permitted: Callable[[], bool] = lambda: True,
        sizes: Sizes = Sizes(),  # noqa: B008 - it is immutable
        random_bytes: Callable[[int], bytes] = os.urandom,
    ) -> None:
        """`permitted` says whether the server is known to honour conditional writes."""
        self.bucket = bucket
        self.faults = faults
        self.clock = clock
        self.sizes = sizes
        self.random_bytes = random_bytes
        self.owner: OwnerMark | None = None
        """This cluster, while the prefix is known to be its own."""
        self.cache = ReadCache()
        self.changing = asyncio.Semaphore(CHANGES_MAX)
        self.uploading = asyncio.Semaphore(LARGE_UPLOADS_MAX)
        self.permitted = permitted
        self.fence: WriteFence | None = None
        """Every write and deletion of a running node passes it. A restore has none."""
        self._remembered: OrderedDict[str, tuple[Any, int]] = OrderedDict()
        self._remembered_bytes = 0
        self._failed_at: dict[str, float] = {}

    @property
    def writable(self) -> bool:
        return self.owner is not None and self.permitted() and (self.fence is None or self.fence.admitted)

    @property
    def superseded(self) -> bool:
        return self.fence is not None and self.fence.superseded

    def check_writable(self) -> OwnerMark:
        if self.owner is None or not self.writable:
            raise NotWritable("this node may not write to the bucket")
        return self.owner

    async def check_owner(self, cluster_id: str, generation: int) -> tuple[OwnerMark | None, str | None]:
        """Like `read_owner`. Raises ForeignPrefix, and stops all writing, if the mark is another's."""
        with self.reporting("reading the mark of ownership", OWNER_KEY):
            try:
                found, etag = await read_owner(self.bucket)
                if found is not None and found.cluster_id != cluster_id:
                    raise ForeignPrefix(f"the prefix belongs to the cluster {found.cluster_id[:64]!r}")
                if found is not None and found.generation > generation:
                    raise ForeignPrefix("the prefix belongs to a cluster that was restored from this one")
            except ForeignPrefix as error:
                self.owner = None
                raise ForeignPrefix(f"{error.message}, so nothing is written or deleted there") from None
        return found, etag

    async def claim(self, cluster_id: str, generation: int) -> None:
        """Mark the prefix as this cluster's, or confirm that it still is."""
        mine = OwnerMark(cluster_id, generation)
        while (seen := await self.check_owner(cluster_id, generation))[0] != mine:
            if not self.permitted():
                raise NotWritable("the bucket has not passed its probe")
            try:
                await self._put_if(OWNER_KEY, msgspec.json.encode(mine), seen[1])
            except Conflict:
                if await self.check_owner(cluster_id, generation) == seen:
                    raise
        self.owner = mine

    @contextmanager
    def reporting(self, action: str, key: str = "") -> Iterator[None]:
        """A bucket that is down or refuses gets one report for each action, however many keys it hits."""
        try:
            yield
        except Conflict:
            raise
        except BucketError as error:
            general = isinstance(error, NoVerdict | Denied) or not key
            self.faults.report(action if general else key, error.reason, error.message)
            if general:
                self._failed_at[action] = self.clock.monotonic()
            raise
        for stale in [
            name for name, at in self._failed_at.items() if self.clock.monotonic() - at > STALE_SECONDS
        ]:
            del self._failed_at[stale]
            self.faults.clear(stale)
        self.faults.clear(action)
        self.faults.clear(key)

    async def put_if(self, key: str, content: bytes, etag: str | None) -> str:
        """Replace the version with this ETag, or create the object. A Conflict is not reported."""
        await self._permit(BucketChange.HEAD if key.endswith(f"/{HEAD_NAME}") else BucketChange.BACKUP)
        return await self._put_if(key, content, etag)

    async def _put_if(self, key: str, content: bytes, etag: str | None) -> str:
        with self.reporting("replacing manifests"):
            return await self.bucket.put(key, content, if_match=etag, if_absent=etag is None)

    async def put(self, key: str, parts: Sequence[Body]) -> None:
        """Write an object whose name is used only once, or a heartbeat."""
        await self._permit(BucketChange.HEARTBEAT if key.startswith(BACKUP_FOLDER) else BucketChange.PIECE)
        with self.reporting("uploading"):
            await self.bucket.put(key, parts)

    async def delete(self, keys: Sequence[str]) -> None:
        self.check_writable()
        if keys:
            await self._permit(BucketChange.DELETION)
            with self.reporting("deleting"):
                await self.bucket.delete(keys)

    async def _permit(self, change: BucketChange) -> None:
        if self.fence is not None:
            await self.fence.permit(change)

    async def list(self, prefix: str) -> Sequence[str]:
        with self.reporting("listing"):
            return [found.key for found in await self.bucket.list(prefix)]

    async def decoded(self, key: str, start: int, size: int, decode: Callable[[bytes], T]) -> T:
        """A page or footer, from memory if it was used lately. `decode` raises Altered."""
        if key in self._remembered:
            self._remembered.move_to_end(key)
            known: T = self._remembered[key][0]
            return known
        with self.reporting("reading manifests", key):
            content = (await self.bucket.get(key, start, min(size, MANIFEST_BYTES_MAX))).data
            value = decode(content)
        if key not in self._remembered:
            self._remembered[key] = value, len(content)
            self._remembered_bytes += len(content)
        while self._remembered_bytes > REMEMBERED_BYTES_MAX and len(self._remembered) > 1:
            self._remembered_bytes -= self._remembered.popitem(last=False)[1][1]
        return value

    def remembered(self, key: str) -> Any:
        """What `decoded` would return without a request, or None."""
        return self._remembered.get(key, (None,))[0]
