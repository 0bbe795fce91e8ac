"""Whether a payload fits a JSON Schema. A broker runs this only in its workers."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Collection
from typing import Any, Final, NamedTuple, NoReturn

import jsonschema_rs

from rivven.schemas.json.documents import BASE, DRAFTS, SchemaDocuments, is_nested_deeper
from rivven.schemas.json.tags import child_schemas
from rivven.schemas.schema import NESTING_MAX, InvalidSchema, InvalidValue, SchemaSource
from rivven.schemas.tag_paths import ANY_NAME, pointer

PATTERNS_MAX: Final = 1_000
"""Limit (JSON Schema and patterns): patterns of a JSON Schema. Refusal: 42201."""

BACKTRACKS_MAX: Final = 1_000_000
"""How often one pattern may backtrack on one text.

Limit (JSON Schema and patterns): backtracking steps of a regex on a string. Refusal: the value counts as
invalid.
"""
_PATTERN_BYTES_MAX: Final = 32 * 1024 * 1024
"""Limit (JSON Schema and patterns): one regex of a JSON Schema, compiled, in bytes. Refusal: 42201."""

_PATTERNS_BYTES_MAX: Final = 128 * 1024 * 1024
"""Limit (JSON Schema and patterns): all compiled regexes of a schema; each gets an equal part, in bytes.
Refusal: 42201."""

_EXPLAINED_STEPS_MAX: Final = 20_000
"""Limit (JSON Schema and patterns): schema alternatives tried to name an invalid field. Refusal: the refusal
names no field."""

_VALIDATORS: Final = dict(
    zip(
        DRAFTS,
        (
            jsonschema_rs.Draft4Validator,
            jsonschema_rs.Draft6Validator,
            jsonschema_rs.Draft7Validator,
            jsonschema_rs.Draft201909Validator,
            jsonschema_rs.Draft202012Validator,
        ),
        strict=True,
    )
)
# An object may be keyed by data. A name that the schema lacks is shown only if it looks like that of a field.
_LIKE_A_FIELD: Final = re.compile(r"[A-Za-z_]{1,30}[0-9]?")


def _reject_duplicate_names(members: list[tuple[str, Any]]) -> dict[str, Any]:
    by_name = dict(members)
    if len(by_name) != len(members):
        # Parsers differ in which duplicate they use, so validating one would not cover the other.
        raise InvalidValue("a JSON object in the payload has the same name twice")
    return by_name


def _reject_constant(_: str) -> NoReturn:
    raise InvalidValue("the payload is no JSON")


def _parse_finite_float(text: str) -> float:
    number = float(text)
    if math.isinf(number):
        raise InvalidValue("a number is too large in the JSON payload")
    return number


_DECODER: Final = json.JSONDecoder(
    object_pairs_hook=_reject_duplicate_names,
    parse_constant=_reject_constant,
    parse_float=_parse_finite_float,
)


def read_payload(payload: bytes) -> Any:
    """Parse a payload as strict JSON in UTF-8, with a limit on its nesting. Raises InvalidValue."""
    too_deep = f"the payload is nested more than {NESTING_MAX} levels deep"
    try:
        value = _DECODER.decode(payload.decode())
    except InvalidValue:
        raise
    except RecursionError:
        raise InvalidValue(too_deep) from None
    except ValueError:
        raise InvalidValue("the payload is no JSON") from None
    if payload.count(b"{") + payload.count(b"[") > NESTING_MAX and is_nested_deeper(value, NESTING_MAX):
        raise InvalidValue(too_deep)
    return value


class BadPattern(InvalidSchema):
    """A pattern is wrong or too large, or it needs backtracking where that is not allowed."""


def pattern_engine(
    count: int = 1, *, backtracking: bool = False
) -> jsonschema_rs.RegexOptions | jsonschema_rs.FancyRegexOptions:
    """Returns the validator's regex options for a schema with `count` patterns, which share a memory limit.
    Patterns with lookaround need `backtracking`.
    """
    size = min(_PATTERN_BYTES_MAX, _PATTERNS_BYTES_MAX // max(count, 1))
    if backtracking:
        return jsonschema_rs.FancyRegexOptions(BACKTRACKS_MAX, size_limit=size, dfa_size_limit=size // 16)
    return jsonschema_rs.RegexOptions(size_limit=size, dfa_size_limit=size // 16)


def _most_specific_error(error: jsonschema_rs.ValidationError) -> jsonschema_rs.ValidationError:
    """Returns the most specific error within a failed `anyOf` or `oneOf`: that of the only alternative whose
    type fits the value, such as an object beside null. Otherwise returns `error`.
    """
    kinds = jsonschema_rs.ValidationErrorKind
    while isinstance(kind := error.kind, kinds.AnyOf | kinds.OneOfNotValid):
        near = [
            faults[0]
            for faults in kind.context
            if faults and (faults[0].kind.name != "type" or faults[0].instance_path != error.instance_path)
        ]
        if len(near) != 1:
            break
        error = near[0]
    return error


def _compile_validator(documents: SchemaDocuments, backtracking: bool) -> jsonschema_rs.Validator:
    patterns = {each["pattern"] for each in documents.schemas if isinstance(each.get("pattern"), str)}
    for each in documents.schemas:
        if isinstance(each.get("patternProperties"), dict):
            patterns.update(each["patternProperties"])
    if len(patterns) > PATTERNS_MAX:
        raise InvalidSchema(f"the schema has more than {PATTERNS_MAX} patterns")
    meta_schemas = list(documents.meta_schemas.items())
    try:
        return _VALIDATORS[documents.draft](
            documents.root,
            retriever=documents.registered,
            registry=jsonschema_rs.Registry(meta_schemas, retriever=documents.registered)
            if meta_schemas
            else None,
            base_uri=BASE,
            pattern_options=pattern_engine(len(patterns), backtracking=backtracking),
        )
    except jsonschema_rs.ValidationError as error:
        where = "/".join(["#", *map(str, error.instance_path)])
        why = error.message[:300].replace(BASE, "")
        if '"regex"' in error.message[-20:]:
            raise BadPattern(f"at {where[:300]}: {why}, or the pattern is too large") from None
        raise InvalidSchema(f"at {where[:300]}: {why}") from None
    except (ValueError, jsonschema_rs.ReferencingError) as error:
        raise InvalidSchema(str(error)[:300].replace(BASE, "")) from None


def violated_keywords(schema: dict[str, Any], draft: int, value: Any) -> list[str]:
    """The keywords that `value` breaks in a schema without subschemas."""
    try:
        validator = _VALIDATORS[draft](
            schema, pattern_options=pattern_engine(backtracking=True), offline=True
        )
    except jsonschema_rs.ValidationError:  # Its parent keyword is one that its draft ignores.
        return []
    return [error.kind.name for error in validator.iter_errors(value)]


class Misfit(NamedTuple):
    """Why a payload violates its JSON Schema. It quotes no part of the value."""

    problem: str
    field: str = ""


class PayloadValidator:
    """Validates payloads against a compiled JSON Schema. The constructor raises InvalidSchema."""

    def __init__(self, source: SchemaSource) -> None:
        self.documents = SchemaDocuments(source)
        try:
            self._validator = _compile_validator(self.documents, backtracking=False)
        except BadPattern:
            self._validator = _compile_validator(self.documents, backtracking=True)
        self._has_alternatives = any("anyOf" in each or "oneOf" in each for each in self.documents.schemas)
        self._declared = {
            name
            for schema in self.documents.schemas
            if isinstance(schema.get("properties"), dict)
            for name in schema["properties"]
        }

    def find_violation(self, payload: bytes) -> Misfit | None:
        try:
            value = read_payload(payload)
            if self._validator.is_valid(value):
                return None
            if self._can_explain(value, len(payload)):
                self._validator.validate(value)
        except InvalidValue as error:
            return Misfit(str(error))
        except jsonschema_rs.ValidationError as error:
            return self._describe_error(_most_specific_error(error), value)
        except ValueError:  # half of a surrogate pair
            return Misfit("the payload has a text that is no Unicode")
        return Misfit("it breaks the schema, which has too many alternatives for it to say where")

    def _can_explain(self, value: Any, size: int) -> bool:
        """Whether the library can list the errors in time. With alternatives they may grow exponentially."""
        if not self._has_alternatives:
            return True
        waiting = [(self.documents.root, value, False)]
        # Each fault holds a copy of its part of the payload.
        steps_left, visits_left = min(_EXPLAINED_STEPS_MAX, 2**26 // size), 10 * _EXPLAINED_STEPS_MAX
        while waiting and steps_left > 0:
            schema, value, within = waiting.pop()
            if not isinstance(schema, dict):
                continue
            steps_left -= within
            within = within or "anyOf" in schema or "oneOf" in schema
            for step, inner in child_schemas(self.documents, schema):
                contents: Collection[Any] = ()
                if step is None:
                    contents = (value,)
                elif step == ANY_NAME and isinstance(value, dict | list):
                    contents = value.values() if isinstance(value, dict) else value
                elif isinstance(value, dict) and step in value:
                    contents = (value[step],)
                visits_left -= 1 + len(contents)
                if visits_left < 0:
                    return False
                waiting += [(inner, each, within) for each in contents]
        return not waiting

    def _describe_error(self, error: jsonschema_rs.ValidationError, value: Any) -> Misfit:
        kind, path = error.kind, []
        for step in error.instance_path:
            # The library gives a name of digits as a number, so only the value tells it from an index.
            if isinstance(value, list):
                path.append(str(step))
                value = value[int(step)]
            else:
                path.append(str(step) if str(step) in self._declared else "*")
                value = value.get(str(step)) if isinstance(value, dict) else None
        kinds = jsonschema_rs.ValidationErrorKind
        what = f"it breaks the schema's {kind.name}"
        if isinstance(kind, kinds.Required):
            path.append(kind.property)
            what = "it is required, but missing"
        elif isinstance(kind, kinds.AdditionalProperties | kinds.UnevaluatedProperties) and kind.unexpected:
            path.append(kind.unexpected[0] if _LIKE_A_FIELD.fullmatch(kind.unexpected[0]) else "*")
        elif isinstance(kind, kinds.BacktrackLimitExceeded):
            what = f"the schema's pattern needs more than {BACKTRACKS_MAX} steps of backtracking for it"
        elif isinstance(kind, kinds.Type):
            what += f", which is {' or '.join(kind.types)}"
        return Misfit(what, pointer(tuple(path))[:300])
