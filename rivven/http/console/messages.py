"""The message browser. It fetches as a consumer with read_committed, and a worker process opens the batches.

Its requests are Fetch and ListOffsets in the caller's name, so it sees what the topic handle gives them.
A request does a bounded amount of work. Its answer has the ranges of offsets that are left for the next one.

An export fetches the listed messages again, and the browser writes the file, so it shows no more than a
search.
"""

from __future__ import annotations

import asyncio
import heapq
from collections import Counter, deque
from dataclasses import dataclass, field, replace
from typing import Any

from pydantic import Field, field_validator

from rivven.api.fetch import READ_COMMITTED
from rivven.api.offsets import EARLIEST, LATEST
from rivven.api.permissions import Permission, Reach
from rivven.audit.events import DATA_RULE, VIEW_AS
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode, RivvenError
from rivven.http.admin.large_responses import JSON
from rivven.http.admin.problem_details import Problem, from_error, not_found
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Raw, Route
from rivven.http.console.data_rules import ConsoleRules
from rivven.http.console.schemas import ConsoleSchemas
from rivven.http.relay.fetch import fetch
from rivven.http.relay.in_process_client import InProcessClient, partitions_of
from rivven.http.views.responses import INT64_MAX, ROWS_MAX, TEXT_LENGTH_MAX, Name, Number, answer
from rivven.records.field_conditions import FieldCondition
from rivven.records.search import SearchResult, Wanted
from rivven.types import Operation, Principal, ResourceType
from rivven.workers.pool import WorkerPool

SEARCH_BYTES_MAX = 32 << 20
"""A request pauses after it has fetched and decompressed this much in steps that found nothing."""
SEARCH_SECONDS_MAX = 10
SEARCHES_PER_PRINCIPAL_MAX = 4
"""Limit (Console): concurrent message searches of a person. Refusal: 429."""

FETCH_BYTES = 512 << 10
SCHEMA_ROUNDS_MAX = 4


class MessageQuery(Input):
    """A search for a topic's messages. `offset`, `time_ms` and `since` give the oldest wanted message."""

    partition: Number | None = None
    newest_first: bool = True
    offset: Number = 0
    time_ms: Number | None = None
    since: dict[Number, Number] = Field(default={}, description="The `ends` of an earlier answer.")
    left: dict[Number, tuple[Number, Number]] | None = Field(default=None, description="As last answered.")
    paused_at: Number | None = Field(default=None, description="The partition whose turn is next.")
    key: str | None = Field(default=None, max_length=TEXT_LENGTH_MAX)
    text: str = Field(default="", max_length=TEXT_LENGTH_MAX)
    limit: int = Field(default=50, ge=1, le=ROWS_MAX)
    field: Name = Field(default="", description="A condition on a field of the value.")
    whole: bool = Field(default=False, description="Messages with their headers, instead of previews.")

    @field_validator("field")
    @classmethod
    def _validate_condition(cls, text: str) -> str:
        if text:
            FieldCondition(text)
        return text


class ReaderQuery(MessageQuery):
    member: Name = Field(description="Whose masks also apply: user:NAME or group:NAME.")


@dataclass(slots=True)
class _Scan:
    """A search's progress in one partition: the offsets from `low` to below `high` are still unread."""

    partition: int
    low: int
    high: int
    window: int = 0
    """How many offsets before `high` a backward step fetches, because a log is read only forwards."""
    messages: deque[dict[str, Any]] = field(default_factory=deque)


class _Search:
    """One search request. It merges the partitions by timestamp, and keeps the order within each."""

    def __init__(
        self,
        kafka: InProcessClient,
        workers: WorkerPool,
        schemas: ConsoleSchemas,
        call: AdminRequest[MessageQuery],
    ) -> None:
        self._kafka, self._workers, self._call = kafka, workers, call
        self._query = call.body
        self._topic = kafka.topic(call, call.path["topic"])
        self._schemas = schemas.schemas_for_search(call, self._topic.name)
        # Each partition holds messages back for the merge, and whole ones are large.
        several = len(self._query.left or ()) != 1
        self._limit = 1 if self._query.whole and several else self._query.limit
        self._ends: dict[int, int] = {}
        self._held_back: dict[int, int] = {}
        """By partition: the offset from which an open transaction keeps messages from this search."""
        self._unavailable: dict[int, str] = {}
        self._bytes = self._searched = self._unreadable = self._undecoded = 0

    async def run(self, **more: Any) -> Raw:
        scans, backwards = await self._plan_partition_scans(), self._query.newest_first
        allowance = min(self._limit, 2 * self._limit // (len(scans) or 1) + 1)
        now = asyncio.get_running_loop().time
        deadline = now() + SEARCH_SECONDS_MAX
        empty, items = deque(scans), list[dict[str, Any]]()
        heads: list[tuple[int, int, _Scan]] = []
        while len(items) < self._limit:
            if empty and self._bytes < SEARCH_BYTES_MAX and now() < deadline:
                scan = empty.popleft()
                await self._advance_scan(scan, allowance)
            elif heads:
                scan = heapq.heappop(heads)[2]
                items.append({"partition": scan.partition, **scan.messages.popleft()})
            else:
                break
            if scan.messages:
                time = scan.messages[0]["timestamp"]
                heapq.heappush(heads, (-time if backwards else time, scan.partition, scan))
            elif self._query.whole and items:  # One step may have found megabytes.
                break
            elif scan.low < scan.high and scan.partition not in self._unavailable:
                empty.append(scan)
        for _, _, scan in heads:  # What was read but not shown is read again for the next page.
            offset = scan.messages[0]["offset"]
            scan.low, scan.high = (scan.low, offset + 1) if backwards else (offset, scan.high)
        return answer(
            items=items,
            left={scan.partition: (scan.low, scan.high) for scan in scans if scan.low < scan.high},
            ends=self._ends,
            held_back=self._held_back,
            searched=self._searched,
            unreadable=self._unreadable,
            undecoded=self._undecoded,
            unavailable=self._unavailable,
            paused_at=empty[0].partition
            if empty and (self._bytes >= SEARCH_BYTES_MAX or now() >= deadline)
            else None,
            **more,
        )

    async def _plan_partition_scans(self) -> list[_Scan]:
        query, kafka, call, topic = self._query, self._kafka, self._call, self._topic
        if max([query.partition or 0, *(query.left or ())]) >= topic.partitions:
            raise not_found("there is no such partition")
        partitions = partitions_of(topic) if query.partition is None else [(topic.name, query.partition)]
        # A continued search has `left`: the partitions and offset ranges that are still unread.
        if query.left is not None:
            partitions = [
                topic_partition for topic_partition in partitions if topic_partition[1] in query.left
            ]
        # The high watermarks come first, so that what is written in between does not seem to be held back.
        written = await kafka.offsets(call, partitions, LATEST) if query.left is None else {}
        ends = await kafka.offsets(
            call, written if query.left is None else partitions, LATEST, READ_COMMITTED
        )
        starts = await kafka.offsets(call, ends, EARLIEST if query.time_ms is None else query.time_ms)
        scans = []
        async for some in current_time_slice().slices(partitions):
            for topic_partition in some:
                index = topic_partition[1]
                if topic_partition not in starts:
                    self._unavailable[index] = "its leader does not answer"
                    continue
                low, high = query.left[index] if query.left else (0, INT64_MAX)
                low = max(low, starts[topic_partition], query.offset, query.since.get(index, 0))
                if ends[topic_partition] < written.get(topic_partition, 0):
                    self._held_back[index] = ends[topic_partition]
                self._ends[index] = high = min(high, ends[topic_partition])
                # ListOffsets gives -1 if no record is as new as `time_ms`.
                if starts[topic_partition] >= 0 and low < high:
                    scans.append(_Scan(index, low, high))
        # Begin with the partition at which the previous request paused, so that each gets its turn.
        return sorted(scans, key=lambda scan: scan.partition < (query.paused_at or 0))

    async def _advance_scan(self, scan: _Scan, count: int) -> None:
        """Read at least one offset of a partition, or note why it cannot be read."""
        scan.window, spent = scan.window or count, self._bytes
        try:
            while (found := await self._read(scan, count)).short_by:
                scan.window = max(1, min(found.short_by, scan.window - found.short_by))
        except RivvenError as error:
            if error.code is ErrorCode.TOPIC_AUTHORIZATION_FAILED:
                raise
            self._unavailable[scan.partition] = from_error(error).detail
            return
        scan.low, scan.high = found.low, found.high
        if len(found.messages) < count and found.stored_bytes < FETCH_BYTES // 2:
            scan.window *= 2
        scan.messages.extend(found.messages)
        self._bytes = spent if found.messages else self._bytes + found.inflated_bytes
        self._searched += found.searched
        self._unreadable += found.unreadable

    async def _read(self, scan: _Scan, count: int) -> SearchResult:
        query = self._query
        scan.window = min(scan.window, scan.high - scan.low)
        start = scan.high - scan.window if query.newest_first else scan.low
        # The page names a partition that is unavailable, and must not wait for it.
        offsets = {scan.partition: start}
        found = await fetch(self._kafka, self._call, self._topic, offsets, FETCH_BYTES, patience_s=0)
        fetched = found[scan.partition].checked()
        if fetched.stable_end < scan.high:
            raise RivvenError("the partition's new leader is catching up", ErrorCode.OFFSET_NOT_AVAILABLE)
        self._bytes += len(fetched.batches)
        key = None if query.key is None else query.key.encode()
        text = query.text.encode()
        wanted = Wanted(scan.low, scan.high, query.newest_first, count, key, text, query.whole, query.field)
        return await self._search_batches(fetched.batches, start, fetched.aborted, tuple(wanted))

    async def _search_batches(self, *search: Any) -> SearchResult:
        """Search batches in a worker, and again after looking up the schemas that it lacked."""
        if not self._schemas.exist():
            return SearchResult(*await self._workers.run("search_batches", *search))
        for _ in range(SCHEMA_ROUNDS_MAX):
            found, lacking, undecoded = await self._workers.run(
                "search_decoded", *search, self._schemas.known
            )
            if not await self._schemas.look_up(lacking):
                break
        self._undecoded += undecoded
        return SearchResult(*found)


def routes(
    kafka: InProcessClient, workers: WorkerPool, schemas: ConsoleSchemas, rules: ConsoleRules
) -> list[AnyRoute]:
    running = Counter[Principal]()

    async def search(call: AdminRequest[MessageQuery], **more: Any) -> Raw:
        who = call.subject.principal
        if running[who] >= SEARCHES_PER_PRINCIPAL_MAX:
            raise Problem(429, "too many searches at once: wait for your other searches to end")
        running[who] += 1
        try:
            return await _Search(kafka, workers, schemas, call).run(**more)
        finally:
            running[who] -= 1
            if not running[who]:
                del running[who]

    async def search_as(call: AdminRequest[ReaderQuery]) -> Raw:
        view = await rules.view_as(call, call.body.member)
        call.outcome = {"may_read": view.may_read, "masks": view.masks, "own_masks": view.own_masks}
        query = call.body if view.may_read else call.body.model_copy(update={"left": {}})
        reader = {**call.outcome, "imported": view.imported} | ({"disabled": True} if view.disabled else {})
        if view.groups_unknown:
            reader["groups_unknown"] = view.groups_unknown
        return await search(replace(call, subject=view.subject, body=query), reader=reader)

    read = Permission(Operation.READ, ResourceType.TOPIC, "{topic}")
    # It is a POST because the ranges of many partitions do not fit into a URL.
    path = "/topics/{topic}/search"
    return [
        Route("POST", path, Reach.DATA, read, search, "Find messages", JSON, MessageQuery, relayed=True),
        Route(
            "POST",
            f"{path}-as",
            Reach.DATA,
            read,
            search_as,
            "Find messages as another reader would",
            JSON,
            ReaderQuery,
            audited=DATA_RULE,
            action=VIEW_AS,
            target="topic:{topic}",
            facts=lambda call: {"as": call.body.member, **call.outcome},
        ),
    ]
