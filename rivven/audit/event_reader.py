"""Reads and filters audit events from files that may still be growing.

This module trusts the lines that it reads. The module `verify` checks whether they are genuine.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Any

from msgspec import Struct

from rivven.audit.events import AUTHENTICATION, CHANGES, DENIED, FAILURE, INTENT, VIEW_AS
from rivven.audit.verify import lines_of
from rivven.log.files import Files
from rivven.protocol.namespaces import realm_of

NEWEST_BYTES = 4 << 20
"""The bytes at the end of its audit file that a running broker searches: about 8,000 events, parsed in 50 ms
off the event loop. `rivven audit search` searches whole logs, in its own process.
"""

Event = Mapping[str, Any]


class EventFilter(Struct, frozen=True):
    """Selects audit events: every non-empty condition must hold. Texts may use ``*`` and ``?``.

    `since` and `until` are timestamps as in the audit lines; RFC 3339 in UTC compares as text.
    """

    event_type: str = ""
    principal: str = ""
    action: str = ""
    resource: str = ""
    result: str = ""
    since: str = ""
    until: str = ""
    after: int = -1
    """Selects only events with a greater sequence number."""
    root_only: bool = False
    """Excludes the events of tenants, and the events about their resources."""
    notable: bool = False
    """Selects only the results of changes, denials and failed logins."""
    reason: str = ""

    def matches(self, event: Event) -> bool:
        if self.notable and not is_notable(event):
            return False
        if self.root_only and (event.get("tenant") or realm_of(str(event.get("resource")).partition(":")[2])):
            return False
        number = event.get("sequence")
        if isinstance(number, int) and number <= self.after:
            return False
        at = str(event.get("timestamp") or "")
        if (self.since and at < self.since) or (self.until and at >= self.until):
            return False
        for name in ("event_type", "principal", "action", "resource", "result", "reason"):
            pattern = getattr(self, name)
            if pattern and not fnmatchcase(str(event.get(name) or ""), pattern):
                return False
        return True


def is_notable(event: Event) -> bool:
    kind, result = event.get("event_type"), event.get("result")
    return (
        result != INTENT
        if kind in CHANGES or event.get("action") == VIEW_AS
        else result == DENIED or (kind, result) == (AUTHENTICATION, FAILURE)
    )


def events_of(
    files: Files, paths: Sequence[str], wanted: EventFilter | None = None
) -> Iterator[dict[str, Any]]:
    """The events of the files, in order. Invalid lines are skipped. Raises OSError."""
    for path in paths:
        for data, whole in lines_of(files.open(path, "read")):
            event = parse(data) if whole else None
            if event is not None and (wanted is None or wanted.matches(event)):
                yield event


def newest_events(files: Files, path: str, count: int, wanted: EventFilter) -> list[dict[str, Any]]:
    """The last `count` wanted events in the newest NEWEST_BYTES of a file, oldest first. Raises OSError."""
    file = files.open(path, "read")
    size = file.size()
    start = max(0, size - NEWEST_BYTES)
    lines = file.read(size - start, start).split(b"\n")
    found: list[dict[str, Any]] = []
    for data in reversed(lines[1:-1] if start else lines[:-1]):
        event = parse(data)
        if event is not None and wanted.matches(event):
            found.append(event)
            if len(found) >= count:
                break
    found.reverse()
    return found


def parse(data: bytes) -> dict[str, Any] | None:
    """The event in a line, or None if the line is invalid."""
    try:
        fields = json.loads(data)
    except (ValueError, RecursionError):  # The JSON may be nested too deeply.
        return None
    return fields if isinstance(fields, dict) and "event_type" in fields else None
