"""The fields of a JSON Schema in which Confluent's converter keeps the bytes of a decimal."""

from __future__ import annotations

from rivven.schemas.json.documents import SchemaDocuments
from rivven.schemas.json.tags import subschema_paths

_BELOW_TITLE = {
    "org.apache.kafka.connect.data.Decimal": (),
    "io.debezium.data.VariableScaleDecimal": ("value",),
}
"""The path from a schema with this title to the bytes."""


def decimal_paths(documents: SchemaDocuments) -> tuple[tuple[str, ...], ...]:
    if not any(str(schema.get("title")) in _BELOW_TITLE for schema in documents.schemas):
        return ()
    found = {
        (*path, *below)
        for path, exact, schema in subschema_paths(documents)
        if exact and (below := _BELOW_TITLE.get(str(schema.get("title")))) is not None
    }
    return tuple(sorted(found))
