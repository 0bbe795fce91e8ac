"""One consequence of a change, of which a person should know before agreeing to it."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Effect:
    target: str
    """The name of the topic or group."""
    kind: str
    """What happens, as one word for programs, such as `deletes`, `skips` or `repeats`."""
    records: int | None
    """The most records that it concerns at present. None if that is unknown, or it is not about records."""
    text: str
    """A sentence that names the target. It has no capital and no full stop, and begins with no name."""


def format_count(count: int, noun: str) -> str:
    """Returns a count with its noun, such as `1 record` or `1,200 records`."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"
