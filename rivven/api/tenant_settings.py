"""The settings that the clients of a namespace may read and change. The rest belong to the operator."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from typing import Final

from msgspec.structs import replace

from rivven.cluster.metadata.config_changes import parsed_topic_value
from rivven.cluster.metadata.config_entries import ConfigEntry
from rivven.config.tenants import TopicBounds
from rivven.errors import ErrorCode, RivvenError

BROKER_SETTINGS_SHOWN: Final = frozenset(
    {
        "auto.create.topics.enable",
        "compression.type",
        "default.replication.factor",
        "delete.topic.enable",
        "errors.deadletterqueue.topic.name.prefix",
        "fetch.max.bytes",
        "group.consumer.assignors",
        "group.consumer.heartbeat.interval.ms",
        "group.consumer.session.timeout.ms",
        "group.max.session.timeout.ms",
        "group.min.session.timeout.ms",
        "log.cleanup.policy",
        "log.message.timestamp.type",
        "log.retention.bytes",
        "log.retention.hours",
        "log.retention.minutes",
        "log.retention.ms",
        "log.segment.bytes",
        "message.max.bytes",
        "min.insync.replicas",
        "num.partitions",
        "offset.metadata.max.bytes",
        "offsets.retention.minutes",
        "transaction.max.timeout.ms",
        "transactional.id.expiration.ms",
    }
)
"""The broker settings that a tenant may read: the defaults and bounds of topics, groups and transactions."""

TopicLimits = Mapping[str, TopicBounds]
NO_TOPIC_LIMITS: Final[TopicLimits] = {}

_OPERATORS: Final = ("encryption.", "leader.replication.throttled.", "follower.replication.throttled.")


def visible_broker_settings(entries: Iterable[ConfigEntry]) -> list[ConfigEntry]:
    return [replace(each, read_only=True) for each in entries if each.setting.name in BROKER_SETTINGS_SHOWN]


def is_operator_only(name: str) -> bool:
    """Whether only the operator decides this setting of a tenant's topic."""
    return name.startswith(_OPERATORS)


def check_topic_settings(
    settings: Iterable[tuple[str, str | None]], present: Mapping[str, str | None], limits: TopicLimits
) -> None:
    """Raises POLICY_VIOLATION for what a tenant may not set. Tools send back the settings that they have
    read, so a value that the topic already has is no change. None deletes a setting."""
    for name, value in settings:
        if is_operator_only(name) and value != present.get(name):
            raise RivvenError(f"{name} is the operator's to set", ErrorCode.POLICY_VIOLATION)
        if name in limits and value is not None and value != present.get(name):
            _check_bounds(name, float(parsed_topic_value(name, value)), limits[name])


def _check_bounds(name: str, value: float, bounds: TopicBounds) -> None:
    if value < 0:  # A negative value means "unlimited".
        value = math.inf
    if bounds.min is not None and value < bounds.min:
        reason = f"at least {bounds.min}"
    elif bounds.max is not None and value > bounds.max:
        reason = f"at most {bounds.max}"
    else:
        return
    raise RivvenError(f"{name} must be {reason} (tenants.topic_limits)", ErrorCode.POLICY_VIOLATION)
