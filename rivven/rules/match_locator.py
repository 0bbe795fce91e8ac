"""Tells in which parts of a record no pattern can match, so that a walker need not search each of its texts.

A call of RE2 costs as much as searching several hundred bytes, and most texts are far shorter. So a pattern's
own regex runs over the raw bytes of the batch, and stops where its next match begins. No text that ends
before that place can hold a match. Any other text is searched as usual: the locator itself finds nothing.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from rivven.rules.patterns import Matcher, Search

if TYPE_CHECKING:
    from mypy_extensions import i64

_AHEAD_BYTES: Final = 4096
"""How far a search goes beyond the start of a short text. A regex such as `a.*b|a` reads all that it is given
for each match, so without a bound the time would be quadratic.
"""


class _Cursor:
    """How far one regex has been run over a batch."""

    def __init__(self, search: Search) -> None:
        self.search = search
        self.clear_from: i64 = 0
        self.clear_to: i64 = 0
        """No match lies wholly between `clear_from` and this position."""
        self._is_at_match = False

    def advance(self, body: bytes, start: i64, end: i64, limit: i64) -> None:
        """Searches from `start` to `limit`, unless the last search has decided about `body[start:end]`."""
        if self.clear_from <= start <= self.clear_to and (end <= self.clear_to or self._is_at_match):
            return
        found: i64 = self.search.locate(body, start, limit)
        self._is_at_match = found >= 0
        self.clear_from = start
        self.clear_to = found if found >= 0 else limit


class MatchLocator:
    """Follows a walk through one batch. It is fastest if it is asked about texts in their order."""

    def __init__(self, matchers: list[Matcher], body: bytes, looks_ahead: bool) -> None:
        """Without `looks_ahead` no search leaves its record, since the event loop charges by the record."""
        self._body = body
        self._matchers = matchers
        self._looks_ahead = looks_ahead
        self._cursors: dict[Search, _Cursor] = {}
        self._candidates: list[_Cursor] = []
        """The cursors of the regexes that may match in the current record."""
        self._limit: i64 = 0
        # What is clear for all candidates.
        self._clear_from: i64 = 0
        self._clear_to: i64 = 0

    def begin_record(self, start: i64, end: i64) -> bool:
        """Moves on to the record `body[start:end]`, and returns whether a pattern may match in its bytes."""
        record = self._body[start:end]
        self._candidates.clear()
        for matcher in self._matchers:
            for search in matcher.candidates(record):
                cursor = self._cursors.get(search)
                if cursor is None:
                    cursor = self._cursors[search] = _Cursor(search)
                self._candidates.append(cursor)
        self._limit = len(self._body) if self._looks_ahead else end
        self._clear_from = self._clear_to = 0
        # On the event loop, no regex runs before the record has been charged.
        return not self.is_clear(start, end) if self._looks_ahead else len(self._candidates) > 0

    def is_clear(self, start: i64, end: i64) -> bool:
        """True only if no pattern matches in `body[start:end]`, which lies in the current record."""
        if self._clear_from <= start and end <= self._clear_to:
            return True
        limit = min(max(end, start + _AHEAD_BYTES), self._limit)
        clear_to = self._limit
        for cursor in self._candidates:
            cursor.advance(self._body, start, end, limit)
            if cursor.clear_to < end:
                return False
            clear_to = min(clear_to, cursor.clear_to)
        self._clear_from, self._clear_to = start, clear_to
        return True

    def close(self) -> None:
        """Lets the searches forget what they have located, which may be personal data."""
        for search in self._cursors:
            search.forget()
