"""A bucket in memory that misbehaves as a seed decides: it loses answers, delays writes and is down."""

from __future__ import annotations

import asyncio
import hashlib
import random
from collections import Counter
from collections.abc import Callable, Sequence

from rivven.clock import Clock, SystemClock
from rivven.remote.bucket import Body, BucketError, Conflict, Got, Listed, Missing, NoVerdict, Throttled

DELAYED_CALLS_MAX = 20


class FakeBucket:
    """An in-memory bucket with injectable faults. It never sleeps, so it runs on any event loop."""

    def __init__(self, clock: Clock | None = None, seed: int = 0) -> None:
        self._clock = clock or SystemClock()
        self._random = random.Random(seed)  # noqa: S311
        self._modified_ms: dict[str, int] = {}
        self._late: list[tuple[int, Callable[[], object]]] = []
        self.objects: dict[str, bytes] = {}
        self.calls = Counter[str]()
        self.region: str | None = None
        self.down = False
        self.refusal: BucketError | None = None
        """If set, the error that every call to the bucket raises, such as `Denied`."""
        self.ignores_conditions = False
        self.emptied: set[str] = set()
        """Folders without objects that a listing names all the same, as a versioned MinIO does."""
        self.gap_s = 0.0
        """The time after a write in which a change of that key is refused."""
        self.throttled = 0
        self._written_at: dict[str, float] = {}
        self.lose = 0.0
        """The chance that a call gets no answer. Half of these calls have their effect."""
        self.delay = 0.0
        """The probability that a write or deletion gets no answer, and takes effect up to twenty calls
        later."""
        self.flowing = asyncio.Event()
        """An event that a test clears to make all calls to the bucket hang, and sets to let them go on."""
        self.flowing.set()

    def settle(self) -> None:
        """Let all delayed writes arrive."""
        self._apply_delayed_writes(self.calls.total() + DELAYED_CALLS_MAX)

    async def put(
        self, key: str, body: Body | Sequence[Body], *, if_match: str | None = None, if_absent: bool = False
    ) -> str:
        data = bytes(body) if isinstance(body, bytes | bytearray | memoryview) else b"".join(body)

        def write() -> str:
            self._check_write_rate(key)
            old = self.objects.get(key)
            differs = if_match is not None and (old is None or _etag(old) != if_match)
            if (differs or (if_absent and old is not None)) and not self.ignores_conditions:
                raise Conflict(f"put {key}: the precondition of the conditional write does not hold")
            self.objects[key], self._modified_ms[key] = data, self._clock.now_ms()
            if self.gap_s:
                self._written_at[key] = self._clock.monotonic()
            return _etag(data)

        return await self._call("put", write)

    async def get(self, key: str, start: int = 0, length: int | None = None) -> Got:
        def read() -> Got:
            if (data := self.objects.get(key)) is None:
                raise Missing(f"get {key}: there is no such object")
            return Got(data[start : None if length is None else start + length], _etag(data))

        return await self._call("get", read)

    async def read_into(self, key: str, start: int, buffer: memoryview) -> int:
        data = (await self.get(key, start, len(buffer))).data
        buffer[: len(data)] = data
        return len(data)

    async def list(self, prefix: str, *, shallow: bool = False) -> Sequence[Listed]:
        def listing() -> Sequence[Listed]:
            keys = sorted(key for key in self.objects if key.startswith(prefix))
            keys = [key for key in keys if not shallow or "/" not in key.removeprefix(prefix)]
            return [Listed(key, len(self.objects[key]), self._modified_ms.get(key, 0)) for key in keys]

        return await self._call("list", listing)

    async def folders(self, prefix: str) -> Sequence[str]:
        below = [found.key.removeprefix(prefix) for found in await self.list(prefix)]
        below += (folder.removeprefix(prefix) for folder in self.emptied if folder.startswith(prefix))
        return sorted({key.partition("/")[0] for key in below if "/" in key})

    async def holds(self, prefix: str) -> bool:
        return bool(await self.list(prefix))

    async def delete(self, keys: Sequence[str]) -> None:
        keys = tuple(keys)

        def remove() -> None:
            for key in keys:
                self._check_write_rate(key)
                self.objects.pop(key, None)

        await self._call("delete", remove)

    async def location(self) -> str | None:
        return await self._call("location", lambda: self.region)

    def _check_write_rate(self, key: str) -> None:
        if key in self._written_at and self._clock.monotonic() - self._written_at[key] < self.gap_s:
            self.throttled += 1
            raise Throttled(f"{key}: the object was written a moment ago, so this write is throttled")

    async def _call[T](self, name: str, effect: Callable[[], T]) -> T:
        self.calls[name] += 1
        await self._simulate_latency()
        await self.flowing.wait()
        if self.down or self.refusal is not None:
            raise self.refusal or NoVerdict(f"{name}: the bucket is down")
        self._apply_delayed_writes(self.calls.total())
        if name in ("put", "delete") and self._random.random() < self.delay:
            self._late.append((self.calls.total() + self._random.randint(1, DELAYED_CALLS_MAX), effect))
            raise NoVerdict(f"{name}: no answer in time")
        if self._random.random() < self.lose:
            if self._random.random() < 0.5:
                _run_ignoring_errors(effect)
            raise NoVerdict(f"{name}: the answer was lost")
        try:
            return effect()
        finally:
            await self._simulate_latency()

    async def _simulate_latency(self) -> None:
        for _ in range(self._random.randint(1, 3)):
            await asyncio.sleep(0)

    def _apply_delayed_writes(self, now: int) -> None:
        due = [effect for when, effect in self._late if when <= now]
        self._late = [late for late in self._late if late[0] > now]
        for effect in due:
            _run_ignoring_errors(effect)


def _run_ignoring_errors(effect: Callable[[], object]) -> None:
    try:
        effect()
    except BucketError:
        return


def _etag(data: bytes) -> str:
    """Returns an object's ETag. As at AWS, equal contents have equal ETags."""
    return f'"{hashlib.md5(data, usedforsecurity=False).hexdigest()}"'
