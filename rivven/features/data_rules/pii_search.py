"""Collects the recent PII findings of all nodes, and scans stored records for PII.

A scan fetches as the caller, so masks and quotas apply as for any consumer. It reads uncommitted records too,
because the records of aborted transactions are stored as well.
"""

from __future__ import annotations

import asyncio
import heapq
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache

from msgspec import structs

from rivven.api.feature_hooks import RulesOf
from rivven.api.offsets import EARLIEST, LATEST
from rivven.config.data_governance import PiiDetectionConfig
from rivven.errors import ErrorCode, RivvenError
from rivven.features.data_rules.questions import ListRecentPii, RecentPii
from rivven.features.data_rules.routes.pii import PiiFindings, ScanQuery, ScanStep, StoredPii, WrittenPii
from rivven.features.data_rules.topic_rules import TopicRules
from rivven.http.admin.pagination import LIMIT_MAX
from rivven.http.admin.routes import AdminRequest
from rivven.http.relay.fetch import fetch
from rivven.http.relay.in_process_client import InProcessClient, stored_topic
from rivven.records.batch import iterate_batches
from rivven.rules.rule import DataRule, DetectPii, TextPattern

_STEP_SECONDS = 4.0
_FETCH_BYTES = 256 << 10
_JOB_BATCHES = 256
_COMPRESSED_BATCH_WEIGHT = 32
"""A compressed batch counts as this many towards `_JOB_BATCHES`, because it may decompress to a huge size."""


@lru_cache(maxsize=16)
def _scanning_rule(own: tuple[TextPattern, ...]) -> DataRule:
    """Returns a data rule that detects a topic's own and all built-in PII patterns. The result is cached,
    because the engine caches its plans by the identity of the rule object.
    """
    patterns = {pattern.name: pattern for pattern in own}
    for builtin in PiiDetectionConfig().in_force():
        patterns.setdefault(builtin.name, TextPattern(builtin.name, severity=builtin.severity))
    return DataRule("scan", (), DetectPii(tuple(patterns.values())))


def _split_into_jobs(batches: memoryview) -> Iterator[tuple[memoryview, int]]:
    """Splits batches into groups for one worker job each, and yields each with its next offset."""
    start = weight = 0
    for at, header in iterate_batches(batches):
        end = at + header.size_bytes
        weight += _COMPRESSED_BATCH_WEIGHT if header.codec else 1
        if weight >= _JOB_BATCHES or end == len(batches):
            yield batches[start:end], header.last_offset + 1
            start, weight = end, 0


class _ScanStep:
    """One request of a PII scan. It ends after a few seconds, at a batch boundary."""

    def __init__(self, kafka: InProcessClient, call: AdminRequest, rules: TopicRules) -> None:
        self._kafka, self._call, self._rules = kafka, call, rules
        self._topic = kafka.topic(call, call.path["topic"])
        self._now = asyncio.get_running_loop().time
        self._deadline = self._now() + _STEP_SECONDS
        self.records = self.unread = 0
        self.counts = Counter[tuple[str, str, str]]()

    def _should_stop(self) -> bool:
        return self._now() >= self._deadline or len(self.counts) >= LIMIT_MAX

    async def run(self, after: str) -> str | None:
        """Scans from the cursor `after`. Returns the next: `PARTITION`, `PARTITION:OFFSET:END` or None."""
        first, *span = map(int, (after or "0").split(":"))
        for partition in range(first, self._topic.partitions):
            if partition > first and self._should_stop():
                return str(partition)
            offset, end = await self._offset(partition, EARLIEST), await self._offset(partition, LATEST)
            if span and partition == first:
                offset, end = max(offset, span[0]), min(end, span[1])
            while offset < end:
                offset = await self._read(partition, offset, end)
                if offset < end and self._should_stop():
                    return f"{partition}:{offset}:{end}"
        return None

    async def _offset(self, partition: int, timestamp: int) -> int:
        topic_partition = self._topic.name, partition
        found = await self._kafka.offsets(self._call, [topic_partition], timestamp)
        if topic_partition not in found:
            raise RivvenError(
                f"the leader of partition {partition} does not answer", ErrorCode.LEADER_NOT_AVAILABLE
            )
        return found[topic_partition]

    async def _read(self, partition: int, offset: int, end: int) -> int:
        found = await fetch(
            self._kafka, self._call, self._topic, {partition: offset}, _FETCH_BYTES, committed=False
        )
        fetched = found[partition]
        # Retention may have deleted the records meanwhile.
        if fetched.is_out_of_range and (start := await self._offset(partition, EARLIEST)) > offset:
            return start
        if not (records := fetched.checked().batches):
            await asyncio.sleep(0.05)  # The node is short of memory, or a new leader is catching up.
            return offset
        for batches, offset in _split_into_jobs(memoryview(records)):
            scanned = await self._rules.scan([batches])
            self.records += scanned.records
            self.unread += scanned.unread
            for finding, count in scanned.findings.items():
                self.counts[finding.field, finding.pattern, finding.severity] += count
            if offset >= end or self._should_stop():
                break
        return offset


class PiiSearch:
    """Serves the routes for PII scans and recent findings. Runs on the event loop."""

    def __init__(
        self,
        kafka: InProcessClient,
        rules_of: RulesOf,
        given: Callable[[str, Sequence[DataRule]], TopicRules],
    ) -> None:
        self._kafka = kafka
        self._rules_of, self._given = rules_of, given

    async def scan(self, call: AdminRequest[object, ScanQuery]) -> ScanStep:
        topic = stored_topic(call, call.path["topic"])
        rules, owned = self._rules_of(topic, call.prefix), call.owns(topic)
        # An importer must not learn which patterns the exporter has.
        configs = [rule.config for rule in rules.on_write] if rules and owned else []
        own = tuple(each for config in configs if isinstance(config, DetectPii) for each in config.patterns)
        step = _ScanStep(self._kafka, call, self._given(topic, [_scanning_rule(own)]))
        after = await step.run(call.query.after)
        masks = rules and (
            rules.masks_for(call.access, audited=False)
            if owned
            else rules.masks_for_export(None, call.access)
        )
        return ScanStep(
            records=step.records,
            unread=step.unread,
            masked=bool(masks),
            findings=[
                StoredPii(field=field, pattern=pattern, severity=severity, count=count)
                for (field, pattern, severity), count in sorted(step.counts.items())
            ],
            next=after,
        )

    async def findings(self, call: AdminRequest) -> PiiFindings:
        replies = await self._kafka.questions.ask_all(ListRecentPii(call.prefix))
        merged: dict[RecentPii, RecentPii] = {}
        for rows in replies.answers.values():
            for row in rows:
                same = structs.replace(row, count=0, last_ms=0)
                known = merged.get(same, same)
                merged[same] = structs.replace(
                    row, count=known.count + row.count, last_ms=max(known.last_ms, row.last_ms)
                )
        newest = heapq.nlargest(LIMIT_MAX, merged.values(), key=lambda row: row.last_ms)
        shown = [
            WrittenPii(**structs.asdict(structs.replace(row, topic=call.local(row.topic)))) for row in newest
        ]
        return PiiFindings(findings=shown, unavailable=list(replies.missing))
