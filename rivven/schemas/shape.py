"""The `Shape` of a schema, which data rules use to walk payloads, as plain values for a worker's pipe."""

from __future__ import annotations

from typing import Any, NamedTuple


class TaggedField(NamedTuple):
    identity: str
    """The field's key across schema versions: record and field name in Avro, message and number in Protobuf.
    In JSON Schema it is a pointer with `*`, or empty for the name at any depth."""
    name: str
    tags: tuple[str, ...]


class Mount(NamedTuple):
    """A place in the values of a JSON Schema that a referenced schema describes."""

    reference: str
    """The name of the reference."""
    part: str
    """The JSON pointer of the referenced document's part, such as a definition. Empty for all of it."""
    inner: tuple[str, ...]
    """The path of the field within that part, if the `$ref` leads to a single field."""
    path: tuple[str, ...]
    exact: bool
    """False if `path` is only the last name, at any depth."""


class PartTag(NamedTuple):
    """A tagged field in a part of a JSON Schema that other schemas can refer to."""

    part: str | None
    """As in `Mount`, or None for every part."""
    path: tuple[str, ...]
    exact: bool
    tags: tuple[str, ...]


class Shape(NamedTuple):
    type: str
    """AVRO, PROTOBUF or JSON."""
    table: Any
    """The schema's types as a table, in the form that the data rules' walker for this schema format reads."""
    tagged: tuple[TaggedField, ...] = ()
    renamed: tuple[tuple[str, ...], ...] = ()
    """For each field that has several identities (keys across schema versions), those identities. A field
    gets several through Avro's aliases or Protobuf's numbers.

    The identities share their tags and their masks. An identity that holds a name ends with a point and that
    name.
    """
    namespaces: tuple[tuple[str, str], ...] = ()
    """For each Avro record or Protobuf message: the name by which its fields are identified across schema
    versions, with its namespace or package.
    """
    tag_paths: tuple[tuple[str, tuple[str, ...]], ...] = ()
    """The paths of `metadata.tags` with their tags. For JSON Schema, the paths are in the notation of a data
    rule's fields.
    """
    mounts: tuple[tuple[Any, ...], ...] = ()
    """For JSON Schema, each `Mount` as a plain tuple."""
    part_tags: tuple[tuple[Any, ...], ...] = ()
    """For JSON Schema, each `PartTag` as a plain tuple."""
    decimals: tuple[tuple[str, ...], ...] = ()
    """For JSON Schema, the paths of Kafka Connect's decimals, whose texts are base64."""
