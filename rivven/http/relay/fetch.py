"""Reads batches from their partitions' leaders in a caller's name.

A read changes nothing, so it is repeated whenever a leader has moved or is silent. The topic is asked for by
its id, so one that is created again under the same name never passes for it.

Several leaders are first asked without a wait, so that the nearest does not always win. Only if none has
records do they all wait. The first answer with news then ends the waits of the others.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from rivven.api.fetch import READ_COMMITTED
from rivven.cluster.metadata.topic_state import Topic
from rivven.errors import ErrorCode, RivvenError, without_traceback
from rivven.http.relay.debts import InDebt
from rivven.http.relay.in_process_client import Caller, Kafka, raise_on_error
from rivven.http.relay.leaders import FIRST_PAUSE_S, PATIENCE_S, Leaders, not_known_yet
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey

_NO_LEADER = frozenset(
    {
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.LEADER_NOT_AVAILABLE,
        ErrorCode.BROKER_NOT_AVAILABLE,
        ErrorCode.REQUEST_TIMED_OUT,
    }
)


class Fetched(NamedTuple):
    """What one partition has answered. An offset that is not known is -1.

    Empty `batches` do not mean that the log ends: a quota or a size limit may have left no room.
    """

    batches: bytes = b""
    aborted: Sequence[tuple[int, int]] = ()
    """The first offset and the producer id of each aborted transaction in the batches."""
    log_start: int = -1
    stable_end: int = -1
    """The last stable offset, at which a read of committed records ends."""
    error: RivvenError | None = None

    @property
    def is_out_of_range(self) -> bool:
        return self.error is not None and self.error.code is ErrorCode.OFFSET_OUT_OF_RANGE

    def checked(self) -> Fetched:
        """Returns itself, or raises the error."""
        if self.error is not None:
            raise self.error
        return self


async def fetch(
    kafka: Kafka,
    call: Caller,
    topic: Topic,
    offsets: Mapping[int, int],
    max_bytes: int,
    *,
    committed: bool = True,
    wait_s: float = 0.0,
    refuse_in_debt: bool = False,
    patience_s: float = PATIENCE_S,
    client_id: str = "",
) -> dict[int, Fetched]:
    """Read from an offset of each partition, and return the answer of each. Earlier partitions are served
    first. The leaders share `max_bytes`, but each sends its first batch whatever its size.

    It returns when a partition has records or a final error, or after `wait_s`. If a leader is missing then,
    it goes on until `patience_s` have passed. With `refuse_in_debt`, a caller in debt gets the error `InDebt`
    and does not wait. Raises UnknownTopicOrPartition if the topic is gone or lacks a partition.
    """
    leaders = Leaders(kafka, call, topic, max(patience_s, wait_s))
    now = asyncio.get_running_loop().time
    wait_until = now() + wait_s
    found = dict.fromkeys(offsets, Fetched())

    async def read_at(node: int, partitions: list[int], size: int, seconds: float) -> None:
        request = _request(topic, {index: offsets[index] for index in partitions}, size, committed, seconds)
        try:
            response = await leaders.send(
                ApiKey.FETCH, request, node, refuse_in_debt=refuse_in_debt, client_id=client_id
            )
            raise_on_error(response)
        except RivvenError as error:
            found.update(dict.fromkeys(partitions, Fetched(error=without_traceback(error))))
            return
        entries = [entry for each in response.responses for entry in each.partitions]
        for entry in entries:
            found[entry.partition_index] = _answer(entry, node, is_local=node == kafka.questions.node_id)
        if refuse_in_debt and response.throttle_time_ms and not any(entry.records for entry in entries):
            for index in partitions:
                if found[index].error is None and offsets[index] < found[index].stable_end:
                    found[index] = found[index]._replace(error=InDebt(response.throttle_time_ms / 1000))

    all_have_answered = False
    while offsets:
        led = leaders.group([(index, index) for index in offsets])
        size, left_s = max(1, max_bytes // len(led)), max(0.0, wait_until - now())
        has_waited = len(led) == 1 or all_have_answered
        if len(led) == 1:
            await read_at(*led.popitem(), size, left_s)
        elif all_have_answered:
            await _until_first([asyncio.create_task(read_at(*each, size, left_s)) for each in led.items()])
        else:
            await asyncio.gather(*[read_at(*each, size, 0.0) for each in led.items()])
        errors = [each.error for each in found.values() if each.error is not None]
        if any(each.batches for each in found.values()) or any(e.code not in _NO_LEADER for e in errors):
            break
        all_have_answered = not errors
        if errors:
            if not await leaders.pause():
                break
        elif now() + FIRST_PAUSE_S >= wait_until:
            break
        elif has_waited:  # A leader has ended the wait early, and might do so again at once.
            await asyncio.sleep(FIRST_PAUSE_S)
    leaders.group([])  # A deletion is no passing fault of a leader.
    return found


async def _until_first(reads: list[asyncio.Task[None]]) -> None:
    try:
        done, _ = await asyncio.wait(reads, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for read in reads:
            read.cancel()
    for read in done:
        read.result()


def _request(
    topic: Topic, offsets: Mapping[int, int], size: int, committed: bool, wait_s: float
) -> m.FetchRequest:
    kind = m.FetchRequest
    asked = [
        kind.FetchPartition(partition=index, fetch_offset=offset, partition_max_bytes=size)
        for index, offset in offsets.items()
    ]
    return kind(
        max_wait_ms=round(wait_s * 1000),
        min_bytes=1 if wait_s else 0,
        max_bytes=size,
        isolation_level=READ_COMMITTED if committed else 0,
        topics=[kind.FetchTopic(topic=topic.name, topic_id=topic.topic_id, partitions=asked)],
    )


def _answer(entry: m.FetchResponse.PartitionData, node: int, *, is_local: bool) -> Fetched:
    code, error = ErrorCode(entry.error_code), None
    if code is ErrorCode.UNKNOWN_TOPIC_ID and is_local:  # This node knows the id, so it hides the topic.
        error = RivvenError("", ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    elif code in (ErrorCode.UNKNOWN_TOPIC_ID, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION):
        error = not_known_yet(node)
    elif code:
        error = RivvenError("", code)
    aborted = [(each.first_offset, each.producer_id) for each in entry.aborted_transactions or ()]
    assert not isinstance(entry.records, list)  # Only a response being encoded holds a list.
    return Fetched(
        bytes(entry.records or b""), aborted, entry.log_start_offset, entry.last_stable_offset, error
    )
