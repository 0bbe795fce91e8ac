"""Writes a time as the command's tables and messages show it."""

from __future__ import annotations

from typing import overload


@overload
def time_text(moment_ms: int) -> str: ...
@overload
def time_text(moment_ms: int | None) -> str | None: ...
def time_text(moment_ms: int | None) -> str | None:
    """Returns the time in UTC, to the second, or None for an unknown one."""
    from rivven.config.timestamps import format_timestamp

    return None if moment_ms is None else format_timestamp(moment_ms - moment_ms % 1000)
