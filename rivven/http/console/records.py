"""The console's routes that produce and delete messages, by Kafka's requests in the caller's name."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field

from rivven.api.permissions import Permission, Reach
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode, InvalidRequest, RivvenError
from rivven.http.admin.large_responses import JSON, json_with_items
from rivven.http.admin.problem_details import Problem, not_found
from rivven.http.admin.request_checks import BODY_BYTES_MAX
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Raw, Route
from rivven.http.console.key_partition import find_key_partition
from rivven.http.console.schemas import ConsoleSchemas
from rivven.http.console.topic_effects import preview_trim
from rivven.http.relay.in_process_client import (
    PARTITIONS_PER_REQUEST,
    InProcessClient,
    partitions_of,
    raise_on_error,
)
from rivven.http.relay.leaders import UNAVAILABLE
from rivven.http.relay.produce import produce
from rivven.http.views.responses import INT64_MAX, Index, Name, Number, answer
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.records.batch import build_batch
from rivven.records.record import Record
from rivven.records.search import HEADERS_MAX
from rivven.types import Operation, ResourceType
from rivven.workers.pool import WorkerPool

TIMEOUT_MS = 8_000
"""The request timeout. It is shorter than that of a call between nodes, so the leader's answer arrives."""

KEY_BYTES_MAX = 64 << 10
"""The size limit of a message's key, which is hashed on the event loop.

Limit (Console): key of a message that is produced, in bytes. Refusal: 422.
"""

_NOT_DELETED = {
    ErrorCode.POLICY_VIOLATION: "cleanup.policy of this topic does not include delete",
    ErrorCode.INVALID_TOPIC_EXCEPTION: "the broker's own topics keep their messages",
}

Text = Annotated[str, Field(max_length=BODY_BYTES_MAX)]


class MessagePart(Input):
    """The key or value of a message to produce.

    With the format `schema`, `text` is JSON to encode, by default with the topic's newest schema.
    """

    text: Text
    format: Literal["text", "hex", "schema"] = "text"
    subject: Name = ""
    version: int | None = Field(default=None, ge=1, lt=2**31)


class NewMessage(Input):
    """A message to produce from the console. Without a value it is a tombstone."""

    key: MessagePart | None = None
    value: MessagePart | None
    headers: list[tuple[Name, Text | None]] = Field(default=[], max_length=HEADERS_MAX)
    partition: Index | None = None


class CutQuery(Input):
    """A deletion of old records to preview.

    `value` is the offset or time (ms) of the oldest record to keep.
    """

    partition: Index | None = None
    to: Literal["latest", "offset", "time"]
    value: int = Field(default=0, ge=0, le=INT64_MAX)


class NewStarts(Input):
    offsets: dict[Index, Number]


class RecordRoutes:
    def __init__(self, kafka: InProcessClient, workers: WorkerPool, schemas: ConsoleSchemas) -> None:
        self._kafka, self._workers, self._schemas = kafka, workers, schemas

    async def produce(self, call: AdminRequest[NewMessage]) -> Raw:
        """Produce one message. The answer says if it may be stored in spite of an error."""
        body = call.body
        topic = self._kafka.topic(call, call.path["topic"])
        key, value = (
            await self._encode_message_part(call, "key"),
            await self._encode_message_part(call, "value"),
        )
        if key and len(key) > KEY_BYTES_MAX:
            raise InvalidRequest(f"in the console, a record's key may have at most {KEY_BYTES_MAX} bytes")
        if body.partition is not None:
            index = body.partition
        elif key is None:
            index = call.now_ms % topic.partitions
        else:
            index = await find_key_partition(
                self._kafka, self._workers, call, topic, key, is_tombstone=value is None
            )
        if index >= topic.partitions:
            raise not_found("there is no such partition")
        headers = [(name, None if text is None else text.encode()) for name, text in body.headers]
        batch = build_batch([Record(0, call.now_ms, key, value, headers)])
        (produced,) = await produce(self._kafka, call, topic, [(index, batch)])
        if (error := produced.error) is not None and produced.in_doubt:
            doubt = "the message may have been stored, so look for it before you send it again"
            raise Problem(503, f"{error.message}; {doubt}", error=error.code.name)
        if error is not None and error.code in UNAVAILABLE:
            raise Problem(503, error.message, error=error.code.name)
        return answer(partition=index, offset=produced.stored_offset())

    async def plan(self, call: AdminRequest[object, CutQuery]) -> Raw:
        """Preview a deletion of records: returns each partition's log start offset before and after it."""
        query, topic = call.query, self._kafka.topic(call, call.path["topic"])
        partitions = partitions_of(topic)
        if query.partition is not None and not (
            partitions := partitions[query.partition : query.partition + 1]
        ):
            raise not_found("there is no such partition")
        starts, targets = await self._kafka.targets(call, partitions, query.to, query.value)
        deleted = {at[1]: range(starts[at], targets[at]) for at in partitions if targets[at] > starts[at]}
        return await json_with_items(
            {"effects": await preview_trim(self._kafka, call, topic, deleted)},
            ({"partition": index, "from": cut.start, "to": cut.stop} for index, cut in deleted.items()),
        )

    async def delete(self, call: AdminRequest[NewStarts]) -> None:
        """Delete records up to the planned offsets, so that those produced since the plan stay."""
        name, kind, offsets = call.path["topic"], m.DeleteRecordsRequest, call.body.offsets
        partitions = partitions_of(self._kafka.topic(call, name))
        if max(offsets, default=0) >= len(partitions):
            raise not_found("there is no such partition")
        done = 0
        for node, led in (
            await self._kafka.by_leader(call, (partitions[index] for index in offsets))
        ).items():
            async for some in current_time_slice().slices(led, PARTITIONS_PER_REQUEST):
                asked = [kind.DeleteRecordsPartition(partition_index=i, offset=offsets[i]) for _, i in some]
                topics = [kind.DeleteRecordsTopic(name=name, partitions=asked)]
                try:
                    request = kind(topics=topics, timeout_ms=TIMEOUT_MS)
                    response = await self._kafka.send(call, ApiKey.DELETE_RECORDS, request, node)
                    entries = response.topics[0].partitions
                    done += sum(not entry.error_code for entry in entries)
                    for entry in entries:
                        raise_on_error(entry)
                except RivvenError as error:
                    partly = f"; {done} of {len(offsets)} partitions are done" if done else ""
                    raise RivvenError(
                        _NOT_DELETED.get(error.code, error.message) + partly, error.code
                    ) from None

    async def _encode_message_part(self, call: AdminRequest[NewMessage], part: str) -> bytes | None:
        given: MessagePart | None = getattr(call.body, part)
        if given is None or given.format == "text":
            return None if given is None else given.text.encode()
        if given.format == "hex":
            try:
                return bytes.fromhex(given.text)
            except ValueError:
                raise InvalidRequest(f"the {part} is not hex: write two digits for each byte") from None
        if any(name == f"__{part}_schema_id" for name, _ in call.body.headers):
            raise InvalidRequest(
                f"the header __{part}_schema_id must be left out:"
                " consumers would use it instead of the schema that you chose"
            )
        subject = given.subject or f"{call.path['topic']}-{part}"
        if (found := self._schemas.find(call, subject, given.version or -1, for_writing=True)) is None:
            raise not_found(f"there is no such subject or version for the {part}")
        schema_id, source = found
        payload: bytes = await self._workers.run("encode_part", source, given.text, part)
        return b"\0" + schema_id.to_bytes(4) + payload


def routes(kafka: InProcessClient, workers: WorkerPool, schemas: ConsoleSchemas) -> list[AnyRoute]:
    on, path = RecordRoutes(kafka, workers, schemas), "/topics/{topic}/messages"
    write, describe, delete = (
        Permission(operation, ResourceType.TOPIC, "{topic}")
        for operation in (Operation.WRITE, Operation.DESCRIBE, Operation.DELETE)
    )
    return [
        Route("POST", path, Reach.DATA, write, on.produce, "Produce", JSON, NewMessage, relayed=True),
        Route("GET", f"{path}/plan", Reach.DATA, describe, on.plan, "What would go", JSON, query=CutQuery),
        Route(
            "DELETE", path, Reach.DATA, delete, on.delete, "Trim", None, NewStarts, status=204, relayed=True
        ),
    ]
