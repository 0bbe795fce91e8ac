"""The config resource BROKER_LOGGER (KIP-412): one node's log levels, which last until its restart.

Beyond Kafka, a level may have a time after which it falls back, as in `DEBUG:10m`.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Sequence

from rivven.cluster.metadata.commands import ConfigChange, ConfigOperation
from rivven.cluster.metadata.config_entries import ConfigSource
from rivven.config.units import parse_duration
from rivven.errors import InvalidConfig, InvalidRequest
from rivven.protocol import messages as m
from rivven.telemetry.log_levels import LEVELS, LOGGERS, ROOT

FALLBACK_DAYS = 30

KAFKA_NAMES = {
    logging.DEBUG // 2: "TRACE",
    logging.DEBUG: "DEBUG",
    logging.INFO: "INFO",
    logging.WARNING: "WARN",
    logging.ERROR: "ERROR",
    logging.CRITICAL: "FATAL",
}
_NUMBERS = {name: level for level, name in KAFKA_NAMES.items()}
_Entry = m.DescribeConfigsResponse.DescribeConfigsResourceResult


def describe_loggers(wanted: Collection[str] | None, documentation: bool) -> list[_Entry]:
    return [
        _Entry(
            name=name,
            value=KAFKA_NAMES[LEVELS.level(name)],
            config_source=ConfigSource.DYNAMIC_BROKER_LOGGER,
            documentation=about if documentation else None,
        )
        for name, about in LOGGERS.items()
        if wanted is None or name in wanted
    ]


def alter_loggers(changes: Sequence[ConfigChange], validate_only: bool) -> None:
    """Change the levels of loggers, all of them or none. Raises RivvenError for an invalid change."""
    wanted = {}
    for change in changes:
        if change.name in wanted:
            raise InvalidRequest(f"the logger {change.name} is named twice")
        wanted[change.name] = _parse_level_change(change)
    if not validate_only:
        for name, (level, seconds) in wanted.items():
            LEVELS.change(name, level, seconds)


def _parse_level_change(change: ConfigChange) -> tuple[int | None, float | None]:
    if change.operation not in (ConfigOperation.SET, ConfigOperation.DELETE):
        raise InvalidRequest("a log level can only be set or deleted")
    if change.name not in LOGGERS:
        raise InvalidConfig(f"there is no logger {change.name[:100]!r}; see `rivven debug log-level list`")
    if change.operation == ConfigOperation.DELETE:
        if change.name == ROOT:
            raise InvalidRequest("the root logger needs a level: set one instead")
        return None, None
    name, timed, duration = (change.value or "").partition(":")
    if name not in _NUMBERS:
        raise InvalidConfig(f"{change.name}: the level must be one of {', '.join(_NUMBERS)}")
    seconds = parse_duration("s", duration)
    if timed and not 0 < (seconds or 0) <= FALLBACK_DAYS * 86_400:
        raise InvalidConfig(
            f"{change.name}: the log level's duration must be like 90s or 10m, and at most {FALLBACK_DAYS}d"
        )
    return _NUMBERS[name], seconds
