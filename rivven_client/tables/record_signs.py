"""Notices the records that do not hold what their fields seem to say."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from rivven_client.payloads.format import HEADER as SEALED_HEADER
from rivven_client.payloads.format import KeyHeader, PayloadDamaged
from rivven_client.tables.columns import FIELDS_MAX, Path

Position = tuple[int, int]
"""The partition and offset of a record."""

_UNSENT = "__debezium_unavailable_value"
"""What a change event has in place of a large value that PostgreSQL did not send again."""
_UNSENT_BYTES = _UNSENT.encode()


class RecordSigns:
    """Each finding has the position of its first record. Paths lead to fields of the values."""

    def __init__(self) -> None:
        self.sealed: dict[Path, Position] = {}
        """The fields that a producer has encrypted. The empty path is the whole value."""
        self.unsent: dict[Path, Position] = {}
        self.misfits: set[Path] = set()
        """The fields with a value that their column cannot hold. These paths begin with the record's part."""
        self.truncation: Position | None = None
        self._last_seal: bytes | None = None

    def note_seals(self, messages: list[Any], headers: list[Any]) -> None:
        if not any(headers):
            return
        for message, pairs in zip(messages, headers, strict=True):
            for name, seal in pairs or ():
                if name == SEALED_HEADER and seal != self._last_seal:
                    self._last_seal = seal
                    for field in _sealed_fields(seal or b""):
                        _note(self.sealed, field, message)

    def note_change_events(self, messages: list[Any], events: list[dict[str, Any]]) -> None:
        """Looks at records whose decoded values have the fields of Debezium's events."""
        for message, event in zip(messages, events, strict=True):
            operation = event.get("op")
            if operation == "t" and self.truncation is None and message.key() is None:
                self.truncation = message.partition(), message.offset()
            elif operation in ("u", "c") and _UNSENT_BYTES in message.value():
                row = event.get("after")
                for name, value in row.items() if isinstance(row, dict) else ():
                    if value in (_UNSENT, _UNSENT_BYTES, [_UNSENT]):
                        _note(self.unsent, ("after", name), message)


def _note(found: dict[Path, Position], field: Path, message: Any) -> None:
    if len(found) < FIELDS_MAX:
        found.setdefault(field, (message.partition(), message.offset()))


def _sealed_fields(seal: bytes) -> Iterator[Path]:
    """Yields the fields that a seal's header lists, without the steps into arrays."""
    pointers: tuple[str, ...] = ()
    with suppress(PayloadDamaged):
        pointers = KeyHeader.decode("", seal).fields
    for pointer in pointers or ("",):
        steps = (step for step in pointer.split("/")[1:] if step != "*")
        yield tuple(step.replace("~1", "/").replace("~0", "~") for step in steps)
