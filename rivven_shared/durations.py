"""Lengths of time within a message. Pure."""

from __future__ import annotations

from itertools import pairwise


def duration_text(ms: int) -> str:
    """A length of time in its two largest units, rounded: `8d`, `1h30m`, `45s`."""
    units = (("d", 86_400), ("h", 3600), ("m", 60), ("s", 1))
    for (name, seconds), (minor_name, minor_seconds) in pairwise(units):
        major, minor = divmod(round(ms / 1000 / minor_seconds), seconds // minor_seconds)
        if major:
            return f"{major}{name}" + (f"{minor}{minor_name}" if minor else "")
    return f"{round(ms / 1000)}s"
