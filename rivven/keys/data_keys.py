"""A thread-safe cache of the data keys of segments, limited by count and by age."""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable
from typing import NamedTuple
from uuid import UUID

from rivven.log.encryption.sealing import Sealer, SegmentHeader


class _Kept(NamedTuple):
    sealer: Sealer
    used: float


class DataKeys:
    """Caches at most `keys_max` sealers (segment ciphers), and drops those unused for `lifetime_s`.

    OpenSSL overwrites the memory of a dropped key once no reader holds it.
    """

    def __init__(self, keys_max: int, lifetime_s: float, monotonic: Callable[[], float]) -> None:
        self._keys_max = keys_max
        self._lifetime_s = lifetime_s
        self._monotonic = monotonic
        self._kept: OrderedDict[SegmentHeader, _Kept] = OrderedDict()
        self._lock = threading.Lock()

    def __len__(self) -> int:
        return len(self._kept)

    def get(self, header: SegmentHeader, unwrap: Callable[[SegmentHeader], Sealer]) -> Sealer:
        """Returns the cipher of a segment. A cache miss calls `unwrap` and passes on its exceptions."""
        with self._lock:
            kept = self._kept.get(header)
            sealer = unwrap(header) if kept is None else kept.sealer
            self._cache_key(header, sealer)
            return sealer

    def put(self, header: SegmentHeader, sealer: Sealer) -> None:
        """Caches the cipher of a new segment."""
        with self._lock:
            self._cache_key(header, sealer)

    def sweep(self) -> None:
        """Drop the keys that have been idle for too long."""
        with self._lock:
            self._drop_old(self._monotonic())

    def forget(self, topic_id: UUID) -> None:
        """Drop the keys of a topic."""
        with self._lock:
            for header in [cache_key for cache_key in self._kept if cache_key.topic_id == topic_id]:
                del self._kept[header]

    def clear(self) -> None:
        with self._lock:
            self._kept.clear()

    def _cache_key(self, header: SegmentHeader, sealer: Sealer) -> None:
        now = self._monotonic()
        self._kept[header] = _Kept(sealer, now)
        self._kept.move_to_end(header)
        self._drop_old(now)
        while len(self._kept) > self._keys_max:
            self._kept.popitem(last=False)

    def _drop_old(self, now: float) -> None:
        while self._kept:
            oldest = next(iter(self._kept.values()))
            if now - oldest.used < self._lifetime_s:
                return
            self._kept.popitem(last=False)
