"""The console's routes that list a group's dead letters and send them back.

They make Kafka requests in the caller's name. `rivven_client.jobs.dead_letters` decides about each letter, as
it does for `rivven group redrive`. A request does a bounded amount of work, and the page asks again.

A dead letter, or letter, is a record in a dead-letter topic. It stands for a record (a job) that a group
failed to process. Sending it back, a redrive, lets the group process the job again.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import aclosing, contextmanager
from typing import Any

from pydantic import Field

from rivven.api.fetch import READ_COMMITTED
from rivven.api.offsets import EARLIEST, LATEST
from rivven.api.permissions import Filter, Reach
from rivven.api.topic_log_access import UNMASKED_READER
from rivven.errors import ErrorCode, RivvenError
from rivven.http.admin.large_responses import JSON
from rivven.http.admin.problem_details import Problem, from_error
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Raw, Route, missing_right_problem
from rivven.http.console.data_rules import ConsoleRules
from rivven.http.console.messages import FETCH_BYTES
from rivven.http.relay.fetch import fetch
from rivven.http.relay.in_process_client import InProcessClient, partitions_of
from rivven.http.relay.produce import produce
from rivven.http.views.consumers import Consumers, is_share
from rivven.http.views.job_states import JobStates
from rivven.http.views.redrive_state import RedriveFacts
from rivven.http.views.responses import ROWS_MAX, TEXT_LENGTH_MAX, Index, Name, Number, answer
from rivven.records.batch import build_batch
from rivven.records.compression import LZ4, NONE
from rivven.records.record import Record
from rivven.types import Operation, Principal, ResourceType
from rivven.workers.pool import WorkerPool
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.jobs.dead_letters import (
    CAUSE_HEADER,
    ERROR_HEADER,
    HEADER_PREFIX,
    LAST_OFFSET_HEADER,
    LetterOutcome,
    LetterRun,
    ReadRecord,
    RedrivePosition,
    Stuck,
    position_group_of,
)

STEP_SECONDS = 5
"""After this time, a console request starts on no further dead letter."""
READ_SECONDS = 30
PAUSE_SECONDS = 0.1
LETTERS_AT_ONCE = 25
"""How many dead letters and their records, of at most 1 MiB each, a request holds in memory."""
COMPRESSED_FROM_BYTES = 16 << 10

REQUESTS_PER_PRINCIPAL_MAX = 2
"""Limit (Console): concurrent requests of a person that read dead letters. Refusal: 429."""

_USE_THE_COMMAND = "use `rivven group redrive`"
_BAD_CONTENT = ErrorCode.INVALID_RECORD, ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.RECORD_LIST_TOO_LARGE


class LettersQuery(Input):
    group: Name
    after: str = Field(default="0:0", pattern=r"^[0-9]{1,10}:[0-9]{1,19}$", description="As last answered.")
    limit: int = Field(default=50, ge=1, le=ROWS_MAX)


class NewRedrive(Input):
    group: Name
    topic: Name
    source: Name
    force: bool = False
    skip: bool = False
    ends: dict[Index, Number] | None = Field(
        default=None,
        description="From the plan, so that a job that fails again is not sent again.",
    )


class _ConsoleLogs:
    """Gives the dead-letter logic (`LetterLogs`) access to topics, in the name of one request's caller."""

    letters_at_once = LETTERS_AT_ONCE

    def __init__(
        self,
        kafka: InProcessClient,
        workers: WorkerPool,
        rules: ConsoleRules,
        facts: RedriveFacts,
        call: AdminRequest,
    ) -> None:
        self._facts = facts
        self._kafka, self._workers, self._rules, self._call = kafka, workers, rules, call
        self._consumers = Consumers(kafka)

    async def require(self, topics: Mapping[str, set[str]], group: str) -> None:
        call = self._call
        for name, operations in topics.items():
            for operation in map(Operation.__getitem__, sorted(operations)):
                if not call.access.allowed(operation, ResourceType.TOPIC, call.stored_topic(name)):
                    raise missing_right_problem(operation, ResourceType.TOPIC, name)
        if not call.access.allowed(Operation.READ, ResourceType.GROUP, call.stored(group)):
            raise missing_right_problem(Operation.READ, ResourceType.GROUP, group)

    async def masks(self, topic: str) -> Mapping[str, Any]:
        return await self._rules.masks(self._call, topic)

    async def ranges(self, topic: str, *, committed: bool = True) -> dict[int, range]:
        kafka, call = self._kafka, self._call
        partitions = partitions_of(kafka.topic(call, topic))
        starts = await kafka.offsets(call, partitions, EARLIEST)
        ends = await kafka.offsets(call, starts, LATEST, READ_COMMITTED if committed else 0)
        if len(ends) < len(partitions):
            raise Problem(503, f"the leader of a partition of {topic} does not answer")
        return {at[1]: range(starts[at], ends[at]) for at in partitions}

    async def read(self, topic: str, partition: int, offsets: Sequence[int], limit: int) -> list[ReadRecord]:
        found, (low, high) = list[ReadRecord](), (offsets[0], offsets[-1] + 1) if offsets else (0, 0)
        only = None if isinstance(offsets, range) else list(offsets)
        now = asyncio.get_running_loop().time
        deadline = now() + READ_SECONDS
        while low < high and len(found) < limit:
            if now() > deadline:
                raise Problem(503, f"reading {topic} takes too long for the console; {_USE_THE_COMMAND}")
            room = limit - len(found)
            records, low = await self.fetch(topic, partition, range(low, high), only, room, UNMASKED_READER)
            for record in records:
                if len(record) < len(ReadRecord._fields):
                    at = f"offset {record[0]} of {topic}-{partition}"
                    raise Problem(422, f"the record at {at} is too large for the console; {_USE_THE_COMMAND}")
                found.append(ReadRecord(*record))
        return found

    async def fetch(
        self,
        topic: str,
        partition: int,
        offsets: range,
        only: list[int] | None,
        limit: int,
        client_id: str = "",
    ) -> tuple[list[tuple[Any, ...]], int]:
        """Send one Fetch request for `offsets` of a partition, and decode it with `whole_records`."""
        kafka, call = self._kafka, self._call
        answers = await fetch(
            kafka,
            call,
            kafka.topic(call, topic),
            {partition: offsets.start},
            FETCH_BYTES,
            client_id=client_id,
        )
        fetched = answers[partition]
        # Retention may have come meanwhile.
        if fetched.is_out_of_range and (start := (await self.ranges(topic))[partition].start) > offsets.start:
            return [], start
        if fetched.checked().stable_end < offsets.stop:
            raise RivvenError(f"the new leader of {topic} is catching up", ErrorCode.OFFSET_NOT_AVAILABLE)
        if not fetched.batches:  # A quota may have emptied the answer, so the records must not count as gone.
            await asyncio.sleep(PAUSE_SECONDS)
            return [], offsets.start
        job = fetched.batches, fetched.aborted, offsets.start, offsets.stop, only, limit
        found: tuple[list[tuple[Any, ...]], int] = await self._workers.run("whole_records", *job)
        return found

    async def tombstones(self, topic: str, partition: int, offsets: range) -> dict[bytes, int]:
        """Always raises 422: the console does not search for tombstones, as a partition's
        keys are unbounded.
        """
        raise Problem(422, f"{topic} is compacted, and must be searched for tombstones; {_USE_THE_COMMAND}")

    async def send(self, topic: str, partition: int, record: ReadRecord) -> None:
        kafka, call = self._kafka, self._call
        # A record that came compressed may fit into its topic only so.
        codec = LZ4 if len(record.value or b"") >= COMPRESSED_FROM_BYTES else NONE
        new = Record(0, call.now_ms, record.key, record.value, record.headers or ())
        batches = [(max(partition, 0), build_batch([new], codec=codec))]
        # An erasure may be ordered during a wait for a leader, so the letter must be judged anew.
        (produced,) = await produce(kafka, call, kafka.topic(call, topic), batches, patience_s=0)
        if (error := produced.error) is not None and error.code in _BAD_CONTENT:
            raise Stuck(f"the topic {topic} refuses the dead letter that is sent back to it: {error.message}")
        produced.stored_offset()

    async def fate(self, topic: str, partition: int, offset: int) -> str:
        return await self._facts.fate(self._call, topic, partition, offset)

    async def positions(self, group: str, topic: str) -> dict[int, RedrivePosition]:
        if not is_share(found := await self._consumers.find(self._call, group)):
            return {}
        starts = await self._consumers.positions_of(self._call, group, found)
        positions = {
            index: RedrivePosition(offset) for (name, index), offset in starts.items() if name == topic
        }
        return positions | await self._facts.held(self._call, group, topic)

    async def store(self, group: str, topic: str, partition: int, position: RedrivePosition) -> None:
        if position.held:
            await self._facts.hold(self._call, group, topic, partition, position)
        else:
            await self._consumers.set_start_offsets(self._call, group, topic, {partition: position.offset})


class LetterRoutes:
    def __init__(self, kafka: InProcessClient, workers: WorkerPool, rules: ConsoleRules) -> None:
        self._kafka, self._workers, self._rules = kafka, workers, rules
        self._facts = RedriveFacts(kafka)
        self._running = Counter[Principal]()
        self._sending: set[str] = set()

    @contextmanager
    def _logs(self, call: AdminRequest) -> Iterator[_ConsoleLogs]:
        who = call.subject.principal
        if self._running[who] >= REQUESTS_PER_PRINCIPAL_MAX:
            raise Problem(
                429, "too many requests at once: wait for your other requests about dead letters to end"
            )
        self._running[who] += 1
        try:
            yield _ConsoleLogs(self._kafka, self._workers, self._rules, self._facts, call)
        finally:
            self._running -= Counter([who])

    async def listing(self, call: AdminRequest[object, LettersQuery]) -> Raw:
        """List the dead letters that are not yet redriven, oldest first, with the caller's masks applied."""
        query, consumers, now = call.query, Consumers(self._kafka), asyncio.get_running_loop().time
        call.require(Operation.DESCRIBE, ResourceType.GROUP, call.stored(query.group))
        group = await consumers.require_group(call, query.group)
        topics = sorted({topic for topic, _ in await consumers.positions_of(call, query.group, group)})
        states = JobStates(self._kafka, call, query.group)
        if (source := states.letter_topic) is None:
            return answer(items=[], next=None, source=None, held=0, masked=False, writable=[])
        call.require(Operation.READ, ResourceType.TOPIC, call.stored_topic(source))
        unsent, held = await states.unsent(source, topics)
        (index, offset), items = map(int, query.after.split(":")), list[dict[str, Any]]()
        deadline = now() + STEP_SECONDS
        with self._logs(call) as logs:
            stable = await logs.ranges(source)
            while index in unsent and len(items) < query.limit and now() < deadline:
                # Only committed dead letters are listed, so the end is capped at the last stable offset.
                end = min(unsent[index].stop, stable[index].stop)
                if not (left := range(max(offset, unsent[index].start), end)):
                    index, offset = index + 1, 0
                    continue
                room = min(LETTERS_AT_ONCE, query.limit - len(items))
                records, offset = await logs.fetch(source, index, left, None, room)
                rows = (_dead_letter_row(index, *record) for record in records)
                # Several groups may share one dead-letter topic.
                items += [row for row in rows if row["group"] in (None, query.group)]
        # A cause may quote the failed record, so it is shown only to a caller who may read that record's
        # topic unmasked. Any writer can forge a letter's topic, so only the group's own topics count.
        readable = {row["topic"] for row in items} & {*topics}
        readable = {topic for topic in readable if await self._reads_unmasked(call, topic)}
        for row in items:
            if row["cause"] is not None and row["topic"] not in readable:
                row |= {"cause": None, "withheld": True}
        return answer(
            items=items,
            next=f"{index}:{offset}" if index in unsent else None,
            source=source,
            held=held,
            masked=not await self._reads_unmasked(call, source),
            writable=[topic for topic in topics if _is_allowed_on_topic(call, Operation.WRITE, topic)],
        )

    async def _reads_unmasked(self, call: AdminRequest, topic: str) -> bool:
        """Whether the caller may read `topic` with no mask applied.

        A dead letter's cause may quote the failed record, whose topic may have got a mask since.
        """
        return (
            _is_allowed_on_topic(call, Operation.READ, topic)
            and not (await self._rules.masks(call, topic))["on_read"]
        )

    async def plan(self, call: AdminRequest[NewRedrive]) -> Raw:
        return await self._redrive_next(call, dry_run=True)

    async def redrive(self, call: AdminRequest[NewRedrive]) -> Raw:
        name = position_group_of(call.body.group, call.body.topic)
        if not call.access.allowed(Operation.READ, ResourceType.GROUP, stored := call.stored(name)):
            raise missing_right_problem(Operation.READ, ResourceType.GROUP, name)
        if stored in self._sending:
            raise Problem(409, "another request is already sending these dead letters again")
        self._sending.add(stored)
        try:
            return await self._redrive_next(call, dry_run=False)
        finally:
            self._sending.discard(stored)

    async def _redrive_next(self, call: AdminRequest[NewRedrive], *, dry_run: bool) -> Raw:
        """Redrive the next dead letters, or check them in a dry run.

        In the response, `stopped` says why the redrive cannot go on, and `more` that another request is
        needed.
        """
        body, now = call.body, asyncio.get_running_loop().time
        counts, notes, stopped, more = Counter[str](), list[str](), None, False
        with self._logs(call) as logs:
            run = LetterRun(logs, body.group, body.topic, body.source, force=body.force, skip=body.skip)
            try:
                todo = await run.begin()
            except ClientFailed as failure:
                raise Problem(403 if failure.kind is FailureKind.DENIED else 422, failure.reason) from None
            notes += run.deletion_notes
            if body.ends is not None:
                todo = {at: range(own.start, min(own.stop, body.ends.get(at, 0))) for at, own in todo.items()}
            waiting = run.held_letters + sum(map(len, todo.values()))
            deadline = now() + STEP_SECONDS
            try:
                async with aclosing(run.run(todo, dry_run=dry_run)) as outcomes:
                    async for each in outcomes:
                        counts[each.result] += 1
                        # Every request looks at the held letters, so it must get past them to make progress.
                        if each.again and each.result == "listed":
                            continue
                        if note := _outcome_text(each):
                            notes.append(note)
                        passed = body.skip or each.result not in ("gone", "invalid")  # Or the run stops.
                        if more := passed and (now() > deadline or len(notes) >= ROWS_MAX):
                            break
            except ClientFailed as failure:
                stopped = failure.reason
            except (Problem, RivvenError) as error:  # The caller must still learn what was sent.
                stopped = (error if isinstance(error, Problem) else from_error(error)).detail
        call.outcome = {**counts, "stopped": stopped is not None}
        return answer(
            counts=counts,
            notes=notes,
            stopped=stopped,
            more=more and stopped is None,
            letters=waiting,
            ends={at: own.stop for at, own in todo.items()},
        )


def _outcome_text(outcome: LetterOutcome) -> str:
    """Returns what the page says about a letter, or "" if there is nothing to say."""
    text = outcome.reason or (outcome.doubt and f"forced, though {outcome.doubt}")
    return text and f"offset {outcome.offset} of partition {outcome.partition}: {text}"


def _is_allowed_on_topic(call: AdminRequest, operation: Operation, topic: str) -> bool:
    return call.access.sees(operation, ResourceType.TOPIC, call.stored_topic(topic))


def _dead_letter_row(partition: int, offset: int, timestamp: int, *rest: Any) -> dict[str, Any]:
    """Returns a dead letter's row for the page.

    Its content is untrusted: any writer of its topic can forge it.
    """
    headers = dict(rest[2] or ()) if rest else {}

    def text(name: str) -> str | None:
        value: bytes | None = headers.get(name)
        return None if value is None else value.decode(errors="replace")[:TEXT_LENGTH_MAX]

    return {
        "partition": partition,
        "offset": offset,
        "timestamp": timestamp,
        "group": text(f"{HEADER_PREFIX}group"),
        "topic": text(f"{HEADER_PREFIX}topic"),
        "job_partition": text(f"{HEADER_PREFIX}partition"),
        "job_offset": text(f"{HEADER_PREFIX}offset"),
        "last_offset": text(LAST_OFFSET_HEADER),
        "deliveries": text(f"{HEADER_PREFIX}delivery.count"),
        "message": text(f"{HEADER_PREFIX}message"),
        "error": text(ERROR_HEADER),
        "cause": text(CAUSE_HEADER),
        "withheld": False,
    }


def routes(kafka: InProcessClient, workers: WorkerPool, rules: ConsoleRules) -> list[AnyRoute]:
    on, data = LetterRoutes(kafka, workers, rules), (Reach.DATA, Filter())
    return [
        Route("GET", "/group/letters", *data, on.listing, "Dead letters", JSON, query=LettersQuery),
        Route("POST", "/group/redrive/plan", *data, on.plan, "A dry run", JSON, NewRedrive, relayed=True),
        Route(
            "POST",
            "/group/redrive",
            *data,
            on.redrive,
            "Send dead letters back",
            JSON,
            NewRedrive,
            audited="group_change",
            action="redrive",
            names=lambda call: f"group:{call.body.group}",
            facts=lambda call: {**call.body.model_dump(exclude={"group", "ends"}), **call.outcome},
        ),
    ]
