"""Records trace spans of Produce and Fetch.

It wraps their entries in the API table, so that a broker without tracing runs none of this.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING
from uuid import UUID

from rivven.api.api_table import Handler, Respond, Starter, Table
from rivven.api.request_context import RequestContext
from rivven.errors import ErrorCode
from rivven.log.file_spans import FileSpan
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.protocol.schema import Records

if TYPE_CHECKING:
    from rivven.telemetry.spans import Spans

PARTITIONS_MAX = 1000
"""The most partitions of a request that a span describes, because it is built without a pause."""

LISTED_MAX = 8
"""The most topics, and the most links, of one span."""

SEARCHED_BYTES = 16384


_TRACEPARENT = re.compile(rb"\x16traceparent\x6e00-([0-9a-f]{32})-([0-9a-f]{16})-")
"""The W3C header in an uncompressed record, with the lengths of its name and value as varints. Searching for
it spares the loop a walk over the records."""


class _Batches:
    """What a trace span records about a request's record batches: their size, and the trace context of each
    one's first record.

    It keeps no buffer.
    """

    def __init__(self, of_partitions: Iterable[Records]) -> None:
        buffers: list[bytes | memoryview | FileSpan] = []
        for records in of_partitions:
            if records:
                buffers += records if isinstance(records, list) else [records]
        self.size = sum(map(len, buffers))
        fronts = (
            buffer.peek(SEARCHED_BYTES) if isinstance(buffer, FileSpan) else buffer
            for buffer in buffers[:LISTED_MAX]
        )
        found = (_TRACEPARENT.search(front, 0, SEARCHED_BYTES) for front in fronts)
        self.links = {(int(match[1], 16), int(match[2], 16)) for match in found if match}


class RequestTracing:
    """Traces Produce and Fetch. Only `sampled` picks requests, so that clients cannot slow the broker."""

    def __init__(self, spans: Spans, sampled: Callable[[], bool]) -> None:
        self._spans = spans
        self._sampled = sampled

    def wrap(self, table: Table) -> Table:
        rows = dict(table.rows)
        produce, fetch = rows[ApiKey.PRODUCE], rows[ApiKey.FETCH]
        assert produce.start is not None and fetch.handler is not None
        rows[ApiKey.PRODUCE] = replace(produce, start=partial(self._produce, produce.start), prepare=None)
        prepare_fetch = fetch.prepare_fetch and partial(fetch.prepare_fetch, trace=self._trace_fast_fetch)  # type: ignore[call-arg]
        rows[ApiKey.FETCH] = replace(
            fetch, handler=partial(self._fetch, fetch.handler), prepare_fetch=prepare_fetch
        )
        return Table(list(rows.values()))

    def _produce(
        self, start: Starter, context: RequestContext, request: m.ProduceRequest, respond: Respond
    ) -> None:
        if not self._sampled() or not request.topic_data:  # The gate has taken denied topics out.
            start(context, request, respond)
            return
        topics = [topic.name for topic in request.topic_data]
        batches = _Batches(
            data.records for _, data in _partitions(request.topic_data, lambda topic: topic.partition_data)
        )

        def answered(response: m.ProduceResponse | None) -> None:
            entries = (
                []
                if response is None
                else _partitions(response.responses, lambda topic: topic.partition_responses)
            )
            respond(response)
            self._record("produce", context, topics, batches, [entry.error_code for _, entry in entries])

        start(context, request, answered)

    async def _fetch(
        self, handler: Handler, context: RequestContext, request: m.FetchRequest
    ) -> m.FetchResponse:
        response: m.FetchResponse = await handler(context, request)
        if self._sampled():
            entries = _partitions(response.responses, lambda topic: topic.partitions)
            news = [(topic, entry) for topic, entry in entries if entry.records or entry.error_code]
            if news or response.error_code:  # Idle consumers would otherwise fill the traces.
                topics = [topic.topic or _name_of(context, topic.topic_id) for topic, _ in news]
                codes = [response.error_code, *(entry.error_code for _, entry in news)]
                self._record("fetch", context, topics, _Batches(entry.records for _, entry in news), codes)
        return response

    def _trace_fast_fetch(self, context: RequestContext, read: list[tuple[str, memoryview]]) -> None:
        """Trace an answer of `api.fetch_fast_path`. `read` has each partition's topic and records."""
        if self._sampled():
            topics = [topic for topic, _ in read]
            self._record("fetch", context, topics, _Batches(records for _, records in read), [])

    def _record(
        self, name: str, context: RequestContext, topics: list[str], batches: _Batches, codes: list[int]
    ) -> None:
        topics = list(dict.fromkeys(topics))[:LISTED_MAX]
        attributes: dict[str, str | int | list[str]] = {
            "messaging.system": "kafka",
            "messaging.operation.name": name,
            "messaging.client.id": context.client_id or "",
            "client.address": context.session.host,
            "rivven.principal": context.subject.principal.qualified if context.subject else "",
            "rivven.request_id": context.request_id,
            "rivven.topics": topics,
            "rivven.bytes": batches.size,
        }
        if len(topics) == 1:
            attributes["messaging.destination.name"] = topics[0]
        if code := next(filter(None, codes), None):
            attributes["error.type"] = ErrorCode(code).name
        self._spans.record(name, context.now_ms * 1_000_000, attributes, batches.links)


def _partitions[Topic, Entry](
    topics: list[Topic], entries: Callable[[Topic], list[Entry]]
) -> list[tuple[Topic, Entry]]:
    pairs = ((topic, entry) for topic in topics[:PARTITIONS_MAX] for entry in entries(topic))
    return list(islice(pairs, PARTITIONS_MAX))


def _name_of(context: RequestContext, topic_id: UUID) -> str:
    topic = context.names.by_id(topic_id)
    return str(topic_id) if topic is None else topic.name
