"""Random Avro schemas in two versions, with values. One tree of types describes both versions."""

import io
import json
import struct
from base64 import b64encode
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from itertools import count
from typing import Any
from uuid import UUID

import fastavro
from confluent_kafka.schema_registry import Schema
from confluent_kafka.schema_registry.avro import AvroSerializer

from rivven_client import Avro
from tests.generated.values.cases import VALUES, Matches, Value, Version, has_fields, in_any_column

OLD, NEW = 0, 1
DEPTH = 3
_UUID = UUID("7ebd677e-9e5c-4804-b8b8-07e5c51e43c0")
_MOMENT = datetime(2026, 3, 29, 1, 2, 3, 456000, UTC)
_FLOAT = struct.unpack("f", struct.pack("f", 0.1))[0]


def _scalar(read, shown=None, /, **others):
    shown = read if shown is None else shown
    return Value(read, read, read, shown, in_any_column(read))._replace(**others)


def _bytes(raw, **others):
    return _scalar(raw, b64encode(raw).decode(), **others)


def _beyond(number):
    """Only a column of text or JSON holds such a time."""
    return _scalar(number, queried=Matches(lambda cell: cell in (None, number, str(number)), number))


def _logical(kind, name, **more):
    return {"type": kind, "logicalType": name, **more}


def _decimal(precision, scale, kind="bytes", **more):
    return _logical(kind, "decimal", precision=precision, scale=scale, **more)


def _decimals(*texts):
    return [_scalar(Decimal(text), text) for text in texts]


@dataclass
class Leaf:
    schema: Any
    values: list[Value]
    default: tuple[Any, Value] | None = None
    """A default in JSON, and its value."""
    wider: Any = None
    """A type that reads this one, and gives equal values."""
    sound: Any = None
    """For a flawed schema or value: a type with the same bytes, which fastavro can write."""


_FIVE = _bytes(b"\5")
SOUND = [
    Leaf("boolean", [_scalar(True), _scalar(False)], (False, _scalar(False))),
    Leaf("int", [_scalar(0), _scalar(-(2**31))], (7, _scalar(7)), wider="double"),
    Leaf("int", [_scalar(2**31 - 1)], wider="long"),
    Leaf("long", [_scalar(2**53 + 1), _scalar(-(2**63))]),
    Leaf("float", [_scalar(_FLOAT, 0.1)]),
    Leaf("float", [_scalar(0.5)], wider="double"),
    Leaf("double", [_scalar(1234567.89), _scalar(-1e300)], (1, _scalar(1.0))),
    Leaf("string", [_scalar(""), _scalar("007"), _scalar('é\0"😀')], ("none", _scalar("none"))),
    Leaf("bytes", [_bytes(b""), _bytes(b"\2\xff")], ("\xff", _bytes(b"\xff"))),
    Leaf({"type": "bytes", "connect.name": "Blob"}, [_bytes(b"\2a")]),
    Leaf({"type": "fixed", "size": 1}, [_FIVE], ("\5", _FIVE)),
    Leaf({"type": "enum", "symbols": ["A", "B"]}, [_scalar("B")], wider={"symbols": ["C", "B", "A"]}),
    Leaf(_decimal(10, 2), _decimals("1.00", "-5.12"), ("d", *_decimals("1.00")), wider={"precision": 12}),
    Leaf(_decimal(64, 10), _decimals("0.0000000001", f"{10**50}.0000000001")),
    Leaf(_decimal(4, 0, "fixed", size=3), _decimals("512", "-1"), wider={"precision": 6}),
    Leaf(_decimal(2, 1), [_scalar(Decimal("1.5"), "1.5")]),
    Leaf(
        _logical("int", "date"),
        [_scalar(date(1, 1, 1), "0001-01-01"), _beyond(2**31 - 1)],
        (1, _scalar(date(1970, 1, 2))),
    ),
    Leaf(_logical("int", "time-millis"), [_scalar(time(23, 59, 1), "23:59:01.000"), _beyond(-1)]),
    Leaf(_logical("long", "time-micros"), [_scalar(time(0, 0, 0, 1), "00:00:00.000001"), _beyond(2**40)]),
    Leaf(
        _logical("long", "timestamp-millis"),
        [_scalar(_MOMENT, "2026-03-29T01:02:03.456Z"), _beyond(2**63 - 1)],
    ),
    Leaf(
        _logical("long", "local-timestamp-micros"),
        [_scalar(_MOMENT.replace(tzinfo=None), "2026-03-29T01:02:03.456000"), _beyond(-(2**62))],
    ),
    Leaf(_logical("string", "uuid"), [_scalar(_UUID, str(_UUID))], ("", _scalar(""))),
    Leaf(_logical("fixed", "uuid", size=16), [_scalar(_UUID, str(_UUID))]),
    Leaf(
        _logical("fixed", "duration", size=12),
        [_bytes(struct.pack("<III", 0, 2, 3000), read=timedelta(2, 3), resolved=timedelta(2, 3))],
    ),
    Leaf(_logical("string", "of-another-tool"), [_scalar("x")]),
]
FLAWED = [
    Leaf(_decimal(64, 127), [_FIVE], ("\5", _FIVE), sound="bytes"),
    Leaf(_logical("bytes", "decimal"), [_FIVE], sound="bytes"),
    Leaf(_logical("string", "decimal"), [_scalar("1.5")], sound="string"),
    Leaf(
        _decimal(9, 1, "fixed", size=1),
        [_scalar(Decimal("0.5"), "0.5", given=b"\5")],
        sound={"type": "fixed", "size": 1},
    ),
    Leaf(_logical("fixed", "uuid", size=1), [_FIVE], sound={"type": "fixed", "size": 1}),
    Leaf(_logical("string", "uuid"), [_scalar("")], sound="string"),
    Leaf(
        {"type": "enum", "symbols": ["GRÜN"]},
        [_scalar("GRÜN", given="A")],
        sound={"type": "enum", "symbols": ["A"]},
    ),
]
NULL = Leaf("null", [_scalar(None)])
_WRONG_DEFAULTS = [None, "0", 0, [None], {"no": "field"}]


@dataclass(eq=False)
class Type:
    kind: str
    names: tuple[str, str] | None = None
    """The full name in each version."""
    leaf: Leaf | None = None
    widens: bool = False
    inner: list[Type] = field(default_factory=list)
    fields: list[Field] = field(default_factory=list)


@dataclass
class Field:
    names: tuple[str | None, str | None]
    """The name in each version that has the field."""
    type: Type
    more: dict = field(default_factory=dict)


class Generator:
    def __init__(self, random, *, is_flawed):
        self._random, self._is_flawed, self._numbers = random, is_flawed, count()
        self._records = []
        """The complete records, which later fields may use again."""
        self._evolves = True
        """False within a field that is dropped."""

    def _change(self, same, *others):
        return self._random.choice([same] * 3 + list(others)) if self._evolves else same

    def root(self):
        return self._type(0) if self._random.random() < 0.3 else self._record(0, self._names())

    def _names(self):
        """A type may move to another namespace, or get another name."""
        spaces = ["a.", "b.", *[""] * self._is_flawed]
        name, space = f"T{next(self._numbers)}", self._random.choice(spaces)
        return space + name, self._change(space + name, f"moved.{name}", f"{space}New{name}")

    def _leaf(self, leaves):
        leaf = self._random.choice(leaves)
        kind = leaf.schema if isinstance(leaf.schema, str) else leaf.schema["type"]
        names = self._names() if kind in ("fixed", "enum") else None
        return Type(kind, names, leaf, widens=leaf.wider is not None and self._change(False, True, True))

    def _type(self, depth, *, in_union=False):
        choice = self._random.choice(["leaf"] * 6 + ["record", "again", "array", "map"] + ["union"] * 3)
        if choice == "again" and self._records and self._evolves:
            return self._random.choice(self._records)
        if choice in ("leaf", "again") or depth >= DEPTH or (choice == "union" and in_union):
            return self._leaf(SOUND + FLAWED * 2 * self._is_flawed)
        if choice == "record":
            return self._record(depth, self._names())
        if choice == "union":
            return self._union(depth)
        return Type(choice, inner=[self._type(depth + 1)])

    def _union(self, depth):
        branches = [self._type(depth, in_union=True) for _ in range(self._random.randint(1, 4))]
        if self._random.random() < 0.4:
            name = f"Twin{next(self._numbers)}"
            branches += [self._record(depth + 1, (f"{space}.{name}",) * 2) for space in "ab"]
        if depth and self._random.random() < 0.5:  # At the root, null would be a tombstone.
            branches.append(self._leaf([NULL]))
        self._random.shuffle(branches)
        for each in branches:
            each.widens &= not isinstance(each.leaf and each.leaf.wider, str)  # It might repeat a branch.
        return Type("union", inner=list({each.names or each.kind: each for each in branches}.values()))

    def _record(self, depth, names):
        made = Type("record", names)
        for number in range(self._random.randint(1, 3 if depth else 10)):
            name, evolves = f"f{number}", self._evolves
            new_name = self._change(name, f"r{number}", *[None] * bool(number))
            self._evolves &= new_name is not None
            kind = self._type(depth + 1)
            self._evolves = evolves
            wrong = self._is_flawed and self._random.random() < 0.3
            more = {"default": self._random.choice(_WRONG_DEFAULTS)} if wrong else {}
            made.fields.append(Field((name, new_name), kind, more))
        if self._change(False, True, True, True):
            kind = self._leaf([each for each in SOUND + FLAWED * self._is_flawed if each.default])
            kind.widens = False
            made.fields.insert(0, Field((None, "added"), kind, {"default": kind.leaf.default[0]}))
        if self._random.random() < 0.2:
            made.fields.append(Field(("next", "next"), Type("union", inner=[self._leaf([NULL]), made])))
        self._records += [made] * self._evolves
        return made

    def value(self, of, version, depth=0):
        if of.leaf:
            return self._random.choice(of.leaf.values)
        if of.kind == "union":
            is_next = of.inner[0].leaf is NULL and depth > DEPTH
            branch = of.inner[0] if is_next else self._random.choice(of.inner)
            value = self.value(branch, version, depth)
            name = _sound_name(branch.names[version]) if branch.names else branch.kind
            label = branch.names[version] if branch.names else branch.kind
            shown = Matches(lambda other: other in (value.shown, {label: value.shown}), value.shown)
            return value._replace(given=(name, value.given), shown=shown)
        if of.kind == "record":
            return self._record_value(of, version, depth)
        items = [self.value(of.inner[0], version, depth + 1) for _ in range(self._random.randint(0, 2))]
        views = [[item[view] for item in items] for view in range(len(Value._fields))]
        return Value(*(view if of.kind == "array" else dict(zip("kl", view, strict=False)) for view in views))

    def _record_value(self, of, version, depth):
        made = Value({}, {}, {}, {}, {})
        for each in of.fields:
            written, newest = each.names[version], each.names[NEW]
            if written:
                value = self.value(each.type, version, depth + 1)
                made.given[written], made.read[written], made.shown[written] = (
                    value.given,
                    value.read,
                    value.shown,
                )
            elif newest:
                value = each.type.leaf.default[1]
            else:
                continue
            made.queried[newest or written] = value.queried
            if newest:
                made.resolved[newest] = value.resolved
        return made._replace(queried=has_fields(made.queried))


def _sound_name(name):
    return name if "." in name else f"none.{name}"


def schema_of(of, version, defined, *, sound=False):
    """With `sound`, the schema has no flaws, and writes the same bytes."""
    if of.kind == "union":
        return [schema_of(branch, version, defined, sound=sound) for branch in of.inner]
    if of.inner:
        inner = schema_of(of.inner[0], version, defined, sound=sound)
        return {"type": of.kind, "items" if of.kind == "array" else "values": inner}
    if of.names is None:
        return _leaf_schema(of, version, sound)
    name = _sound_name(of.names[version]) if sound else of.names[version]
    if of in defined:
        return name
    defined.add(of)
    schema = {"name": name, "namespace": ""}
    if version == NEW and of.names[OLD] != name:
        schema["aliases"] = [of.names[OLD] if "." in of.names[OLD] else f".{of.names[OLD]}"]
    if of.leaf:
        return schema | _leaf_schema(of, version, sound)
    fields = [
        {"name": each.names[version], "type": schema_of(each.type, version, defined, sound=sound)}
        | ({"aliases": [each.names[OLD]]} if each.names[OLD] not in (None, each.names[version]) else {})
        | ({} if sound else each.more)
        for each in of.fields
        if each.names[version]
    ]
    return schema | {"type": "record", "fields": fields}


def _leaf_schema(of, version, sound):
    leaf = of.leaf
    if of.widens and version == NEW:
        return leaf.wider if isinstance(leaf.wider, str) else leaf.schema | leaf.wider
    return leaf.sound if sound and leaf.sound else leaf.schema


def payload_of(schema, value):
    """What Java's serializer writes: for the type `bytes`, no length."""
    fastavro.schemaless_writer(out := io.BytesIO(), schema, value)
    is_bytes = schema == "bytes" or (isinstance(schema, dict) and schema["type"] == "bytes")
    return fastavro.schemaless_reader(io.BytesIO(out.getvalue()), "bytes") if is_bytes else out.getvalue()


def _serializer(text, sound, *, is_flawed):
    """Confluent's takes no flawed schema, and a bare decimal only as its bytes."""

    def make(registry):
        def write_by_hand(value, context):
            schema_id = registry.register_schema(f"{context.topic}-value", Schema(text, "AVRO"))
            return schema_id.to_bytes(5) + payload_of(sound, value)

        if is_flawed:
            return write_by_hand
        theirs = AvroSerializer(registry, text)
        return lambda value, context: theirs(
            payload_of(sound, value) if isinstance(value, Decimal) and sound["type"] == "bytes" else value,
            context,
        )

    return make


def versions(random, _directory):
    is_flawed = random.random() < 0.3
    generator = Generator(random, is_flawed=is_flawed)
    root, made = generator.root(), []
    for version in (OLD, NEW):
        text, sound = json.dumps(schema_of(root, version, set())), schema_of(root, version, set(), sound=True)
        values = [generator.value(root, version) for _ in range(VALUES)]
        serializer = _serializer(text, sound, is_flawed=is_flawed)
        made.append(Version(serializer, None if is_flawed else Avro(text), Avro(), values))
    return made
