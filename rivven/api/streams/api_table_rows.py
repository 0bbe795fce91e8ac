"""The rows of the API table for streams groups."""

from __future__ import annotations

from rivven.api.api_table import Handler, Row
from rivven.api.permissions import DESCRIBE_TOPIC, Reach, Require, Split
from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.types import Operation, ResourceType


def _failed(
    _request: m.StreamsGroupHeartbeatRequest, _version: int, code: ErrorCode
) -> m.StreamsGroupHeartbeatResponse:
    return m.StreamsGroupHeartbeatResponse(error_code=code)


def _deny_group(response: m.StreamsGroupDescribeResponse, item: str, _version: int, code: ErrorCode) -> None:
    response.groups.append(response.DescribedGroup(group_id=item, error_code=code))


def streams_rows(handler: Handler) -> list[Row]:
    read = Require(Operation.READ, ResourceType.GROUP, denied=_failed)
    describe = Split(Operation.DESCRIBE, ResourceType.GROUP, deny=_deny_group)
    return [
        Row(m.StreamsGroupHeartbeatRequest, Reach.DATA, (read, DESCRIBE_TOPIC), handler),
        Row(m.StreamsGroupDescribeRequest, Reach.DATA, (describe,), handler),
    ]
