"""The index from cache keys to offsets. A partition's leader builds it from the log at the first lookup.

An index returns only offsets. The record itself is fetched as the caller, like any other record.
"""

from __future__ import annotations

import asyncio
from collections.abc import Hashable
from itertools import islice

from rivven.api.offsets import NEW_LEADER_SECONDS, wait_for_high_watermark
from rivven.api.topic_log_access import TURN_BYTES, TopicHandle, TopicHandles
from rivven.clock import Clock
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topics import Topics
from rivven.cluster.partition import Partition
from rivven.config.topic_settings import TopicConfig
from rivven.core.fair_share import Ledger
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode, NotLeaderOrFollower, RivvenError
from rivven.protocol.namespaces import realm_of, tenant_of
from rivven.records.cache_entries import cache_keys, digest_of, is_small
from rivven.rights.authorizer import Subject
from rivven_shared.names import CACHE_PREFIX

KEY_BYTES = 160
"""The memory that one key takes in an index, whatever the key's length."""

IDLE_SECONDS = 600
"""An index without a lookup for this long is dropped."""

RETRY_SECONDS = 60
"""The age after which an index that evicted keys is rebuilt on a miss, because memory may be free by then."""

LEAP_MS = 1000
"""A cache index is rebuilt once the clock has been changed by this much, because the index lacks the entries
that seemed expired.
"""


def max_ttl_ms(config: TopicConfig) -> int | None:
    """Returns a cache topic's maximum TTL in ms, which is its retention, or None if unlimited."""
    return config.retention_ms if "delete" in config.cleanup_policy and config.retention_ms >= 0 else None


class _Index:
    """The keys of one partition's records below the offset `end`, oldest first."""

    def __init__(self, owner: Hashable, made_for: tuple[int, int | None], clock: Clock) -> None:
        self.owner = owner
        self.made_for = made_for
        """The leader epoch and TTL for which the index is valid. A new epoch may have truncated the log."""
        self.made_ms, self.made_at = clock.now_ms(), clock.monotonic()
        self.end = 0
        self.entries: dict[bytes, int] = {}
        """By key digest: offset and expiry packed into one integer, which takes less memory than a tuple."""
        self.charged = 0
        self.lacks_until_ms = 0
        """The latest expiry among the keys that were evicted for lack of memory."""
        self.lacking = ""

    def has_clock_jumped(self, clock: Clock) -> bool:
        return abs(clock.now_ms() - self.made_ms - 1000 * (clock.monotonic() - self.made_at)) > LEAP_MS


class _Slot:
    def __init__(self) -> None:
        self.lock = asyncio.Lock()
        self.index: _Index | None = None
        self.idle: asyncio.TimerHandle | None = None
        self.users = 0


class CacheIndexes:
    """This node's cache indexes, used on the event loop. Each tenant, and each cache outside of tenants, has
    a fair share of the memory.
    """

    def __init__(
        self, handles: TopicHandles, metadata: MetadataService, clock: Clock, bytes_max: int
    ) -> None:
        self._handles = handles
        self._clock = clock
        self._bytes_max = bytes_max
        self._quota = CacheQuotas(metadata)
        self._memory = Ledger()
        self._slots: dict[Partition, _Slot] = {}

    async def offset(self, subject: Subject, topic: str, index: int, key: bytes) -> int:
        """Returns the offset of a key's record, or -1 if missing or expired. Raises RivvenError."""
        handle = TopicHandle(self._handles, subject, topic, 0, None)
        loop, partition = asyncio.get_running_loop(), handle.leader(index)
        await partition.confirm()
        await wait_for_high_watermark(partition, loop.time() + NEW_LEADER_SECONDS)
        if partition not in self._slots:
            self._drop_stale()
        slot = self._slots.setdefault(partition, _Slot())
        slot.users += 1
        try:
            async with slot.lock:
                return await self._find_offset(slot, handle, partition, digest_of(key))
        finally:
            slot.users -= 1
            if slot.idle is not None:
                slot.idle.cancel()
            slot.idle = loop.call_later(IDLE_SECONDS, self._drop, partition)

    def _drop_stale(self) -> None:
        """Frees the indexes of partitions that were deleted, or are led by another node."""
        for partition in list(self._slots):
            try:
                led = self._handles.replicas.leader(partition.topic_name, partition.index)
            except RivvenError:
                led = None
            if led is not partition:
                self._drop(partition)

    def _drop(self, partition: Partition) -> None:
        if (slot := self._slots.get(partition)) is not None and not slot.users:
            self._clear_slot(slot)
            if slot.idle is not None:
                slot.idle.cancel()
            del self._slots[partition]

    def _clear_slot(self, slot: _Slot) -> None:
        if slot.index is not None:
            self._memory.add(slot.index.owner, -slot.index.charged)
        slot.index = None

    async def _find_offset(
        self, slot: _Slot, handle: TopicHandle, partition: Partition, digest: bytes
    ) -> int:
        index = await self._catch_up_index(slot, handle, partition)
        now_ms = self._clock.now_ms()
        if digest not in index.entries and index.lacks_until_ms > now_ms:
            if self._clock.monotonic() - index.made_at < RETRY_SECONDS:
                raise RivvenError(
                    f"the cache has more keys than {index.lacking} allows, so only the newest can be found",
                    ErrorCode.POLICY_VIOLATION,
                )
            self._clear_slot(slot)
            return await self._find_offset(slot, handle, partition, digest)
        offset, expiry_ms = divmod(index.entries.get(digest, 0), 1 << 63)
        return offset if expiry_ms > now_ms and offset >= partition.log_start_offset else -1

    async def _catch_up_index(self, slot: _Slot, handle: TopicHandle, partition: Partition) -> _Index:
        ttl_ms, end = max_ttl_ms(partition.log.config), partition.last_stable_offset
        made_for = partition.leader_epoch, ttl_ms
        # Start anew after a change of leader or time to live, or a leap of the clock.
        if (index := slot.index) is None or index.made_for != made_for or index.has_clock_jumped(self._clock):
            self._clear_slot(slot)
            owner = tenant_of(realm_of(handle.name)) or (handle.name,)
            index = slot.index = _Index(owner, made_for, self._clock)
            # Records that have expired already need not be read.
            if ttl_ms is not None and ttl_ms < index.made_ms:
                first = await handle.offset_for_timestamp(partition, index.made_ms - ttl_ms, end)
                index.end = end if first is None else first[0]
        while (start := max(index.end, partition.log_start_offset)) < end:
            buffers, size, aborted = await handle.read(
                partition, start, TURN_BYTES, committed_only=True, at_least_one=True
            )
            if not size:
                break
            data = b"".join(buffers)
            spans = [(each.first_offset, each.producer_id) for each in aborted or ()]
            job = data, start, spans, ttl_ms, self._clock.now_ms()
            workers = self._handles.workers
            found, following = cache_keys(*job) if is_small(data) else await workers.run("cache_keys", *job)
            await self._index_records(index, handle.name, found)
            index.end = following
        # The leadership may have changed during the reads, and the index would then be stale.
        if handle.leader(partition.index) is not partition or partition.leader_epoch != made_for[0]:
            raise NotLeaderOrFollower
        return index

    async def _index_records(self, index: _Index, topic: str, found: list[tuple[bytes, int, int]]) -> None:
        entries, now_ms, turn = index.entries, self._clock.now_ms(), current_time_slice()
        async for some in turn.slices(found):
            for digest, offset, expiry_ms in some:
                entries.pop(digest, None)
                if expiry_ms > now_ms:
                    entries[digest] = offset << 63 | expiry_ms
        room, bound = (
            index.charged + self._memory.room(index.owner, self._bytes_max),
            "limits.cache_memory_bytes",
        )
        if (quota := self._quota(topic)) is not None and quota < room:
            room, bound = quota, "the quota cache_memory"
        if len(entries) * KEY_BYTES > room:
            # Evict 2% extra, because finding a dict's oldest key skips over all earlier deleted entries.
            surplus = len(entries) - room // KEY_BYTES + room // KEY_BYTES // 50
            async for oldest in turn.slices(list(islice(entries, surplus))):
                expiries = [entries.pop(digest) % (1 << 63) for digest in oldest]
                index.lacks_until_ms, index.lacking = max(index.lacks_until_ms, *expiries), bound
        self._memory.add(index.owner, len(entries) * KEY_BYTES - index.charged)
        index.charged = len(entries) * KEY_BYTES


class CacheQuotas:
    """Divides the quota `cache_memory` of a tenant or namespace evenly among the partitions of its caches, so
    that the nodes together stay below the quota without coordination.
    """

    def __init__(self, metadata: MetadataService) -> None:
        self._metadata = metadata
        self._counted_at: object = None
        self._partitions: dict[str, int] = {}

    def __call__(self, topic: str) -> int | None:
        """Returns the index memory allowed for each partition of a topic, or None without a quota."""
        realms, namespace = self._metadata.image.realms, realm_of(topic)
        allowances = [
            int(found.quotas["cache_memory"]) // max(1, self._partitions_of(realm))
            for realm in (namespace, tenant_of(namespace))
            if (found := realms.find(realm)) is not None and "cache_memory" in found.quotas
        ]
        return min(allowances, default=None)

    def _partitions_of(self, realm: str) -> int:
        image = self._metadata.image
        if self._counted_at != image.topics_version:
            self._counted_at, self._partitions = image.topics_version, {}
        if realm not in self._partitions:
            self._partitions[realm] = sum(
                topic.partitions
                for namespace in image.realms.namespaces_of(tenant_of(realm))
                if realm in (namespace.name, tenant_of(namespace.name))
                for name, topic in image.of(Topics).in_namespace(namespace.prefix).items()
                if name.startswith(CACHE_PREFIX, len(namespace.prefix))
            )
        return self._partitions[realm]
