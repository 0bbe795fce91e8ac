"""Tests every bucket operation that the broker needs. Nothing is uploaded or deleted until all work.

The probe writes, reads and deletes one small object under `probe/`. Above all it checks that the server
refuses a write whose condition (If-Match, If-None-Match) is false, because that is how a replaced leader is
kept from overwriting a manifest. `RemoteStore` asks `passed` before it changes anything.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from functools import partial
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
from rivven.remote.write_pacing import WritePace

FOLDER: Final = "probe/"
AGAIN_SECONDS: Final = 600.0
"""The interval between a successful probe and the next probe."""
RETRY_SECONDS: Final = (1.0, 15.0)
"""The initial and the maximum backoff after a failed probe."""
LEFTOVER_MS: Final = 86_400_000
"""A probe object older than this was left by an interrupted probe, and is deleted."""


class BucketProbe:
    """Checks periodically that the bucket works. `name` identifies the bucket in logs and faults."""

    def __init__(
        self, bucket: Bucket, name: str, faults: BucketFaults, clock: Clock, entropy: Callable[[int], bytes]
    ) -> None:
        self._bucket = bucket
        self._name = name
        self._faults = faults
        self._clock = clock
        self._entropy = entropy
        self._passed = asyncio.Event()
        self.pace = WritePace(clock)
        self.check_location: Callable[[str], None] | None = None
        """Called with the region that the bucket reports, if any. Raises BucketError to refuse the region."""
        self.check_owner: Callable[[], Awaitable[object]] | None = None
        """Raises a reported BucketError if another cluster owns the prefix, before the probe writes."""

    @property
    def passed(self) -> bool:
        return self._passed.is_set()

    async def wait(self) -> None:
        await self._passed.wait()

    async def run(self) -> None:
        """Probes the bucket periodically, with backoff after failures, until the task is cancelled."""
        pause, longest = RETRY_SECONDS
        while True:
            if await self.probe_once():
                pause = RETRY_SECONDS[0]
                await asyncio.sleep(AGAIN_SECONDS)
            else:
                await asyncio.sleep(pause)
                pause = min(2 * pause, longest)

    async def probe_once(self) -> bool:
        """Probes the bucket once, reports or clears its faults, and returns whether it passed."""
        key = FOLDER + self._entropy(8).hex()
        try:
            await self._test_operations(key)
        except ForeignPrefix:
            # `check_owner` has reported this already, under a subject of its own.
            self._faults.clear(self._name)
            self._passed.clear()
            return False
        except BucketError as error:
            self._faults.report(self._name, error.reason, str(error))
            if not isinstance(error, NoVerdict):  # A timeout does not revoke an earlier pass.
                self._passed.clear()
                with contextlib.suppress(BucketError):
                    await self._delete([key])
            return False
        for subject, (reason, _) in list(self._faults.open.items()):
            # Clear bucket-wide faults here: a failed read may never be retried, so its alert would stay.
            if subject == self._name or reason in OF_THE_WHOLE_BUCKET:
                self._faults.clear(subject)
        self._passed.set()
        return True

    async def test_once(self) -> None:
        """Probes the bucket for a command, which keeps no faults. Raises BucketError."""
        await self._test_operations(FOLDER + self._entropy(8).hex())

    async def _test_operations(self, key: str) -> None:
        bucket = self._bucket
        if self.check_location is not None and (location := await bucket.location()):
            self.check_location(location.lower())
        # List before any write, because some servers create a missing bucket on a write.
        listed = await bucket.list(FOLDER)
        if self.check_owner is not None:
            await self.check_owner()
        try:
            first = await self._put(key, b"first")
        except Redirected as redirect:
            if self.check_location is not None:  # The callback writes the refusal to the audit log.
                self.check_location(redirect.region.lower())
            raise
        with contextlib.suppress(Conflict):
            # The object exists, so this write must fail with Conflict.
            await self._put(key, b"wrong", if_absent=True)
            raise NoConditions("the S3 server has replaced an object in spite of If-None-Match")
        await self._put(key, b"second", if_match=first)
        with contextlib.suppress(Conflict):
            # The ETag `first` is outdated by now, so this write must fail too.
            await self._put(key, b"wrong", if_match=first)
            raise NoConditions("the S3 server has replaced an object in spite of If-Match")
        if (await bucket.get(key, 1, 3)).data != b"eco":  # A range read: three bytes of b"second".
            raise Altered(f"the test object {key} does not hold what was just written")
        old = self._clock.expiry_ms() - LEFTOVER_MS
        await self._delete([key, *(each.key for each in listed if each.modified_ms < old)])

    async def _put(self, key: str, body: bytes, if_match: str | None = None, if_absent: bool = False) -> str:
        put = partial(self._bucket.put, key, body, if_match=if_match, if_absent=if_absent)
        return await self.pace.write([key], put)

    async def _delete(self, keys: list[str]) -> None:
        await self.pace.write(keys, partial(self._bucket.delete, keys))
