"""Decodes the keys, values and headers of a batch of records."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from itertools import repeat
from typing import Any

import msgspec
from confluent_kafka import Message

from rivven_client.formats.schema_ids import SchemaId, id_header, split_id
from rivven_client.payloads.format import HEADER as SEALED_HEADER
from rivven_client.records import raw_headers
from rivven_client.tables.columns import MISFITS, decoded_json
from rivven_client.tables.schemas import Head, TopicSchemas, Undecodable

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


def _has_any(headers: list[Any], names: set[str]) -> bool:
    """Whether any record of a batch has a header with one of these names."""
    return not names.isdisjoint(name for pairs in filter(None, headers) for name, _ in pairs)


def decode_objects(contents: list[Any], headers: list[Any]) -> list[Any] | None:
    """Decodes a batch of record values at once, if each is a JSON object without a schema id.

    Otherwise returns None.
    """
    if not _has_any(headers, _ID_HEADERS):
        with suppress(*NOT_JSON):
            return list(map(_strict_object, contents))
    return None


def shared_head(schemas: TopicSchemas, contents: list[Any], headers: list[Any], part: str) -> Head | None:
    """Returns the head with which all keys or values of a batch begin, apart from null ones, or None.

    Most batches have one. That saves reading each record's own, which adds a third to the time of decoding.
    """
    present = [each for each in contents if each is not None]
    if not present or _has_any(headers, {id_header(part), SEALED_HEADER}):
        return None
    first = present[0]
    with suppress(Undecodable):
        if marked := split_schema_id(first, (), part):
            head = schemas.head_of(first, *marked)
            if all(map(bytes.startswith, present, repeat(first[: head.size]))):
                return head
    return None


def decode_batch(
    schemas: TopicSchemas, contents: list[Any], headers: list[Any], part: str, bad: dict[int, str]
) -> list[Any]:
    """Decodes a batch of keys or values.

    One that cannot be decoded becomes None, with its reason in `bad`.
    """
    head = shared_head(schemas, contents, headers, part)
    if head is not None and (loaded := schemas.load_all(head, contents)) is not None:
        return loaded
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
