"""Encodes JSON that a user has typed as a payload of a schema, for `rivven produce` and the console."""

from __future__ import annotations

import json
from typing import Any

from rivven.schemas.schema import (
    AVRO,
    JSON,
    SCHEMA_BYTES_MAX,
    Cell,
    InvalidValue,
    SchemaSource,
    WrittenNumber,
    format_of,
)


def payload_of(source: SchemaSource, text: str, *, is_row: bool = False) -> bytes:
    """Encode JSON text, keeping its numbers' digits. Raises ValueError, RecursionError, MissingExtra.

    `is_row` says that the text is an object with the cells of a CSV row.
    """
    value = json.loads(text, object_pairs_hook=_reject_duplicate_names, parse_float=WrittenNumber)
    if is_row and source.type == AVRO:  # Protobuf's JSON takes numbers in quotes by itself.
        value = {name: Cell(cell) for name, cell in value.items()}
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


def _reject_duplicate_names(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for name, value in pairs:
        if name in found:
            raise ValueError(f"the field {name[:100]} appears twice")
        found[name] = value
    return found
