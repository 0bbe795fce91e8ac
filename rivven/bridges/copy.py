"""Copies one partition from the source while this node leads it, and ends the copy for a promotion.

The log is the only state: a copy goes on at its end. Whenever something may have happened unseen, such as
a restart or a new leader on either side, the last batch is fetched again and compared first (ADR 0029).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from rivven.bridges import batches
from rivven.bridges.batches import GAP_MAX, TRUNCATED, CannotMirror
from rivven.bridges.rule_check import RuleCheck, Rules, RuleVerdict
from rivven.clock import Clock
from rivven.cluster.metadata.bridges import Bridge, Bridges, Mirror
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.partition import Partition
from rivven.cluster.replicas import Replicas
from rivven.cluster.replication.replica import Replica
from rivven.core.turns import this_turn
from rivven.log.workers import WorkerPool
from rivven.protocol.messages import FetchResponse
from rivven.protocol.namespaces import local
from rivven.records.batch import HEADER_BYTES, LOCAL_PRODUCER_IDS, BatchHeader, parse_header
from rivven.records.control import Marker
from rivven.records.record_checks import compiled
from rivven.records.validation import INLINE_INFLATED_MAX

LEAP_MAX = 2**42
"""The offsets that a mirror passes over at most. Each 2**31 of them cost an empty segment for a while."""
LEAPS_PER_ANSWER = 16
TRAILING_MS = 60_000
"""A copy that nothing interrupts may trail its source this long, however short delete.retention.ms is."""
RETRY_SECONDS, RETRY_SECONDS_MAX = 0.1, 5.0
QUIET_FAILURES = 3
"""A partition has a problem only after this many failures in a row. A change of leaders takes fewer."""


@dataclass(frozen=True, slots=True)
class CopyContext:
    """What the copies of a node share."""

    metadata: MetadataService
    replicas: Replicas
    workers: WorkerPool
    clock: Clock
    full: Callable[[str], str | None]
    """Why a topic may store no more, if a quota says so."""
    copied: Callable[[Bridge, str, int, int, int, int], None]
    """Gets the topic, partition, first offset, next offset and bytes of each append."""
    rule_check: RuleCheck
    room: memoryview = field(default_factory=lambda: memoryview(bytearray(INLINE_INFLATED_MAX)))


class CopyPosition(NamedTuple):
    """What a fetch asks of a partition. The answer counts only if the copy still has this position."""

    offset: int
    last_epoch: int
    """The source's leader epoch of the last batch, or -1 (KIP-320)."""
    compares: bool
    leader_epoch: int


class _RuleWait(NamedTuple):
    problem: str
    rules: Rules
    version: int
    """That of the metadata. Only a change there, such as a new schema, can let the batch pass."""
    until: float


class PartitionCopy:
    """Belongs to the event loop. Its methods that store raise CannotMirror, and RivvenError to try again."""

    def __init__(self, context: CopyContext, partition: Partition) -> None:
        self._context = context
        self.partition = partition
        self.place = local(partition.topic_name), partition.index
        self.source_start = self.source_end = -1
        self.copied_bytes = 0
        self.stopped = ""
        """Why it has stopped, until the metadata says so."""
        self.paused_ms = 0
        """How long its bridge was paused before this fetch."""
        self.retry_at = 0.0
        self._failures, self._failure = 0, ""
        self._lock = asyncio.Lock()
        self._reached = -1, -1
        """The leader epoch and the log end to which the following two apply."""
        self.compared, self._last_epoch = False, -1
        self._committed_by = 0
        """The replicas must have this offset before more is fetched."""
        self._level_ms = 0
        """All that the source had at this time is copied."""
        self._goal = 0, 0
        """The source's end at a later time, and that time."""
        self._interrupted = True
        self._closed_in = -1
        self._wait: _RuleWait | None = None

    # -- what the metadata says ------------------------------------------------------------------------------

    @property
    def mirror(self) -> Mirror | None:
        partition = self.partition
        return None if partition.deleted else self._context.metadata.image.mirrors.get(partition.topic_id)

    @property
    def bridge(self) -> Bridge | None:
        mirror = self.mirror
        return None if mirror is None else self._context.metadata.image.of(Bridges).by_name.get(mirror.bridge)

    @property
    def wanted(self) -> bool:
        """Whether this node is to fetch it now."""
        mirror, bridge, partition = self.mirror, self.bridge, self.partition
        if mirror is None or bridge is None or not (bridge.fetches and partition.leads and partition.online):
            return False
        return not (self.stopped or mirror.stop_of(partition.index))

    @property
    def problem(self) -> str:
        """What holds the copy up for the time being."""
        if not self._context.replicas.directory.accepting:
            return "the disk here is full"
        failure = self._failure if self._failures >= QUIET_FAILURES else ""
        return self._context.full(self.partition.topic_name) or failure

    @property
    def rule_wait(self) -> str:
        """Names the rule on write that keeps the next batch out, if there is one."""
        wait = self._wait
        return wait.problem if wait is not None and wait.rules == self._rules() else ""

    def _rules(self) -> Rules:
        return self._context.rule_check.rules(self.partition.topic_name)

    # -- asking ----------------------------------------------------------------------------------------------

    def ready(self, now: float) -> bool:
        """Whether there is room for more, on the disk and at the other replicas."""
        context, partition = self._context, self.partition
        if now < self.retry_at or not context.replicas.directory.accepting:
            return False
        wait = self._wait
        if wait and self.rule_wait and (now < wait.until or wait.version == context.metadata.image.version):
            return False
        committed = partition.high_watermark >= min(self._committed_by, partition.log_end_offset)
        return committed and context.full(partition.topic_name) is None

    def doubt(self) -> None:
        """The source may have changed unseen, so the last batch has to be compared."""
        self.compared, self._interrupted = False, True

    def failed(self, why: str) -> None:
        self.doubt()
        self._failures, self._failure = self._failures + 1, why
        pause = min(RETRY_SECONDS * 2 ** min(self._failures - 1, 16), RETRY_SECONDS_MAX)
        self.retry_at = self._context.clock.monotonic() + pause

    @property
    def _begin(self) -> int:
        """Where the source began when the mirror was made."""
        return 0 if (mirror := self.mirror) is None else mirror.start_of(self.partition.index)

    def position(self) -> CopyPosition:
        log, epoch, begin = self.partition.log, self.partition.leader_epoch, self._begin
        end = log.log_end_offset
        if self._reached != (epoch, end):  # Another node has led meanwhile, or a write has failed.
            self._reached, self._last_epoch, self._goal, self._wait = (epoch, end), -1, (0, 0), None
            self._level_ms = self._level_ms if end >= self._committed_by else 0
            self.doubt()
        if not self.compared and end > max(begin, log.log_start_offset):
            return CopyPosition(end - 1, -1, True, epoch)
        return CopyPosition(max(end, begin), self._last_epoch, False, epoch)

    def _still_at(self, asked: CopyPosition) -> bool:
        return self.wanted and self.position() == asked

    # -- answers ---------------------------------------------------------------------------------------------

    def judge(self, asked: CopyPosition, earliest: int, latest: int) -> None:
        """Take the bounds of a source that does not have the offset, or whose end is below it."""
        if not self._still_at(asked):
            return
        end = asked.offset + asked.compares
        if latest < end:
            raise CannotMirror(f"{TRUNCATED}: it ends at offset {latest}, this mirror at {end}")
        if earliest > end:
            raise CannotMirror(
                f"the source has deleted the offsets {end} to {earliest - 1} before they were copied"
            )
        if earliest == end and asked.compares:
            self.compared, self.retry_at = True, 0.0

    async def take(self, asked: CopyPosition, entry: FetchResponse.PartitionData) -> bool:
        """Store an answer that has no error. Returns whether the copy has come any further."""
        async with self._lock:
            self.partition.check_online()  # Opening the log may move its end.
            if not self._still_at(asked):
                return False
            if entry.diverging_epoch is not None and entry.diverging_epoch.end_offset >= 0:
                offset = min(entry.diverging_epoch.end_offset, asked.offset)
                raise CannotMirror(f"{TRUNCATED}: it differs from offset {offset} on, or earlier")
            records = entry.records if isinstance(entry.records, memoryview) else memoryview(b"")
            if asked.compares:
                moved = await self._compare(asked, records)
            else:
                moved = await self._store(asked, records, entry.high_watermark)
                if self._still_at(asked) or moved:
                    self.source_start = min(entry.log_start_offset, asked.offset)
                    self._note_level(entry.high_watermark)
            self.source_end = entry.high_watermark
            if not asked.compares:
                self._failures = 0
            return moved

    async def _compare(self, asked: CopyPosition, records: memoryview) -> bool:
        first = next(batches.whole_batches(records, asked.offset), None)
        if first is None:
            return False
        own, (batch, header), end = await self._last_batch(), first, asked.offset + 1
        if not self._still_at(asked):
            return False
        if header.base_offset < end:  # Otherwise the source's compaction has removed it.
            same = header.last_offset == asked.offset and self._last_epoch in (-1, header.leader_epoch)
            if not same or (own and not batches.are_same(own, batches.adopt(batch, header, 0))):
                raise CannotMirror(f"{TRUNCATED}: it has other records at offset {asked.offset}")
            self._last_epoch = header.leader_epoch
        self.compared = True
        return True

    async def _last_batch(self) -> BatchHeader | None:
        log = self.partition.log
        await log.writer.flush()
        end = log.log_end_offset
        if end <= log.log_start_offset:
            return None
        read = await log.reader.read_cold(end - 1, 1, end, at_least_one=True)
        if not read.size:
            return None
        header = parse_header(b"".join(memoryview(each)[:HEADER_BYTES] for each in read.buffers))
        if header.max_timestamp <= self._context.clock.now_ms():  # Later records are taken to be younger.
            self._level_ms = max(self._level_ms, header.max_timestamp)
        return header

    async def _store(self, asked: CopyPosition, records: memoryview, source_end: int) -> bool:
        end = self.partition.log_end_offset
        taken, epochs = await self._checked(asked, records)
        context, topic = self._context, self.partition.topic_name
        rules, version, verdict = self._rules(), context.metadata.image.version, RuleVerdict(len(taken))
        if rules and taken:
            verdict = await context.rule_check.judge(topic, rules, records, taken)
        if not self._still_at(asked):
            return False
        self.compared, taken = True, taken[: verdict.passed]
        self._note_wait(verdict, rules, version)
        paused_ms = self.paused_ms
        if taken or source_end <= end:
            self.paused_ms = 0
        first = taken[0].base_offset if taken else asked.offset
        if first < end:
            raise CannotMirror(f"{TRUNCATED}: it has other records at offset {end - 1}")
        if end <= self._begin:  # Nothing is copied yet, so nothing can be outdated.
            self._level_ms, self._interrupted = self._context.clock.now_ms(), False
        elif taken:
            self._check_tombstones(end, taken)
            self._check_pause(paused_ms)
        far = end < self._begin or (bool(taken) and taken[-1].last_offset - end > GAP_MAX)
        if far and first > end and (taken or source_end == first):
            await self._leap(asked, end, first)
            reached = self.partition.leader_epoch, self.partition.log_end_offset
            if not self.wanted or reached != (asked.leader_epoch, first):
                return True
        if taken and rules == self._rules():  # After a change of the rules, the batches are fetched again.
            assert self.mirror is not None
            context.rule_check.report(self.mirror.bridge, topic, verdict.outcomes)
            await self._append(asked, records[: sum(header.size_bytes for header in taken)])
            self._last_epoch = epochs[len(taken) - 1]
        return self.partition.log_end_offset > end

    def _note_wait(self, verdict: RuleVerdict, rules: Rules, version: int) -> None:
        """The wait begins with the answer whose first batch may not be stored, and is reported once."""
        context, mirror, before = self._context, self.mirror, self.rule_wait
        assert mirror is not None
        self._wait = None
        if verdict.problem and not verdict.passed:
            until = context.clock.monotonic() + RETRY_SECONDS_MAX
            self._wait = _RuleWait(verdict.problem, rules, version, until)
            if verdict.refused is not None and verdict.problem != before:
                context.rule_check.report(mirror.bridge, self.partition.topic_name, [verdict.refused])

    async def _checked(self, asked: CopyPosition, records: memoryview) -> tuple[list[BatchHeader], list[int]]:
        """Adopt the batches up to the first that is bad or far off. Also returns their source's epochs."""
        context, turn = self._context, this_turn()
        taken: list[BatchHeader] = []
        epochs, unsure = [], []
        try:
            for batch, original in batches.whole_batches(records, asked.offset):
                if taken and original.last_offset - taken[-1].last_offset > GAP_MAX:
                    break
                header = batches.adopt(batch, original, asked.leader_epoch)
                if not batches.passes_at_once(batch, header, context.room):
                    job = partial(batches.passes_compiled, batch, header)
                    fast = compiled() and batches.is_whole(header)
                    if not (fast and await context.workers.run_on_thread(job)):
                        unsure.append(batch)
                taken.append(header)
                epochs.append(original.leader_epoch)
                if turn.over():
                    await turn.next()
        except CannotMirror:
            if not taken:  # Otherwise the next answer begins with this batch.
                raise
        if unsure and (bad := await context.workers.run("first_unreadable", unsure)):
            taken = [header for header in taken if header.base_offset < bad[0]]
            if not taken:
                raise batches.corrupt(*bad)
        return taken, epochs

    def _check_tombstones(self, end: int, taken: list[BatchHeader]) -> None:
        """After delete.retention.ms, what compaction has removed may include a tombstone or a marker."""
        config, mirror = self.partition.log.config, self.mirror
        assert mirror is not None
        behind_ms = self._context.clock.now_ms() - max(self._level_ms, mirror.created_ms)
        allowed_ms = max(config.delete_retention_ms, 0 if self._interrupted else TRAILING_MS)
        if not config.compacted or behind_ms <= allowed_ms:
            return
        if sum(header.record_count for header in taken) <= taken[-1].last_offset - end:
            raise CannotMirror(
                f"the source has compacted records after offset {end} while this mirror was behind for"
                " longer than delete.retention.ms, so deletions may be missing here"
            )

    def _check_pause(self, paused_ms: int) -> None:
        """Such a pause stops the copy once. After that, `_check_tombstones` alone decides."""
        config = self.partition.log.config
        if config.compacted and paused_ms > config.delete_retention_ms:
            raise CannotMirror(
                "the bridge was paused for longer than delete.retention.ms;"
                " another resume goes on, unless the source has compacted what is missing"
            )

    def _note_level(self, source_end: int) -> None:
        now_ms, end = self._context.clock.now_ms(), self.partition.log_end_offset
        if end >= source_end:
            self._level_ms, self._interrupted = now_ms, False
        if end >= self._goal[0]:
            self._level_ms, self._goal = max(self._level_ms, self._goal[1]), (source_end, now_ms)

    # -- the log ---------------------------------------------------------------------------------------------

    async def _leap(self, asked: CopyPosition, end: int, to: int) -> None:
        """Take up offsets with empty batches. Followers copy those like any others."""
        if to - end > LEAP_MAX:
            raise CannotMirror(f"the source's offsets leap from {end} to {to}, which is too far")
        starts = range(end, to, GAP_MAX)[:LEAPS_PER_ANSWER]
        empty = (batches.empty_batch(at, min(at + GAP_MAX, to), asked.leader_epoch) for at in starts)
        await self._append(asked, memoryview(bytearray().join(empty)), counted=False)

    async def _append(self, asked: CopyPosition, copies: memoryview, *, counted: bool = True) -> None:
        context, partition, bridge = self._context, self.partition, self.bridge
        assert bridge is not None
        log = partition.log
        producers, end = log.usable().producers, log.log_end_offset
        if log.transactions is not None and len(log.transactions.open) > producers.maximum:
            raise CannotMirror(f"the source has more than {producers.maximum} open transactions")
        self._committed_by = end
        # A replica must not begin to follow another leader halfway through.
        with partition.held() if isinstance(partition, Replica) else nullcontext():
            reached = await log.writer.append_replica(copies, end, context.clock.now_ms())
        self._reached = asked.leader_epoch, reached
        if counted:
            self.copied_bytes += len(copies)
            first = parse_header(copies).base_offset
            context.copied(bridge, partition.topic_name, partition.index, first, reached, len(copies))

    @property
    def start_due(self) -> int | None:
        """The offset at which the log should start, if it starts earlier."""
        start = min(max(self.source_start, self._begin), self.partition.log.committed_end)
        return start if start > self.partition.log_start_offset and self.partition.leads else None

    # -- promoting -------------------------------------------------------------------------------------------

    def _open_transactions(self) -> list[int]:
        transactions = self.partition.log.transactions
        return [each for each in (transactions.open if transactions else ()) if each >= LOCAL_PRODUCER_IDS]

    async def close(self) -> None:
        """Abort what the source has left open, once the bridge is closing. Raises RivvenError."""
        partition, turn = self.partition, this_turn()
        async with self._lock:  # An answer that is being stored comes first.
            epoch = partition.leader_epoch
            partition.check_online()
            for producer_id in self._open_transactions():
                entry = partition.log.usable().producers.get(producer_id)
                if entry is not None and entry.in_transaction:
                    abort = Marker(False, max(0, entry.transaction.coordinator_epoch))
                    partition.append_marker(producer_id, entry.epoch, abort, self._context.clock.now_ms())
                if turn.over():
                    await turn.next()
            await partition.log.writer.flush()
            self._closed_in = epoch

    @property
    def closed(self) -> bool:
        """Whether no leader can ever append a copy or needs to abort one.

        This node knows that the bridge is closing, and of no later leader. So every later one is elected
        after that in the metadata, and has all that is committed here.
        """
        partition, bridge = self.partition, self.bridge
        if bridge is None or bridge.state != "closing" or not (partition.leads and partition.online):
            return False
        rows = self._context.metadata.image.topics_by_id[partition.topic_id].rows
        newest = rows[partition.index].leader_epoch if rows else partition.leader_epoch
        if not self._closed_in == partition.leader_epoch == newest or self._open_transactions():
            return False
        # A follower that has not fetched from this leader may still have copies of an earlier one, and lead.
        row, end = partition.row, partition.log_end_offset
        followers = () if row is None else set(row.synced) - {row.leader}
        return partition.high_watermark == end and all(
            partition.follower_end(each) == end for each in followers
        )
