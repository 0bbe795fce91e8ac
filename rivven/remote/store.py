"""The bucket state that a node's partitions share: prefix ownership, concurrency limits and faults.

A running node may change the bucket only while three things hold (`writable`):

1. The probe has shown that the server honours conditional writes (`permitted`). All fencing relies on them.
2. The object `owner` names this cluster and its generation (`claim`). That keeps out other clusters, and the
   old cluster after a restore.
3. The fence has admitted this node. That keeps out old copies and clones of the same cluster.

Every write and deletion of data passes this class, which reports errors as faults. It first calls the fence's
`permit`, which checks all three conditions. Two writers are exempt, because they establish the conditions:
`claim`, which needs only the probe, and a restore, whose store has no fence. The class belongs to the event
loop.

The *prefix* is the part of the bucket that this cluster uses. Lasting problems raise an alert (`faults`).
"""

from __future__ import annotations

import asyncio
import os
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from enum import Enum, auto
from functools import partial
from pathlib import Path
from typing import Annotated, Any, NamedTuple, Protocol

import msgspec
from msgspec import Meta, Struct

from rivven.clock import Clock
from rivven.remote.bucket import Body, Bucket, BucketError, Conflict, Denied, Missing, NoVerdict
from rivven.remote.cache import ReadCache
from rivven.remote.faults import UPLOADING, BucketFaults
from rivven.remote.manifest import HEAD_NAME, MANIFEST_BYTES_MAX, VERSION, Count
from rivven.remote.piece_buffers import PieceBuffers
from rivven.remote.write_pacing import WritePace

OWNER_KEY = "owner"
FENCE_KEY = "fence"
BACKUP_FOLDER = "backup/"
OWNER_BYTES_MAX = 4096
CHANGES_MAX = 16
"""The most partitions of a node that may change their manifests concurrently."""
LARGE_UPLOADS_MAX = 4
"""The most partitions of a node that may hold a large object in memory for upload at once."""
REMEMBERED_BYTES_MAX = 4 << 20
"""The limit of the cache of manifest pages and object footers, in stored bytes. Decoded, they take about
eight times as much.
"""
STALE_SECONDS = 900
"""A fault of an action, such as listing, is cleared once it has not recurred for this long, since nothing may
be retrying that action.
"""


class ForeignPrefix(BucketError):
    """The prefix belongs to another cluster, or to one that was restored from this one."""

    reason = "foreign_prefix"


class NotWritable(BucketError):
    """This node may not write to the bucket now: the prefix is unclaimed, the bucket's probe has not
    passed, or the guard against stale copies of the cluster refuses. Each cause is reported as its own fault.
    """


class BucketChange(Enum):
    """The kind of a write to the bucket. It decides which checks the write fence makes first."""

    PIECE = auto()
    """Uploads batches, or a manifest page, under a new key. The object has no effect until the manifest lists
    it.
    """
    HEAD = auto()
    DELETION = auto()
    BACKUP = auto()
    """Replaces the backup of the metadata or of a key store."""
    HEARTBEAT = auto()
    """Writes a backup heartbeat, which confirms the changes written before it."""


class WriteFence(Protocol):
    """The guard that keeps an old copy or a clone of this cluster from writing to the bucket.
    `features.tiered_storage.bucket_fencing.Fence` implements it.
    """

    admitted: bool
    superseded: bool
    """True if another copy of this cluster, such as a cloned disk, has since written to the bucket."""

    async def permit(self, change: BucketChange) -> None:
        """Returns once `change` may be sent. Raises NotWritable unless the store is `writable`, both before
        and after any wait.
        """


class OwnerMark(Struct, frozen=True):
    """The content of the `owner` object: the cluster that owns the prefix. A restore raises `generation`."""

    cluster_id: str
    generation: Count
    version: int = VERSION


class FenceMark(Struct, frozen=True):
    """The content of the object `fence`. `features.tiered_storage.bucket_fencing` explains it."""

    cluster_id: str
    generation: Count
    number: Count
    token: Annotated[str, Meta(min_length=1)]
    place: str
    """Identifies the data directory of the node that wrote the token, until its machine reboots."""
    knocked: bool = False
    version: int = VERSION


class Sizes(NamedTuple):
    piece_bytes: int = 64 << 20
    """The maximum size of an uploaded piece. Only one that consists of a single batch can be larger."""
    page_pieces: int = 128
    """The number of uploaded pieces in a full manifest page, and the most that the manifest's head lists
    directly.
    """


async def read_owner(bucket: Bucket) -> tuple[OwnerMark | None, str | None]:
    """Returns the prefix's owner record and its ETag, or (None, None) if unclaimed. Raises BucketError."""
    try:
        got = await bucket.get(OWNER_KEY, 0, OWNER_BYTES_MAX)
        owner = msgspec.json.decode(got.data, type=OwnerMark)
    except Missing:
        return None, None
    except ValueError, RecursionError:
        raise ForeignPrefix(f"the object {OWNER_KEY} is damaged: it names no cluster") from None
    if owner.version != VERSION:
        raise ForeignPrefix(
            f"the object {OWNER_KEY} has format {owner.version}, but this version reads {VERSION}"
        )
    return owner, got.etag


class RemoteStore:
    """A node's access to the bucket. Methods report a BucketError as a fault and raise it, unless noted."""

    def __init__(
        self,
        bucket: Bucket,
        faults: BucketFaults,
        clock: Clock,
        permitted: Callable[[], bool] = lambda: False,
        sizes: Sizes = Sizes(),  # noqa: B008 - it is immutable
        random_bytes: Callable[[int], bytes] = os.urandom,
    ) -> None:
        """`permitted` says whether the server is known to honour conditional writes. Without it, the store
        only reads.
        """
        self.bucket = bucket
        self.faults = faults
        self.clock = clock
        self.sizes = sizes
        self.random_bytes = random_bytes
        self.owner: OwnerMark | None = None
        """This cluster's owner record while it is known to own the prefix, else None."""
        self.cache = ReadCache()
        self.buffers = PieceBuffers()
        self.pace = WritePace(clock)
        self.changing = asyncio.Semaphore(CHANGES_MAX)
        self.uploading = asyncio.Semaphore(LARGE_UPLOADS_MAX)
        self.permitted = permitted
        self.folder: Path | None = None
        """The path, if the bucket is a backup folder. Messages then call it that."""
        self.read_only = False
        """Whether this node never writes to the bucket, so that nothing may wait for that."""
        self.fence: WriteFence | None = None
        """The fence that must permit every write and deletion of a running node. None during a restore."""
        self._remembered: OrderedDict[str, tuple[Any, int]] = OrderedDict()
        """The cache of decoded manifest pages and footers: (value, stored size) by key, least recently used
        first.
        """
        self._remembered_bytes = 0
        self._failed_at: dict[str, float] = {}
        """By action, such as "listing": the monotonic time at which it last failed."""

    @property
    def kind(self) -> str:
        return "bucket" if self.folder is None else "folder"

    @property
    def place(self) -> str:
        """What messages call the part of the bucket that this cluster uses."""
        return "the bucket's prefix" if self.folder is None else "the folder"

    @property
    def writable(self) -> bool:
        return self.owner is not None and self.permitted() and (self.fence is None or self.fence.admitted)

    @property
    def superseded(self) -> bool:
        return self.fence is not None and self.fence.superseded

    def check_writable(self) -> OwnerMark:
        if self.owner is None or not self.writable:
            raise NotWritable(
                f"this node may not write to the {self.kind} now; `rivven remote status` shows its faults"
            )
        return self.owner

    def check_probed(self) -> None:
        if not self.permitted():
            raise NotWritable(
                f"the {self.kind} has not passed its probe of reads and writes yet;"
                f" if this lasts, check storage.remote and the {self.kind}'s permissions"
            )

    async def check_owner(self, cluster_id: str, generation: int) -> tuple[OwnerMark | None, str | None]:
        """Reads which cluster owns the bucket's prefix. Raises ForeignPrefix, and stops all writes, if it is
        another one.
        """
        with self.reporting_faults("reading the mark of ownership", OWNER_KEY):
            try:
                found, etag = await read_owner(self.bucket)
                if found is not None and found.cluster_id != cluster_id:
                    raise ForeignPrefix(f"{self.place} belongs to the cluster {found.cluster_id[:64]!r}")
                if found is not None and found.generation > generation:
                    raise ForeignPrefix(f"{self.place} belongs to a cluster that was restored from this one")
            except ForeignPrefix as error:
                self.owner = None
                raise ForeignPrefix(f"{error.message}, so nothing is written or deleted there") from None
        return found, etag

    async def claim(self, cluster_id: str, generation: int) -> None:
        """Records this cluster as the owner of the prefix, or confirms that it still is."""
        mine = OwnerMark(cluster_id, generation)
        while True:
            found, etag = await self.check_owner(cluster_id, generation)
            if found == mine:
                break
            # The prefix is unclaimed, or has an earlier generation of this cluster.
            self.check_probed()
            try:
                await self._put_if(OWNER_KEY, msgspec.json.encode(mine), etag)
            except Conflict:
                # Another node may have been faster. If nothing has changed, the server is at fault.
                if await self.check_owner(cluster_id, generation) == (found, etag):
                    raise
        self.owner = mine

    @contextmanager
    def reporting_faults(self, action: str, key: str = "") -> Iterator[None]:
        """Reports a BucketError in the block as a fault. Outages and denials are reported once for each
        `action`, and other errors for each `key`.
        """
        try:
            yield
        except Conflict:  # A lost race is no fault. The caller reads again, and judges.
            raise
        except BucketError as error:
            general = isinstance(error, NoVerdict | Denied) or not key
            self.faults.report(action if general else key, error.reason, error.message)
            if general:
                self._failed_at[action] = self.clock.monotonic()
            raise
        # The block has succeeded, so its faults are over.
        for stale in [
            name for name, at in self._failed_at.items() if self.clock.monotonic() - at > STALE_SECONDS
        ]:
            del self._failed_at[stale]
            if stale == UPLOADING:
                self.faults.failing_uploads.clear()
            self.faults.clear(stale)
        self.faults.clear(action)
        self.faults.clear(key)

    async def put_if(self, key: str, content: bytes, etag: str | None) -> str:
        """Replaces the object if it has this ETag, or creates it if None. A Conflict is raised unreported."""
        await self._permit(BucketChange.HEAD if key.endswith(f"/{HEAD_NAME}") else BucketChange.BACKUP)
        return await self._put_if(key, content, etag)

    async def _put_if(self, key: str, content: bytes, etag: str | None) -> str:
        put = partial(self.bucket.put, key, content, if_match=etag, if_absent=etag is None)
        with self.reporting_faults("replacing manifests"):
            return await self.pace.write([key], put)

    async def put(self, key: str, parts: Sequence[Body]) -> None:
        """Writes an object unconditionally: one whose key is used only once, or the backup's heartbeat."""
        await self._permit(BucketChange.HEARTBEAT if key.startswith(BACKUP_FOLDER) else BucketChange.PIECE)
        folder = key[: key.rfind("/") + 1]
        with self.reporting_faults(UPLOADING):
            try:
                await self.pace.write([key], partial(self.bucket.put, key, parts))
            except BucketError:
                self.faults.failing_uploads.add(folder)
                raise
            self.faults.failing_uploads.discard(folder)

    async def delete(self, keys: Sequence[str]) -> None:
        self.check_writable()
        if keys:
            await self._permit(BucketChange.DELETION)
            with self.reporting_faults("deleting"):
                await self.pace.write(keys, partial(self.bucket.delete, keys))

    async def _permit(self, change: BucketChange) -> None:
        if self.fence is not None:
            await self.fence.permit(change)

    async def list(self, prefix: str) -> Sequence[str]:
        with self.reporting_faults("listing"):
            return [found.key for found in await self.bucket.list(prefix)]

    async def decoded[T](self, key: str, start: int, size: int, decode: Callable[[bytes], T]) -> T:
        """Downloads and decodes a manifest page or an object's footer, unless it is cached. `decode` may
        raise Altered.
        """
        if key in self._remembered:
            self._remembered.move_to_end(key)
            known: T = self._remembered[key][0]
            return known
        with self.reporting_faults("reading manifests", key):
            content = (await self.bucket.get(key, start, min(size, MANIFEST_BYTES_MAX))).data
            value = decode(content)
        if key not in self._remembered:
            self._remembered[key] = value, len(content)
            self._remembered_bytes += len(content)
        while self._remembered_bytes > REMEMBERED_BYTES_MAX and len(self._remembered) > 1:
            self._remembered_bytes -= self._remembered.popitem(last=False)[1][1]
        return value

    def get_cached(self, key: str) -> Any:
        """Returns the cached manifest page or object footer for `key`, or None. Makes no request."""
        return self._remembered.get(key, (None,))[0]
