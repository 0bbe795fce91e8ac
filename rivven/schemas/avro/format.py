"""The `SchemaFormat` functions for Avro, used by the registry, the CLI and the console."""

from __future__ import annotations

from functools import lru_cache
from typing import Any

from rivven.schemas.avro.checks import check_schema, invalid_default_message
from rivven.schemas.avro.compatibility import find_incompatibilities
from rivven.schemas.avro.field_table import shape_of
from rivven.schemas.avro.model import AvroType, model_of
from rivven.schemas.avro.printing import text_of
from rivven.schemas.avro.sample import sample_of
from rivven.schemas.avro.values import decoded, encoded
from rivven.schemas.schema import FlawedSchema, Parsed, SchemaSource
from rivven.schemas.shape import Shape


def parse(source: SchemaSource, normalize: bool) -> Parsed:
    model = model_of(source)
    check_schema(model)
    shape_of(model.root)  # A schema that no rule could walk is refused here, and not at each record.
    text = text_of(model.root, model.imported, normalize)
    if flaw := invalid_default_message(model):
        raise FlawedSchema(flaw, Parsed(text, text))
    return Parsed(text, text)


def incompatibilities(reader: SchemaSource, writer: SchemaSource, lenient: bool) -> list[str]:
    """Returns why `reader` cannot read `writer`'s data. `lenient` has no effect on Avro."""
    return find_incompatibilities(_root(reader), _root(writer))


def formatted(source: SchemaSource, format: str) -> str:
    return text_of(_root(source)) if format.lower() == "resolved" else source.text


def field_names(source: SchemaSource) -> list[str]:
    return [field.name for field in _root(source).fields]


def decode(source: SchemaSource, payload: bytes) -> Any:
    root = _root(source)
    if root.kind == "bytes":  # Confluent's serializers write a value of this schema without its length.
        payload = encoded(AvroType("long"), len(payload)) + payload
    return decoded(root, bytes(payload))


def encode(source: SchemaSource, value: Any) -> bytes:
    root = _root(source)
    payload = encoded(root, value)
    if root.kind == "bytes":
        return payload[next(at for at, byte in enumerate(payload) if byte < 128) + 1 :]
    return payload


def sample(source: SchemaSource) -> Any:
    return sample_of(_root(source))


def shape(source: SchemaSource) -> Shape:
    return shape_of(_root(source))


@lru_cache(maxsize=8)
def _root(source: SchemaSource) -> AvroType:
    return model_of(source).root
