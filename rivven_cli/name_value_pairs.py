"""Reading name=value arguments from the command line."""

from __future__ import annotations

from collections.abc import Iterable

import click


def parse_name_values(texts: Iterable[str], option: str) -> dict[str, str]:
    """``name=value`` arguments as a mapping; raises UsageError."""
    found: dict[str, str] = {}
    for text in texts:
        name, equals, value = text.partition("=")
        if not equals or not name:
            raise click.UsageError(f"{option} wants NAME=VALUE, not {text!r}.")
        if name in found:
            raise click.UsageError(f"{option} {name} is given twice.")
        found[name] = value
    return found
