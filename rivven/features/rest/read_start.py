"""Finds the positions at which a read without a cursor begins."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from rivven.api.fetch import READ_COMMITTED
from rivven.api.offsets import LATEST
from rivven.cluster.metadata.topic_state import Topic
from rivven.errors import ErrorCode, RivvenError
from rivven.features.rest.cursor import Position
from rivven.features.rest.errors import UNAVAILABLE, refusal
from rivven.http.admin.routes import AdminRequest
from rivven.http.relay.in_process_client import InProcessClient
from rivven.http.relay.leaders import PATIENCE_S, Leaders
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey


async def find_start(
    kafka: InProcessClient, call: AdminRequest, topic: Topic, partitions: Sequence[int], timestamp: int
) -> dict[int, Position]:
    """Returns the position of a time, of `EARLIEST` or of `LATEST` in every partition.

    No position is guessed: while a leader is silent, it raises the 503 problem.
    """
    leaders = Leaders(kafka, call, topic, PATIENCE_S)
    if timestamp < 0:
        return await _list_offsets(leaders, topic, partitions, timestamp)
    # The ends come first. A record that arrives between the two questions would otherwise be skipped.
    ends = await _list_offsets(leaders, topic, partitions, LATEST)
    found = await _list_offsets(leaders, topic, partitions, timestamp)
    return {index: found[index] if found[index].offset >= 0 else ends[index] for index in partitions}


async def _list_offsets(
    leaders: Leaders, topic: Topic, partitions: Sequence[int], timestamp: int
) -> dict[int, Position]:
    """Unlike `InProcessClient.offsets`, it follows a new leader, keeps the epochs, and reports a denial."""
    found: dict[int, Position] = {}
    errors: dict[int, ErrorCode] = {}
    kind = m.ListOffsetsRequest

    async def ask(node: int, indexes: list[int]) -> None:
        asked = [kind.ListOffsetsPartition(partition_index=index, timestamp=timestamp) for index in indexes]
        topics = [kind.ListOffsetsTopic(name=topic.name, partitions=asked)]
        request = kind(replica_id=-1, isolation_level=READ_COMMITTED, topics=topics)
        try:
            response = await leaders.send(ApiKey.LIST_OFFSETS, request, node, refuse_in_debt=False)
        except RivvenError as error:
            errors.update(dict.fromkeys(indexes, error.code))
            return
        for entry in response.topics[0].partitions:
            if entry.error_code:
                errors[entry.partition_index] = ErrorCode(entry.error_code)
            else:
                found[entry.partition_index] = Position(entry.offset, entry.leader_epoch)

    while True:
        errors.clear()
        led = leaders.group((index, index) for index in partitions if index not in found)
        await asyncio.gather(*map(ask, led, led.values()))
        if not errors:
            return found
        if ErrorCode.TOPIC_AUTHORIZATION_FAILED in errors.values():
            reason = "you are not allowed to do this: finding the start needs DESCRIBE on the topic"
            raise RivvenError(reason, ErrorCode.TOPIC_AUTHORIZATION_FAILED)
        if not await leaders.pause():
            index = min(errors)
            raise refusal(UNAVAILABLE, f"partition {index} cannot be read now: {errors[index].name}")
