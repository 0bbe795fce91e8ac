"""Decodes the keys, values and headers of a batch of records."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

import msgspec
from confluent_kafka import Message

from rivven_client.formats.schema_ids import SchemaId, id_header, split_id
from rivven_client.payloads.format import HEADER as SEALED_HEADER
from rivven_client.records import raw_headers
from rivven_client.tables.columns import MISFITS, decoded_json
from rivven_client.tables.schemas import TopicSchemas, Undecodable

_ID_HEADERS = {id_header("key"), id_header("value")}
NOT_JSON = (*MISFITS, msgspec.DecodeError)
"""The exceptions that mean that a key or value could not be decoded as a JSON object."""
_strict_object = msgspec.json.Decoder(dict).decode


def keys_values_headers(messages: list[Any]) -> tuple[list[Any], list[Any], list[Any]]:
    return (
        list(map(Message.key, messages)),
        list(map(Message.value, messages)),
        list(map(raw_headers, messages)),
    )


def visible_headers(headers: list[tuple[str, bytes | None]]) -> dict[str, bytes | None]:
    return {name: value for name, value in headers if name not in _ID_HEADERS}


def is_sealed(headers: Any) -> bool:
    return bool(headers) and SEALED_HEADER in dict(headers)


def is_text(contents: Iterable[bytes | None]) -> bool:
    try:
        b"\n".join(filter(None, contents)).decode()
    except UnicodeDecodeError:
        return False
    return True


def split_schema_id(content: bytes, headers: Any, part: str) -> tuple[SchemaId, bytes] | None:
    found = split_id(content, headers or (), part)
    return found if found and found[0] else None  # Small 8-byte integers look like schema id 0.


def schema_ids(contents: list[Any], headers: list[Any], part: str) -> list[SchemaId | None]:
    pairs = zip(contents, headers, strict=True)
    found = (None if content is None else split_schema_id(content, own, part) for content, own in pairs)
    return [each[0] if each else None for each in found]


def bytes_to_text(value: Any) -> Any:
    return value.decode(errors="replace") if isinstance(value, bytes) else value


def decode_object(content: bytes) -> dict[str, Any]:
    if isinstance(value := decoded_json(content), dict):
        return value
    raise ValueError("the value is not a JSON object")


def decode_objects(contents: list[Any], headers: list[Any]) -> list[Any] | None:
    """Decodes a batch of record values at once, if each is a JSON object without a schema id.

    Otherwise returns None.
    """
    if _ID_HEADERS.isdisjoint(name for pairs in filter(None, headers) for name, _ in pairs):
        with suppress(*NOT_JSON):
            return list(map(_strict_object, contents))
    return None


def decode_batch(
    schemas: TopicSchemas, contents: list[Any], headers: list[Any], part: str, bad: dict[int, str]
) -> list[Any]:
    """Decodes a batch of keys or values.

    One that cannot be decoded becomes None, with its reason in `bad`.
    """
    found: list[Any] = [None] * len(contents)
    for index, (content, pairs) in enumerate(zip(contents, headers, strict=True)):
        if content is None:
            continue
        sealed = part == "value" and is_sealed(pairs)
        marked = None if sealed else split_schema_id(content, pairs, part)
        try:
            found[index] = schemas.load(*marked) if marked else decode_object(content)
        except Undecodable as error:
            bad[index] = f"the {part}: {error}"
        except NOT_JSON:
            bad[index] = "its producer has encrypted it" if sealed else f"the {part} is no JSON object"
    return found
