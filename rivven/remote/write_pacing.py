"""Spaces the writes to one key, for stores that allow only one a second, such as R2 and GCS.

Other stores lose no time, because a node waits only once its store has refused such a second write.
"""

from __future__ import annotations

import asyncio
import math
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from rivven.clock import Clock
from rivven.remote.bucket import Throttled

GAP_SECONDS: Final = 1.1
"""The pause between two writes to one object key, on a store that limits their rate. It counts from the
answer to the first.
"""
ATTEMPTS: Final = 4
"""The attempts of a write that the store throttles. They must all end before another copy of the cluster may
take over the bucket (see `fence`).
"""
LIMITED_SECONDS: Final = 3600
"""How long writes stay spaced after the store has throttled one. It ends, because a store without such a
limit may only have been overloaded.
"""


class WritePace:
    """Spaces one node's writes to each object key. It cannot see other nodes' writes, so a write that is
    throttled all the same is retried.
    """

    def __init__(self, clock: Clock) -> None:
        self._now = clock.monotonic
        self._free_at: OrderedDict[str, float] = OrderedDict()
        """By recently written object key: the monotonic time from which it may be written again, earliest
        first.
        """
        self._limited_until = -math.inf

    @property
    def limited(self) -> bool:
        return self._now() < self._limited_until

    async def write[T](self, keys: Sequence[str], call: Callable[[], Awaitable[T]]) -> T:
        """Returns the result of `call`, which writes or deletes these keys. Raises what it raises."""
        # `early` is by how many seconds this write comes too soon after the last one to any of its keys.
        early = max((self._free_at.get(key, -math.inf) for key in keys), default=-math.inf) - self._now()
        if early > 0 and self.limited:
            await asyncio.sleep(early)
        try:
            for _ in range(ATTEMPTS - 1):
                try:
                    return await call()
                except Throttled:
                    if early > 0:
                        # Only a throttled write that came too soon suggests a limit per key.
                        self._limited_until = self._now() + LIMITED_SECONDS
                    await asyncio.sleep(GAP_SECONDS)
            return await call()
        finally:
            self._record_write(keys)

    def _record_write(self, keys: Sequence[str]) -> None:
        """Records that these object keys were just written, and forgets the keys whose pause is over."""
        now = self._now()
        free_at = self._free_at
        while free_at and next(iter(free_at.values())) <= now:
            free_at.popitem(last=False)
        for key in keys:
            free_at[key] = now + GAP_SECONDS
            free_at.move_to_end(key)
