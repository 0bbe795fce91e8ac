"""What the registry and the three formats exchange. All of it is plain values, which cross a pipe."""

from __future__ import annotations

from functools import cache
from importlib import import_module
from typing import Any, Final, NamedTuple, Protocol, cast

from rivven.schemas.shape import Shape
from rivven_shared.extras import MissingExtra as MissingExtra
from rivven_shared.extras import importing

AVRO: Final = "AVRO"
PROTOBUF: Final = "PROTOBUF"
JSON: Final = "JSON"
SCHEMA_TYPES: Final = (JSON, PROTOBUF, AVRO)
_MODULES: Final = {
    AVRO: "rivven.schemas.avro.format",
    JSON: "rivven.schemas.json.format",
    PROTOBUF: "rivven.schemas.protobuf.format",
}

SCHEMA_BYTES_MAX: Final = 512 * 1024
"""Limit (Schema registry): a schema with its metadata and rules, in bytes. Refusal: 42209."""

REFERENCES_MAX: Final = 100
"""Limit (Schema registry): references of a schema. Refusal: 42209."""

NESTING_MAX: Final = 64
"""Limit (Schema registry): levels of nesting in a schema. Refusal: 42201."""


class SchemaSource(NamedTuple):
    """A schema's type and text, with the texts of all its references."""

    type: str
    text: str
    references: tuple[tuple[str, str], ...] = ()
    """The name and text of every direct and indirect reference. Dependencies come first."""


class Parsed(NamedTuple):
    text: str
    """The schema text that the registry stores and returns."""
    identity: str
    """The canonical form. Schemas with equal identity and references are the same schema."""


class WrittenNumber(float):
    """A float that keeps its source text, so that an Avro decimal gets all the digits."""

    def __init__(self, text: str) -> None:
        self._text = text

    def __str__(self) -> str:
        return self._text


class Cell(str):
    """The text of a CSV cell. Where its schema has no text, it may stand for a number, a boolean or null."""

    __slots__ = ()


class InvalidSchema(ValueError):
    """A text is no schema of its type. The message says where and why."""


class FlawedSchema(InvalidSchema):
    """A usable schema with a fault that other registries let in. An import must take it as it is."""

    def __init__(self, message: str, parsed: Parsed) -> None:
        super().__init__(message)
        self.parsed = parsed


class InvalidValue(ValueError):
    """A payload or a value does not fit its schema. The message names the field, never the value."""


class SchemaFormat(Protocol):
    """The functions of the module `format` of each type. Each raises InvalidSchema for a bad schema."""

    def parse(self, source: SchemaSource, normalize: bool) -> Parsed: ...

    def incompatibilities(self, reader: SchemaSource, writer: SchemaSource, lenient: bool) -> list[str]:
        """Why `reader` cannot read all that `writer` writes. Each message names a field and a rule."""
        ...

    def formatted(self, source: SchemaSource, format: str) -> str:
        """The text in a format such as `serialized` or `resolved`. An unknown format leaves it as it is."""
        ...

    def field_names(self, source: SchemaSource) -> list[str]:
        """Returns the names of the schema's top-level fields."""
        ...

    def shape(self, source: SchemaSource) -> Shape:
        """Returns the schema's `Shape`, which data rules use to walk payloads."""
        ...

    def decode(self, source: SchemaSource, payload: bytes) -> Any:
        """Decode a payload to JSON values. It starts after the schema id: in Protobuf, at the indexes."""
        ...

    def encode(self, source: SchemaSource, value: Any) -> bytes:
        """Encode a value as a payload of this schema: the reverse of `decode`. Raises InvalidValue."""
        ...

    def sample(self, source: SchemaSource) -> Any:
        """Returns a value for `encode`, with optional fields filled in. Raises InvalidValue."""
        ...


def format_of(schema_type: str) -> SchemaFormat:
    """The functions for a type of schema. It imports libraries, so a broker leaves it to its workers."""
    if schema_type not in SCHEMA_TYPES:
        raise InvalidSchema(f"the type of a schema must be one of {', '.join(SCHEMA_TYPES)}")
    return _imported_format(schema_type)


@cache
def _imported_format(schema_type: str) -> SchemaFormat:
    with importing("registry"):
        return cast(SchemaFormat, import_module(_MODULES[schema_type]))
