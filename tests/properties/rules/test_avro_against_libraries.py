"""Random schemas, values and damage: the walker against fastavro, and compatibility against Apache's Avro."""

import json
import random
from contextlib import suppress

import avro.compatibility
import avro.schema
import fastavro
import pytest

from rivven.rules.walker import NotUnderstood
from rivven.schemas.avro import format as ours
from rivven.schemas.schema import InvalidSchema, InvalidValue
from tests.seeds import seeds
from tests.unit.rules.avro_values import read, walk, walker, written
from tests.unit.schemas.avro_schemas import field, record, source

SEEDS = seeds(10)
NAMES = ["a", "b", "c", "d", "e"]
ZEROS = {"null": None, "boolean": False, "int": 0, "long": 0, "float": 0, "double": 0, "bytes": b""}
ZEROS |= {"string": "****"}


class Schemas:
    def __init__(self, rng):
        self.rng, self.named = rng, {}

    def type(self, depth, kinds=(*ZEROS, "enum", "fixed", "array", "map", "union", "union", "record")):
        rng, name = self.rng, f"T{len(self.named)}"
        kind = rng.choice(kinds if depth < 4 else list(ZEROS))
        if kind == "union":
            known = rng.sample(list(self.named), 1)
            branches = [
                self.type(depth, [each]) for each in rng.sample(["record", "array", "enum"], 2) if depth < 3
            ]
            return ["null", *rng.sample(list(ZEROS)[1:], 2), *known, *branches]
        if kind in ("array", "map"):
            return {"type": kind, "items" if kind == "array" else "values": self.type(depth + 1)}
        if kind in ZEROS:
            return kind
        made = self.named[name] = {"type": kind, "name": name}
        if kind == "record":
            made |= record(
                *(field(x, self.type(depth + 1)) for x in rng.sample(NAMES, rng.randint(0, 4))), name=name
            )
        # fastavro refuses a fixed type of size 0.
        return made if kind == "record" else made.update(size=rng.randint(1, 3), symbols=NAMES) or made

    def value(self, schema, depth=0):
        """The encoding of a random value, with blocks of both kinds, which fastavro does not write."""
        rng = self.rng
        if isinstance(schema, list):
            index = rng.randrange(len(schema)) if depth < 6 else 0
            return written("int", index) + self.value(schema[index], depth)
        schema = self.named.get(schema, {"type": schema}) if isinstance(schema, str) else schema
        kind = schema["type"]
        if kind == "record":
            return b"".join(self.value(each["type"], depth + 1) for each in schema["fields"])
        if kind in ("array", "map"):
            return (
                b"".join(self.block(schema, depth + 1) for _ in range(rng.randint(0, 2 * (depth < 5))))
                + b"\0"
            )
        text = "".join(rng.choices("aé€😀\0", k=rng.choice([0, 3, 70])))
        values = {"null": None, "boolean": rng.random() < 0.5, "string": text, "bytes": rng.randbytes(4)}
        values |= {"int": rng.getrandbits(32) - 2**31, "long": rng.getrandbits(64) - 2**63}
        values |= {"enum": rng.choice(NAMES), "fixed": rng.randbytes(schema.get("size", 0))}
        return written(schema, values.get(kind, rng.random()))

    def block(self, schema, depth):
        count, is_map = self.rng.randint(1, 3), schema["type"] == "map"
        keys = [written("string", self.rng.choice(NAMES)) * is_map for _ in range(count)]
        body = b"".join(key + self.value(schema["values" if is_map else "items"], depth) for key in keys)
        sized = written("long", -count) + written("long", len(body))
        return self.rng.choice([written("long", count), sized]) + body


def check_masks(before, after, names, selected=False):
    if isinstance(before, dict):
        assert list(before) == list(after)
        for name in before:
            check_masks(before[name], after[name], names, selected or name in names)
    elif isinstance(before, list):
        for one, other in zip(before, after, strict=True):
            check_masks(one, other, names, selected)
    elif not selected:
        assert repr(before) == repr(after)
    elif isinstance(before, str):
        assert after == "****" or (before in NAMES and after == NAMES[0])
    else:
        assert type(before) is type(after) and not (any(after) if isinstance(after, bytes) else after)


def damaged(rng, payload):
    at = rng.randint(0, len(payload))
    return payload[:at] + rng.randbytes(rng.randint(0, 2)) + payload[at + rng.choice([0, 1, 1, 10**6]) :]


@pytest.mark.parametrize("seed", SEEDS)
def test_avro_masking_changes_only_selected_fields_even_in_damaged_values(seed):
    rng = random.Random(seed)
    for _ in range(10):
        schemas, names = Schemas(rng), tuple(rng.sample(NAMES, 2))
        schema = schemas.type(0, ["record"])
        text = source(ours.parse(source(schema), False).text)
        parsed, masking = fastavro.parse_schema(json.loads(text.text)), walker(schema, fields=names)
        for _ in range(3):
            payload = schemas.value(schema)
            assert repr(read(parsed, ours.encode(text, ours.decode(text, payload)))) == repr(
                read(parsed, payload)
            )
            for tried in (payload, *(damaged(rng, payload) for _ in range(10))):
                with suppress(InvalidValue):
                    ours.decode(text, tried)
                try:
                    result = walk(masking, tried)
                except NotUnderstood:
                    assert tried is not payload
                    continue
                check_masks(read(parsed, tried), read(parsed, tried if result is None else result), names)


def test_avro_fixed_type_of_size_0_is_read_and_masks_reach_the_field_behind_it():
    """fastavro refuses that size, so the generated schemas lack it."""
    empty = {"name": "empty", "type": {"type": "fixed", "name": "Empty", "size": 0}}
    schema = {"type": "record", "name": "R", "fields": [empty, {"name": "secret", "type": "string"}]}
    text, payload = source(ours.parse(source(schema), False).text), written("string", "canary")
    assert ours.encode(text, ours.decode(text, payload)) == payload
    assert walk(walker(schema, fields=("secret",)), payload) == written("string", "****")


def changed(rng, schema):
    if isinstance(schema, list):
        return [changed(rng, each) for each in schema if rng.random() > 0.03]
    if isinstance(schema, dict):
        return {
            name: value if name in ("name", "symbols") else changed(rng, value)
            for name, value in schema.items()
        }
    return rng.choice(list(ZEROS)) if schema in ZEROS and rng.random() < 0.05 else schema


@pytest.mark.parametrize("seed", SEEDS)
def test_avro_compatibility_check_agrees_with_apache_avro(seed):
    rng = random.Random(seed)
    for _ in range(20):
        schema = Schemas(rng).type(1, ["record"])
        try:
            texts = [ours.parse(source(each), False).text for each in (schema, changed(rng, schema))]
        except InvalidSchema:
            continue
        for reader, writer in (texts, reversed(texts)):
            checker = avro.compatibility.ReaderWriterCompatibilityChecker()
            theirs = checker.get_compatibility(avro.schema.parse(reader), avro.schema.parse(writer))
            assert bool(ours.incompatibilities(source(reader), source(writer), False)) == bool(
                theirs.incompatibilities
            )


@pytest.mark.parametrize("seed", SEEDS)
def test_damaged_avro_schema_is_either_refused_or_usable(seed):
    rng = random.Random(seed)
    for _ in range(40):
        pieces = json.dumps(Schemas(rng).type(2, ["record"])).split(" ")
        odd = [
            "null,",
            "[],",
            "{},",
            "-1,",
            '"",',
            '"T0",',
            '"default":',
            '"aliases":',
            '"namespace":',
            '"type":',
        ]
        pieces[rng.randrange(len(pieces))] = rng.choice(odd + pieces)
        with suppress(InvalidSchema):
            text = source(ours.parse(source(" ".join(pieces)), True).text)
            assert ours.incompatibilities(text, text, False) == [] and ours.shape(text)
