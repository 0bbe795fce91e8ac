"""The rows of the API table for share groups. The handlers check topics that the rules cannot reach."""

from __future__ import annotations

from typing import Any

from rivven.api import audited
from rivven.api.rules import Require, Split
from rivven.api.table import Handler, Row
from rivven.errors import ErrorCode
from rivven.protocol.api import ApiKey
from rivven.protocol.messages import RESPONSES
from rivven.types import Operation, ResourceType


def _failed(request: Any, _version: int, code: ErrorCode) -> Any:
    response: Any = RESPONSES[request.__api_key__]()
    response.error_code = code
    return response


def _deny_group(response: Any, item: Any, _version: int, code: ErrorCode) -> None:
    name = item if isinstance(item, str) else item.group_id
    response.groups.append(response.Group(group_id=name, error_code=code))


def _deny_partitions(response: Any, item: Any, _version: int, code: ErrorCode) -> None:
    entries = [
        response.Partition(partition_index=each.partition_index, error_code=code) for each in item.partitions
    ]
    response.responses.append(response.Topic(topic_name=item.topic_name, partitions=entries))


def _deny_topic(response: Any, item: Any, _version: int, code: ErrorCode) -> None:
    response.responses.append(response.Topic(topic_name=item.topic_name, error_code=code))


def share_rows(handler: Handler) -> list[Row]:
    read = Require(Operation.READ, ResourceType.GROUP, denied=_failed)
    delete = Require(Operation.DELETE, ResourceType.GROUP, denied=_failed)
    describe = Split(Operation.DESCRIBE, ResourceType.GROUP, deny=_deny_group)
    return [
        Row(ApiKey.SHARE_GROUP_HEARTBEAT, (read,), handler),
        Row(ApiKey.SHARE_GROUP_DESCRIBE, (describe,), handler),
        Row(ApiKey.SHARE_FETCH, (read,), handler),
        Row(ApiKey.SHARE_ACKNOWLEDGE, (read,), handler),
        Row(ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, (describe,), handler),
        Row(
            ApiKey.ALTER_SHARE_GROUP_OFFSETS,
            (read, Split(Operation.READ, ResourceType.TOPIC, deny=_deny_partitions)),
            handler,
            audited=audited.ALTER_SHARE_OFFSETS,
        ),
        Row(
            ApiKey.DELETE_SHARE_GROUP_OFFSETS,
            (delete, Split(Operation.READ, ResourceType.TOPIC, deny=_deny_topic)),
            handler,
            audited=audited.DELETE_SHARE_OFFSETS,
        ),
    ]
