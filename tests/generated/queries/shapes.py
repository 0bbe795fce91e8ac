"""The shape of a topic's values, the compatible changes to it, and values that fit it."""

from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta, timezone
from itertools import count

AVRO, PROTOBUF, JSON_SCHEMA, PLAIN = FORMATS = "avro", "proto", "described", "plain"
INT, LONG, FLOAT, DOUBLE = "int", "long", "float", "double"
TEXT, FLAG, ENUM, TIME, DATE, RECORD = "text", "flag", "enum", "time", "date", "record"
KINDS = [INT, LONG, FLOAT, DOUBLE, TEXT, FLAG, ENUM, TIME, DATE, RECORD]

WORDS = ["", "ann", "Ann", "bob", "Zoë"]
# Few instants, close to a midnight: they repeat with other offsets, which also change their order and day.
INSTANTS = [datetime(2026, 3, 28, 21, tzinfo=UTC) + timedelta(minutes=50 * n) for n in range(9)]
DAYS = [date(2026, 3, 27) + timedelta(days=n) for n in range(7)]
ZONES = [timezone(timedelta(minutes=minutes)) for minutes in (0, 60, 120, 330, -480)]
MIXED, ZULU, LOCAL, DECLARED = "mixed offsets", "all in UTC", "without offsets", "declared in the schema"
"""How JSON spells the times of a field."""

_WIDER = {
    AVRO: {INT: [LONG, FLOAT, DOUBLE], LONG: [FLOAT, DOUBLE], FLOAT: [DOUBLE]},
    PROTOBUF: {INT: [LONG]},
    JSON_SCHEMA: {INT: [DOUBLE], LONG: [DOUBLE]},
    PLAIN: {INT: [DOUBLE], LONG: [DOUBLE]},
}


@dataclass(eq=False)
class Field:
    number: int
    name: str
    kind: str
    nullable: bool = False
    repeated: bool = False
    lasting: bool = False
    """It is never dropped, so that statements always find a field of its kind."""
    spelling: str = MIXED
    default: int | None = None
    """The seed of its default in Avro."""
    former_names: list[str] = field(default_factory=list)
    type_names: list[str] = field(default_factory=list)
    """All names that its record or enum has had. The last is the present one."""
    symbols: list[str] = field(default_factory=list)
    fields: list[Field] = field(default_factory=list)


class Shape:
    """Each method in `CHANGES` takes a `Scenario` for its choices, and says what it has changed."""

    def __init__(self, format_, random):
        self.format = format_
        self.namespaces = ["shop"]
        self.dropped = []
        self._numbers = count(1)
        self.root = Field(0, "", RECORD, type_names=["Order"])
        for name, kind in ("amount", INT), ("who", TEXT), ("ts", TIME), ("due", DATE), ("state", ENUM):
            self.root.fields.append(self._new(random, kind, name))
        self.root.fields += [self._new(random, TIME, "seen"), self._new(random, RECORD, "place")]
        for each in self.root.fields:
            each.lasting = True
        self.root.fields[2].spelling = MIXED

    def _new(self, random, kind, name=None):
        number = next(self._numbers)
        new = Field(number, name or f"{kind}{number}", kind, nullable=random.random() < 0.3)
        new.type_names = [f"Type{number}"]
        if kind == TIME:
            new.spelling = random.choice([MIXED, MIXED, ZULU, LOCAL, DECLARED])
        elif kind == DATE:
            new.spelling = random.choice([MIXED, DECLARED])
        elif kind == ENUM:
            new.symbols = [f"S{next(self._numbers)}" for _ in range(4)]
        elif kind == RECORD:
            new.fields = [self._new(random, each) for each in (INT, random.choice([TIME, DATE, ENUM, TEXT]))]
        return new

    def _fields(self, *kinds):
        return [each for each in walk(self.root) if not kinds or each.kind in kinds]

    def _add(self, chooser, record, kinds):
        new = self._new(chooser.random, chooser.pick(kinds))
        new.default = chooser.random.randrange(1000)
        new.repeated = not new.nullable and chooser.chance(0.2)
        record.fields.insert(chooser.random.randint(0, len(record.fields)), new)
        return f"adds {new.name} to {record.name or 'the value'}"

    def add_field(self, chooser):
        return self._add(chooser, self.root, KINDS)

    def add_nested_field(self, chooser):
        return self._add(chooser, chooser.pick(self._fields(RECORD)), KINDS)

    def drop_field(self, chooser):
        records = [self.root, *self._fields(RECORD)]
        # A record keeps two fields.
        pairs = [(r, each) for r in records for each in r.fields if not each.lasting and len(r.fields) > 2]
        record, dropped = chooser.pick(pairs)
        record.fields.remove(dropped)
        self.dropped.append(dropped)
        return f"drops {dropped.name}"

    def rename_field(self, chooser):
        renamed = chooser.pick(self._fields())
        renamed.former_names.append(renamed.name)
        renamed.name = f"{renamed.kind}{next(self._numbers)}"
        return f"renames {renamed.former_names[-1]} to {renamed.name}"

    def swap_names(self, chooser):
        one, other = chooser.random.sample(chooser.pick([self.root, *self._fields(RECORD)]).fields, 2)
        one.name, other.name = other.name, one.name
        return f"swaps the names of {one.name} and {other.name}"

    def promote(self, chooser):
        wider = _WIDER[self.format]
        promoted = chooser.pick(self._fields(*wider))
        promoted.kind = chooser.pick(wider[promoted.kind])
        return f"makes {promoted.name} a {promoted.kind}"

    def allow_null(self, chooser):
        chosen = chooser.pick(each for each in self._fields() if not each.nullable and not each.repeated)
        chosen.nullable = True
        return f"lets {chosen.name} be null"

    def change_default(self, chooser):
        chosen = chooser.pick(each for each in self._fields() if each.default is not None)
        chosen.default += 1
        return f"gives {chosen.name} another default"

    def add_symbol(self, chooser):
        enum = chooser.pick(self._fields(ENUM))
        enum.symbols.append(f"S{next(self._numbers)}")
        return f"adds {enum.symbols[-1]} to {enum.name}"

    def drop_symbol(self, chooser):
        """Avro then reads it as the enum's default, which is the first symbol."""
        enum = chooser.pick(each for each in self._fields(ENUM) if len(each.symbols) > 2)
        dropped = enum.symbols.pop(chooser.random.randrange(1, len(enum.symbols)))
        return f"drops {dropped} from {enum.name}"

    def rename_symbol(self, chooser):
        enum = chooser.pick(self._fields(ENUM))
        position = chooser.random.randrange(len(enum.symbols))
        former, enum.symbols[position] = enum.symbols[position], f"S{next(self._numbers)}"
        return f"renames {former} of {enum.name} to {enum.symbols[position]}"

    def rename_type(self, chooser):
        renamed = chooser.pick([self.root, *self._fields(RECORD, ENUM)])
        renamed.type_names.append(f"Type{next(self._numbers)}")
        return f"renames the type {renamed.type_names[-2]} to {renamed.type_names[-1]}"

    def move_namespace(self, chooser):
        self.namespaces.append(f"shop.v{next(self._numbers)}")
        return f"moves to the namespace {self.namespaces[-1]}"


_IN_ALL = ["add_field", "add_nested_field", "drop_field", "promote"]
_IN_BINARY = [*_IN_ALL, "rename_field", "allow_null", "add_symbol"]
CHANGES = {
    AVRO: [*_IN_BINARY, "change_default", "drop_symbol", "rename_type", "move_namespace"],
    PROTOBUF: [*_IN_BINARY, "rename_symbol", "swap_names"],
    # The test's JSON Schemas allow no other fields than they declare, so dropping one is not compatible.
    JSON_SCHEMA: ["add_field", "add_nested_field", "promote"],
    PLAIN: _IN_ALL,
}


def walk(record):
    for each in record.fields:
        yield each
        yield from walk(each)


def value_of(field, random):
    if field.repeated:
        return [item_of(field, random) for _ in range(random.randrange(3))]
    if field.nullable and random.random() < 0.25:
        return None
    return item_of(field, random)


def item_of(field, random):
    if field.kind == RECORD:
        return {each.name: value_of(each, random) for each in field.fields}
    if field.kind == TIME:
        return random.choice(INSTANTS).astimezone(random.choice(ZONES))
    if field.kind in (INT, LONG):
        return random.randint(-2, 9)
    if field.kind in (FLOAT, DOUBLE):
        # Quarters are exact in both widths, and their sum is the same in any order.
        return random.randint(-8, 36) / 4
    return random.choice({TEXT: WORDS, FLAG: [False, True], ENUM: field.symbols, DATE: DAYS}[field.kind])
