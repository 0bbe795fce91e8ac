"""Builds Avro schemas."""

import json

from rivven.schemas.schema import AVRO, SchemaSource


def source(schema, *references):
    def text(each):
        return each if isinstance(each, str) and not each.isidentifier() else json.dumps(each)

    return SchemaSource(AVRO, text(schema), tuple((f"r{n}", text(each)) for n, each in enumerate(references)))


def record(*fields, name="R", **more):
    return {"type": "record", "name": name, "fields": list(fields), **more}


def field(name, type, **more):
    return {"name": name, "type": type, **more}


def enum(*symbols, **more):
    return {"type": "enum", "name": "E", "symbols": list(symbols), **more}


def fixed(size, **more):
    return {"type": "fixed", "name": "F", "size": size, **more}


def array(items):
    return {"type": "array", "items": items}


def logical(type, name, **more):
    return {"type": type, "logicalType": name, **more}


def decimal(precision, scale):
    return logical("bytes", "decimal", precision=precision, scale=scale)


LIST = record(field("value", "int"), field("next", ["null", "R"]))


def chain(count, *names, first="int"):
    """Each record has the one before it in every field."""
    start = record(field("a", first), name="R0")
    return [start, *(record(*(field(x, f"R{n}") for x in names), name=f"R{n + 1}") for n in range(count))]
