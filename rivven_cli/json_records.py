"""Records as `rivven consume -o json` prints them, read back."""

from __future__ import annotations

import base64
import json
from typing import Any

import click

from rivven_client.bulk import Record, record


def record_from_json(line: bytes, place: str, *, partition: int, keep_partition: bool) -> Record:
    """Value, key, headers and time of a record, for `partition` or the one it names, where that is kept.

    Topic and offset are where it came from. Raises UsageError that begins with `place`.
    """
    try:
        found = json.loads(line)
    except ValueError:
        raise click.UsageError(f"{place} is not JSON.") from None
    if not isinstance(found, dict) or not found.keys() & {"value", "value_base64"}:
        raise click.UsageError(f"{place} is no record: it has neither value nor value_base64.")
    headers = found.get("headers") or []
    if not isinstance(headers, list) or not all(
        isinstance(header, dict) and isinstance(header.get("name"), str) for header in headers
    ):
        raise click.UsageError(f"{place}: headers must be a list of objects with a name and a value.")
    if keep_partition and "partition" in found:
        partition = _whole(found, "partition", place)
    has_time = found.get("timestamp_ms") not in (None, -1)
    return record(
        _bytes(found, "value", place),
        _bytes(found, "key", place),
        partition=partition,
        timestamp=_whole(found, "timestamp_ms", place) if has_time else 0,
        headers=[(header["name"], _bytes(header, "value", place)) for header in headers] or None,
    )


def _bytes(found: dict[str, Any], name: str, place: str) -> bytes | None:
    try:
        if f"{name}_base64" in found:
            return base64.b64decode(found[f"{name}_base64"], validate=True)
        value = found.get(name)
        return None if value is None else value.encode()
    except (ValueError, TypeError, AttributeError):
        raise click.UsageError(f"{place}: {name} must be a text or null, and {name}_base64 base64.") from None


def _whole(found: dict[str, Any], name: str, place: str) -> int:
    value = found[name]
    if type(value) is not int or not 0 <= value < 1 << 63:
        raise click.UsageError(f"{place}: {name} must be a whole number.")
    return value
