"""Decodes the records of a console search by their schemas, and encodes new records. Runs in workers."""

from __future__ import annotations

import json
from typing import Any

from rivven.clock import SystemClock
from rivven.errors import InvalidRequest
from rivven.records.search import WHOLE_BYTES_MAX, search_batches
from rivven.rules.schema_catalog import id_size, read_schema_id
from rivven.schemas.json_input import payload_of
from rivven.schemas.schema import JSON, InvalidSchema, InvalidValue, MissingExtra, SchemaSource, format_of

DECODING_SECONDS_MAX = 4.0
"""The decoding time of one search step, once for matching and once for display. Further records stay raw."""

_LAST_BATCH_SECONDS = 0.5
_LACKING_MAX = 100
"""The most unknown schema ids that one search step looks up, for keys and for values each. The limit is
needed because any data that begins with a zero byte looks like it has a schema id."""

_ID_HEADERS = (b"__key_schema_id", b"__value_schema_id")

KnownSchemas = dict[int | bytes, tuple[tuple[Any, ...], dict[str, Any]] | None]
"""By schema id or GUID: the schema's source and description, or None if the caller may read no such schema.
"""


def search_decoded(
    data: bytes, start: int, aborted: list[tuple[int, int]], wanted: tuple[Any, ...], schemas: KnownSchemas
) -> tuple[Any, ...]:
    """Returns the result of `search_batches`, the missing schema ids, and the count of undecoded records."""
    decoder = _SchemaDecoder(schemas)
    found = search_batches(data, start, aborted, wanted, decoder)
    return found, [*decoder.lacking[1], *decoder.lacking[0]], decoder.undecoded


def encode_part(source: tuple[Any, ...], text: str, part: str) -> bytes:
    """Encodes a key or value, given as JSON text, by its schema. Raises InvalidRequest."""
    try:
        return payload_of(SchemaSource(*source), text.strip())
    except json.JSONDecodeError as error:
        where = f"line {error.lineno}, column {error.colno}"
        raise InvalidRequest(f"the {part} is not JSON ({error.msg}, {where})") from None
    except (ValueError, RecursionError) as error:
        raise InvalidRequest(f"the {part} does not fit its schema: {error}") from None
    except MissingExtra as error:
        raise InvalidRequest(str(error)) from None


class _SchemaDecoder:
    def __init__(self, schemas: KnownSchemas) -> None:
        self._schemas = schemas
        self._clock = SystemClock()
        self._searching = self._showing = 0.0
        self.lacking: tuple[set[int | bytes], ...] = (set(), set())
        self.undecoded = 0

    def is_out_of_time(self) -> bool:
        return self._searching > _LAST_BATCH_SECONDS

    def has_schema(self, fields: list[bytes | None]) -> bool:
        return any([self._split_schema_and_payload(fields, 0), self._split_schema_and_payload(fields, 1)])

    def searched(self, fields: list[bytes | None]) -> list[bytes]:
        if self._searching > DECODING_SECONDS_MAX:
            self.undecoded += 1
            return [b"", b""]
        began = self._clock.monotonic()
        found = (self._split_schema_and_payload(fields, part) for part in (0, 1))
        texts = [_decode_payload(each[0], each[2])[0] if each else b"" for each in found]
        self._searching += self._clock.monotonic() - began
        return texts

    def shown(self, fields: list[bytes | None], part: int, limit: int) -> dict[str, Any]:
        if (found := self._split_schema_and_payload(fields, part)) is None:
            return {}
        source, schema, payload = found
        if self._showing > DECODING_SECONDS_MAX:
            return {"schema": schema}
        began = self._clock.monotonic()
        text, problem = _decode_payload(source, payload)
        self._showing += self._clock.monotonic() - began
        if problem:
            return {"schema": schema, "problem": problem}
        return {"schema": schema, "decoded": {"size": len(text), "data": text[:limit]}}

    def _split_schema_and_payload(
        self, fields: list[bytes | None], part: int
    ) -> tuple[SchemaSource, dict[str, Any], bytes] | None:
        """Returns a key's or value's schema and payload, or None. A header's schema id beats a prefix."""
        content = fields[part]
        if content is None:
            return None
        header = dict(zip(fields[2::2], fields[3::2], strict=True)).get(_ID_HEADERS[part])
        marked = content if header is None else header
        if not (size := id_size(marked, 0, len(marked))):
            return None
        named = read_schema_id(marked, 0, size)
        if named not in self._schemas and len(self.lacking[part]) < _LACKING_MAX:
            self.lacking[part].add(named)
        if (known := self._schemas.get(named)) is None:
            return None
        return (
            SchemaSource(*known[0]),
            known[1],
            content[size:] if header is None else header[size:] + content,
        )


def _decode_payload(source: SchemaSource, payload: bytes) -> tuple[bytes, str]:
    """Returns (the payload as JSON, "") or (b"", the error). A JSON payload is returned unchanged."""
    if len(payload) > WHOLE_BYTES_MAX:
        return b"", f"it has more than {WHOLE_BYTES_MAX >> 20} MiB"
    try:
        value = format_of(source.type).decode(source, payload)
    except (InvalidSchema, InvalidValue, MissingExtra) as error:
        return b"", str(error)
    return payload if source.type == JSON else json.dumps(value, ensure_ascii=False).encode(
        errors="replace"
    ), ""
