"""Moves a source back to its last position before the cutoff (`position_history`). Pure.

A source stores its position as JSON in the topic `connect.NAME.position`. Whether its database still has the
changes from there on is checked by the source at each start, which stops if they are gone. It also stops if
it finds its replication slot, but no position.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from msgspec import DecodeError, Struct, json

from rivven.features.tiered_storage.backup.position_history import PositionHistory
from rivven.protocol.namespaces import strip_namespace_prefix
from rivven.records.record import Record

POSITION_KEY: Final = b"position"
_TOPIC: Final = re.compile(r"connect\.(.+)\.position")


class _Position(Struct):
    """The fields of `SourcePosition` in `rivven_connect` that a restore needs."""

    origin: dict[str, str]
    lsn: int


class SourceMove(NamedTuple):
    topic: str
    to_start: bool
    """Whether no early position is known, so that the source has none."""


def source_of(topic: str) -> str | None:
    """Returns the name of the source that would store its position in a topic, or None."""
    found = _TOPIC.fullmatch(strip_namespace_prefix(topic))
    return found[1] if found else None


def correct_source_position(history: PositionHistory) -> Record | None:
    """Returns the record to append to a source's topic, or None if its position is safe or is not one."""
    history.finish()
    last, early = history.last_record(POSITION_KEY), history.early.get(POSITION_KEY)
    if last is None or _parse_position(last) is None:
        return None
    # A position without an LSN adopts the slot wherever that stands, which may be far ahead by now.
    position = None if early is None else _parse_position(early)
    value = early.value if early is not None and position is not None and position.lsn else None
    return None if value == last.value else Record(0, 0, POSITION_KEY, value)


def _parse_position(record: Record) -> _Position | None:
    try:
        return json.decode(record.value or b"", type=_Position)
    except DecodeError, UnicodeDecodeError, RecursionError:
        return None
