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
from typing import Any

SMALL_FETCH_BYTES = 512 * 1024
"""A link of 100 kbit/s carries this within librdkafka's time-out. A larger batch still comes, alone."""

SMALL_FETCHES = {
    "fetch.max.bytes": SMALL_FETCH_BYTES,
    "message.max.bytes": SMALL_FETCH_BYTES,  # librdkafka refuses one that is larger than a fetch.
}

_SIZES = ("fetch.max.bytes", "fetch.min.bytes", "max.partition.fetch.bytes", "fetch.message.max.bytes")


def has_fetch_sizes(settings: Mapping[str, Any]) -> bool:
    """Whether the sizes of fetches are chosen already, by the user or after an earlier time-out."""
    return any(name in settings for name in _SIZES)
