"""Reads the names in ACLs, roles, policies, quotas, scopes and revocations. Pure.

`principals`, `resources` and `certificates` parse text. A grant always counts by its stored text, so
nothing here can widen it.

A *doubt* is the reason why a name can never match, on any broker, or "". Only new rules are refused for it:
stored ones must still load, and Kafka's protocol accepts what Kafka accepts. `unknown_names` finds the names
that match nothing on one broker today. They get a warning, because the user or role may be made later.
"""

from __future__ import annotations

CACHE_PREFIX = "cache."
"""The name of a cache's topic begins with this, after the prefix of its namespace."""

DEAD_LETTERS_PREFIX = "dlq."
"""A queue's dead-letter topic has the queue's name after this, unless somebody chooses another name."""

NAME_LENGTH_MAX = 1_024
"""The most characters in a resource's or member's name. No existing one is longer."""


class WordError(ValueError):
    """A permission, resource, action or principal is invalid. The message is one sentence."""


def without_type(word: str, text: str) -> str:
    """Returns ``alice`` for ``user:alice``, ``User:alice`` and ``alice``, if `word` is ``user``."""
    written, _, name = text.partition(":")
    return name if name and written.lower() == word.lower() else text


def never_matches(doubt: str) -> str:
    """Returns the standard message for an access rule that can never match, with `doubt` as the reason."""
    return f"it would never match: {doubt}"


def stray_characters(kind: str, name: str, prefixed: bool = False) -> str:
    if name != (name.lstrip() if prefixed else name.strip()):
        return f"the {kind} {name[:300]!r} begins or ends with a space; remove the space"
    return "" if name.isprintable() else f"the {kind} {name[:300]!r} has an invisible character"
