"""Reads the subscribed topics from the metadata that a classic consumer sends in JoinGroup. Pure.

The coordinator needs them only to know whether a group still uses a topic, whose offsets must then stay. The
metadata itself is passed on untouched. In Kafka's consumer protocol it begins like this:

    version i16 | count i32 | count x (length i16, topic utf-8) | whatever the version adds
"""

from __future__ import annotations

import struct
from functools import lru_cache

_HEAD = struct.Struct(">hi")
_LENGTH = struct.Struct(">h")

SMALLEST_TOPIC_BYTES = 3
"""The smallest encoded topic: a length and one letter. It bounds the topic count by the bytes present."""


@lru_cache(maxsize=16)
def interned(names: frozenset[str]) -> frozenset[str]:
    """Returns a cached equal set, so that members with the same subscription share one object."""
    return names


def topics_of(metadata: bytes) -> frozenset[str] | None:
    """The subscribed topics, None when the bytes are not a consumer subscription."""
    if len(metadata) < _HEAD.size:
        return None
    version, count = _HEAD.unpack_from(metadata)
    position = _HEAD.size
    if version < 0 or not 0 <= count <= (len(metadata) - position) // SMALLEST_TOPIC_BYTES:
        return None
    topics = set()
    for _ in range(count):
        if position + _LENGTH.size > len(metadata):
            return None
        (length,) = _LENGTH.unpack_from(metadata, position)
        position += _LENGTH.size
        name = metadata[position : position + length] if length > 0 else b""
        if len(name) != length or not name:
            return None
        position += length
        try:
            topics.add(name.decode())
        except UnicodeDecodeError:
            return None
    return frozenset(topics)
