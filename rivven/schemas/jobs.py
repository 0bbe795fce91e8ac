"""The jobs of the registry's worker processes. Each returns (0, value) or (error code, message)."""

from __future__ import annotations

import contextlib
import resource
from collections.abc import Callable
from typing import Any

from msgspec import msgpack

from rivven.schemas.json_input import sample_text
from rivven.schemas.schema import (
    FlawedSchema,
    InvalidSchema,
    InvalidValue,
    MissingExtra,
    SchemaFormat,
    SchemaSource,
    format_of,
)

SCHEMA_MEMORY_MAX = 512 << 20
"""The data segment limit (RLIMIT_DATA) of a worker process, in bytes.

Limit (Schema registry): memory of a worker that parses schemas, in bytes. Refusal: 42209.
"""

SHAPE_BYTES_MAX = 16 << 20
"""The size limit of a schema's `Shape`. Long names over many fields make it far larger than the text.

Limit (Schema registry): paths and tags of a schema's fields, in bytes. Refusal: 42201.
"""

Plain = tuple[str, str, tuple[tuple[str, str], ...]]
Answer = tuple[int, Any]


def parse_schema(source: Plain, normalize: bool) -> Answer:
    """Parse a schema, and return its text, its canonical form and its flaw, if any. A flaw is a fault that
    other registries accept; only an import may register such a schema.
    """

    def parse(functions: SchemaFormat) -> tuple[str, str, str]:
        try:
            (text, identity), flaw = functions.parse(SchemaSource(*source), normalize), ""
        except FlawedSchema as error:
            (text, identity), flaw = error.parsed, f"Invalid schema: {error}"
        (text + identity).encode()  # An escape in the schema may have become half of a surrogate pair.
        # One record of a schema that no rule can walk would stop all masked readers of its partition.
        shape = functions.shape(SchemaSource(source[0], text, source[2]))
        if len(msgpack.encode(shape)) > SHAPE_BYTES_MAX:
            raise InvalidSchema(
                f"the paths and tags of the schema's fields take more than {SHAPE_BYTES_MAX} bytes"
            )
        return text, identity, flaw

    return _run_job(source[0], parse)


def compare_schemas(reader: Plain, writer: Plain, lenient: bool) -> Answer:
    sources = SchemaSource(*reader), SchemaSource(*writer)
    return _run_job(reader[0], lambda functions: functions.incompatibilities(*sources, lenient))


def format_schema(source: Plain, name: str) -> Answer:
    return _run_job(source[0], lambda functions: functions.formatted(SchemaSource(*source), name))


def resolves_to(source: Plain, text: str, normalize: bool) -> Answer:
    """Whether the schema `source` equals `text` once its references are inlined."""

    def compare(functions: SchemaFormat) -> bool:
        try:
            whole = functions.formatted(SchemaSource(*source), "resolved")
            return functions.parse(SchemaSource(source[0], whole), normalize).text == text
        except FlawedSchema as error:
            return error.parsed.text == text
        except InvalidSchema:  # The resolved schema exceeds a limit.
            return False

    return _run_job(source[0], compare)


def field_names(source: Plain) -> Answer:
    return _run_job(source[0], lambda functions: functions.field_names(SchemaSource(*source)))


def sample_value(source: Plain) -> Answer:
    try:
        return _run_job(source[0], lambda _functions: sample_text(SchemaSource(*source)))
    except InvalidValue as error:
        return 42201, f"This schema has no sample value: {error}"


def _run_job(schema_type: str, work: Callable[[SchemaFormat], Any]) -> Answer:
    # A lower limit that the operator has set cannot be raised, and some systems have none.
    with contextlib.suppress(ValueError, OSError):
        resource.setrlimit(resource.RLIMIT_DATA, (SCHEMA_MEMORY_MAX, SCHEMA_MEMORY_MAX))
    try:
        return 0, work(format_of(schema_type))
    except MissingExtra as error:
        return 50101, str(error)
    except InvalidSchema as error:
        return 42201, f"Invalid schema: {error}"
    except UnicodeError:
        return 42201, "Invalid schema: it holds half of a surrogate pair"
    except RecursionError:
        return 42201, "Invalid schema: it is nested too deeply"
    except MemoryError:
        return 42209, f"The schema needs more than {SCHEMA_MEMORY_MAX >> 20} MiB of memory"
