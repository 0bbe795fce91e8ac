"""Bounds the memory that the bodies of running requests hold together."""

from __future__ import annotations

from rivven.core.fair_share import Ledger
from rivven.features.rest.errors import TOO_MANY, refusal
from rivven.http.admin.request_checks import Message, Receive
from rivven.types import Principal

BODY_BYTES_MAX = 4 << 20
"""Twice the largest chunk that Fluent Bit sends.

Limit (Admin API): body of a request that stores records, in bytes. Refusal: 413.
"""

BODIES_BYTES_MAX = 64 << 20
"""A body counts until its request is answered.

Pool (Admin API and console): bodies of the requests that store records, in bytes. Refusal: 429.
Share: nine tenths. Kept in: features.rest.bodies, features.rest.start.
"""


class CountedBody:
    """One request's body, which counts against its sender's share of `held` until `release`."""

    def __init__(self, held: Ledger, who: Principal, receive: Receive) -> None:
        self._held = held
        self._who = who
        self._receive = receive
        self._reserved = 0
        self._received = 0

    def reserve(self, size: int) -> None:
        """Makes room for a body of this size. Raises the 429 problem, and never waits."""
        more = size - self._reserved
        if more <= 0:
            return
        if not self._held.fits(self._who, more, BODIES_BYTES_MAX):
            raise refusal(TOO_MANY, "too many bytes are being sent at once; nothing was stored, so try again")
        self._held.add(self._who, more)
        self._reserved = size

    async def receive(self) -> Message:
        """Returns the next part. A body in chunks has announced no size, so it reserves as it grows."""
        message = await self._receive()
        self._received += len(message.get("body", b""))
        self.reserve(self._received)
        return message

    def release(self) -> None:
        self._held.add(self._who, -self._reserved)
        self._reserved = 0
