"""Values in JSON under a JSON Schema, which may be that of a pydantic model."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from importlib import import_module
from typing import TYPE_CHECKING, Any, Unpack, overload

from rivven_client.failures import WrongArgument
from rivven_client.formats import JSON
from rivven_client.formats.model_checks import check_field_names, check_reads_back
from rivven_client.formats.plain_models import PlainWriter
from rivven_client.formats.schemas import (
    Document,
    RegistryFormat,
    SchemaOptions,
    import_optional,
    parse_schema_document,
    schema_mismatch_error,
)

if TYPE_CHECKING:
    from pydantic import BaseModel


_NESTING_MAX = 1000
"""The validator recurses without a limit, and crashes the process at depths that Python's parser accepts."""

_BASE = "schema:///"
"""The base URI against which a JSON Schema's relative references are resolved.

Nothing is ever fetched from it.
"""


class JsonSchema[Value](RegistryFormat[Value]):
    """The value format for JSON that is validated by a JSON Schema from the schema registry.

    With a class of pydantic's, values are its instances. Otherwise they are what `json` takes and gives, and
    must fit the schema both ways. Without any schema it only reads.

    `references` are further schemas by the name in `$ref`. Each is registered under its name, unless
    `reference_subjects` gives it another subject.
    """

    TYPE = "JSON"

    @overload
    def __init__[Model: BaseModel](
        self: JsonSchema[Model], schema: type[Model], **options: Unpack[SchemaOptions]
    ) -> None: ...

    @overload
    def __init__(
        self: JsonSchema[Any],
        schema: Document | None = None,
        *,
        references: Mapping[str, Document] | None = None,
        reference_subjects: Mapping[str, str] | None = None,
        **options: Unpack[SchemaOptions],
    ) -> None: ...

    def __init__(
        self,
        schema: Any = None,
        *,
        references: Mapping[str, Document] | None = None,
        reference_subjects: Mapping[str, str] | None = None,
        **options: Unpack[SchemaOptions],
    ) -> None:
        self._model: Any = None
        self._validator: Any = None
        if isinstance(schema, type):
            self._model, schema = schema, _schema_of_model(schema)
            check_field_names(self._model)
            self._plain = PlainWriter(self._model)
            self._dump_model = import_module("pydantic").TypeAdapter(self._model).dump_json
        own, title = None, ""
        if schema is not None:
            own, root, others = parse_schema_document(schema, references or {}, reference_subjects or {})
            title = root.get("title", "") if isinstance(root, dict) else ""
            self._validator = None if self._model else _validator(root, others)
        super().__init__(own, title, options)

    def encode(self, value: Value) -> bytes:
        if self._model is not None:
            if not isinstance(value, self._model):
                raise schema_mismatch_error(
                    f"the value must be {self._model.__name__}, not this {type(value).__name__}"
                )
            if (written := self._plain.write(value)) is not None:
                return written
            written = bytes(self._dump_model(value, by_alias=True))  # It leaves out a subclass's fields.
            check_reads_back(self._model, value, written)
            return written
        payload = JSON.dump(value)
        try:
            self._load(payload)
        except ValueError as error:
            raise schema_mismatch_error(str(error)) from None
        return payload

    def reader(self, text: str, references: Callable[[], list[tuple[str, str]]]) -> Callable[[bytes], Any]:
        """Returns the decoder. JSON is self-describing, so the writer's schema is not needed."""
        return self._load if self._model is None else self._model.model_validate_json

    def _load(self, payload: bytes) -> Any:
        value = json.loads(payload, parse_constant=_reject_non_finite)
        if self._validator is None:
            return value
        if len(payload) > 2 * _NESTING_MAX and payload.count(b"[") + payload.count(b"{") > _NESTING_MAX:
            _check_nesting(value)
        if not self._validator.is_valid(value):
            error = next(self._validator.iter_errors(value))  # Its message would reveal the value.
            missing = [error.kind.property] if error.kind.name == "required" else []
            field = "/" + "/".join(map(str, [*error.instance_path, *missing]))
            raise ValueError(f"the field {field} breaks the schema's {error.kind.name} rule")
        return value


def _check_nesting(value: Any) -> None:
    level = [value]
    for _ in range(_NESTING_MAX + 1):
        containers = [each for each in level if isinstance(each, list | dict)]
        if not containers:
            return
        level = [item for each in containers for item in (each.values() if isinstance(each, dict) else each)]
    raise ValueError(f"the value has more than {_NESTING_MAX} levels of nesting")


def _reject_non_finite(name: str) -> None:
    raise ValueError(f"{name} is not a valid number in JSON")


def _schema_of_model(kind: Any) -> dict[str, Any]:
    """Returns a model's schema without additional properties, so a new optional field is compatible."""
    if not hasattr(kind, "model_json_schema"):
        raise WrongArgument("JsonSchema takes a schema or a pydantic model class, as in JsonSchema(Order)")
    root: dict[str, Any] = kind.model_json_schema(by_alias=True, mode="serialization")
    for each in (root, *root.get("$defs", {}).values()):
        if "properties" in each:
            each.setdefault("additionalProperties", False)
    return {"$schema": "https://json-schema.org/draft/2020-12/schema", **root}


def _validator(root: Any, others: Mapping[str, Any]) -> Any:
    checks = import_optional("jsonschema_rs", "json-schema")

    def resolve_reference(uri: str) -> Any:
        names = [name for name in others if uri == name or uri.endswith("/" + name.lstrip("./"))]
        if not names:
            raise LookupError("the referenced schema is unknown: give it in `references`")
        return others[max(names, key=len)]

    # Like the registry, assume draft 7 if the schema names no draft.
    make = checks.validator_for if isinstance(root, dict) and "$schema" in root else checks.Draft7Validator
    try:
        return make(root, retriever=resolve_reference, base_uri=_BASE)
    except (ValueError, checks.ReferencingError) as error:
        reason = str(error).partition("\n")[0].replace(_BASE, "")
        raise WrongArgument(f"the schema is not a valid JSON Schema: {reason}") from None
