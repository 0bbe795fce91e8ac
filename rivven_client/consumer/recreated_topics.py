"""Learns from librdkafka's log that a topic was deleted and created again.

librdkafka goes on at its old offsets in the new topic, and tells of the new id only in a debug line. A poll
serves that line before any record that was fetched with the new id. So this needs no request of its own.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

_CHANGED_ID = re.compile(r"Topic (\S+) changed id from (\S+) to (\S+)")
_NO_ID = "A" * 22


def debug_contexts(settings: Mapping[str, Any]) -> str:
    """Returns the user's setting `debug`, with the context that has the line."""
    chosen = settings.get("debug")
    return f"{chosen},metadata" if chosen else "metadata"


def note_recreated(topics: set[str], line: str) -> None:
    """Adds the topic to `topics` if the line says that another has taken its name."""
    changed = _CHANGED_ID.search(line)
    if changed and _NO_ID not in (changed[2], changed[3]):
        topics.add(changed[1])
