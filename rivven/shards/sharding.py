"""Which partition of its internal topic a group or transactional id belongs to, as in Kafka. Pure."""

from __future__ import annotations

from functools import lru_cache

_INT32_MIN = -(1 << 31)

_REMEMBERED_CHARACTERS = 256
"""The hashes of longer ids are not cached, which keeps the cache small."""


def java_string_hash(text: str) -> int:
    """Java's String.hashCode: over UTF-16 code units, wrapping at 32 bits, signed."""
    units = text.encode("utf-16-le", "surrogatepass")
    value = 0
    for index in range(0, len(units), 2):
        value = (value * 31 + units[index] + (units[index + 1] << 8)) & 0xFFFFFFFF
    return value - (1 << 32) if value >= 1 << 31 else value


_remembered_hash = lru_cache(maxsize=4096)(java_string_hash)


def shard_of(key: str, count: int) -> int:
    """The partition for a group id or transactional id, as in Kafka: the absolute value of its Java hash,
    modulo `count`. The lowest int32, which has no absolute value in Java, counts as 0."""
    value = _remembered_hash(key) if len(key) <= _REMEMBERED_CHARACTERS else java_string_hash(key)
    return 0 if value == _INT32_MIN else abs(value) % count
