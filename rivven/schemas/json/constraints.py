"""Splits a JSON Schema into *terms*, constraints of one kind each, because registries compare schemas that
way. For example, `type` beside `enum` becomes an `allOf` of two terms.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Any, Final

import msgspec

from rivven.schemas.json.documents import SchemaDocuments, Subschema

COMBINATIONS: Final = ("allOf", "anyOf", "oneOf")
_IMPLYING: Final = {
    "object": {"properties", "required", "minProperties", "maxProperties", "dependencies", "propertyNames"}
    | {"patternProperties", "additionalProperties", "dependentRequired", "dependentSchemas"}
    | {"unevaluatedProperties"},
    "array": {"items", "prefixItems", "additionalItems", "minItems", "maxItems", "uniqueItems", "contains"}
    | {"unevaluatedItems"},
    "number": {"minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"},
    "string": {"minLength", "maxLength", "pattern", "format"},
}


@dataclass(eq=False, slots=True)
class SchemaTerm:
    kind: str
    """The kind of constraint that this part of a JSON Schema states: a type, a combination such as `allOf`,
    `enum`, `not`, `if`, `anything` or `nothing`.
    """
    schema: dict[str, Any] = field(default_factory=dict)
    parts: list[SchemaTerm] = field(default_factory=list)
    text: bytes = b""
    """The sorted JSON of a combination's part, used to match identical parts."""
    implied: bool = False
    """The schema has keywords of this kind but no `type`, so it also takes every value of another kind."""


class SchemaTerms:
    def __init__(self, documents: SchemaDocuments) -> None:
        self.documents = documents
        self._made = {id(True): SchemaTerm("anything"), id(False): SchemaTerm("nothing")}
        self._typed: dict[tuple[SchemaTerm, str], SchemaTerm] = {}

    def of(self, schema: Subschema) -> SchemaTerm:
        if id(schema) not in self._made and isinstance(schema, dict):
            parts = self._split_into_terms(schema) or [SchemaTerm("anything", schema)]
            self._made[id(schema)] = (
                parts[0] if len(parts) == 1 else SchemaTerm("allOf", schema, self._all_of_parts(parts))
            )
        return self._made[id(schema)]

    def _all_of_parts(self, parts: list[SchemaTerm]) -> list[SchemaTerm]:
        """Returns the parts of an `allOf`, with a `type` that one part declares applied to the other parts
        too.
        """
        for kind in {part.kind for part in parts if part.kind in _IMPLYING and not part.implied}:
            parts = [self._with_type(part, kind) for part in parts]
        return parts

    def _with_type(self, term: SchemaTerm, kind: str) -> SchemaTerm:
        if not term.parts and not (term.implied and term.kind == kind):
            return term
        if (term, kind) not in self._typed:
            parts = [self._with_type(part, kind) for part in term.parts]
            self._typed[term, kind] = replace(term, parts=parts, implied=False)
        return self._typed[term, kind]

    def _split_into_terms(self, schema: dict[str, Any]) -> list[SchemaTerm]:
        parts = [self.of(target) for target in self.documents.targets(schema)]
        if "$ref" in schema and self.documents.draft_of(schema) <= 7:
            return parts[:1]  # These drafts ignore what stands beside a reference.
        if "enum" in schema or "const" in schema:
            parts.append(SchemaTerm("enum", schema))
        for kind in filter(schema.__contains__, COMBINATIONS):
            inner = self._distinct_terms(schema[kind])
            parts.append(SchemaTerm(kind, schema, self._all_of_parts(inner) if kind == "allOf" else inner))
        parts += [SchemaTerm(kind, schema) for kind in ("not", "if") if kind in schema]
        types = schema.get("type")
        if isinstance(types, list):
            parts.append(SchemaTerm("anyOf", schema, [SchemaTerm(kind, schema) for kind in types]))
        elif types is not None:
            parts.append(SchemaTerm(types, schema))
        else:
            parts += [
                SchemaTerm(kind, schema, implied=True)
                for kind, words in _IMPLYING.items()
                if not words.isdisjoint(schema)
            ]
        return parts

    def _distinct_terms(self, schemas: list[Subschema]) -> list[SchemaTerm]:
        by_text = {msgspec.json.encode(each, order="sorted"): self.of(each) for each in schemas}
        for text, term in by_text.items():
            term.text = term.text or text
        return list(by_text.values())
