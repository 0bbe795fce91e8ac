"""JSON Schema validation for data rules. This module imports the validator library, so a broker runs it only
in worker processes.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

from rivven.rules.masks import Growth, Mask
from rivven.rules.rule import MaskField
from rivven.rules.schema_versions import VersionedMask, select_masked_fields
from rivven.rules.walker import NotUnderstood
from rivven.schemas.json.documents import SchemaDocuments
from rivven.schemas.json.tags import subschema_paths
from rivven.schemas.json.validation import PayloadValidator, violated_keywords
from rivven.schemas.schema import JSON, SchemaSource
from rivven.schemas.shape import Shape
from rivven.schemas.tag_paths import ANY_NAME, pointer
from rivven.schemas.tagged_shape import shape_with_metadata


class JsonChecker:
    def __init__(self, shape: Shape) -> None:
        text, references = shape.table
        self._validator = PayloadValidator(SchemaSource(JSON, text, tuple(map(tuple, references))))

    def check(self, payload: bytes) -> None:
        """Validate a payload. Raises NotUnderstood, which names the field and the keyword but never quotes
        the value.
        """
        misfit = self._validator.find_violation(payload)
        if misfit is not None:
            raise NotUnderstood(misfit.problem, misfit.field)


_SUBSCHEMAS_MAX: Final = 10_000
_WARNINGS_MAX: Final = 20
_SAMPLE: Final = b"4111111111111111@example.com"
_BY_TYPE: Final = {
    "string": ("pattern", "format", "minLength", "maxLength"),
    "number": ("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum"),
}


def _broken_keywords(schema: dict[str, Any], draft: int, mask: Mask) -> Iterator[str]:
    masked: dict[type, object] = {str: mask.text(_SAMPLE).decode(), bool: False, int: 0, float: 0}
    symbols = [schema["const"]] if "const" in schema and draft > 4 else schema.get("enum", ())
    symbols = symbols if isinstance(symbols, list) else []
    if any(type(each) in masked and masked[type(each)] not in symbols for each in symbols):
        yield "const" if "const" in schema else "enum"
    if schema.get("uniqueItems"):
        yield "uniqueItems"
    for kind, keywords in _BY_TYPE.items():
        part = {keyword: schema[keyword] for keyword in keywords if keyword in schema}
        if part:
            value = masked[str] if kind == "string" else 0
            yield from violated_keywords(part, draft, value)


def mask_warnings(source: SchemaSource, config: MaskField, metadata: str = "") -> list[str]:
    """Returns a warning for each field whose masked value violates the JSON Schema, which would make a
    validating consumer fail.
    """
    documents = SchemaDocuments(source)
    mask = VersionedMask("", config, [shape_with_metadata(source, metadata)] if config.tags else [])
    warnings: dict[str, None] = {}
    spots = {tuple[str, ...](): select_masked_fields([mask], (), (), b"sample", Growth()).root}
    for path, _, schema in islice(subschema_paths(documents), _SUBSCHEMAS_MAX):
        if path not in spots:
            above = spots[path[:-1]]
            spots[path] = above.item() if path[-1] == ANY_NAME else above.field(path[-1:], ())
        spot = spots[path]
        if path and spot.mask is not None:
            for keyword in _broken_keywords(schema, documents.draft_of(schema), spot.mask):
                warnings[f"the mask of {pointer(path)[:200]} breaks the schema's {keyword}"] = None
        if len(warnings) >= _WARNINGS_MAX:
            break
    return sorted(warnings)
