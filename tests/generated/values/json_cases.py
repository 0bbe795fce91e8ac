"""Random JSON Schemas in two versions, with documents."""

import json
from datetime import date, datetime
from functools import partial

from confluent_kafka.schema_registry.json_schema import JSONSerializer

from rivven_client import JsonSchema
from tests.generated.values.cases import VALUES, Matches, Value, Version, has_fields, in_any_column

DEPTH = 3
_LEAVES = [
    ({"type": "boolean"}, [True, False]),
    ({"type": "integer"}, [0, 2**53 + 1, -(2**63), 2**64 - 1]),
    ({"type": "number"}, [1, 1234567.89, 1e300]),
    ({"type": "string"}, ["", "007", 'é\0"😀']),
    ({"type": ["string", "null"]}, [None, "x"]),
    ({"enum": ["A", 1]}, ["A", 1]),
    ({"type": "string", "format": "date"}, ["2026-03-29", "9999-12-31"]),
    ({"type": "string", "format": "date-time"}, ["2026-03-29T01:02:03.456Z", "2026-03-29T01:02:03+02:00"]),
    ({}, [7, "x", [1, "x"], {"id": 1, "ID": 2}]),
]


def _type(random, depth, definitions, kind=None):
    """Returns a schema in each version, and a function that draws a document for a version."""
    kind = kind or random.choice(["leaf"] * 5 + ["object", "array", "union", "reference"] * (depth < DEPTH))
    if kind == "leaf":
        schema, values = random.choice(_LEAVES)
        widens = schema == {"type": "integer"} and random.random() < 0.5
        return [schema, {"type": "number"} if widens else schema], lambda _: random.choice(values)
    if kind == "object":
        return _object(random, depth, definitions)
    schemas, draw = _type(random, depth + 1, definitions, "object" if kind == "union" else None)
    if kind == "array":
        arrays = [{"type": "array", "items": each} for each in schemas]
        return arrays, lambda version: [draw(version) for _ in range(random.randint(0, 2))]
    if kind == "union":
        unions = [{"oneOf": [{"type": "string"}, {"type": "null"}, each]} for each in schemas]
        return unions, lambda version: random.choice(["x", None, draw(version)])
    name = f"d{len(definitions)}"  # All have the same title.
    definitions[name] = [each | {"title": "Item"} for each in schemas]
    return [{"$ref": f"#/definitions/{name}"}] * 2, draw


def _object(random, depth, definitions):
    old = {
        f"f{n}": _type(random, depth + 1, definitions) for n in range(random.randint(1, 3 if depth else 10))
    }
    fields = old, old | {"added": _type(random, DEPTH, definitions)}
    schemas = [
        {
            "type": "object",
            "properties": {name: schemas[version] for name, (schemas, _) in fields[version].items()},
            "additionalProperties": False,
        }
        for version in (0, 1)
    ]
    return schemas, lambda version: {
        name: draw(version) for name, (_, draw) in fields[version].items() if random.random() < 0.8
    }


def _queried(document):
    if isinstance(document, dict):
        return has_fields({name: _queried(each) for name, each in document.items()})
    if isinstance(document, list):
        return list(map(_queried, document))
    if isinstance(document, str) and document[4:5] == "-":
        moment = (datetime if "T" in document else date).fromisoformat(document)
        return Matches(lambda cell: cell in (document, moment), document)
    return in_any_column(document)


def versions(random, _directory):
    definitions, made = {}, []
    schemas, draw = _object(random, 0, definitions)
    for version, schema in enumerate(schemas):
        defined = {name: each[version] for name, each in definitions.items()}
        text = json.dumps(schema | {"title": "Root", "definitions": defined})
        documents = [draw(version) for _ in range(VALUES)]
        values = [Value(each, each, each, each, _queried(each)) for each in documents]
        made.append(Version(partial(JSONSerializer, text), JsonSchema(text), JsonSchema(), values))
    return made
