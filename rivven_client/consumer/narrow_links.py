"""Smaller fetches for a consumer whose link is too narrow for librdkafka's.

librdkafka asks for 1 MiB of each partition and 50 MiB in all, and delivers nothing until the whole response
has come. After `socket.timeout.ms` it drops the connection and asks for the same again. On a narrow link, a
consumer with a backlog so never gets a record.

A consumer begins with the large fetches, which a fast link needs. The sizes are fixed when librdkafka's
client is made, so after a time-out the consumer replaces that client, once, and goes on at the same
positions.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from confluent_kafka import Consumer

SMALL_FETCH_BYTES = 512 * 1024
"""A link of 100 kbit/s carries this within librdkafka's time-out. A larger batch still comes, alone."""

SMALL_FETCHES = {
    "fetch.max.bytes": SMALL_FETCH_BYTES,
    "message.max.bytes": SMALL_FETCH_BYTES,  # librdkafka refuses one that is larger than a fetch.
}

_SIZES = ("fetch.max.bytes", "fetch.min.bytes", "max.partition.fetch.bytes", "fetch.message.max.bytes")
_COMMITTED_WAIT_S = 10.0


def has_fetch_sizes(settings: Mapping[str, Any]) -> bool:
    """Whether the sizes of fetches are chosen already, by the user or after an earlier time-out."""
    return any(name in settings for name in _SIZES)


def successor_would_skip(
    member: Consumer, settings: Mapping[str, Any], *, keeps_positions: bool = True
) -> bool:
    """Whether a group's member must not be replaced, because its successor could skip records.

    Unless it starts at the beginning, a partition without a position or a committed offset starts at its end.
    The successor would find a later end. Without `keeps_positions`, only a committed offset helps it.
    """
    from confluent_kafka import KafkaException

    if settings.get("auto.offset.reset") in ("earliest", "smallest", "beginning"):
        return False
    try:
        unplaced = member.assignment()
        if keeps_positions:
            unplaced = [part for part in member.position(unplaced) if part.offset < 0]
        if not unplaced:
            return False
        return any(part.offset < 0 for part in member.committed(unplaced, _COMMITTED_WAIT_S))
    except KafkaException:
        return True
