"""What the generators of all formats share: the form of a case, and when a query's cell is a value."""

import base64
import json
from collections.abc import Callable
from datetime import date, time, timedelta
from decimal import Decimal
from typing import Any, NamedTuple
from uuid import UUID

VALUES = 4
"""How many values are drawn for each version."""


class Value(NamedTuple):
    """One value, as a writer takes it and as each reader must give it."""

    given: Any
    read: Any
    """From an SDK consumer with the writer's version."""
    resolved: Any
    """From an SDK consumer with the newest version."""
    shown: Any
    """From `consume --decode`."""
    queried: Any


class Version(NamedTuple):
    serializer: Callable[[Any], Callable]
    """Takes a client of the registry, and returns Confluent's serializer, which registers the schema."""
    writer: Any
    """The SDK's format, or None if the schema has a flaw for which a program is refused."""
    reader: Any
    """The SDK's format that reads a record of this version as it was written."""
    values: list[Value]


class Matches:
    """Equals whatever passes a test."""

    __hash__ = None

    def __init__(self, test, about):
        self._test, self._about = test, about

    def __eq__(self, other):
        return self._test(other)

    def __repr__(self):
        return repr(self._about)


def plain(cell, kind):
    """Returns a cell of this DuckDB type with its maps as dictionaries, and its JSON decoded."""
    if cell is None:
        return None
    if str(kind) == "JSON":
        return json.loads(cell, parse_float=Decimal)
    if kind.id == "struct":
        return {name: plain(cell[name], inner) for name, inner in kind.children}
    if kind.id == "map":
        return {key: plain(item, kind.value) for key, item in cell}
    if kind.id == "list":
        return [plain(item, kind.child) for item in cell]
    return timedelta(cell.days, microseconds=cell.nanoseconds // 1000) if kind.id == "interval" else cell


def has_fields(fields):
    """A struct also has the fields of other versions and branches, which must be null."""
    return Matches(
        lambda cell: (
            isinstance(cell, dict) and all(fields.get(name) == cell.get(name) for name in fields | cell)
        ),
        fields,
    )


def in_any_column(value):
    """A scalar in its own type, or in one that also holds others: a double, a text or JSON."""

    def test(cell):
        if isinstance(cell, str) and not isinstance(value, str):
            return _is_spelled(value, cell)
        if isinstance(value, bool) or isinstance(cell, bool):
            return cell is value
        if isinstance(value, int | float | Decimal) and float in (type(value), type(cell)):
            return isinstance(cell, int | float | Decimal) and float(cell) == float(value)
        return cell == value

    return None if value is None else Matches(test, value)


def _is_spelled(value, text):
    if isinstance(value, bytes):
        return text in (base64.b64encode(value).decode(), value.decode(errors="backslashreplace"))
    if isinstance(value, bool):
        return text == json.dumps(value)
    parse = type(value).fromisoformat if isinstance(value, date | time) else type(value)
    try:
        return isinstance(value, int | float | Decimal | UUID | date | time) and parse(text) == value
    except ValueError, ArithmeticError:
        return False
