"""Searches and verifies a tenant's audit trail. Any node can serve it, since all nodes write to one topic."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

from rivven.audit.event_reader import EventFilter, parse
from rivven.audit.file_tail import timestamp_of
from rivven.audit.tenant_verify import TenantVerifier
from rivven.audit.time_range_search import timestamp_to_seconds
from rivven.cluster.metadata.audit_trail_hashes import AuditHeads, AuditKey
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.tenants.deletions import audit_topic_of
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode, RivvenError
from rivven.features.tenants.audit.topics import TenantAuditTopics

SEARCH_LINES_MAX = 20_000
"""The most audit lines that one search scans. The returned cursor continues with older lines.

Limit (Admin API): lines of a tenant's audit trail in one search. Refusal: the answer has a cursor.
"""

VERIFY_LINES_MAX = 100_000
"""The most lines, newest first, that a node verifies for a tenant. `rivven audit verify` checks all.

Limit (Admin API): lines of a tenant's audit trail in one verification. Refusal: older lines are left out.
"""


class TenantTrailReader:
    """Implements `http.admin.services.TenantTrailAccess`. The work runs in the caller's time slices."""

    def __init__(self, metadata: MetadataService, topics: TenantAuditTopics) -> None:
        self._metadata = metadata
        self._topics = topics

    def keys(self) -> list[AuditKey]:
        return self._metadata.image.of(AuditHeads).keys

    async def lines(self, tenant: str, offset: int, since: str = "") -> dict[str, Any]:
        topic = self._topic(tenant)
        page = await self._topics.read(topic, max(offset, await self._offset_since(topic, since)))
        items = [
            {"offset": each.offset, "node": each.node, "line": each.data.decode()} for each in page.lines
        ]
        return {"items": items, "start": page.start, "end": page.end}

    async def search(
        self, tenant: str, wanted: EventFilter, limit: int, text: str = "", before: int | None = None
    ) -> dict[str, Any]:
        items: list[dict[str, Any]] = []
        needle, searched, turn = text.encode().lower(), 0, current_time_slice()
        topic = self._topic(tenant)
        after = max(wanted.after, await self._offset_since(topic, wanted.since) - 1)
        async for line in self._topics.read_backwards(topic, before):
            if line.offset <= after:
                break
            event = parse(line.data) if needle in line.data.lower() else None
            if event is not None and wanted.matches({**event, "sequence": line.offset}):
                items.append({**event, "node": line.node, "offset": line.offset})
            searched += 1
            if len(items) == limit or searched == SEARCH_LINES_MAX:
                return {"items": items, "next": f"0-{line.offset}", "searched_to": timestamp_of(line.data)}
            if turn.over():
                await turn.next()
        return {"items": items, "next": None, "searched_to": ""}

    async def _offset_since(self, topic: str, since: str) -> int:
        return (
            await self._topics.offset_since(topic, int((timestamp_to_seconds(since) or 0) * 1000))
            if since
            else 0
        )

    async def verify(self, tenant: str) -> dict[str, Any]:
        topic, turn = self._topic(tenant), current_time_slice()
        span = await self._topics.read(topic, None)
        start = max(span.start, span.end - VERIFY_LINES_MAX)
        verifier = TenantVerifier([(key.node, key.pem) for key in self.keys()])
        async for line in self._topics.read_forwards(topic, start, span.end):
            verifier.check(line.node, line.offset, line.data)
            if turn.over():
                await turn.next()
        reports = verifier.reports(from_beginning=start == 0).values()
        return {
            "findings": [asdict(found) for report in reports for found in report.findings],
            "whole": start == span.start,
            "files": len(reports),
            "lines": sum(report.lines for report in reports),
            "checkpoints": sum(report.checkpoints for report in reports),
            "dropped_events": sum(report.dropped_events for report in reports),
            "removed": "; ".join(report.removed for report in reports if report.removed),
            "head": verifier.head,
        }

    def _topic(self, tenant: str) -> str:
        topic = audit_topic_of(self._metadata.image, tenant)
        if topic is None:
            raise RivvenError("there is no such tenant", ErrorCode.RESOURCE_NOT_FOUND)
        return topic
