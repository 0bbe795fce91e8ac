"""A long message in pieces says the same, and so do the joined answers."""

from typing import Any

import pytest

from benches.harness.wide_requests import wide_requests
from rivven.protocol import messages as m
from rivven.protocol.message_splitting import (
    _count_elements,
    clear_in_chunks,
    join,
    split_message,
    split_together,
)

_Topic = m.ListOffsetsRequest.ListOffsetsTopic
_Partition = m.ListOffsetsRequest.ListOffsetsPartition
ELEMENTS = 300


def offsets(*partitions: int) -> m.ListOffsetsRequest:
    return m.ListOffsetsRequest(
        replica_id=-1,
        topics=[
            _Topic(
                name=f"t{number}", partitions=[_Partition(partition_index=index) for index in range(count)]
            )
            for number, count in enumerate(partitions)
        ],
    )


def joined(parts: list[Any]) -> Any:
    whole, *more = parts
    for part in more:
        join(whole, part)
    return whole


@pytest.mark.parametrize("partitions", [(1, 2, 3), (200,), (1, 70, 1, 1), (), (0, 0, 0)])
def test_large_protocol_message_splits_into_small_parts_that_rejoin_to_the_original(
    partitions: tuple[int, ...],
) -> None:
    whole = offsets(*partitions)
    parts = list(split_message(whole, 20))
    assert all(_count_elements(part, 1000) <= 2 * 20 and part.replica_id == -1 for part in parts)
    assert joined(parts) == offsets(*partitions) == whole


def test_splitting_a_small_protocol_message_returns_it_uncopied() -> None:
    whole = offsets(1, 2)
    assert next(split_message(whole)) is whole


@pytest.mark.parametrize(
    "request_",
    [pytest.param(request[3], id=f"{request[0].name}-{request[1]}") for request in wide_requests(ELEMENTS)],
)
def test_every_kafka_request_with_a_list_can_be_split_into_parts_and_rejoined(request_: Any) -> None:
    parts = list(split_message(request_, 50))
    assert len(parts) >= ELEMENTS // 100
    assert joined(parts) == request_


def test_long_request_and_its_response_are_split_at_the_same_places() -> None:
    request = m.DeleteGroupsRequest(groups_names=[f"g{number}" for number in range(7)])
    result = m.DeleteGroupsResponse.DeletableGroupResult
    answer = m.DeleteGroupsResponse(results=[result(group_id=name) for name in request.groups_names])
    cut = list(split_together(request, answer, size=3))
    assert [len(asked.groups_names) for asked, _ in cut] == [3, 3, 1]
    assert all(asked.groups_names == [result.group_id for result in said.results] for asked, said in cut)
    assert list(split_together(request, answer)) == [(request, answer)]


def test_large_protocol_message_is_freed_in_several_steps() -> None:
    request = m.DeleteGroupsRequest(groups_names=["g"] * 1200)
    assert len(list(clear_in_chunks(request))) == 3
    assert request.groups_names == []
