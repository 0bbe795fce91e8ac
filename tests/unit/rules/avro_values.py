"""Writes, walks and reads Avro values."""

import io
import json

import fastavro

from rivven.rules.field_selection import Selection, Selector
from rivven.rules.rule import MaskField
from rivven.rules.walk_avro import AvroWalker
from rivven.schemas.avro.format import shape
from rivven.schemas.schema import AVRO, SchemaSource


def shape_of(schema):
    return shape(SchemaSource(AVRO, json.dumps(schema)))


def walker(schema, versions=(), keys=False, **config):
    tagged = {each.identity: each.tags[0] for one in (schema, *versions) for each in shape_of(one).tagged}
    selectors = [Selector("rule", MaskField(**config), {}, tagged)] if config else []
    return AvroWalker(shape_of(schema), Selection(selectors, b"key", keys=keys).root, bool(config))


def walk(walker, payload, hook=None):
    return walker.walk(b"12345" + payload + b"\0\0\0", 5, 5 + len(payload), (), hook)


def written(schema, value):
    out = io.BytesIO()
    fastavro.schemaless_writer(out, schema, value)
    return out.getvalue()


def read(schema, payload):
    stream = io.BytesIO(payload)
    value = fastavro.schemaless_reader(stream, schema)
    assert not stream.read()
    return value
