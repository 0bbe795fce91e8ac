"""Tries everything that the broker needs of the bucket. Nothing is uploaded or deleted until it all works."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Final

from rivven.clock import Clock
from rivven.remote.bucket import (
    Altered,
    Bucket,
    BucketError,
    Conflict,
    NoConditions,
    NoVerdict,
    Redirected,
)
from rivven.remote.faults import OF_THE_WHOLE_BUCKET, BucketFaults
from rivven.remote.store import ForeignPrefix

FOLDER: Final = "probe/"
AGAIN_SECONDS: Final = 600.0
"""From a probe that has passed to the next."""
RETRY_SECONDS: Final = (1.0, 15.0)
"""The first and the longest pause after a probe that has failed."""
LEFTOVER_MS: Final = 86_400_000
"""An older object is from a probe that was cut off."""


class BucketProbe:
    """`name` is what the log calls the bucket."""

    def __init__(
        self, bucket: Bucket, name: str, faults: BucketFaults, clock: Clock, entropy: Callable[[int], bytes]
    ) -> None:
        self._bucket, self._name, self._faults = bucket, name, faults
        self._clock, self._entropy = clock, entropy
        self._passed = asyncio.Event()
        self.check_location: Callable[[str], None] | None = None
        """Gets the region that the bucket names, if it names one. Raises BucketError."""
        self.check_owner: Callable[[], Awaitable[object]] | None = None
        """Raises BucketError. It reports another cluster's prefix, where not even a probe may write."""

    @property
    def passed(self) -> bool:
        return self._passed.is_set()

    async def wait(self) -> None:
        await self._passed.wait()

    async def run(self) -> None:
        """Probe again and again, until it is cancelled."""
        pause, longest = RETRY_SECONDS
        while True:
            if await self.once():
                pause = RETRY_SECONDS[0]
                await asyncio.sleep(AGAIN_SECONDS)
            else:
                await asyncio.sleep(pause)
                pause = min(2 * pause, longest)

    async def once(self) -> bool:
        key = FOLDER + self._entropy(8).hex()
        try:
            await self._try(key)
        except ForeignPrefix:
            self._faults.clear(self._name)
            self._passed.clear()
            return False
        except BucketError as error:
            self._faults.report(self._name, error.reason, str(error))
            if not isinstance(error, NoVerdict):  # Silence disproves nothing that has been shown.
                self._passed.clear()
                with contextlib.suppress(BucketError):
                    await self._bucket.delete([key])
            return False
        for subject, (reason, _) in list(self._faults.open.items()):
            # Nobody may repeat a read that has failed, and its alert would then never end.
            if subject == self._name or reason in OF_THE_WHOLE_BUCKET:
                self._faults.clear(subject)
        self._passed.set()
        return True

    async def _try(self, key: str) -> None:
        bucket = self._bucket
        if self.check_location is not None and (location := await bucket.location()):
            self.check_location(location.lower())
        # This comes before any write, for which some servers would create the bucket.
        listed = await bucket.list(FOLDER)
        if self.check_owner is not None:
            await self.check_owner()
        try:
            first = await bucket.put(key, b"first")
        except Redirected as redirect:
            if self.check_location is not None:  # It audits the refusal.
                self.check_location(redirect.region.lower())
            raise
        with contextlib.suppress(Conflict):
            await bucket.put(key, b"wrong", if_absent=True)
            raise NoConditions("the server has replaced an object in spite of If-None-Match")
        await bucket.put(key, b"second", if_match=first)
        with contextlib.suppress(Conflict):
            await bucket.put(key, b"wrong", if_match=first)
            raise NoConditions("the server has replaced an object in spite of If-Match")
        if (await bucket.get(key, 1, 3)).data != b"eco":
            raise Altered(f"{key} does not hold what was just written")
        old = self._clock.now_ms() - LEFTOVER_MS
        await bucket.delete([key, *(each.key for each in listed if each.modified_ms < old)])
