"""Fetches the partitions of one bridge that this node leads, with one connection for each source broker.

This module does the networking. Each partition's `PartitionCopy` decides what to fetch, and stores it.

    unassigned -> led by a source broker -> unassigned again (an error, or the connection ends)

- `_find_leaders` is one task. It asks the source who leads the unassigned partitions.
- `_fetch_from_broker` is one task for each source broker. It fetches all partitions that this broker leads.
- `_flush_and_replicate` flushes a response's batches and waits for their replication. Meanwhile the next
  request is under way, but its response is stored only afterwards.

All run on the event loop. A partition is dropped as soon as one of them finds that it is no longer `wanted`.
Whenever it is assigned again, it must first compare its newest records with the source's, which may have
changed unseen.

A response reserves its size before it is read, and frees it after the flush. So a slow disk slows down the
fetches instead of filling the memory.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from uuid import UUID

from rivven.cluster.metadata.mirrors.bridges import Bridge
from rivven.core.tasks import Tasks
from rivven.core.time_slices import Scheduler, iterate_with_pauses
from rivven.errors import ErrorCode, RivvenError
from rivven.features.bridges.batches import CannotMirror
from rivven.features.bridges.connection import SourceConnection, SourceFailed, error_name
from rivven.features.bridges.partition_mirror import CopyContext, CopyPosition, PartitionCopy
from rivven.features.bridges.policy_sync import encode_policy_stamps
from rivven.features.bridges.source import EARLIEST, LATEST, SourceCluster
from rivven.protocol.messages import FetchRequest, FetchResponse, MetadataResponse
from rivven.protocol.schema import NULL_UUID
from rivven.text import visible

FETCH_BYTES = 8 << 20
PARTITION_BYTES = 1 << 20
"""The least `partition_max_bytes` of a fetch. A few partitions get more, by sharing `FETCH_BYTES`."""
BRIDGE_ANSWERS_BYTES_MAX = 128 << 20
"""A node's memory limit for one bridge's Fetch responses. By default Kafka accepts no batch above 100 MiB.

Limit (Settings of bridges): Fetch responses that a node buffers for one bridge, in bytes. Refusal: further
responses wait, and a larger one is refused.
"""
WAIT_MS = 500
THROTTLE_SECONDS_MAX = 30.0
IDLE_SECONDS = 0.05
"""The minimum interval between two fetches that return no records."""
SECONDS_PER_PARTITION = 0.0002
"""The pause after a small Fetch response, per mirrored partition. Each fetch lists all partitions, which
costs time on the event loop.
"""
COMMIT_SECONDS = 1.0
"""How long to wait for replication. A slower partition is left out of fetches, so that it blocks no other."""
LAST_VERSION_BY_NAME = 12

_Asked = dict[tuple[str | UUID, int], tuple[PartitionCopy, CopyPosition]]
"""The partitions of a Fetch request with their positions, by the source's topic name or id, and index."""


class _Lease:
    """The memory reserved for one Fetch response, out of the bridge's `BRIDGE_ANSWERS_BYTES_MAX`."""

    def __init__(self, fetching: BridgeFetching) -> None:
        self._fetching = fetching
        self.size = 0

    async def reserve(self, size: int) -> None:
        if size > BRIDGE_ANSWERS_BYTES_MAX:
            raise SourceFailed(
                "protocol", f"the source announces an answer of {size} bytes, which is too large"
            )
        while self._fetching.held_bytes + size > BRIDGE_ANSWERS_BYTES_MAX:
            self._fetching.released.clear()
            await self._fetching.released.wait()
        self._fetching.held_bytes += size
        self.size = size

    def end(self) -> None:
        self._fetching.held_bytes -= self.size
        self._fetching.released.set()
        self.size = 0


class BridgeFetching:
    """Runs one bridge's fetch loops on the event loop. Calls `stop` for a partition that must not go on."""

    def __init__(
        self,
        context: CopyContext,
        bridge: Bridge,
        source_of: Callable[[Bridge], Awaitable[SourceCluster]],
        tasks: Tasks,
        stop: Callable[[PartitionCopy, CannotMirror], None],
    ) -> None:
        self.bridge = bridge
        self.held_bytes, self.released = 0, asyncio.Event()
        self._context = context
        self._source_of = source_of
        self._tasks = tasks
        self._stop = stop
        self._source: SourceCluster | None = None
        self._closed = False
        self._known: set[PartitionCopy] = set()
        """The mirror partitions that are being fetched. Each either waits for its source leader to be looked
        up (`_unassigned`), or is assigned to one (`_led`).
        """
        self._unassigned: dict[PartitionCopy, None] = {}
        """The partitions whose leader at the source must be looked up."""
        self._led: dict[int, dict[PartitionCopy, int]] = {}
        """By source broker: the mirrored partitions that the broker leads, with their leader epochs. The
        least recently served partition comes first.
        """
        self._finding_leaders = False

    def add(self, copy: PartitionCopy) -> None:
        """Starts fetching a partition, for as long as `copy.wanted` is true."""
        if copy not in self._known:
            self._known.add(copy)
            self._reassign(copy)

    def close(self) -> None:
        """Stops fetching. The tasks are not cancelled but exit by themselves, so no append is interrupted."""
        self._closed = True
        if self._source is not None:
            self._source.close()

    def _keep_if_wanted(
        self, copy: PartitionCopy, among: dict[PartitionCopy, None] | dict[PartitionCopy, int]
    ) -> bool:
        """Removes a partition from `among` if it should no longer be fetched. Returns whether it stays."""
        if self._closed or not copy.wanted:
            del among[copy]
            self._known.discard(copy)
            copy.require_comparison()
        return copy in among

    # -- finding leaders -------------------------------------------------------------------------------------

    def _reassign(self, copy: PartitionCopy) -> None:
        copy.require_comparison()
        self._unassigned[copy] = None
        if not self._finding_leaders:
            self._finding_leaders = True
            self._tasks.spawn(self._find_leaders(), f"find the leaders of bridge {self.bridge.name}")

    async def _find_leaders(self) -> None:
        unassigned = self._unassigned
        try:
            while unassigned:
                now = self._context.clock.monotonic()
                due = [
                    c
                    async for c in iterate_with_pauses(list(unassigned), 1024)
                    if self._keep_if_wanted(c, unassigned)
                ]
                if due := [copy for copy in due if copy.retry_at <= now]:
                    try:
                        self._source = self._source or await self._source_of(self.bridge)
                        await self._assign_to_leaders(
                            due, await self._source.metadata({c.source_partition[0]: None for c in due})
                        )
                    except (RivvenError, ValueError) as error:
                        for copy in due:
                            copy.record_failure(str(error))
                if unassigned:
                    await asyncio.sleep(IDLE_SECONDS * 2)
        finally:
            self._finding_leaders = False
            if self._closed:
                self.close()

    async def _assign_to_leaders(self, copies: list[PartitionCopy], described: MetadataResponse) -> None:
        """Gives each partition to the task of its leader at the source, and starts that task if needed."""
        # An address can be reused, and another cluster's records must never be appended.
        if self.bridge.source_cluster not in ("", described.cluster_id):
            found = visible((described.cluster_id or "")[:64])
            raise SourceFailed("protocol", f"the source's address leads to another cluster, {found}")
        topics = {topic.name: topic async for topic in iterate_with_pauses(described.topics, 1024)}
        rows = {
            (name, row.partition_index): row
            async for name in iterate_with_pauses(
                topics.keys() & {copy.source_partition[0] for copy in copies}
            )
            async for row in iterate_with_pauses(topics[name].partitions, 1024)
        }
        async for copy in iterate_with_pauses(copies, 1024):
            topic, row = topics.get(copy.source_partition[0]), rows.get(copy.source_partition)
            mirror = copy.mirror
            if topic is None or topic.error_code or mirror is None:
                code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION if topic is None else topic.error_code
                copy.record_failure(f"the source answers {error_name(code)} for the topic")
            elif not mirror.copies(topic.topic_id):
                self._stop(copy, CannotMirror("the source's topic was deleted and made anew"))
            elif row is None or row.leader_id < 0:
                copy.record_failure("the partition has no leader at the source")
            else:
                del self._unassigned[copy]
                if row.leader_id not in self._led:
                    self._led[row.leader_id] = {}
                    self._tasks.spawn(
                        self._fetch_from_broker(row.leader_id), f"fetch for bridge {self.bridge.name}"
                    )
                self._led[row.leader_id][copy] = row.leader_epoch

    # -- fetching from one node ------------------------------------------------------------------------------

    async def _fetch_from_broker(self, node: int) -> None:
        """Fetches from one source broker. When that ends, its partitions look for their leaders again."""
        assert self._source is not None
        Scheduler().begin()
        led, connection, why = self._led[node], None, "copying has failed; the log says why"
        try:
            connection = await self._source.connect(node)
            await self._fetch_all(node, connection)
            why = ""
        except SourceFailed as error:
            why = error.message
        finally:
            if connection is not None:
                connection.close()
            del self._led[node]
            for copy in led:
                if why:
                    copy.record_failure(why)
                if not self._closed:
                    self._reassign(copy)

    async def _fetch_all(self, node: int, connection: SourceConnection) -> None:
        """Fetches from a source broker until it leads no wanted partition or the login must be renewed."""
        assert self._source is not None
        led, clock = self._led[node], self._context.clock
        settling: asyncio.Task[None] | None = None
        while led and self._source.usable(connection):
            began, lease, moved = clock.monotonic(), _Lease(self), []
            request, asked, newest = await self._next_request(led, connection)
            pause_s = 0.0 if asked else WAIT_MS / 1000
            try:
                if asked:
                    answer: FetchResponse = await connection.send(request, newest, lease.reserve)
                    if settling is not None:
                        await settling
                    moved = await self._handle_response(node, asked, answer)
                    pause_s = min(answer.throttle_time_ms / 1000, THROTTLE_SECONDS_MAX)
                    del answer
                least_s = 0 if lease.size >= PARTITION_BYTES else len(asked) * SECONDS_PER_PARTITION
                if moved:
                    settling = self._tasks.spawn(
                        _flush_and_replicate(moved, lease), "store what a bridge has fetched"
                    )
            finally:
                if not moved:
                    lease.end()
            next_at = began + max(least_s, 0 if moved else IDLE_SECONDS)
            if (rest_s := max(pause_s, next_at - clock.monotonic())) > 0:
                await asyncio.sleep(rest_s)

    async def _next_request(
        self, led: dict[PartitionCopy, int], connection: SourceConnection
    ) -> tuple[FetchRequest, _Asked, int | None]:
        """Returns the next Fetch request, what it asks for, and the highest version to use, or None for
        any."""
        now = self._context.clock.monotonic()
        ready = [
            (copy, copy.mirror, copy.position())
            async for copy in iterate_with_pauses(list(led), 256)
            if self._keep_if_wanted(copy, led) and copy.ready(now)
        ]
        # Later versions name topics only by id, so they serve only if every source topic's id is known.
        by_id = connection.version_of(FetchRequest) > LAST_VERSION_BY_NAME
        by_id = by_id and all(mirror and mirror.source_id != NULL_UUID for _, mirror, _ in ready)
        partition_bytes = max(PARTITION_BYTES, FETCH_BYTES // max(len(ready), 1))
        topics: list[FetchRequest.FetchTopic] = []
        asked: _Asked = {}
        for copy, mirror, position in ready:
            (name, index), source_id = copy.source_partition, mirror.source_id if mirror else NULL_UUID
            if not topics or topics[-1].topic != name:  # A topic may repeat, to keep the partitions' order.
                topics.append(FetchRequest.FetchTopic(topic=name, topic_id=source_id))
            topics[-1].partitions.append(
                FetchRequest.FetchPartition(
                    partition=index,
                    current_leader_epoch=led[copy],
                    fetch_offset=position.offset,
                    last_fetched_epoch=position.last_epoch,
                    partition_max_bytes=partition_bytes,
                )
            )
            asked[source_id if by_id else name, index] = copy, position
        rack = encode_policy_stamps(
            self._context.metadata.image, {copy.partition.topic_name for copy, _, _ in ready}
        )
        request = FetchRequest(
            max_wait_ms=WAIT_MS, min_bytes=1, max_bytes=FETCH_BYTES, topics=topics, rack_id=rack
        )
        return request, asked, None if by_id else LAST_VERSION_BY_NAME

    async def _handle_response(self, node: int, asked: _Asked, answer: FetchResponse) -> list[PartitionCopy]:
        """Stores the records of a Fetch response. Returns the partitions that made progress."""
        if answer.error_code:
            raise SourceFailed(
                "protocol", f"the source answers {error_name(answer.error_code)} to a Fetch request"
            )
        led, moved, astray = self._led[node], [], []
        # `pop` makes sure that a partition is taken once, and only if it was asked for.
        entries = (
            (asked.pop((topic.topic or topic.topic_id, entry.partition_index), None), entry)
            async for topic in iterate_with_pauses(answer.responses, 1024)
            for entry in topic.partitions
        )
        count = 0
        async for found, entry in entries:
            if (count := count + 1) % 64 == 0:
                await asyncio.sleep(0)
            if found is None or self._closed:
                continue
            copy, position = found
            if entry.error_code:
                withheld = entry.error_code == ErrorCode.POLICY_VIOLATION
                copy.record_failure(f"the source answers {error_name(entry.error_code)}", withheld=withheld)
            elif await self._store_partition(copy, position, entry):
                moved.append(copy)
                # Move it to the end, so that the others come first in a response of limited size.
                led[copy] = led.pop(copy)
            # The position may lie outside the source's log, which only ListOffsets can tell for sure.
            if entry.error_code == ErrorCode.OFFSET_OUT_OF_RANGE or (
                not entry.error_code and entry.high_watermark < position.offset + position.compares
            ):
                astray.append(copy)
            elif entry.error_code:
                del led[copy]
                self._reassign(copy)
        if astray:
            await self._check_log_bounds(node, astray)
        return moved

    async def _store_partition(
        self, copy: PartitionCopy, position: CopyPosition, entry: FetchResponse.PartitionData
    ) -> bool:
        try:
            return await copy.handle_response(position, entry)
        except CannotMirror as error:
            self._stop(copy, error)
        except RivvenError as error:
            copy.record_failure(f"it cannot be stored here: {error.message}")
        return False

    async def _check_log_bounds(self, node: int, copies: list[PartitionCopy]) -> None:
        """Checks the source's log bounds by ListOffsets. A new leader's end offset may be too low in a Fetch
        response, but never in ListOffsets (KIP-207).
        """
        assert self._source is not None
        led = self._led[node]
        epochs = {copy.source_partition: led[copy] for copy in copies}
        positions = [copy.position() for copy in copies]
        earliest = await self._source.list_broker_offsets(node, epochs, EARLIEST)
        latest = await self._source.list_broker_offsets(node, epochs, LATEST)
        described = await self._source.metadata({name: None for name, _ in epochs})
        ids = {topic.name: topic.topic_id for topic in described.topics if not topic.error_code}
        for copy, position in zip(copies, positions, strict=True):
            mirror, partition = copy.mirror, copy.source_partition
            if mirror is None or partition[0] not in ids or not mirror.copies(ids[partition[0]]):
                del led[copy]  # The offsets belong to a deleted or recreated topic.
                self._reassign(copy)
            elif partition in earliest and partition in latest:
                try:
                    copy.handle_out_of_range(position, earliest[partition], latest[partition])
                except CannotMirror as error:
                    self._stop(copy, error)


async def _flush_and_replicate(copies: list[PartitionCopy], lease: _Lease) -> None:
    """Flushes the appended batches, frees their memory, and waits up to `COMMIT_SECONDS` for replication."""

    async def flush(copy: PartitionCopy) -> None:
        with suppress(RivvenError):  # The mirror notices later that its log is shorter or offline.
            await copy.partition.log.writer.flush()

    try:
        await asyncio.gather(*map(flush, copies))
    finally:
        lease.end()
    with suppress(TimeoutError):
        async with asyncio.timeout(COMMIT_SECONDS):
            for copy in copies:
                with suppress(RivvenError):
                    await copy.partition.wait_committed(copy.partition.log_end_offset - 1)
