"""Waits, on the caller's thread, for a change to reach all machines of a key service.

AWS KMS is eventually consistent, and so are standbys and replicas of Vault: shortly after a change a key that
lives may be "not found". Nothing may rest on such an answer, least of all a certificate of erasure.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final

from rivven_keys.provider import KeyGone
from rivven_shared.clock import Clock
from rivven_shared.per_process import ProcessLock

SETTLE_SECONDS: Final = 600.0
"""How long after a change of a key the key service may still wrongly answer "not found".

AWS states seconds for most changes, and minutes for some.
"""

PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX = 0.1, 1.0
"""Bounds of the pause between requests for a key that should exist."""

REMEMBERED_MAX: Final = 10_000
"""Most changed keys, and most seen keys, that are remembered. A keyring holds as many."""


class Settling:
    """Tracks the keys that this process has recently changed or seen, to decide when a key service's "not
    found" can be trusted.

    Threads may share it.
    """

    def __init__(self, clock: Clock, patience_s: float, *, earlier_changes: bool) -> None:
        """`patience_s` is how long a call waits for a key to appear. With `earlier_changes` another process
        may have changed something just before this one began."""
        self._clock = clock
        self._patience_s = patience_s
        self._began = clock.monotonic() if earlier_changes else float("-inf")
        self._changed: dict[str, float] = {}
        self._shown: dict[str, None] = {}
        self._closed = threading.Event()
        self._lock = ProcessLock()

    def changed(self, *names: str) -> None:
        """Record that these keys were just changed."""
        with self._lock:
            for name in names:
                self._changed.pop(name, None)
                self._changed[name] = self._clock.monotonic()
                if len(self._changed) > REMEMBERED_MAX:
                    del self._changed[next(iter(self._changed))]

    def mark_confirmed(self, name: str, *, changed_since: bool = False) -> None:
        """Record that the key service has confirmed that the key exists. `changed_since` means that the
        service reports a later change of the key than this process made.
        """
        with self._lock:
            if len(self._shown) < REMEMBERED_MAX:
                self._shown[name] = None
            if changed_since:
                self._changed.pop(name, None)

    def recent(self, name: str) -> bool:
        """Whether this process changed the key a short time ago."""
        with self._lock:
            at = self._changed.get(name)
        return at is not None and self._clock.monotonic() - at < SETTLE_SECONDS

    def trusts_not_found(self, name: str) -> bool:
        """Whether the key service's "not found" can be trusted to mean that the key no longer exists."""
        if self.recent(name):
            return False
        return name in self._shown or self._clock.monotonic() - self._began >= SETTLE_SECONDS

    def with_retries[T](self, call: Callable[[], T], done: Callable[[T], bool] = lambda _result: True) -> T:
        """Repeat a call while it raises KeyGone or is not `done`, for at most `patience_s`."""
        waited, pause = 0.0, PAUSE_SECONDS_MIN
        while True:
            out_of_time = waited >= self._patience_s or self._closed.is_set()
            try:
                result = call()
                if out_of_time or done(result):
                    return result
            except KeyGone:
                if out_of_time:
                    raise
            self._closed.wait(pause)
            waited += pause
            pause = min(pause * 2, PAUSE_SECONDS_MAX)

    def close(self) -> None:
        """Stop all waiting."""
        self._closed.set()
