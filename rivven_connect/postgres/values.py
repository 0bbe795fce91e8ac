"""Converts PostgreSQL's text values to the JSON values that Debezium writes by default. No I/O."""

from __future__ import annotations

import math
import re
import struct
from base64 import b64encode
from collections.abc import Callable, Iterable, Mapping
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import partial
from typing import Any, Final, Literal, NamedTuple

import orjson

SESSION: Final = {
    "client_encoding": "UTF8",
    "DateStyle": "ISO",
    "TimeZone": "UTC",
    "IntervalStyle": "iso_8601",
    "bytea_output": "hex",
    "extra_float_digits": "3",
    "lc_monetary": "C",
}
"""The session settings that fix the text format of values, which this module's parsers rely on."""

TYPES_QUERY: Final = """
with recursive wanted(oid) as (
    select unnest(%s::oid[])
    union select unnest(array[typbasetype, typelem]) from pg_catalog.pg_type join wanted using (oid)
)
select oid, case when typtype = 'b' then typname::text else '' end, typbasetype, typtypmod,
    case when typoutput = 'pg_catalog.array_out'::regproc then typelem else 0 end, typdelim::text
from pg_catalog.pg_type join wanted using (oid)
"""
"""Takes a list of type OIDs. Returns the rows for `types_of`: those types, and their base and item types."""

PLACEHOLDER: Final = "__debezium_unavailable_value"

Convert = Callable[[str], Any]


class Unsent(Enum):
    UNCHANGED = "unchanged"


UNCHANGED: Final = Unsent.UNCHANGED
"""Stands for a large (TOASTed) value that an update did not change, and that PostgreSQL does not send."""


class Column(NamedTuple):
    name: str
    type_oid: int
    type_modifier: int
    key: int = 0
    """The column's position in the key, counted from 1. It is 0 for columns outside the key."""
    nullable: bool = True
    identity: bool = False
    """Whether the column is in the replica identity, so that PostgreSQL sends it in old rows."""
    left_out: bool = False
    """Whether this is a generated column that is in the stream but omitted from records."""


class Damaged(str):
    """A string in which U+FFFD replaces undecodable bytes. As a key, it could collide with another key."""


class Type(NamedTuple):
    name: str = ""
    """The name of a PostgreSQL base type.

    It is empty for other types, because a user's enum could also be named `date`.
    """
    base: int = 0
    base_modifier: int = -1
    item: int = 0
    delimiter: str = ","


class ValueForm(NamedTuple):
    """How the values of one PostgreSQL type are converted to JSON."""

    name: str
    """The same for types whose values are written alike. Fingerprints store it, so never change it."""
    convert: Convert
    zero: Any
    """The substitute for a masked value, or for a missing value of a NOT NULL column."""
    content: Literal["text", "document", "number", "other"] = "other"
    unchanged: Any = None
    item: ValueForm | None = None
    delimiter: str = ","


def types_of(rows: Iterable[tuple[Any, ...]]) -> dict[int, Type]:
    return {oid: Type(*rest) for oid, *rest in rows}


def form_of(oid: int, modifier: int, types: Mapping[int, Type]) -> ValueForm:
    """Returns how to convert values of a type. An unknown type keeps PostgreSQL's text, losing nothing."""
    found = types.get(oid, Type())
    if found.base:
        return form_of(found.base, found.base_modifier if modifier < 0 else modifier, types)
    if found.item:
        item = form_of(found.item, modifier, types)
        unchanged = _UNCHANGED_ARRAYS.get(types.get(found.item, Type()).name)
        unchanged = unchanged or (item.unchanged and [item.unchanged])
        convert = partial(array, item.convert, found.delimiter)
        return ValueForm(f"{item.name}[]", convert, [], "other", unchanged, item, found.delimiter)
    return _with_modifier(found.name, modifier) or _FORMS.get(found.name, _TEXT)


def _with_modifier(name: str, modifier: int) -> ValueForm | None:
    """Returns the form of a type whose declared precision, scale or length affects its JSON, else None."""
    if name == "numeric" and modifier >= 0:
        return ValueForm(f"decimal({(modifier - 4) & 0xFFFF})", _fixed_decimal, "AA==", "number")
    if name in ("bit", "varbit") and modifier == 1:
        return ValueForm("boolean", "1".__eq__, False)
    if name == "time" and 0 <= modifier <= 3:
        return ValueForm("time in ms", lambda text: _time(text) // 1000, 0)
    if name == "timestamp" and 0 <= modifier <= 3:
        return ValueForm(
            "timestamp in ms", lambda text: _ENDLESS_MILLISECONDS.get(text) or _timestamp(text) // 1000, 0
        )
    if name == "timestamptz":
        digits = 6 if modifier < 0 else modifier
        return ValueForm(f"instant({digits})", partial(_zoned_timestamp, digits), "1970-01-01T00:00:00Z")
    return None


def array(convert: Convert, delimiter: str, text: str) -> list[Any]:
    """Parses an array literal. Dimensions become nested lists, and bounds such as `[0:1]=` are dropped."""
    lists: list[list[Any]] = [[]]
    pieces = rf"[{{}}]|{_QUOTED}|[^{{}}{re.escape(delimiter)}]+"
    for piece in re.findall(pieces, text[text.index("{") :], re.DOTALL):
        if piece == "{":
            lists.append([])
        elif piece == "}":
            lists[-2].append(lists[-1])
            lists.pop()
        else:
            lists[-1].append(None if piece == "NULL" else convert(_unquoted(piece)))
    whole: list[Any] = lists[0][0]
    return whole


def _unquoted(piece: str) -> str:
    return _ESCAPED.sub(r"\1", piece[1:-1]) if piece[0] == '"' else piece


def _hstore(text: str) -> str:
    pairs = {_unquoted(key): None if to == "NULL" else _unquoted(to) for key, to in _PAIR.findall(text)}
    return orjson.dumps(pairs).decode()


def _base64(raw: bytes) -> str:
    return b64encode(raw).decode()


def _float(text: str) -> float | str:
    """Parses a float. NaN and the infinities stay strings, because JSON has no numbers for them."""
    number = float(text)
    return number if math.isfinite(number) else text


def _encode_unscaled_decimal(digits: str) -> str:
    """Encodes digits like Kafka Connect's `Decimal`, in base64. `int` alone refuses very long strings."""
    number = int(digits) if len(digits) < 600 else int(Decimal(digits))
    return _base64(number.to_bytes(max(number, ~number).bit_length() // 8 + 1, signed=True))


def _fixed_decimal(text: str) -> str | None:
    """Encodes a numeric with a declared scale, to which PostgreSQL has padded it. NaN becomes null."""
    return _encode_unscaled_decimal(text.replace(".", "")) if text[-1].isdigit() else None


def _variable_decimal(text: str) -> dict[str, Any] | None:
    if not text[-1].isdigit():
        return None
    whole, _, decimals = text.partition(".")
    decimals = decimals.rstrip("0")
    return {"scale": len(decimals), "value": _encode_unscaled_decimal(whole + decimals)}


def _bits(text: str) -> str:
    number = int(text or "0", 2)
    return _base64(number.to_bytes((number.bit_length() + 7) // 8, "little"))


def _point(text: str) -> dict[str, Any]:
    x, y = text[1:-1].split(",")
    well_known = struct.pack("<BIdd", 1, 1, float(x), float(y))
    return {"x": _float(x), "y": _float(y), "wkb": _base64(well_known), "srid": None}


def _year(text: str) -> tuple[int, str]:
    """Returns a date's astronomical year (1 BC is 0), and the rest of the text after the year."""
    year, _, rest = text.partition("-")
    return (1 - int(year), rest[:-3]) if rest.endswith(" BC") else (int(year), rest)


def _date(text: str) -> int:
    """Returns the days since 1970. Python has only years 1 to 9999, so this uses the 400-year cycle."""
    if text in _ENDLESS_DAYS:
        return _ENDLESS_DAYS[text]
    year, rest = _year(text)
    cycles, year = divmod(year - 2000, 400)
    return (date(2000 + year, int(rest[:2]), int(rest[3:5])) - _EPOCH.date()).days + cycles * 146_097


def _microseconds(seconds: str) -> int:
    whole, _, decimals = seconds.partition(".")
    return int(whole + decimals.ljust(6, "0"))


def _time(text: str) -> int:
    return (int(text[:2]) * 60 + int(text[3:5])) * 60_000_000 + _microseconds(text[6:])


def _timestamp(text: str) -> int:
    try:
        return (datetime.fromisoformat(text) - _EPOCH) // _MICROSECOND
    except ValueError:
        return _ENDLESS_MICROSECONDS.get(text) or _date(text) * _DAY + _time(text.split()[1])


def _zoned_timestamp(digits: int, text: str) -> str:
    if text in _ENDLESS_DAYS:
        return text
    year, rest = _year(text)
    decimals = "." + rest[15:-3].ljust(digits, "0") if digits else ""
    shown = f"{year:04}" if 0 <= year <= 9999 else f"{year:+05}"
    return f"{shown}-{rest[:5]}T{rest[6:14]}{decimals}Z"


def _zoned_time(text: str) -> str:
    clock, sign, zone = re.split("([+-])", text)
    offset = sum(int(sign + part) * unit for part, unit in zip(zone.split(":"), (3600, 60, 1), strict=False))
    if offset:
        moment = _EPOCH + timedelta(seconds=-offset, microseconds=_time(clock))
        clock = f"{moment:%H:%M:%S}{clock[8:]}"
    return clock + "Z"


def _interval(text: str) -> int:
    """Returns an interval in microseconds, clamped to 64 bits. A month is a twelfth of 365.25 days."""
    if text in _ENDLESS_MICROSECONDS:
        return _ENDLESS_MICROSECONDS[text]
    total = 0
    for part, units in zip(text.split("T"), _INTERVAL_SECONDS, strict=False):
        total += sum(_microseconds(count) * units[unit] for count, unit in _AMOUNT.findall(part))
    return max(-(2**63), min(total, 2**63 - 1))


_QUOTED: Final = r'"[^"\\]*+(?:\\.[^"\\]*+)*+"'
_ESCAPED: Final = re.compile(r"\\(.)", re.DOTALL)
_PAIR: Final = re.compile(f"({_QUOTED})=>({_QUOTED}|NULL)", re.DOTALL)
_AMOUNT: Final = re.compile(r"([-0-9.]+)([A-Z])")
_INTERVAL_SECONDS: Final = ({"Y": 31_557_600, "M": 2_629_800, "D": 86_400}, {"H": 3600, "M": 60, "S": 1})
_EPOCH: Final = datetime(1970, 1, 1)
_MICROSECOND: Final = timedelta(microseconds=1)
_DAY: Final = 86_400_000_000

# Debezium's values for infinite dates and timestamps.
_ENDLESS_DAYS: Final = {"infinity": 2_146_033_979, "-infinity": -2_147_472_691}
_ENDLESS_MILLISECONDS: Final = {"infinity": 9223372036825200000, "-infinity": -9223372036832400000}
_ENDLESS_MICROSECONDS: Final = {"infinity": 2**63 - 1, "-infinity": -(2**63)}
_UNCHANGED_ARRAYS: Final[dict[str, list[Any]]] = {
    **{name: list(PLACEHOLDER.encode()) for name in ("int4", "int8", "date")},
    "uuid": ["b68a35a7-17ad-35b3-af2a-ae46edb4545a"],
}

_TEXT: Final = ValueForm("text", str, "", "text", PLACEHOLDER)
_FORMS: Final = {
    **dict.fromkeys(("int2", "int4", "int8", "oid"), ValueForm("integer", int, 0, "number")),
    **dict.fromkeys(("float4", "float8"), ValueForm("float", _float, 0.0, "number")),
    **dict.fromkeys(("bit", "varbit"), ValueForm("bits", _bits, "")),
    **dict.fromkeys(("json", "jsonb"), ValueForm("document", str, "", "document", PLACEHOLDER)),
    "hstore": ValueForm(
        "hstore", _hstore, "{}", "document", orjson.dumps({PLACEHOLDER: PLACEHOLDER}).decode()
    ),
    "numeric": ValueForm("decimal", _variable_decimal, _variable_decimal("0"), "number"),
    "money": ValueForm("money", lambda text: _encode_unscaled_decimal(re.sub("[$,.]", "", text)), "AA=="),
    "bool": ValueForm("boolean", "t".__eq__, False),
    "bytea": ValueForm(
        "bytes", lambda text: _base64(bytes.fromhex(text[2:])), "", "other", _base64(PLACEHOLDER.encode())
    ),
    "date": ValueForm("date", _date, 0),
    "time": ValueForm("time in us", _time, 0),
    "timetz": ValueForm("zoned time", _zoned_time, "00:00:00Z"),
    "timestamp": ValueForm("timestamp in us", _timestamp, 0),
    "interval": ValueForm("interval", _interval, 0),
    "point": ValueForm("point", _point, _point("(0,0)")),
}
