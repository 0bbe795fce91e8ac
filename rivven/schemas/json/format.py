"""The `SchemaFormat` functions for JSON Schema, used by the registry and the CLI."""

from __future__ import annotations

import json
import re
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final

import msgspec

from rivven.schemas.json.comparison import SchemaComparison
from rivven.schemas.json.decimals import decimal_paths
from rivven.schemas.json.documents import SchemaDocuments
from rivven.schemas.json.reference_tags import find_mounts, find_part_tags
from rivven.schemas.json.sample import sample_of
from rivven.schemas.json.tags import tagged_fields
from rivven.schemas.json.validation import PayloadValidator, read_payload
from rivven.schemas.schema import InvalidValue, Parsed, SchemaSource
from rivven.schemas.shape import Shape

# Numbers keep their digits.
_DECODER: Final = msgspec.json.Decoder(float_hook=Decimal)


_validator: Final = lru_cache(maxsize=8)(PayloadValidator)


def parse(source: SchemaSource, normalize: bool) -> Parsed:
    """Validate a JSON Schema, and return it as compact JSON. With `normalize`, the members of each object are
    sorted.
    """
    _validator(source)
    encoder = msgspec.json.Encoder(decimal_format="number", order="sorted" if normalize else None)
    text = encoder.encode(_DECODER.decode(source.text)).decode()
    return Parsed(text, text)


def incompatibilities(reader: SchemaSource, writer: SchemaSource, lenient: bool) -> list[str]:
    read, written = _validator(reader).documents, _validator(writer).documents
    if reader == writer:
        return []
    return [
        f'{{errorType:"{rule}", description:"At \'#{path[:500] or "/"}\', {_name_both_schemas(why)}"}}'
        for rule, path, why in SchemaComparison(read, written, lenient).breaches()
    ]


def _name_both_schemas(why: str) -> str:
    """Replace "the reader" and "the writer" in a message by "the reader's schema" and "the writer's schema".
    The registry then turns those into the new or the old schema.
    """
    return re.sub(r"the (reader|writer)('s)?", lambda side: f"the {side[1]}'s schema{side[2] or ''}", why)


def formatted(source: SchemaSource, format: str) -> str:
    """Returns the text unchanged, because JSON Schema has only one format."""
    return source.text


def field_names(source: SchemaSource) -> list[str]:
    root = _validator(source).documents.root
    return list(root.get("properties", ())) if isinstance(root, dict) else []


def decode(source: SchemaSource, payload: bytes) -> Any:
    """Parse a JSON payload without checking it against its schema, so that a payload that a mask has made
    invalid can still be displayed.
    """
    return read_payload(payload)


def encode(source: SchemaSource, value: Any) -> bytes:
    try:
        payload = json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode()
    except TypeError, ValueError, RecursionError:
        raise InvalidValue("the value cannot be written as JSON") from None
    misfit = _validator(source).find_violation(payload)
    if misfit is not None:
        raise InvalidValue(f"field {misfit.field}: {misfit.problem}" if misfit.field else misfit.problem)
    return payload


def sample(source: SchemaSource) -> Any:
    return sample_of(_validator(source))


def shape(source: SchemaSource) -> Shape:
    """Returns the `Shape` that data rules need for a JSON Schema. JSON is masked without its schema, so the
    shape has only the tagged fields, the places of references and decimals, and the texts for validation.
    """
    documents = SchemaDocuments(source)
    return Shape(
        source.type,
        (source.text, source.references),
        tagged_fields(documents),
        mounts=find_mounts(documents),
        part_tags=find_part_tags(documents),
        decimals=decimal_paths(documents),
    )
