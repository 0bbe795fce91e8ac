"""An Avro schema as the table of nodes that `rules/walk_avro.py` reads, and the fields that have tags."""

from __future__ import annotations

from typing import Any, Final

from rivven.schemas.avro.model import NAMED, AvroField, AvroType, split_name
from rivven.schemas.schema import AVRO, InvalidSchema
from rivven.schemas.shape import Shape, TaggedField

IDENTITIES_MAX: Final = 200_000
"""Limit (Avro): fields of an Avro schema, times their aliases and tags. Refusal: 42201."""

_IDENTITY_CHARACTERS_MAX: Final = 64 * IDENTITIES_MAX
"""Limit (Avro): the names of a schema's fields and aliases, in characters. Refusal: 42201."""

_SIZES: Final = {"float": 4, "double": 8}

CONNECT_DECIMAL: Final = "connect-decimal"
"""The table's logical type for the bytes of a decimal that only its name in Kafka Connect marks as one."""


def shape_of(root: AvroType) -> Shape:
    """Returns the schema's shape: a table of `(kind, size, logical type, children)` nodes, the root first.

    A child is `(index, names, identities)`; only a record's have names. A type that takes no bytes has the
    kind `empty`, and is left out of records, so that the cost of a walk is bounded by the payload's size.
    """
    builder = _AvroTable()
    builder.add(root)
    return Shape(
        AVRO, builder.nodes, tuple(builder.tagged), tuple(builder.renamed), tuple(builder.namespaces)
    )


def _tags(declared: dict[str, Any]) -> set[str]:
    tags = declared.get("confluent:tags")
    return {tag for tag in (tags if isinstance(tags, list) else [tags]) if isinstance(tag, str)}


def _logical_type(of: AvroType) -> str:
    is_decimal = (
        of.kind == "bytes" and of.declared.get("connect.name") == "org.apache.kafka.connect.data.Decimal"
    )
    return of.logical or (CONNECT_DECIMAL if is_decimal else "")


def _is_debezium_decimal(record: AvroType, field: AvroField) -> bool:
    """Whether the field has the bytes of Debezium's `VariableScaleDecimal`."""
    names = (record.name, str(record.declared.get("connect.name")).rpartition(".")[2])
    is_bytes = field.type.kind == "bytes" and not field.type.logical
    return field.name == "value" and is_bytes and "VariableScaleDecimal" in names


class _AvroTable:
    def __init__(self) -> None:
        self.nodes: list[tuple[Any, ...]] = []
        self.tagged: list[TaggedField] = []
        self.renamed: list[tuple[str, ...]] = []
        self.namespaces: list[tuple[str, str]] = []
        self._indexes: dict[AvroType, int] = {}
        self._tags: dict[AvroType, set[str]] = {}
        self._identities = self._characters = 0

    def add(self, of: AvroType) -> int:
        if of in self._indexes:
            return self._indexes[of]
        index = self._indexes[of] = len(self.nodes)
        self.nodes.append((of.kind,))  # A placeholder for recursive references to this type.
        children: list[tuple[Any, ...]] = [(self.add(inner), (), ()) for inner in of.inner]
        # Avro resolves records without their namespace, so a new namespace must not shed the tags.
        records = dict.fromkeys((of.name, *(split_name(alias, "")[1] for alias in of.aliases)))
        if of.fields:
            self.namespaces.append((of.name, of.space))
        for field in of.fields:
            child = (
                self._add_decimal() if _is_debezium_decimal(of, field) else self.add(field.type),
                (field.name, *field.aliases),
                self._field_identities(of, records, field),
            )
            if self.nodes[child[0]][0] != "empty":
                children.append(child)
        size = len(of.symbols) if of.kind == "enum" else _SIZES.get(of.kind, of.size)
        is_empty = of.kind in ("null", "record", "fixed") and not children and not size
        self.nodes[index] = ("empty" if is_empty else of.kind, size, _logical_type(of), children)
        return index

    def _add_decimal(self) -> int:
        self.nodes.append(("bytes", 0, CONNECT_DECIMAL, []))
        return len(self.nodes) - 1

    def _field_identities(self, of: AvroType, records: dict[str, None], field: AvroField) -> tuple[str, ...]:
        """Returns each ``record.field`` name, including aliases, under which another schema version may know
        the field. The field's tags are recorded for each of them.
        """
        tags = _tags(field.declared) | self._own_tags(of) | self._inner_tags(field.type)
        identities = []
        for record in records:
            for name in (field.name, *field.aliases):
                identities.append(f"{record}.{name}")
                self._identities += 1 + len(tags)
                self._characters += len(identities[-1])
                if self._identities > IDENTITIES_MAX or self._characters > _IDENTITY_CHARACTERS_MAX:
                    raise InvalidSchema("the schema has too many fields, aliases and tags")
        if tags:
            ordered = tuple(sorted(tags))
            self.tagged += [TaggedField(identity, field.name, ordered) for identity in identities]
        if len(identities) > 1:
            self.renamed.append(tuple(identities))
        return tuple(identities)

    def _own_tags(self, of: AvroType) -> set[str]:
        if of not in self._tags:
            self._tags[of] = _tags(of.declared)
        return self._tags[of]

    def _inner_tags(self, of: AvroType) -> set[str]:
        """Returns the tags that a field inherits from its type. A record's tags go to its own fields."""
        if of.kind in NAMED:
            return set() if of.kind == "record" else self._own_tags(of)
        return _tags(of.declared).union(*map(self._inner_tags, of.inner))
