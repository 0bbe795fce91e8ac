"""Requests that a connection repeats are recognised by their bytes, and not decoded again (ADR 0021).

A prepared request serves only the common case. It declines anything else without side effects, and dispatch
then decodes the frame as usual. Permissions are never cached here: the authorizers are asked every time.
Quotas are charged as for a decoded request, and `mute` gets the throttle time.
"""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import Protocol

from rivven.rights.authorizer import Subject

Buffers = list[bytes | bytearray | memoryview]

PRODUCES_MAX = 8
"""The most topics with a prepared Produce on one connection. Requests for others are decoded each time."""

HEAD_BYTES_MAX = 448
"""The longest frame prefix by which a Produce is recognised. It includes the client id and the topic."""


class PreparedProduce(Protocol):
    """A fast path that serves repeated Produce requests for one topic without decoding them."""

    start: bytes
    """The first bytes of a matching frame: its API key and version."""
    head: bytes
    """The bytes between the correlation id and the count of partitions."""
    front: Struct
    """Reads `start`, the correlation id and `head` from a frame."""

    def serve(
        self,
        frame: memoryview,
        number: int,
        now_ms: int,
        produced: Callable[[Buffers | None], None],
        mute: Callable[[int], None],
        failed: Callable[[], None],
    ) -> bool:
        """Serve a matching frame as `Dispatch.serve` would. Returns False to have it decoded instead."""
        ...


class PreparedFetch(Protocol):
    """A Fetch that timed out without records, cached so that a repeat needs no decoding."""

    def remember(self, frame: memoryview, answer: Buffers, mute: Callable[[int], None]) -> bool:
        """Store the bytes of the request and of its response. Returns False if they are too large."""
        ...

    def repeats(self, frame: memoryview) -> bool:
        """Whether the frame repeats the stored request, and nothing relevant has changed since."""
        ...

    def park(self, frame: memoryview, ended: Callable[[Buffers | None], None]) -> None:
        """Wait without a task. `ended` gets the answer, or None if the frame must be served anew."""
        ...

    def cancel(self) -> None:
        """Stop waiting, without a call of `ended`."""
        ...


class Prepared:
    """A connection's prepared requests for one subject. A new login or client id discards them."""

    __slots__ = ("fetch", "produces", "subject")

    def __init__(self, subject: Subject | None) -> None:
        self.subject = subject
        self.produces: list[PreparedProduce] = []
        self.fetch: PreparedFetch | None = None
