"""An Avro schema and its references as a graph of types, with every name resolved."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from rivven.schemas.schema import NESTING_MAX, SCHEMA_BYTES_MAX, InvalidSchema, SchemaSource

PRIMITIVES: Final = frozenset(("null", "boolean", "int", "long", "float", "double", "bytes", "string"))
NAMED: Final = frozenset(("record", "enum", "fixed"))
FIELDS_MAX: Final = 10_000
"""Limit (Avro): fields of a record in Avro. Refusal: 42201."""

RESOLVED_BYTES_MAX: Final = 8 * SCHEMA_BYTES_MAX
"""Limit (Avro): an Avro schema with its references, in characters. Refusal: 42201."""

NAME_LENGTH_MAX: Final = 1000
"""Limit (Avro): a name or a namespace in Avro, in characters. Refusal: 42201."""

TOO_DEEP: Final = f"the schema has more than {NESTING_MAX} levels of nesting"

_OF_TYPES: Final = frozenset(
    ("type", "name", "namespace", "doc", "aliases", "fields", "symbols", "items", "values", "size")
)
_OF_FIELDS: Final = frozenset(("name", "type", "doc", "default", "order", "aliases"))
_NAME: Final = re.compile(r"[^\W\d]\w*")
# An unclosed string or comment consumes the rest of the text, so that no character is scanned twice.
_TEXT_OR_COMMENT: Final = re.compile(r'("(?:[^"\\]++|\\.)*+"?)|//[^\n]*+|/\*.*?(?:\*/|\Z)', re.DOTALL)


@dataclass(slots=True, eq=False)
class AvroField:
    name: str
    type: AvroType
    aliases: list[str]
    declared: dict[str, Any]
    """The field's JSON object as it is declared in the schema."""

    @property
    def properties(self) -> dict[str, Any]:
        return {name: value for name, value in self.declared.items() if name not in _OF_FIELDS}


@dataclass(slots=True, eq=False)
class AvroType:
    kind: str
    declared: dict[str, Any] = field(default_factory=dict)
    name: str = ""
    space: str = ""
    aliases: list[str] = field(default_factory=list)
    """The type's aliases, as full names."""
    fields: list[AvroField] = field(default_factory=list)
    inner: list[AvroType] = field(default_factory=list)
    """The branches of a union, or the one type of an array's items or a map's values."""
    symbols: list[str] = field(default_factory=list)
    size: int = 0

    @property
    def full_name(self) -> str:
        """The name that tells the branches of a union apart."""
        return f"{self.space}.{self.name}" if self.space else self.name or self.kind

    @property
    def properties(self) -> dict[str, Any]:
        own = _OF_TYPES | {"default"} if self.kind == "enum" else _OF_TYPES
        return {name: value for name, value in self.declared.items() if name not in own}

    @property
    def logical(self) -> str:
        name = self.declared.get("logicalType")
        return name if isinstance(name, str) else ""

    @property
    def decimal(self) -> tuple[int, int] | None:
        """Precision and scale. Avro ignores a logical type that is declared wrongly."""
        if self.logical != "decimal" or self.kind not in ("bytes", "fixed"):
            return None
        precision, scale = self.declared.get("precision"), self.declared.get("scale", 0)
        if type(precision) is not int or type(scale) is not int or precision < 1:
            return None
        return (precision, scale) if 0 <= scale <= precision else None


class AvroModel(NamedTuple):
    root: AvroType
    imported: frozenset[str]
    """The full names that the references define."""
    defined: list[AvroType]
    """The named types that the schema itself defines."""
    repeated: list[tuple[AvroType, AvroType]]
    """Both definitions of each name that is defined twice among the schema and its references."""


def model_of(source: SchemaSource) -> AvroModel:
    references = dict.fromkeys(text for _, text in source.references)
    if len(source.text) + sum(map(len, references)) > RESOLVED_BYTES_MAX:
        raise InvalidSchema(f"the schema and its references have more than {RESOLVED_BYTES_MAX} bytes")
    resolver = _NameResolver()
    for text in references:
        resolver.document(text)
    imported = frozenset(resolver.known)
    root = resolver.document(source.text)
    return AvroModel(root, imported, list(resolver.defined.values()), resolver.repeated)


def split_name(name: str, space: str) -> tuple[str, str]:
    """Returns (namespace, short name). `space` is the namespace only if `name` has no dot."""
    before, dot, short = name.rpartition(".")
    return before if dot else space, short


def _full_name(name: str, space: str) -> str:
    space, short = split_name(name, space)
    return f"{space}.{short}" if space else short


def _reject_constant(name: str) -> None:
    raise ValueError(f"{name} needs quotes: JSON has no such constant")


def _parse_json(text: str) -> Any:
    if "/*" in text or "//" in text:  # Java's parser takes comments.
        text = _TEXT_OR_COMMENT.sub(lambda found: found[1] or " ", text)
    try:
        return json.loads(text, parse_constant=_reject_constant)
    except RecursionError:
        raise InvalidSchema(TOO_DEEP) from None
    except ValueError as error:
        raise InvalidSchema(f"the schema is not JSON: {error}") from None


def _checked_name(name: Any, what: str) -> str:
    if not isinstance(name, str):
        raise InvalidSchema(f"{what} has no name")
    if len(name) > NAME_LENGTH_MAX:
        raise InvalidSchema(f"{what} has a name of more than {NAME_LENGTH_MAX} characters")
    if not _NAME.fullmatch(name):
        raise InvalidSchema(f"{what} has the illegal name {name!r}: use letters, digits and _")
    return name


def _aliases(declared: dict[str, Any], what: str) -> list[str]:
    aliases = declared.get("aliases", [])
    if not isinstance(aliases, list) or not all(isinstance(alias, str) for alias in aliases):
        raise InvalidSchema(f"the aliases of {what} are not an array of texts")
    return list(dict.fromkeys(aliases))


def _required_member(declared: dict[str, Any], name: str, kind: type, what: str) -> Any:
    if type(declared.get(name)) is not kind:
        raise InvalidSchema(f"{what} needs `{name}` as {'an array' if kind is list else 'a number'}")
    return declared[name]


class _NameResolver:
    def __init__(self) -> None:
        self.known: dict[str, AvroType] = {}
        self.defined: dict[str, AvroType] = {}
        self.repeated: list[tuple[AvroType, AvroType]] = []

    def document(self, text: str) -> AvroType:
        self.defined = {}
        return self._build_type(_parse_json(text), "", "the schema", 0)

    def _build_type(self, declared: Any, space: str, where: str, depth: int) -> AvroType:
        """Build the type that `declared` describes in the namespace `space`. `where` names it in errors."""
        # Avro writes a type as a name, as a list (a union), or as an object with a "type" member.
        if isinstance(declared, str):
            return (
                AvroType(declared) if declared in PRIMITIVES else self._resolve_name(declared, space, where)
            )
        if isinstance(declared, list):
            if any(isinstance(branch, list) for branch in declared):
                raise InvalidSchema(f"{where} has a union directly within a union")
            branches = [self._build_type(branch, space, where, depth) for branch in declared]
            if len({(branch.kind in NAMED, branch.full_name) for branch in branches}) < len(branches):
                raise InvalidSchema(f"{where} has a union with the same type twice")
            return AvroType("union", inner=branches)
        kind = declared.get("type") if isinstance(declared, dict) else None
        if not isinstance(kind, str):
            raise InvalidSchema(f"{where} has no type")
        if kind in PRIMITIVES:
            return AvroType(kind, declared)
        if kind in ("record", "error", "array", "map") and depth >= NESTING_MAX:
            raise InvalidSchema(TOO_DEEP)
        if kind in ("array", "map"):
            member = "items" if kind == "array" else "values"
            if member not in declared:
                raise InvalidSchema(f"the {kind} in {where} has no `{member}`")
            return AvroType(
                kind, declared, inner=[self._build_type(declared[member], space, where, depth + 1)]
            )
        if kind not in NAMED and kind != "error":
            return self._resolve_name(kind, space, where)
        # The name is defined before the fields are read, so that a record can refer to itself.
        made = self._define("record" if kind == "error" else kind, declared, space, where)
        self._complete_named_type(made, depth)
        return made

    def _resolve_name(self, name: str, space: str, where: str) -> AvroType:
        found = self.known.get(_full_name(name, space)) or self.known.get(name)
        if found is None:
            raise InvalidSchema(f"{where} has the undefined type {name[:NAME_LENGTH_MAX]!r}")
        return found

    def _define(self, kind: str, declared: dict[str, Any], space: str, where: str) -> AvroType:
        name = declared.get("name")
        if isinstance(declared.get("namespace"), str):
            space = declared["namespace"]
        if isinstance(name, str):
            space, name = split_name(name, space)
        # Java long took any namespace, and registries hold many with a hyphen.
        if len(space) > NAME_LENGTH_MAX:
            raise InvalidSchema(f"a namespace has more than {NAME_LENGTH_MAX} characters")
        made = AvroType(kind, declared, _checked_name(name, f"the {kind} in {where}"), space)
        full = made.full_name
        if full in PRIMITIVES:
            raise InvalidSchema(f"the {kind} in {where} has the name of the primitive type {full}")
        if full in self.defined:
            raise InvalidSchema(f"{full} is defined twice")
        made.aliases = list(dict.fromkeys(_full_name(alias, space) for alias in _aliases(declared, full)))
        if full in self.known:
            self.repeated.append((self.known[full], made))
        self.known[full] = self.defined[full] = made
        return made

    def _complete_named_type(self, made: AvroType, depth: int) -> None:
        full = made.full_name
        if made.kind == "fixed":
            made.size = _required_member(made.declared, "size", int, full)
            if not 0 <= made.size < 2**31:
                raise InvalidSchema(f"the size of {full} is negative or too large")
        elif made.kind == "enum":
            symbols = _required_member(made.declared, "symbols", list, full)
            made.symbols = [_checked_name(symbol, f"a symbol of {full}") for symbol in symbols]
        else:
            fields = _required_member(made.declared, "fields", list, full)
            if len(fields) > FIELDS_MAX:
                raise InvalidSchema(f"{full} has more than {FIELDS_MAX} fields")
            for each in fields:
                name = each.get("name") if isinstance(each, dict) else None
                where = f"the field {_checked_name(name, f'a field of {full}')} of {full}"
                inner = self._build_type(each.get("type"), made.space, where, depth + 1)
                made.fields.append(AvroField(each["name"], inner, _aliases(each, where), each))
