"""Finds the strings, blobs and ids of Kafka's messages that the codec does not translate."""

from __future__ import annotations

from pathlib import Path

from rivven.protocol.api import APIS
from rivven.protocol.messages import REQUESTS, RESPONSES
from rivven.protocol.schema import NO_NAME, PATTERN

LIST = Path(__file__).with_name("fields.txt")
_KINDS = {"string", "blob", "records", "uuid"}
_NUMBERED_IDS = ("producer_id", "producer_id_filters", "session_id")


def untranslated(message, struct=None):
    """Each field as `Struct.field`, once for each use of the struct."""
    for field in (struct or message).__fields__:
        if isinstance(inner := getattr(message, field.element or "", None), type):
            yield from untranslated(message, inner)
        elif field.name.endswith(_NUMBERED_IDS) or (
            _KINDS & {field.kind, field.element} and field.entity in (None, NO_NAME, PATTERN)
        ):
            yield f"{struct.__name__}.{field.name}" if struct else field.name


def declared():
    messages = [each[key] for key in APIS for each in (REQUESTS, RESPONSES)]
    return {(message.__name__, field) for message in messages for field in untranslated(message)}


def listed():
    lines = [line.split() for line in LIST.read_text().splitlines() if not line.startswith("#")]
    return [(words[0], field) for words in lines for field in words[1:]]
