"""The last guard before a search's texts go into an erasure order: it takes the identifiers out of them.

The search words its texts without identifiers, but they quote names that the user or a producer has chosen,
as that of a topic `export-4711` with copies. An identifier is found without regard to case:

- One of more than `SHORT` characters is found anywhere, and a shorter one only as a whole word.
- A number that stands as a count, as in "17 of 4,711 records", stays, unless a searched place is so named.
- The names of the searched topics stay. The order has them anyway, so a gap in one would give the identifier
  away.
"""

from __future__ import annotations

import re
from collections.abc import Collection

from rivven_client.erasure.people import People

REDACTED = "[identifier]"
SHORT = 3

_COUNT = r"(?<![^\s(])\d{1,3}(?:,\d{3})*(?![^\s,;:)])"


def without_identifiers(texts: list[str], people: People, topics: Collection[str]) -> list[str]:
    """Returns the texts with `REDACTED` for each identifier. `topics` are the names of the searched ones."""
    spellings = people.identifiers.union(*(place.texts for place in people.places))
    folded = "\n".join(texts).casefold()
    # A search may have 100,000 identifiers, and few of them come into question.
    suspects = {form for each in spellings if each.casefold() in folded for form in (each, each.casefold())}
    if not suspects:
        return list(texts)
    place_names = {place.name for place in people.places}
    kept = [rf"(?<![\w.-]){re.escape(name)}(?![\w.-])" for name in topics if name not in place_names]
    not_a_place = "".join(rf"(?!{re.escape(name)}\b)" for name in place_names & suspects)
    kept.append(not_a_place + _COUNT)
    # An identifier that only begins like a count or a topic, such as an address, must go as a whole.
    phrases = {each for each in suspects if re.search(r"[^\w.-]", each)}
    pattern = re.compile(
        f"{_regex_for_any(phrases)}|(?P<kept>{'|'.join(kept)})|{_regex_for_any(suspects - phrases)}"
    )
    return [pattern.sub(lambda found: found["kept"] or REDACTED, text) for text in texts]


def _regex_for_any(identifiers: set[str]) -> str:
    """Returns a pattern that prefers the longest identifier. Without identifiers it matches nothing."""
    patterns = map(_pattern_of, sorted(identifiers, key=len, reverse=True))
    return f"(?i:{'|'.join(patterns) or '(?!)'})"


def _pattern_of(identifier: str) -> str:
    escaped = re.escape(identifier)
    return escaped if len(identifier) > SHORT else rf"(?<![^\W_]){escaped}(?![^\W_])"
