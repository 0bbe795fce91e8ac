"""Finding patterns in texts with RE2, whose time is linear in the text. Detection and masks share this."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import re2

from rivven.rules.builtin_patterns import BUILTIN_PATTERNS
from rivven.rules.pii_common import Check

MATCHES_MAX: Final = 1_000
"""The most matches of one pattern in one string. The last match is extended to the end of the string.

Limit (JSON Schema and patterns): matches of a pattern in one text. Refusal: the last match extends to the end
of the text.
"""
_CHECKED_BYTES_MAX: Final = 128
"""Limit (JSON Schema and patterns): a PII match that is validated further, in bytes. Refusal: a longer match
counts as a finding."""

# Group 1 matches the parts of a regex that are kept: literals and character classes. The other alternatives
# match anchors and word boundaries.
_ASSERTION: Final = re.compile(
    r"(\\Q.*?(?:\\E|\Z)|\\[pP]\{[^}]*\}|\\[^bBAz]|\[\^?\]?(?:\[:\^?[a-z]+:\]|\\.|[^\]\\])*+\])|\\[bBAz]|[$^]",
    re.DOTALL,
)
_FIRST_WORD: Final = re.compile(rb"[0-9A-Za-z]+|.", re.DOTALL)
# Whether an e-mail address is a false positive depends on its host, so its local part is skipped as a whole.
_NAME_OR_FIRST_WORD: Final = re.compile(rb".*?(?:@|%40)|[0-9A-Za-z]+|.", re.DOTALL)
_ANOTHER_GROUP: Final = re.compile(rb"[^0-9A-Za-z]{1,6}\d")


def _without_anchors(regex: str) -> str:
    """Returns `regex` without anchors, for searching raw records, in which quotes or a length prefix surround
    a string.
    """
    return _ASSERTION.sub(lambda found: found.group(1) or "(?:)", regex)


def _re2_options(builtin: bool) -> Any:
    options = re2.Options()
    options.log_errors = False
    options.never_capture = not builtin
    options.longest_match = builtin
    return options


class _Lookup(NamedTuple):
    regex: str
    check: Check | None
    core: str
    builtin: bool


def _lookups_for_pattern(name: str, regex: str, checked: bool) -> list[_Lookup]:
    spellings = BUILTIN_PATTERNS.get(name, ())
    if not regex and not spellings:
        raise ValueError(f"pattern {name} needs a regex; built in are {', '.join(BUILTIN_PATTERNS)}")
    check = spellings[0].check if spellings and checked else None
    if regex:
        return [_Lookup(regex, check, regex, False)]
    # The other spellings match too much to be used without their checks.
    return [
        _Lookup(spellings[0].regex, check, spellings[0].core, True),
        *(_Lookup(each.regex, each.check, each.core, True) for each in spellings[1:]),
    ]


def _merge_spans(spans: list[tuple[int, int, int]]) -> list[tuple[int, int, int]]:
    """Returns the spans sorted, with overlapping spans of the same pattern merged."""
    joined: list[tuple[int, int, int]] = []
    for index, start, end in sorted((index, start, end) for start, end, index in spans):
        if joined and joined[-1][2] == index and start < joined[-1][1]:
            joined[-1] = (joined[-1][0], max(end, joined[-1][1]), index)
        else:
            joined.append((start, end, index))
    return sorted(joined)


class Search:
    """A compiled lookup, and the indexes of the patterns that share it."""

    def __init__(self, expression: Any, lookup: _Lookup, indexes: list[int]) -> None:
        self._expression = expression
        self.check = lookup.check
        self.builtin = lookup.builtin
        self._value_group: int = expression.groups if lookup.builtin else 0
        self.indexes = indexes
        # Raw bytes have other surroundings than the text inside them, so anchors must not count there.
        anywhere = _without_anchors(lookup.regex)
        is_same = anywhere == lookup.regex
        self._in_raw_bytes = expression if is_same else re2.compile(anywhere.encode(), _re2_options(False))
        self._finds_whole_match = is_same and lookup.builtin and not self._value_group
        """Whether a text that matches as a whole is what a search in it finds. Only built-in regexes take the
        longest match.
        """
        self._located: bytes | None = None

    def occurs_in(self, raw: bytes) -> bool:
        return self._in_raw_bytes.search(raw) is not None

    def locate(self, raw: bytes, start: int, end: int) -> int:
        """Returns the first position at which a match may begin in a text within `raw[start:end]`, or -1."""
        match = self._in_raw_bytes.search(raw, start, end)
        if match is None:
            return -1
        span: tuple[int, int] = match.span()
        if self._finds_whole_match:
            self._located = raw[span[0] : span[1]]
        return span[0]

    def forget(self) -> None:
        self._located = None

    def next_span(self, text: bytes, position: int) -> tuple[int, int] | None:
        """Returns the start and end of the value in the first match from `position` on."""
        # Often a field holds nothing but the value, which `locate` has just matched.
        located = self._located
        if position == 0 and located is not None and text == located:
            return 0, len(text)
        match = self._expression.search(text, position)
        return None if match is None else match.span(self._value_group)


class Matcher:
    """Searches for several patterns in one pass.

    Each pattern is given as its name, its regex ("" for the built-in regex), and whether its matches are
    checked. Raises ValueError for a pattern that cannot be used.
    """

    def __init__(self, patterns: Sequence[tuple[str, str, bool]]) -> None:
        self._set = re2.Set.SearchSet(_re2_options(False))
        # Several rules often name the same built-in pattern, which is then compiled and searched once.
        wanted: dict[_Lookup, list[int]] = {}
        self._searches: list[Search] = []
        for index, (name, regex, checked) in enumerate(patterns):
            for search in _lookups_for_pattern(name, regex, checked):
                if search not in wanted:
                    wanted[search] = []
                    self._searches.append(Search(self._add(name, search), search, wanted[search]))
                wanted[search].append(index)
        try:
            self._set.Compile()
        except re2.error:
            raise ValueError("the patterns together are too large for RE2") from None

    def _add(self, name: str, search: _Lookup) -> Any:
        try:
            expression = re2.compile(search.regex.encode(), _re2_options(search.builtin))
            self._set.Add(_without_anchors(search.core))
        except re2.error as error:
            why = error.args[0]
            why = why.decode(errors="replace") if isinstance(why, bytes) else why
            raise ValueError(f"pattern {name} is refused by RE2: {why}") from None
        if expression.search(b"") is not None:
            raise ValueError(f"pattern {name} matches the empty text")
        return expression

    def may_hold(self, raw: bytes) -> bool:
        """Returns False only if no pattern can match in any string of `raw` that has no escapes."""
        for search in self.candidates(raw):  # noqa: SIM110
            # A user's regex is its own core, so the prefilter has already matched it.
            if not search.builtin or search.occurs_in(raw):
                return True
        return False

    def candidates(self, raw: bytes) -> list[Search]:
        """The prefilter: returns the searches whose core matches in `raw`, in one pass for all of them."""
        indexes: list[int] | None = self._set.Match(raw)
        return [] if indexes is None else [self._searches[index] for index in indexes]

    def find(self, text: bytes) -> list[tuple[int, int, int]]:
        """Returns (start, end, pattern index) for each match, in order. Matches of different patterns may
        overlap.
        """
        found: list[tuple[int, int, int]] = []
        for search in self.candidates(text):
            for start, end in _match_spans(search, text):
                for index in search.indexes:
                    found.append((start, end, index))
        return _merge_spans(found) if len(found) > 1 else found


def _is_before_another_group(text: bytes, end: int) -> bool:
    return end < len(text) and _ANOTHER_GROUP.match(text, end) is not None


def _match_spans(search: Search, text: bytes) -> list[tuple[int, int]]:
    found: list[tuple[int, int]] = []
    skipped = _NAME_OR_FIRST_WORD if search.builtin else _FIRST_WORD
    position = 0
    while position < len(text) and (span := search.next_span(text, position)) is not None:
        start, reach = span
        if start == reach:
            position = reach + 1
            continue
        end, inside = reach, False
        # A match that is too long to be checked counts, so that padding hides nothing.
        if search.check is not None and reach - start <= _CHECKED_BYTES_MAX:
            end = search.check(text, start, reach)
            # A true match may begin inside a false positive, as a card number does after a year. In a row of
            # numbers it may also begin inside a match that passed its check by chance.
            inside = not end or (search.builtin and _is_before_another_group(text, end))
        word = skipped.match(text, start, reach) if inside else None
        position = word.end() if word else end
        if found and start < found[-1][1]:
            found[-1] = (found[-1][0], max(end, found[-1][1]))
        elif end:
            if len(found) + 1 == MATCHES_MAX:
                position = end = len(text)
            found.append((start, end))
    return found
