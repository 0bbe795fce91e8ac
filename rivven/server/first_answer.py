"""Lets the first answer of a turn of the loop leave at once. The later ones leave together at its end.

A send may have to wake its receiver, and drives the code that serves requests out of the processor's caches.
So sends cost less when they follow each other. A client that is alone in its turn does not wait for that.
"""

from __future__ import annotations

import asyncio


class FirstAnswer:
    """The connections of a listener share one."""

    __slots__ = ("_taken",)

    def __init__(self) -> None:
        self._taken = False

    def take(self, loop: asyncio.AbstractEventLoop) -> bool:
        """Whether the caller is the first in this turn."""
        if self._taken:
            return False
        self._taken = True
        loop.call_soon(self._end_turn)
        return True

    def _end_turn(self) -> None:
        self._taken = False
