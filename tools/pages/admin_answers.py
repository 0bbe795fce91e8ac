"""Makes `rivven_shared/admin_answers.py`: a `TypedDict` for each model with which the Admin API answers."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Mapping
from typing import Any

Schema = Mapping[str, Any]

LISTING = "Listing"
"""The model of one page of a list. The document has a copy for each type of item, and we have one class."""

_HEAD = '''"""The answers of the Admin API. `tools/write_admin_docs.py` makes them from the OpenAPI document.

Import it only under `TYPE_CHECKING`: an answer is a plain dictionary, and nothing checks it at run time.
A field is `NotRequired` if the document lets a route leave it out, or if the last release lacks it.
"""

# ruff: noqa: E501
# fmt: off

from __future__ import annotations

from typing import Any, Literal, NotRequired, TypedDict
'''

_SCALARS = {"string": "str", "integer": "int", "number": "float", "boolean": "bool", "null": "None"}


def answers_module(document: Schema, released: Mapping[str, Collection[str]]) -> str:
    """The module for an OpenAPI document. `released` has the fields of each model in the last release."""
    models = answer_models(document)
    classes = [_class_text(name, models[name], released.get(name)) for name in sorted(models)]
    return "\n\n".join([_HEAD, *classes])


def answer_models(document: Schema) -> dict[str, Schema]:
    """The models that a successful response can contain, by the names of their classes."""
    schemas = document["components"]["schemas"]
    waiting = [
        response["content"]
        for operations in document["paths"].values()
        for operation in operations.values()
        for status, response in operation["responses"].items()
        if status.startswith("2") and "content" in response
    ]
    keys: set[str] = set()
    while waiting:
        for key in set(_references(waiting.pop())) - keys:
            keys.add(key)
            waiting.append(schemas[key])
    return {class_name(key): schemas[key] for key in sorted(keys)}


def class_name(key: str) -> str:
    """Names a model. If two have one name, their keys begin with their modules, and the last word stays."""
    if f"{LISTING}_" in key:
        return LISTING
    *modules, name = key.split("__")
    return modules[-1].title().replace("_", "") + name if modules else name


def _references(part: object) -> Iterator[str]:
    if isinstance(part, dict):
        if "$ref" in part:
            yield _key(part)
        yield from _references(list(part.values()))
    elif isinstance(part, list):
        for each in part:
            yield from _references(each)


def _key(reference: Schema) -> str:
    return str(reference["$ref"]).rpartition("/")[2]


def _class_text(name: str, model: Schema, released: Collection[str] | None) -> str:
    """A model that is new as a whole comes only from new brokers, which send all its required fields."""
    types = {field: _type_text(schema) for field, schema in model["properties"].items()}
    parameters = ""
    if name == LISTING:
        types["items"] = "list[Item]"
        parameters = "[Item]"
    required = set(model.get("required", ()))
    if released is not None:
        required &= set(released)
    lines = [
        f"    {field}: {text}\n" if field in required else f"    {field}: NotRequired[{text}]\n"
        for field, text in types.items()
    ]
    return f"class {name}{parameters}(TypedDict):\n{''.join(lines)}"


def _type_text(schema: Schema) -> str:
    match schema:
        case {"$ref": _}:
            return class_name(_key(schema))
        case {"anyOf": choices}:
            return " | ".join(map(_type_text, choices))
        case {"enum": values}:
            return f"Literal[{', '.join(map(_literal, values))}]"
        case {"const": value}:
            return f"Literal[{_literal(value)}]"
        case {"type": "array", "prefixItems": places}:  # JSON has no tuples.
            return f"list[{' | '.join(dict.fromkeys(map(_type_text, places)))}]"
        case {"type": "array", "items": item}:
            return f"list[{_type_text(item)}]"
        case {"type": "object", "additionalProperties": dict(value)}:
            return f"dict[str, {_type_text(value)}]"
        case {"type": "object"}:
            return "dict[str, Any]"
        case {"type": scalar}:
            return _SCALARS[scalar]
    if schema.keys() - {"title", "description", "default"}:
        raise ValueError(f"no Python type is known for the schema {schema}")
    return "Any"


def _literal(value: object) -> str:
    return json.dumps(value) if isinstance(value, str) else repr(value)
