"""Reads batches from their partitions' leaders in a caller's name.

A read changes nothing, so it is repeated whenever a leader has moved or is silent. The topic is asked for by
its id, so one that is created again under the same name never passes for it.

Several leaders are first asked without a wait, so that the nearest does not always win. Only if none has
records do they all wait. The first answer with news then ends the waits of the others. A slow
leader delays the records of the others by `SLOW_LEADER_S` at most.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from rivven.api.fetch import READ_COMMITTED
from rivven.cluster.metadata.topic_state import Topic
from rivven.errors import ErrorCode, OffsetOutOfRange, RivvenError, copy_to_raise, without_traceback
from rivven.http.relay.debts import InDebt
from rivven.http.relay.in_process_client import Caller, InProcessClient, raise_on_error
from rivven.http.relay.leaders import FIRST_PAUSE_S, PATIENCE_S, Leaders, not_known_yet
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.rights.quotas import FETCH_BYTES, Debt

SLOW_LEADER_S = 1.0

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
    diverged_at: int = -1
    """Where the log has been truncated below the offset, as the given leader epoch shows. The error is then
    OFFSET_OUT_OF_RANGE."""
    shared_epoch: int = -1
    """The leader epoch that ends at `diverged_at`."""
    leader: int = -1
    """The node that has sent the batches."""

    @property
    def is_final(self) -> bool:
        """Whether there are records, or an error that a repeated fetch would get again."""
        return bool(self.batches) or (self.error is not None and self.error.code not in _NO_LEADER)

    @property
    def is_out_of_range(self) -> bool:
        return self.error is not None and self.error.code is ErrorCode.OFFSET_OUT_OF_RANGE

    def checked(self) -> Fetched:
        """Returns itself, or raises the error."""
        if self.error is not None:
            raise copy_to_raise(self.error)
        return self


class _Asked(NamedTuple):
    topic: Topic
    offsets: Mapping[int, int]
    epochs: Mapping[int, int]
    max_bytes: int
    committed: bool
    refuse_in_debt: bool
    client_id: str


async def fetch(
    kafka: InProcessClient,
    call: Caller,
    topic: Topic,
    offsets: Mapping[int, int],
    max_bytes: int,
    *,
    epochs: Mapping[int, int] | None = None,
    committed: bool = True,
    wait_s: float = 0.0,
    refuse_in_debt: bool = False,
    patience_s: float = PATIENCE_S,
    client_id: str = "",
) -> dict[int, Fetched]:
    """Read from an offset of each partition, and return the answer of each. Earlier partitions are served
    first. The leaders share `max_bytes`, but each sends its first batch whatever its size. `epochs` has the
    leader epoch of the batch before an offset, by which a truncation is found.

    It returns when a partition has records or a final error, or after `wait_s`. If a leader is missing then,
    it goes on until `patience_s` have passed. With `refuse_in_debt`, a caller in debt gets the error `InDebt`
    and does not wait. Raises UnknownTopicOrPartition if the topic is gone or lacks a partition.
    """
    if not offsets:
        return {}
    leaders = Leaders(kafka, call, topic, max(patience_s, wait_s))
    asked = _Asked(topic, offsets, epochs or {}, max_bytes, committed, refuse_in_debt, client_id)
    found = await _Read(leaders, asked).run(wait_s)
    leaders.require_topic()  # A deletion must not look like a passing fault of a leader.
    return found


class _Read:
    """One call of `fetch`. It keeps the last answer of each partition."""

    def __init__(self, leaders: Leaders, asked: _Asked) -> None:
        self._leaders = leaders
        self._asked = asked
        self._found = dict.fromkeys(asked.offsets, Fetched())

    async def run(self, wait_s: float) -> dict[int, Fetched]:
        now = asyncio.get_running_loop().time
        wait_until = now() + wait_s
        may_wait = False
        while True:
            led = self._leaders.group([(index, index) for index in self._found])
            left_s = max(0.0, wait_until - now())
            has_waited = may_wait or len(led) == 1
            if len(led) == 1:
                await self._read_at(*led.popitem(), self._asked.max_bytes, left_s)
            else:
                await self._read_at_all(led, left_s, may_wait)
            if self._has_news():
                return self._found
            may_wait = all(each.error is None for each in self._found.values())
            if not may_wait:
                if not await self._leaders.pause():
                    return self._found
            elif now() + FIRST_PAUSE_S >= wait_until:
                return self._found
            elif has_waited:  # A leader has ended the wait early, and might do so again at once.
                await asyncio.sleep(FIRST_PAUSE_S)

    def _has_news(self) -> bool:
        return any(each.is_final for each in self._found.values())

    async def _read_at_all(self, led: Mapping[int, list[int]], left_s: float, may_wait: bool) -> None:
        size = max(1, self._asked.max_bytes // len(led))
        wait_s = left_s if may_wait else 0.0
        reads = [asyncio.create_task(self._read_at(*each, size, wait_s)) for each in led.items()]
        try:
            if may_wait:
                done, _ = await asyncio.wait(reads, return_when=asyncio.FIRST_COMPLETED)
            else:
                done, slow = await asyncio.wait(reads, timeout=SLOW_LEADER_S)
                if slow and not self._has_news() and left_s < 2 * SLOW_LEADER_S:  # No later round asks them.
                    done, _ = await asyncio.wait(reads)
        finally:
            for read in reads:
                read.cancel()
        for read in done:
            read.result()

    async def _read_at(self, node: int, partitions: list[int], size: int, wait_s: float) -> None:
        asked, found = self._asked, self._found
        request = self._request(partitions, size, wait_s)
        try:
            response = await self._leaders.send(
                ApiKey.FETCH, request, node, refuse_in_debt=asked.refuse_in_debt, client_id=asked.client_id
            )
            raise_on_error(response)
        except RivvenError as error:
            found.update(dict.fromkeys(partitions, Fetched(error=without_traceback(error))))
            return
        entries = [entry for topic in response.responses for entry in topic.partitions]
        for entry in entries:
            found[entry.partition_index] = _answer(entry, node)
        if asked.refuse_in_debt and response.throttle_time_ms and not any(each.records for each in entries):
            # The quota was used up while the fetch waited, and has left no room for its records.
            refusal = InDebt(Debt(response.throttle_time_ms / 1000, FETCH_BYTES))
            for index in partitions:
                if found[index].error is None and asked.offsets[index] < found[index].stable_end:
                    found[index] = found[index]._replace(error=refusal)

    def _request(self, partitions: list[int], size: int, wait_s: float) -> m.FetchRequest:
        asked, kind = self._asked, m.FetchRequest
        wanted = [
            kind.FetchPartition(
                partition=index,
                fetch_offset=asked.offsets[index],
                last_fetched_epoch=asked.epochs.get(index, -1),
                partition_max_bytes=size,
            )
            for index in partitions
        ]
        return kind(
            max_wait_ms=round(wait_s * 1000),
            min_bytes=1 if wait_s else 0,
            max_bytes=size,
            isolation_level=READ_COMMITTED if asked.committed else 0,
            topics=[kind.FetchTopic(topic_id=asked.topic.topic_id, partitions=wanted)],
        )


def _answer(entry: m.FetchResponse.PartitionData, node: int) -> Fetched:
    code = ErrorCode(entry.error_code)
    if code in (ErrorCode.UNKNOWN_TOPIC_ID, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION):
        return Fetched(error=not_known_yet(node))
    empty = Fetched(log_start=entry.log_start_offset, stable_end=entry.last_stable_offset)
    if code:
        return empty._replace(error=RivvenError("", code))
    if (diverging := entry.diverging_epoch) is not None:
        error = OffsetOutOfRange("the partition was truncated below this offset")
        return empty._replace(error=error, diverged_at=diverging.end_offset, shared_epoch=diverging.epoch)
    aborted = [(each.first_offset, each.producer_id) for each in entry.aborted_transactions or ()]
    assert not isinstance(entry.records, list)  # Only a response being encoded holds a list.
    return empty._replace(batches=bytes(entry.records or b""), aborted=aborted, leader=node)
