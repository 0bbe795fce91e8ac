"""Refusals that name their topic or group in Kafka's words.

Java clients and Kafka's tools show only the broker's text, and scripts search it. Names may be stored names.
"""

from __future__ import annotations

from rivven.cluster.metadata.topic_names import NAME_CHARACTERS_MAX
from rivven.errors import ErrorCode, RivvenError, UnknownTopicOrPartition
from rivven.protocol.namespaces import strip_namespace_prefix


def topic_exists(name: str) -> RivvenError:
    return RivvenError(f"Topic '{shown_name(name)}' already exists.", ErrorCode.TOPIC_ALREADY_EXISTS)


def topic_not_found(name: str) -> RivvenError:
    return UnknownTopicOrPartition(f"The topic '{shown_name(name)}' does not exist.")


def group_not_found(group_id: str) -> RivvenError:
    return RivvenError(f"Group {shown_name(group_id)} not found.", ErrorCode.GROUP_ID_NOT_FOUND)


def wrong_group_type(group_id: str, wanted: str) -> RivvenError:
    return RivvenError(f"Group {shown_name(group_id)} is not a {wanted} group.", ErrorCode.GROUP_ID_NOT_FOUND)


def shown_name(name: str) -> str:
    """Returns a topic or group name as its client knows it, truncated so that the error message fits into
    every version of a response.
    """
    return strip_namespace_prefix(name)[:NAME_CHARACTERS_MAX]
