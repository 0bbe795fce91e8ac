"""The rows of the API table for share groups."""

from __future__ import annotations

from collections.abc import Callable

from rivven.api import audit_events
from rivven.api.api_table import Handler, Row
from rivven.api.permissions import DESCRIBE_TOPIC, READ_TOPIC, Reach, Require, Split
from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.types import Operation, ResourceType


def _failed(request: m.Request, _version: int, code: ErrorCode) -> m.Response:
    build: Callable[..., m.Response] = m.RESPONSES[request.__api_key__]
    return build(error_code=code)


def _deny_group(response: m.ShareGroupDescribeResponse, item: str, _version: int, code: ErrorCode) -> None:
    response.groups.append(response.Group(group_id=item, error_code=code))


def _deny_offsets(
    response: m.DescribeShareGroupOffsetsResponse,
    item: m.DescribeShareGroupOffsetsRequest.Group,
    _version: int,
    code: ErrorCode,
) -> None:
    response.groups.append(response.Group(group_id=item.group_id, error_code=code))


def _deny_partitions(
    response: m.AlterShareGroupOffsetsResponse,
    item: m.AlterShareGroupOffsetsRequest.Topic,
    _version: int,
    code: ErrorCode,
) -> None:
    entries = [
        response.Partition(partition_index=each.partition_index, error_code=code) for each in item.partitions
    ]
    response.responses.append(response.Topic(topic_name=item.topic_name, partitions=entries))


def _deny_topic(
    response: m.DeleteShareGroupOffsetsResponse,
    item: m.DeleteShareGroupOffsetsRequest.Topic,
    _version: int,
    code: ErrorCode,
) -> None:
    response.responses.append(response.Topic(topic_name=item.topic_name, error_code=code))


def share_rows(handler: Handler) -> list[Row]:
    read = Require(Operation.READ, ResourceType.GROUP, denied=_failed)
    delete = Require(Operation.DELETE, ResourceType.GROUP, denied=_failed)
    describe = Split(Operation.DESCRIBE, ResourceType.GROUP, deny=_deny_group)
    describe_offsets = Split(Operation.DESCRIBE, ResourceType.GROUP, deny=_deny_offsets)
    return [
        Row(m.ShareGroupHeartbeatRequest, Reach.DATA, (read, DESCRIBE_TOPIC), handler),
        Row(m.ShareGroupDescribeRequest, Reach.DATA, (describe,), handler),
        Row(m.ShareFetchRequest, Reach.DATA, (read, READ_TOPIC), handler),
        Row(m.ShareAcknowledgeRequest, Reach.DATA, (read, READ_TOPIC), handler),
        Row(m.DescribeShareGroupOffsetsRequest, Reach.DATA, (describe_offsets, DESCRIBE_TOPIC), handler),
        Row(
            m.AlterShareGroupOffsetsRequest,
            Reach.DATA,
            (read, Split(Operation.READ, ResourceType.TOPIC, deny=_deny_partitions)),
            handler,
            audited=audit_events.ALTER_SHARE_OFFSETS,
        ),
        Row(
            m.DeleteShareGroupOffsetsRequest,
            Reach.DATA,
            (delete, Split(Operation.READ, ResourceType.TOPIC, deny=_deny_topic)),
            handler,
            audited=audit_events.DELETE_SHARE_OFFSETS,
        ),
    ]
