"""Brings the audit lines of every node of a cluster to the node that leads the audit topic.

The leader gives each record the id of the sending node as its key, so no node can write in another's name.
Nothing here causes an audit event or waits for one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from msgspec import Struct, msgpack

from rivven.audit.file_tail import parse_line_header
from rivven.audit.sinks import SinkFailed
from rivven.audit.topic_sink import Sent, lines_to_batches
from rivven.clock import Clock
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topic_names import COORDINATOR_TOPICS
from rivven.cluster.partition import Partition
from rivven.cluster.peer_interfaces import Buffers, Call, Peer, PeerCalls, decoded
from rivven.cluster.replicas import Replicas
from rivven.core.tasks import Tasks
from rivven.errors import ErrorCode, InvalidRequest, NotLeaderOrFollower, RivvenError
from rivven.records.batch import iterate_batches, read_records

PATIENCE_SECONDS = 8.0
"""How long a send is retried. It outlasts a failover, so that changes wait instead of being refused."""
STOPPING_SECONDS = 2.0
RETRY_SECONDS = 0.1
SEARCH_BACK_RECORDS = 10_000
"""How far back the leader looks for the last line of a node that has started again."""
_READ_BYTES = 128 << 10


class AuditLines(Struct, frozen=True, array_like=True):
    """A request that carries one node's audit lines to the leader of the audit topic.

    If `first`, the reply is the sequence number of the sender's last line in the topic, if any.
    """

    topic: str
    lines: Sequence[bytes]
    first: bool


class AuditRelay:
    """Sends and receives audit lines. Every node runs one, because any node may lead an audit topic."""

    def __init__(
        self, metadata: MetadataService, replicas: Replicas, links: PeerCalls, clock: Clock, tasks: Tasks
    ) -> None:
        self._metadata = metadata
        self._replicas = replicas
        self._links = links
        self._clock = clock
        self._tasks = tasks
        self._begun: set[str] = set()
        self._patience = PATIENCE_SECONDS
        links.serve(Call.AUDIT, self._handle_peer_lines)

    def shorten_retries(self) -> None:
        """Shorten the retries at shutdown, because the last nodes to stop would wait for a leader in vain."""
        self._patience = STOPPING_SECONDS

    def send(self, topic: str, lines: Sequence[bytes], sent: Sent) -> None:
        self._tasks.spawn(
            self._send_with_retries(AuditLines(topic, lines, topic not in self._begun), sent), "audit lines"
        )

    async def _send_with_retries(self, request: AuditLines, sent: Sent) -> None:
        began = self._clock.monotonic()
        while True:
            leader = self._leader(request.topic)
            attempt = self._tasks.spawn(self._try_send(leader, request), "audit lines")
            outcome: int | RivvenError | None = RivvenError("the audit topic's leader does not answer")
            while self._leader(request.topic) == leader and self._clock.monotonic() < began + self._patience:
                if (await asyncio.wait([attempt], timeout=RETRY_SECONDS))[0]:
                    outcome = attempt.result()
                    break
            attempt.cancel()
            if not isinstance(outcome, RivvenError):
                self._begun.add(request.topic)
                sent(outcome)
                return
            await asyncio.sleep(RETRY_SECONDS)
            if self._clock.monotonic() + RETRY_SECONDS >= began + self._patience:
                sent(SinkFailed(f"the audit topic cannot be written: {outcome}"))
                return

    def _leader(self, topic: str) -> int:
        return self._metadata.image.topics[topic].rows[0].leader

    async def _try_send(self, leader: int, request: AuditLines) -> int | RivvenError | None:
        try:
            if leader == self._metadata.node_id:
                return await self._append(leader, request)
            if leader < 0:
                return NotLeaderOrFollower("it has no leader")
            answer = await self._links.call(leader, Call.AUDIT, [msgpack.encode(request)], PATIENCE_SECONDS)
            return decoded(answer, tuple[int | None])[0]
        except RivvenError as error:
            return error

    async def _handle_peer_lines(self, peer: Peer, request: memoryview) -> Buffers:
        return [msgpack.encode([await self._append(peer.node_id, decoded(request, AuditLines))])]

    async def _append(self, node_id: int, request: AuditLines) -> int | None:
        partition, key = self._replicas.leader(request.topic, 0), b"%d" % node_id
        if (
            not self._replicas.is_internal(request.topic)
            or request.topic in COORDINATOR_TOPICS
            or not request.lines
        ):
            raise InvalidRequest("the request has no audit lines, or its topic is not an audit topic")
        partition.check_replicas()
        before, now_ms = partition.log_end_offset, self._clock.now_ms()
        ends = [
            partition.append_internal(batch, now_ms) for batch in lines_to_batches(request.lines, now_ms, key)
        ]
        try:
            async with asyncio.timeout(PATIENCE_SECONDS):
                await partition.wait_committed(ends[-1])
        except TimeoutError:
            raise RivvenError(
                "the audit topic's followers do not answer", ErrorCode.REQUEST_TIMED_OUT
            ) from None
        try:
            return await _last_sequence_number(partition, key, before) if request.first else None
        except RivvenError:  # The lines are stored, and must not be sent again.
            return None


async def _last_sequence_number(partition: Partition, key: bytes, end: int) -> int | None:
    offset, last = max(partition.local_start_offset, end - SEARCH_BACK_RECORDS), b""
    while offset < end and (buffers := (await partition.read_from(offset, _READ_BYTES)).buffers):
        buffer = b"".join(buffers)
        for position, header in iterate_batches(buffer):
            *_, record = read_records(buffer, position, header)  # A batch has the lines of one node.
            if record.key == key and header.base_offset < end:
                last = bytes(record.value or b"")
            offset = header.base_offset + header.last_offset_delta + 1
        await asyncio.sleep(0)
    line = parse_line_header(last)
    return None if line is None else line.sequence
