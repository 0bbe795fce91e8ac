"""Writes batches to their partitions' leaders in a caller's name, with `acks=all`.

The batches have no producer id, so a repeated write would be stored twice. A batch is therefore sent again
only with proof that it was not appended. Whatever is not known to be such proof leaves it *in doubt*:

| what happened                                             | the batch is            |
|-----------------------------------------------------------|-------------------------|
| the call was not sent (`Unreachable`)                     | sent again              |
| NOT_LEADER_OR_FOLLOWER with the text `NOT_APPENDED`       | sent again              |
| the leader does not know the partition yet                | sent again              |
| a quota, or one of `_REFUSALS`                            | not stored              |
| any other NOT_LEADER_OR_FOLLOWER                          | in doubt                |
| a time-out, a broken call, a failed disk, a deleted topic | in doubt                |
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from rivven.api.produce import NOT_APPENDED
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.peer_interfaces import Unreachable
from rivven.errors import ErrorCode, PartitionDeleted, RivvenError, copy_to_raise, without_traceback
from rivven.http.relay.debts import InDebt
from rivven.http.relay.in_process_client import Caller, InProcessClient
from rivven.http.relay.leaders import PATIENCE_S, Leaders, not_known_yet
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey

TIMEOUT_MS = 8_000
"""How long a leader waits for the in-sync replicas. A call to another node ends after ten seconds."""

_REFUSALS = frozenset(
    {
        ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        ErrorCode.INVALID_TOPIC_EXCEPTION,
        ErrorCode.POLICY_VIOLATION,
        ErrorCode.CORRUPT_MESSAGE,
        ErrorCode.INVALID_RECORD,
        ErrorCode.INVALID_TIMESTAMP,
        ErrorCode.INVALID_REQUEST,
        ErrorCode.MESSAGE_TOO_LARGE,
        ErrorCode.RECORD_LIST_TOO_LARGE,
        ErrorCode.UNSUPPORTED_COMPRESSION_TYPE,
        ErrorCode.NOT_ENOUGH_REPLICAS,
    }
)
"""The errors that a leader gives only before an append."""

_DELETED = PartitionDeleted().message
"""The text of the UNKNOWN_TOPIC_OR_PARTITION that also reaches a batch which waits for its commit."""


class Produced(NamedTuple):
    """What became of one batch. It is stored, from `offset` on, if there is no `error`."""

    offset: int = -1
    error: RivvenError | None = None
    in_doubt: bool = False
    """Whether the batch may be stored in spite of the error."""
    record_errors: Sequence[tuple[int, str]] = ()
    """The refused records, by their index in the batch, with the reasons."""

    def stored_offset(self) -> int:
        """Returns the offset, or raises the error."""
        if self.error is not None:
            raise copy_to_raise(self.error)
        return self.offset


async def produce(
    kafka: InProcessClient,
    call: Caller,
    topic: Topic,
    batches: Sequence[tuple[int, bytes | bytearray]],
    *,
    refuse_in_debt: bool = False,
    patience_s: float = PATIENCE_S,
    confirm: Callable[[], Awaitable[None]] | None = None,
) -> list[Produced]:
    """Write pairs of a partition and a batch, and return the outcome of each. It raises no RivvenError.

    `topic` is named as in the caller's namespace. A partition may have several batches, which keep their
    order. With `refuse_in_debt`, a caller in debt gets the error `InDebt` and does not wait.

    `confirm` is called before each attempt, after any wait for a quota or a leader. If it raises RivvenError,
    that is the outcome of all unsent batches.
    """
    leaders = Leaders(kafka, call, topic, patience_s)
    outcomes = [Produced()] * len(batches)
    unsent = list(range(len(batches)))

    async def write_at(node: int, positions: list[int]) -> None:
        request = _request(topic.name, [batches[at] for at in positions])
        try:
            if refuse_in_debt:
                response = await leaders.send(ApiKey.PRODUCE, request, node, refuse_in_debt=True)
            else:
                response = await kafka.send_at_once(call, ApiKey.PRODUCE, request, node)
            found = [
                _outcome(entry, node) for each in response.responses for entry in each.partition_responses
            ]
        except RivvenError as error:
            in_doubt = not isinstance(error, Unreachable | InDebt)
            found = [Produced(error=without_traceback(error), in_doubt=in_doubt)] * len(positions)
        for at, outcome in zip(positions, found, strict=True):
            outcomes[at] = outcome

    while True:
        if not refuse_in_debt:
            await kafka.wait_for_throttle(call, ApiKey.PRODUCE)
        try:
            led = leaders.group([(at, batches[at][0]) for at in unsent])
            if refuse_in_debt and len(led) > 1:  # Or one leader would store its part while another refuses.
                await kafka.require_quota_at(call, leaders.stored, led)
            if confirm is not None:
                await confirm()
        except RivvenError as error:
            for at in unsent:
                outcomes[at] = Produced(error=without_traceback(error))
            return outcomes
        if len(led) == 1:  # A task would cost a small write a good part of its time.
            await write_at(*led.popitem())
        else:
            await asyncio.gather(*map(write_at, led, led.values()))
        unsent = _to_repeat(unsent, batches, outcomes)
        if not unsent or not await leaders.pause():
            return outcomes


def _request(name: str, batches: Sequence[tuple[int, bytes | bytearray]]) -> m.ProduceRequest:
    kind = m.ProduceRequest
    data = [kind.PartitionProduceData(index=index, records=memoryview(batch)) for index, batch in batches]
    return kind(
        acks=-1, timeout_ms=TIMEOUT_MS, topic_data=[kind.TopicProduceData(name=name, partition_data=data)]
    )


def _outcome(entry: m.ProduceResponse.PartitionProduceResponse, node: int) -> Produced:
    if not entry.error_code:
        return Produced(entry.base_offset)
    error = RivvenError(entry.error_message or "", ErrorCode(entry.error_code))
    if error.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION and error.message != _DELETED:
        return Produced(error=not_known_yet(node))
    is_refusal = error.code in _REFUSALS or error.message == NOT_APPENDED
    records = [(each.batch_index, each.batch_index_error_message or "") for each in entry.record_errors]
    return Produced(error=error, in_doubt=not is_refusal, record_errors=records)


def _to_repeat(
    sent: list[int], batches: Sequence[tuple[int, bytes | bytearray]], outcomes: list[Produced]
) -> list[int]:
    """Returns the batches that found no leader, except those that a later one may have overtaken."""
    repeated: list[int] = []
    overtaken: set[int] = set()
    for at in reversed(sent):
        partition, outcome = batches[at][0], outcomes[at]
        if outcome.error is None or outcome.in_doubt:
            overtaken.add(partition)
        elif _found_no_leader(outcome.error) and partition not in overtaken:
            repeated.append(at)
    return repeated[::-1]


def _found_no_leader(error: RivvenError) -> bool:
    return isinstance(error, Unreachable) or error.code in (
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.LEADER_NOT_AVAILABLE,
    )
