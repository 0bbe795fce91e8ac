"""A JSON Schema and its references as documents, with every `$ref` resolved among them and nowhere else."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final, NoReturn, cast
from urllib.parse import quote, unquote, urldefrag, urljoin

import jsonschema_rs
import msgspec

from rivven.schemas.json.patterns import translate_pattern
from rivven.schemas.schema import NESTING_MAX, InvalidSchema, SchemaSource

Subschema = dict[str, Any] | bool

APPLIED_MAX: Final = 20_000
"""How many subschemas may apply to one value through references and combinations.

Limit (JSON Schema and patterns): subschemas that apply to one value. Refusal: 42201.
"""
BASE: Final = "https://schema.invalid/root/"
DRAFTS: Final = {
    4: "http://json-schema.org/draft-04/schema#",
    6: "http://json-schema.org/draft-06/schema#",
    7: "http://json-schema.org/draft-07/schema#",
    2019: "https://json-schema.org/draft/2019-09/schema",
    2020: "https://json-schema.org/draft/2020-12/schema",
}
_LIBRARY_DRAFTS: Final = {
    4: jsonschema_rs.Draft4,
    6: jsonschema_rs.Draft6,
    7: jsonschema_rs.Draft7,
    2019: jsonschema_rs.Draft201909,
    2020: jsonschema_rs.Draft202012,
}
_DRAFT: Final = re.compile(r"https?://json-schema\.org/draft[-/](0[467]|2019|2020)(?:-09|-12)?/schema#?")
_VOCABULARY: Final = re.compile(r"https://json-schema\.org/draft/(2019|2020)-(?:09|12)/meta/[a-z-]+")
_REFERRING: Final = ("$ref", "$dynamicRef", "$recursiveRef")
_FOR_THE_VALUE: Final = frozenset(
    ("allOf", "anyOf", "oneOf", "not", "if", "then", "else", "dependencies", "dependentSchemas")
)
_BY_NAME: Final = frozenset(
    ("properties", "patternProperties", "definitions", "$defs", "dependencies", "dependentSchemas")
)
_HOLDING: Final = (
    _FOR_THE_VALUE
    | _BY_NAME
    | {"items", "prefixItems", "additionalItems", "unevaluatedItems", "contains", "contentSchema"}
    | {"additionalProperties", "unevaluatedProperties", "propertyNames"}
)


def is_nested_deeper(value: object, levels: int) -> bool:
    """Whether `value` has more than `levels` objects and arrays within each other."""
    level = [value]
    for _ in range(levels + 1):
        containers = [each for each in level if isinstance(each, dict | list)]
        if not containers:
            return False
        level = [
            inner for each in containers for inner in (each.values() if isinstance(each, dict) else each)
        ]
    return True


def subschemas(schema: dict[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    """The schemas directly within `schema`, each with its keyword."""
    for keyword, held in schema.items():
        if keyword in _HOLDING:
            if keyword in _BY_NAME and isinstance(held, dict):
                held = list(held.values())
            for each in held if isinstance(held, list) else [held]:
                if isinstance(each, dict):
                    yield keyword, each


def _parse_document(text: str, what: str) -> Subschema:
    try:
        document = msgspec.json.decode(text)
    except RecursionError:
        raise InvalidSchema(f"{what} is nested more than {NESTING_MAX} levels deep") from None
    except (msgspec.DecodeError, ValueError) as error:
        raise InvalidSchema(f"{what} is no JSON: {error}") from None
    if not isinstance(document, dict | bool):
        raise InvalidSchema(f"{what} is neither an object nor true or false")
    # One level of a schema takes two of JSON, and its defaults and examples have levels of their own.
    if is_nested_deeper(document, 3 * NESTING_MAX):
        raise InvalidSchema(f"{what} is nested more than {NESTING_MAX} levels deep")
    return document


def _meta_schema(address: str) -> Subschema | None:
    """The meta-schema of a draft or of one of its vocabularies, which the library has built in."""
    named = _DRAFT.fullmatch(address) or _VOCABULARY.fullmatch(address)
    if named is None:
        return None
    try:
        number = int(named[1])
        resources = [(BASE, {"$ref": DRAFTS[number]})]
        registry = jsonschema_rs.Registry(resources, _LIBRARY_DRAFTS[number], retriever=_refuse_retrieval)
        return cast(Subschema, registry.resolver(BASE).lookup(address).contents)
    except ValueError, jsonschema_rs.ReferencingError:
        return None


def _refuse_retrieval(address: str) -> NoReturn:
    """A retriever that refuses every address. Without one, the library would fetch it."""
    raise LookupError(address)


def _join_uri(base: str, reference: str) -> tuple[str, str]:
    """Resolve the `$ref` value `reference` against the URI `base`, and return the resulting address and
    fragment.
    """
    try:
        address, fragment = urldefrag(reference)
        return urljoin(base, address) if address else base, unquote(fragment)
    except ValueError:
        raise InvalidSchema(f"{reference[:200]!r} is no URI") from None


class SchemaDocuments:
    """A parsed JSON Schema with its references. Raises InvalidSchema if invalid, too deep or looping."""

    def __init__(self, source: SchemaSource) -> None:
        self.root = _parse_document(source.text, "the schema")
        self.references = {
            name: _parse_document(text, f"the reference {name}") for name, text in source.references
        }
        self.schemas: list[dict[str, Any]] = []
        self._base_and_draft: dict[int, tuple[str, int]] = {}
        self._addressed: dict[tuple[str, str], Subschema] = {}
        self._targets: dict[int, list[Subschema]] = {}
        self._pointed_into: set[int] = set()
        self.meta_schemas: dict[str, Subschema] = {}
        draft = self.draft = self._add(self.root, BASE, 7)
        self._by_address = {_join_uri(BASE, name)[0]: each for name, each in self.references.items()}
        for address, document in self._by_address.items():
            self._add(document, address, draft)
        for schema in self.schemas:  # the list grows when a pointer leads outside the known keywords
            keywords = [keyword for keyword in _REFERRING if isinstance(schema.get(keyword), str)]
            if keywords:
                self._targets[id(schema)] = [self._resolve(schema, keyword) for keyword in keywords]
        counted: dict[int, tuple[int, int]] = {}
        for schema in self.schemas:
            self._count_applied_subschemas(schema, counted, 0)
            self._translate_names(schema.get("patternProperties"))

    def _translate_names(self, by_pattern: object) -> None:
        """Translate `patternProperties` keys, unless a `$ref` passes through them and needs their text."""
        if isinstance(by_pattern, dict) and id(by_pattern) not in self._pointed_into:
            for pattern in list(by_pattern):
                inner, name = by_pattern.pop(pattern), translate_pattern(pattern)
                by_pattern[pattern if name in by_pattern else name] = inner

    def draft_of(self, schema: dict[str, Any]) -> int:
        return self._base_and_draft[id(schema)][1]

    def targets(self, schema: dict[str, Any]) -> list[Subschema]:
        """Returns the subschemas that `schema` refers to with `$ref` and related keywords."""
        return self._targets.get(id(schema), [])

    def registered(self, address: str) -> Subschema:
        """Returns the referenced schema that a `$ref` address points to. The reference's registered name may
        be relative to the referring `$id`. Raises InvalidSchema if there is none.
        """
        if address in self._by_address:
            return self._by_address[address]
        for name in sorted(self.references, key=len, reverse=True):
            if unquote(address).endswith("/" + re.sub(r"^(\.{0,2}/)+", "", unquote(name).removesuffix("#"))):
                return self.references[name]
        if (address, "") in self._addressed:
            return self._addressed[address, ""]
        raise InvalidSchema(
            f"$ref {address.removeprefix(BASE)[:200]!r} is not among the references of the schema; "
            "the registry opens no URL and no file"
        )

    def _add(self, document: Subschema, address: str, draft: int) -> int:
        self._addressed.setdefault((address, ""), document)
        if isinstance(document, bool):
            return draft
        self._index(document, address, draft, 0)
        return self.draft_of(document)

    def _index(self, schema: dict[str, Any], base: str, draft: int, depth: int) -> None:
        if id(schema) in self._base_and_draft:
            return
        if depth > NESTING_MAX:
            raise InvalidSchema(f"the schema is nested more than {NESTING_MAX} levels deep")
        # The library gets only addresses of drafts that it has built in, so that it looks for no other.
        if isinstance(schema.get("$schema"), str):
            named = _DRAFT.fullmatch(schema["$schema"])
            draft = int(named[1]) if named else draft
            schema["$schema"] = DRAFTS[draft]
        if isinstance(schema.get("pattern"), str):
            schema["pattern"] = translate_pattern(schema["pattern"])
        own = schema.get("id" if draft == 4 else "$id")
        if isinstance(own, str) and (draft > 7 or "$ref" not in schema):
            base, anchor = _join_uri(base, own)
            self._addressed.setdefault((base, anchor), schema)
        for keyword in ("$anchor", "$dynamicAnchor"):
            if isinstance(schema.get(keyword), str):
                self._addressed.setdefault((base, schema[keyword]), schema)
        self._base_and_draft[id(schema)] = base, draft
        self.schemas.append(schema)
        for _, inner in subschemas(schema):
            self._index(inner, base, draft, depth + 1)

    def _resolve(self, schema: dict[str, Any], keyword: str) -> Subschema:
        base, draft = self._base_and_draft[id(schema)]
        reference = schema[keyword]
        # Generators write spaces and brackets into references, and relative ones under a URN as `$id`.
        schema[keyword] = quote(reference, safe="%/:#?&=@!$'()*+,;")
        if ":" not in _join_uri(base, schema[keyword])[0]:
            schema[keyword] = urljoin(BASE, schema[keyword])
        address, fragment = _join_uri(base, schema[keyword])
        found: Any = self._addressed.get((address, ""))
        if found is None:
            try:
                found = self.registered(address)
            except InvalidSchema:
                if named := _DRAFT.fullmatch(address):  # People also write it with the other URL scheme.
                    address = DRAFTS[int(named[1])].removesuffix("#")
                    schema[keyword] = f"{address}#{schema[keyword].partition('#')[2]}"
                if (found := self.meta_schemas.get(address) or _meta_schema(address)) is None:
                    raise
                self.meta_schemas[address] = found
                self._add(found, address, draft)
        if isinstance(found, dict):
            address, draft = self._base_and_draft[id(found)]
        if fragment and not fragment.startswith("/"):
            found = self._addressed.get((address, fragment))
        else:
            for step in fragment.split("/")[1:]:
                self._pointed_into.add(id(found))
                if isinstance(found, list) and re.fullmatch("[0-9]{1,9}", step) and int(step) < len(found):
                    found = found[int(step)]
                else:
                    name = step.replace("~1", "/").replace("~0", "~")
                    found = found.get(name) if isinstance(found, dict) else None
        if not isinstance(found, dict | bool):
            raise InvalidSchema(f"$ref {reference[:200]!r} leads to no schema")
        if isinstance(found, dict):
            self._index(found, address, draft, 0)
        return found

    def _count_applied_subschemas(
        self, schema: Subschema, counted: dict[int, tuple[int, int]], depth: int
    ) -> tuple[int, int]:
        """Returns how many subschemas apply to the same value as `schema`, and their longest chain."""
        if isinstance(schema, bool):
            return 1, 0
        if id(schema) not in counted and depth <= NESTING_MAX:
            applied = [inner for keyword, inner in subschemas(schema) if keyword in _FOR_THE_VALUE]
            each = [
                self._count_applied_subschemas(one, counted, depth + 1)
                for one in (*applied, *self.targets(schema))
            ]
            counted[id(schema)] = (
                1 + sum(count for count, _ in each),
                max((chain + 1 for _, chain in each), default=0),
            )
        if id(schema) not in counted or counted[id(schema)][1] > NESTING_MAX:
            raise InvalidSchema(
                "the schema's $ref and combinations (such as allOf) form a loop,"
                f" or a chain of more than {NESTING_MAX}, for one value"
            )
        if counted[id(schema)][0] > APPLIED_MAX:
            raise InvalidSchema(
                f"the schema's $ref and combinations (such as allOf) apply more than {APPLIED_MAX} schemas"
                " to one value"
            )
        return counted[id(schema)]
