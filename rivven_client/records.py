"""The record types that clients return: `Sent` for a record that was written, and `Record` for one that
was read."""

from __future__ import annotations

from datetime import UTC, datetime
from operator import methodcaller
from typing import TYPE_CHECKING, Any

from msgspec import Struct

if TYPE_CHECKING:
    from confluent_kafka import Message
else:  # `inspect.signature` evaluates the annotations of a struct.
    Message = Any

Headers = list[tuple[str, bytes | None]]

UNREADABLE: Headers = [("", None)]
"""Stands for the headers of a record in which a header's name is not UTF-8. Compare it by identity."""

_call_headers = methodcaller("headers")
"""Calls `headers()` on a confluent-kafka message in a way that always raises for a header name that is not
UTF-8.

For such a name the library sets an error and also returns a half-built list. Once Python has optimised a
plain method call, it overlooks the error, and the list crashes the process.
"""


def raw_headers(message: Any) -> Any:
    """Returns a message's headers, None if it has none, or UNREADABLE."""
    try:
        return _call_headers(message)
    except UnicodeDecodeError, SystemError:
        message.set_headers(UNREADABLE)  # confluent-kafka would hand out its half-built list next time.
        return UNREADABLE


def headers_of(message: Any) -> Any:
    """Returns a message's headers. Raises ValueError if a name is not UTF-8."""
    if (headers := raw_headers(message)) is UNREADABLE:
        raise ValueError("a header's name is not UTF-8")
    return headers or ()


class _RecordMetadata(Struct, eq=False):
    """A record's topic, partition, offset and time, read lazily from librdkafka's message.

    These are structs because one is made for every record, and a struct's constructor runs no Python.
    """

    _message: Message

    @property
    def topic(self) -> str:
        """The topic's name."""
        return self._message.topic() or ""

    @property
    def partition(self) -> int:
        """The partition's number."""
        return self._message.partition() or 0

    @property
    def offset(self) -> int:
        """The record's number in its partition."""
        return self._message.offset() or 0

    @property
    def timestamp_ms(self) -> int:
        """Milliseconds since 1970; -1 where the record has no time."""
        return self._message.timestamp()[1]

    @property
    def time(self) -> datetime | None:
        """The record's time."""
        ms = self.timestamp_ms
        return datetime.fromtimestamp(ms / 1000, UTC) if ms >= 0 else None

    def __repr__(self) -> str:  # without key and value, which may be secrets
        name = "Record" if isinstance(self, Record) else "Sent"
        return f"<{name} {self.topic}-{self.partition}@{self.offset}>"

    def __rich_repr__(self) -> list[tuple[str, Any]]:  # A struct would show its value in rich's tracebacks.
        return [("topic", self.topic), ("partition", self.partition), ("offset", self.offset)]


class Sent(_RecordMetadata, gc=False):
    """An acknowledged record: its topic, partition, offset and time."""


class Record[Value](_RecordMetadata, gc=False):
    """A record that was read."""

    # Bytes cannot be part of a cycle, and the garbage collector's visits slow a consumer of batches down.

    value: Value | None
    """The value, deserialized by the consumer's format; None for a tombstone."""

    @property
    def key(self) -> bytes | None:
        """The key as it was written."""
        key = self._message.key()
        return key.encode() if isinstance(key, str) else key

    @property
    def headers(self) -> Headers:
        """Names and values, in order; a name may repeat. Raises ValueError if one is not UTF-8."""
        headers = headers_of(self._message)
        return [(name, value.encode() if isinstance(value, str) else value) for name, value in headers]


class LoadedRecord[Value](Record[Value], gc=True):
    """A consumed record whose value was deserialized by a format.

    Such a value may hold a reference back to its record.
    """
