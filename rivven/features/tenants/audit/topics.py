"""Appends to and reads tenants' audit topics, by forwarding each call to the topic's leader.

The leader sets each record's key to the sending node's id, so no node can write in another's name.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from msgspec import Struct, msgpack

from rivven.audit.topic_sink import lines_to_batches
from rivven.clock import Clock
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.partition import Partition
from rivven.cluster.peer_interfaces import Buffers, Call, Peer, PeerCalls, decoded
from rivven.cluster.replicas import Replicas
from rivven.config.audit import AUDIT_TOPIC
from rivven.errors import ErrorCode, NotLeaderOrFollower, RivvenError, UnknownTopicOrPartition
from rivven.protocol.namespaces import prefix_of, strip_namespace_prefix
from rivven.records.batch import iterate_batches, read_records

CALL_SECONDS = 8.0
CLOCKS_APART_MS = 300_000
"""How far the clock of a line's writer may be ahead of the leader's, which dates the line's batch."""
PAGE_BYTES = 256 << 10
WINDOW_LINES = 400
"""The number of lines that `read_backwards` reads in one step."""


class StoredLine(Struct, frozen=True, array_like=True):
    offset: int
    node: int
    data: bytes


class LinesPage(Struct, frozen=True, array_like=True):
    """A page of audit lines, with the topic's log start offset and high watermark."""

    lines: list[StoredLine]
    start: int
    end: int
    stored_bytes: int = 0
    """The size of the topic."""
    since_offset: int = 0
    """No line before this offset was appended at `ReadLines.since_ms` or later."""


class AppendLines(Struct, frozen=True, tag="append"):
    topic: str
    lines: list[bytes]


class ReadLines(Struct, frozen=True, tag="read"):
    """A request for audit lines. Without an offset, it waits for pending appends and returns only bounds."""

    topic: str
    offset: int | None
    since_ms: int = 0


class TenantAuditTopics:
    """Access to tenants' audit topics, by stored topic name. Every method raises RivvenError."""

    def __init__(
        self, metadata: MetadataService, replicas: Replicas, links: PeerCalls | None, clock: Clock
    ) -> None:
        self._metadata = metadata
        self._replicas = replicas
        self._links = links
        self._clock = clock
        if links is not None:
            links.serve(Call.TENANT_AUDIT, self._on_peer_request)

    async def append(self, topic: str, lines: list[bytes]) -> None:
        """Appends lines and waits for their commit. After a failure they may be stored nonetheless."""
        await self._send_to_leader(AppendLines(topic, lines), bool)

    async def read(self, topic: str, offset: int | None) -> LinesPage:
        if topic not in self._metadata.image.topics:
            return LinesPage([], 0, 0)
        return await self._send_to_leader(ReadLines(topic, offset), LinesPage)

    async def offset_since(self, topic: str, since_ms: int) -> int:
        """Returns an offset at which a search for audit lines since `since_ms` can begin without missing any.

        It may be lower than necessary.
        """
        if since_ms <= CLOCKS_APART_MS or topic not in self._metadata.image.topics:
            return 0
        return (
            await self._send_to_leader(ReadLines(topic, None, since_ms - CLOCKS_APART_MS), LinesPage)
        ).since_offset

    async def read_forwards(self, topic: str, offset: int, end: int) -> AsyncIterator[StoredLine]:
        while offset < end and (lines := (await self.read(topic, offset)).lines):
            for line in lines:
                if line.offset < end:
                    yield line
            offset = lines[-1].offset + 1
            await asyncio.sleep(0)

    async def read_backwards(self, topic: str, before: int | None = None) -> AsyncIterator[StoredLine]:
        span = await self.read(topic, None)
        end = span.end if before is None else min(before, span.end)
        while end > span.start:
            start = max(span.start, end - WINDOW_LINES)
            for line in reversed([line async for line in self.read_forwards(topic, start, end)]):
                yield line
            end = start

    async def _send_to_leader[T](self, request: AppendLines | ReadLines, kind: type[T]) -> T:
        topic = self._metadata.image.topics.get(request.topic)
        leader = topic.rows[0].leader if topic is not None and topic.rows else self._metadata.node_id
        if leader == self._metadata.node_id:
            answer: T = await self._handle_request(leader, request)
            return answer
        if leader < 0 or self._links is None:
            raise NotLeaderOrFollower("the audit topic has no leader")
        body = await self._links.call(leader, Call.TENANT_AUDIT, [msgpack.encode([request])], CALL_SECONDS)
        return decoded(body, kind)

    async def _on_peer_request(self, peer: Peer, body: memoryview) -> Buffers:
        (request,) = decoded(body, tuple[AppendLines | ReadLines])
        return [msgpack.encode(await self._handle_request(peer.node_id, request))]

    async def _handle_request(self, node_id: int, request: AppendLines | ReadLines) -> Any:
        topic = self._metadata.image.topics.get(request.topic)
        if topic is None or not prefix_of(topic.name) or strip_namespace_prefix(topic.name) != AUDIT_TOPIC:
            raise UnknownTopicOrPartition("there is no such audit topic")
        if self._replicas.partition(topic.name, 0) is None:
            await self._replicas.ensure(topic)
        partition = self._replicas.leader(topic.name, 0)
        if isinstance(request, AppendLines):
            partition.check_replicas()
            now_ms = self._clock.now_ms()
            for batch in lines_to_batches(request.lines, now_ms, b"%d" % node_id):
                partition.append_internal(batch, now_ms)
            await _await_commit(partition)
            return True
        if request.offset is None:
            await _await_commit(partition)
            return await _partition_bounds(partition, request.since_ms)
        return await _read_page(partition, request.offset)


async def _await_commit(partition: Partition) -> None:
    try:
        async with asyncio.timeout(CALL_SECONDS):
            if partition.log_end_offset > partition.high_watermark:
                await partition.wait_committed(partition.log_end_offset - 1)
    except TimeoutError:
        raise RivvenError("the audit topic's followers do not answer", ErrorCode.REQUEST_TIMED_OUT) from None


async def _partition_bounds(partition: Partition, since_ms: int) -> LinesPage:
    start, end = partition.local_start_offset, partition.high_watermark
    since_offset = 0
    if since_ms:
        found = await partition.log.reader.offset_for_timestamp(since_ms, end)
        since_offset = end if found is None else found[0]
    return LinesPage([], start, end, partition.log.size_bytes, since_offset)


async def _read_page(partition: Partition, offset: int) -> LinesPage:
    start, end = partition.local_start_offset, partition.high_watermark
    if max(offset, start) >= end:
        return LinesPage([], start, end)
    buffer = b"".join((await partition.read_from(max(offset, start), PAGE_BYTES)).buffers)
    lines = [
        StoredLine(at, int(bytes(record.key or b"0")), bytes(record.value or b""))
        for position, header in iterate_batches(buffer)
        for at, record in enumerate(read_records(buffer, position, header), header.base_offset)
        if offset <= at < end
    ]
    return LinesPage(lines, start, end)
