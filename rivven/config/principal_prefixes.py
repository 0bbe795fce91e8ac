"""Checks the prefixes that keep the user and group names of different identity providers apart. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import combinations


def prefixes_problem(prefixes: Mapping[str, str], key: str) -> str | None:
    """Returns why user or group names from these identity sources could collide, or None. Several sources
    each need a prefix, and none may begin with another (``a-`` + ``b-x`` is ``a-b-`` + ``x``)."""
    if len(prefixes) < 2:
        return None
    for source, prefix in prefixes.items():
        if not prefix:
            return f"issuers: {source} needs a {key}, as it is not the only external source of names"
    for (earlier, first), (other, second) in combinations(prefixes.items(), 2):
        if first.startswith(second) or second.startswith(first):
            return f"issuers: the {key} {first!r} of {earlier} and {second!r} of {other} can be mistaken"
    return None
