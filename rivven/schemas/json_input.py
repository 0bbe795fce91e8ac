"""Encodes JSON that a user has typed as a payload of a schema, for `rivven produce` and the console."""

from __future__ import annotations

import json
from typing import Any

from rivven.schemas.schema import JSON, SCHEMA_BYTES_MAX, InvalidValue, SchemaSource, format_of


def payload_of(source: SchemaSource, text: str) -> bytes:
    """Encode JSON text, keeping its numbers' digits. Raises ValueError, RecursionError, MissingExtra."""
    value = json.loads(text, object_pairs_hook=_reject_duplicate_names, parse_float=_WrittenNumber)
    payload = format_of(source.type).encode(source, value)
    return text.encode() if source.type == JSON else payload


def sample_text(source: SchemaSource) -> str:
    """Returns a sample value of a schema as JSON text, checked by encoding it with `payload_of`. Raises the
    errors of `payload_of`.
    """
    text = json.dumps(format_of(source.type).sample(source), indent=2, ensure_ascii=False)
    if len(text.encode()) > SCHEMA_BYTES_MAX:
        raise InvalidValue("a sample value for the schema would be too large")
    payload_of(source, text)
    return text


class _WrittenNumber(float):
    """A float that keeps its source text, so that an Avro decimal gets all the digits."""

    def __init__(self, text: str) -> None:
        self._text = text

    def __str__(self) -> str:
        return self._text


def _reject_duplicate_names(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for name, value in pairs:
        if name in found:
            raise ValueError(f"the field {name[:100]} appears twice")
        found[name] = value
    return found
