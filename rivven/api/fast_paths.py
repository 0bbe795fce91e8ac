"""What dispatch knows of the fast paths, which serve a request from its bytes without decoding it (ADR 0021).

A connection's requests repeat most of their bytes. A *prepared* request has looked up once what those bytes
mean, and recognises the next frame by them. `produce_fast_path` and `fetch_fast_path` are the two kinds.

A fast path serves only the common case. It declines anything else before the request has had an effect, and
dispatch then decodes the frame as usual. Permissions are never cached: the authorizers are asked every time.
Quotas are charged as for a decoded request, and the callback `mute` gets the throttle time.
"""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import NamedTuple, Protocol

from rivven.api.memory_budget import Lease
from rivven.protocol import messages as m
from rivven.rights.authorizer import Subject

Buffers = list[bytes | bytearray | memoryview]

PRODUCES_MAX = 3
"""The most prepared Produce requests of one connection. They differ in acks, timeout or version. Other
requests are decoded each time.
"""

HEAD_BYTES_MAX = 448
"""The longest frame prefix by which a request is recognised. It includes the client id."""

SKIPS_MAX = 64
"""The most fetches in a row that skip the fast path, because it could not serve those before them."""


class PreparedProduce(Protocol):
    """A fast path that serves repeated Produce requests without decoding them."""

    start: bytes
    """The first bytes of a matching frame: its API key and version."""
    head: bytes
    """The bytes between the correlation id and the count of topics."""
    front: Struct
    """Reads `start`, the correlation id and `head` from a frame."""

    def learn(self, request: m.ProduceRequest) -> None:
        """Remember the topics of a matching request, which was decoded and authorised."""
        ...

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


class Header(NamedTuple):
    """A request's header without its correlation id, which lies between `start` and `client`."""

    start: bytes
    """The API key and the version."""
    client: bytes
    """The client id and the tagged fields."""
    size: int
    """The size of the whole header, which is the position of the body."""

    @classmethod
    def of(cls, frame: memoryview, size: int) -> Header:
        return cls(bytes(frame[:4]), bytes(frame[8:size]), size)

    def matches_frame(self, frame: memoryview) -> bool:
        """Whether a frame has this header, with any correlation id."""
        return frame[:4] == self.start and frame[8 : self.size] == self.client


class PreparedFetch(Protocol):
    """A fast path that serves a connection's fetches without decoding them, and without a task."""

    def recognises(self, frame: memoryview) -> bool:
        """Whether the frame has the header that this was prepared for, and the preparation still holds."""
        ...

    def accept(self, frame: memoryview, now_ms: int) -> bool:
        """Begin to serve a recognised frame; `park` must follow. Returns False to have it decoded instead."""
        ...

    def park(
        self,
        frame: memoryview,
        ended: Callable[[Buffers | None], None],
        mute: Callable[[int], None],
        *,
        at_once: bool,
    ) -> None:
        """Finish the accepted request, after a wait if need be. Without `at_once`, the running callback
        ends and others are served first.

        `ended` gets the answer, or None if the frame must be served anew, for the wait that it has left.
        """
        ...

    def cancel(self) -> None:
        """Stop waiting, without a call of `ended`."""
        ...

    def lease(self) -> Lease:
        """Reserve response memory for the answer that `ended` has just got, if it cannot be sent at once."""
        ...


class Backoff:
    """Lets a connection's fetches skip the fast path for longer and longer, while it cannot serve them."""

    __slots__ = ("failures", "skips")

    def __init__(self) -> None:
        self.failures = 0
        """How often in a row the fast path was tried in vain. It resets this when it answers."""
        self.skips = 0
        """How many of the next frames go straight to the handler."""

    def note_declined(self) -> None:
        """Note a frame that the fast path has not accepted. From the third in a row, the skips double."""
        if (skips := (1 << self.failures) // 4) < SKIPS_MAX:
            self.failures += 1
        self.skips = skips

    def fell_back(self) -> None:
        """Note a frame that the fast path has accepted, and then left to the handler. Served again, it must
        skip too.
        """
        self.note_declined()
        self.skips += 1


class Prepared:
    """A connection's prepared requests for one subject. A new login or client id discards them."""

    __slots__ = ("fetch", "fetch_backoff", "produces", "subject")

    def __init__(self, subject: Subject | None) -> None:
        self.subject = subject
        self.produces: list[PreparedProduce] = []
        self.fetch: PreparedFetch | None = None
        self.fetch_backoff = Backoff()
