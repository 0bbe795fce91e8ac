"""Tracks in memory when each token was last used. It runs on the event loop and does no I/O.

The times are collected for storage periodically, so that a busy token does not cost a journal write per
login. Only tokens that were used since the start have an entry.
"""

from __future__ import annotations

from collections.abc import Callable

STORED_EVERY_MS = 3_600_000
"""The most that a token's stored last-use time may lag, and so be too early after a crash."""

LastUse = tuple[int | None, str]
"""A token's last use: (wall clock ms or None if never used, client address)."""


class TokenUses:
    """Tracks when each API token was last used. Authentication calls `used`, listings call `last`, and the
    task that stores the times calls `due`.
    """

    def __init__(self) -> None:
        self._seen: dict[str, tuple[int, str]] = {}

    def __len__(self) -> int:
        return len(self._seen)

    def used(self, token_id: str, now_ms: int, host: str) -> None:
        """A login with this token has succeeded."""
        self._seen[token_id] = (now_ms, host)

    def last(self, token_id: str, stored: LastUse) -> LastUse:
        """Returns the token's last use: the newer of `stored` and the use tracked in memory."""
        seen = self._seen.get(token_id)
        return stored if seen is None or (stored[0] is not None and stored[0] >= seen[0]) else seen

    def due(
        self, stored: Callable[[str], LastUse | None], lag_ms: int = STORED_EVERY_MS
    ) -> list[tuple[str, int, str]]:
        """Returns the last uses of API tokens that should be stored now, because the stored time lags by
        `lag_ms` or more. Entries of deleted tokens are dropped.

        `stored` gives what is stored about a token, None when there is no such token. A lag of 0 is
        everything that is newer than what is stored.
        """
        found = []
        for token_id, (used_ms, host) in list(self._seen.items()):
            known = stored(token_id)
            if known is None:
                del self._seen[token_id]
            elif known[0] is None or used_ms - known[0] >= max(1, lag_ms):
                found.append((token_id, used_ms, host))
        return found
