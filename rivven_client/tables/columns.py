"""Finds the Arrow type that holds a set of values, and builds columns of it.

Types only ever widen: an integer to a float, different scalars to text, and anything else to JSON.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import date, datetime, timedelta
from decimal import Decimal
from itertools import accumulate, chain
from operator import itemgetter
from types import NoneType
from typing import Any

import msgspec
import pyarrow as pa
from pyarrow import types

type Type = pa.DataType
type Path = tuple[str, ...]
"""The path of names that leads to a field of a record.

The first is the part of the record: key, value or headers.
"""
ITEMS = "\0"
"""The element of a field path that stands for the items of a list."""

FIELDS_MAX = 1000
"""The most fields, nested ones included, of an object that becomes a struct column.

A larger object becomes a JSON column, so that producers cannot decide how much memory a query needs.
"""
DEPTH_MAX = 16
DIGITS_MAX = 38
"""The precision of DuckDB's widest decimal."""

UNKNOWN, TEXT, JSON, TIME = pa.null(), pa.string(), pa.json_(), pa.timestamp("us", "UTC")
MISFITS = (ValueError, TypeError, AttributeError, ArithmeticError, RecursionError)
"""What `column` raises for a value that its type cannot hold."""

_SCALARS = {str: TEXT, float: pa.float64(), bool: pa.bool_()}
_ZEROS_MAX = 1000
"""A decimal that would need more zeros has an exponent in its text."""


class Unfit:
    """A value that Python cannot express, such as a time beyond the year 9999.

    If it was written as a `number`, a column of text or JSON has that. No other column holds it.
    """

    def __init__(self, number: int | None = None) -> None:
        self._number = number

    def number(self) -> int:
        if self._number is None:
            raise ValueError("the value has no form in a column")
        return self._number


_encode = msgspec.json.Encoder(decimal_format="number", enc_hook=Unfit.number).encode


def decoded_json(content: bytes) -> Any:
    """Decodes JSON, including NaN and Infinity as Python writes them.

    Raises one of MISFITS, or msgspec's DecodeError.
    """
    try:
        return msgspec.json.decode(content)
    except msgspec.DecodeError:
        if b"NaN" not in content and b"Infinity" not in content:
            raise
    value = json.loads(content.decode())
    _encode(value)  # It refuses half a surrogate pair, which no column can hold.
    return value


def decoded_document(content: bytes) -> Any:
    """Decodes a payload of a JSON Schema, and raises what `decoded_json` does.

    Half a character, which is left of an emoji in a text that was cut, stays as its escape.
    """
    try:
        return decoded_json(content)
    except (*MISFITS, msgspec.DecodeError):
        text = json.dumps(json.loads(content.decode()), ensure_ascii=False)
    return decoded_json(re.sub("[\ud800-\udfff]", lambda half: f"\\\\u{ord(half[0]):x}", text).encode())


def values_at(objects: list[Any], name: Any) -> list[Any]:
    """Returns the value of one field in each of these objects, with None where an object lacks it.

    It is fastest if all objects have the field, which is the usual case.
    """
    try:
        return list(map(itemgetter(name), objects))
    except KeyError:
        return [each.get(name) for each in objects]


def fields_of(kind: Type) -> dict[str, Type]:
    return {field.name: field.type for field in kind} if types.is_struct(kind) else {}


def struct(fields: Iterable[tuple[str, Type]]) -> Type:
    """Returns the Arrow struct type with these fields, or the JSON type if there are more than FIELDS_MAX."""
    kept, width = [], 0
    for name, kind in fields:
        kept.append((name, kind))
        if (width := width + _leaf_count(kind)) > FIELDS_MAX:
            return JSON
    return pa.struct(kept)


def _leaf_count(kind: Type) -> int:
    return sum(_leaf_count(kind.field(index).type) for index in range(kind.num_fields)) or 1


def decimal(digits: int, scale: int) -> Type:
    return pa.decimal128(digits, scale) if digits <= DIGITS_MAX else TEXT


def merge_types(one: Type, other: Type) -> Type:
    """Returns the narrowest Arrow type that can hold the values of both given types."""
    both = one, other
    if one == other or UNKNOWN in both:
        return other if one == UNKNOWN else one
    if all(map(types.is_struct, both)):
        ones, others = map(fields_of, both)
        return struct((n, merge_types(ones.get(n, UNKNOWN), others.get(n, UNKNOWN))) for n in ones | others)
    if all(map(types.is_list, both)):
        return pa.list_(merge_types(one.value_type, other.value_type))
    if all(map(types.is_map, both)):
        return pa.map_(merge_types(one.key_type, other.key_type), merge_types(one.item_type, other.item_type))
    # Nested values of different shapes have only JSON in common.
    if JSON in both or any(map(types.is_nested, both)):
        return JSON
    if all(types.is_integer(each) and each != pa.uint64() for each in both):
        return pa.int64()
    if all(types.is_integer(each) or types.is_decimal(each) for each in both):
        # Twenty digits hold any 64-bit integer.
        sizes = [(each.precision, each.scale) if types.is_decimal(each) else (20, 0) for each in both]
        scale = max(after for _, after in sizes)
        return decimal(max(digits - after for digits, after in sizes) + scale, scale)
    if all(types.is_integer(each) or types.is_decimal(each) or types.is_floating(each) for each in both):
        return pa.float64()
    return TEXT


def widen_type(kind: Type, values: list[Any], depth: int = 0) -> Type:
    """Returns the Arrow type `kind`, widened so that it can also hold these decoded JSON values."""
    classes = set(map(type, values))
    for found in classes - {NoneType}:
        if kind == JSON or depth > DEPTH_MAX:
            return JSON
        some = values if len(classes) == 1 else [value for value in values if type(value) is found]
        kind = merge_types(kind, _type_of(some, kind, depth))
    return kind


def _type_of(values: list[Any], expected: Type, depth: int) -> Type:
    """Returns the Arrow type for decoded JSON values that are all of one Python class."""
    found = type(values[0])
    if found is dict:
        names, known = dict.fromkeys(chain.from_iterable(values)), fields_of(expected)
        return struct(
            (name, widen_type(known.get(name, UNKNOWN), values_at(values, name), depth + 1)) for name in names
        )
    if found is list:
        item = expected.value_type if types.is_list(expected) else UNKNOWN
        return pa.list_(widen_type(item, list(chain.from_iterable(values)), depth + 1))
    if found is int:
        largest = max(max(values), ~min(values))
        return pa.int64() if largest < 1 << 63 else decimal(len(str(largest + 1)), 0)
    if found is str and types.is_temporal(expected):
        with suppress(*MISFITS):  # A mask may have replaced a date by asterisks.
            return column(values, expected).type
    return _SCALARS[found]


def to_duckdb_type(kind: Type, path: Path, chosen: Mapping[Path, Type]) -> Type:
    """Converts an inferred Arrow type to one that DuckDB accepts.

    `chosen` overrides the types at some paths.
    """
    if path in chosen:
        return chosen[path]
    if types.is_struct(kind):
        fields = [
            (name, to_duckdb_type(inner, (*path, name), chosen)) for name, inner in fields_of(kind).items()
        ]
        return JSON if _is_no_struct(kind) else pa.struct(fields)
    if types.is_map(kind):
        return pa.map_(kind.key_type, to_duckdb_type(kind.item_type, path, {}))
    if types.is_list(kind):
        return pa.list_(to_duckdb_type(kind.value_type, (*path, ITEMS), chosen))
    return TEXT if kind == UNKNOWN else kind


def _is_no_struct(kind: Type) -> bool:
    """Whether this is a struct that DuckDB refuses: it has no fields, or names that are empty or differ only
    in case.
    """
    return types.is_struct(kind) and (not kind.names or unique_names(kind.names) != kind.names)


def walk(kind: Type, path: Path) -> Iterator[tuple[Path, Type]]:
    """Yields the path and Arrow type of a column, and of everything nested in its structs and lists."""
    if _is_no_struct(kind):
        kind = JSON
    yield path, kind
    for step, inner in ({ITEMS: kind.value_type} if types.is_list(kind) else fields_of(kind)).items():
        yield from walk(inner, (*path, step))


def unique_names(names: Iterable[str], reserved: Iterable[str] = ()) -> list[str]:
    """Makes column names unique, ignoring case, by numbering those that are empty, reserved or repeated."""
    wanted = [name.replace("\0", "_") for name in names]
    used, others, found = {"", *reserved}, {name.lower() for name in wanted}, []
    for name in wanted:
        free, number = name, 0
        while free.lower() in used or (number and free.lower() in others):
            number += 1
            free = f"{name}_{number}"
        used.add(free.lower())
        found.append(free)
    return found


def column(values: list[Any], kind: Type, misfits: set[Path] | None = None, path: Path = ()) -> pa.Array:
    """Builds an Arrow array of the values at a path, with a type that `to_duckdb_type` has returned.

    A value that its type cannot hold becomes null, at any depth, and its path is added to `misfits`.
    Without that set, it raises one of MISFITS.
    """
    try:
        return _array(values, kind, misfits, path)
    except MISFITS:
        if misfits is None:
            raise
    misfits.add(path)
    return _array([each if _fits(each, kind) else None for each in values], kind, misfits, path)


def _fits(value: Any, kind: Type) -> bool:
    try:
        _array([value], kind, set(), ())
    except MISFITS:
        return False
    return True


def _array(values: list[Any], kind: Type, misfits: set[Path] | None, path: Path) -> pa.Array:
    if types.is_nested(kind):
        if _is_plain(kind):
            with suppress(*MISFITS):  # Otherwise the parts are built one by one, which converts their values.
                return pa.array(values, kind)
        return _nested_array(values, kind, misfits, path)
    if kind == JSON:
        return kind.wrap_array(pa.array([None if each is None else _encode(each) for each in values], TEXT))
    if types.is_interval(kind):
        return pa.array([None if each is None else _interval(each) for each in values], kind)
    try:
        return pa.array(values, kind)
    except MISFITS:
        return pa.array([None if each is None else _convert_value(each, kind) for each in values], kind)


def _is_plain(kind: Type) -> bool:
    """Whether Arrow may get values of this type as they are: it then either builds their column or raises."""
    if kind == JSON or types.is_interval(kind):
        return False
    return all(_is_plain(kind.field(index).type) for index in range(kind.num_fields))


def _nested_array(values: list[Any], kind: Type, misfits: set[Path] | None, path: Path) -> pa.Array:
    nulls = pa.array([each is None for each in values], pa.bool_())
    values = [{} if each is None else each for each in values]
    if types.is_struct(kind):
        inner = [
            column(values_at(values, name), of, misfits, (*path, name))
            for name, of in fields_of(kind).items()
        ]
        return pa.StructArray.from_arrays(inner, fields=list(kind), mask=nulls)
    offsets = pa.array(list(accumulate(map(len, values), initial=0)), pa.int32())
    flat = list(chain.from_iterable(values))
    if types.is_list(kind):
        return pa.ListArray.from_arrays(offsets, column(flat, kind.value_type, misfits, path), mask=nulls)
    items = column(list(chain.from_iterable(map(dict.values, values))), kind.item_type, misfits, path)
    return pa.MapArray.from_arrays(offsets, column(flat, kind.key_type), items, mask=nulls)


def _interval(span: timedelta) -> tuple[int, int, int]:
    """Returns months, days and nanoseconds. A result's nanoseconds overflow at 292 years, unlike its days."""
    nanoseconds = span // timedelta(microseconds=1) * 1000
    days = span.days if abs(nanoseconds) >> 63 else 0
    return 0, days, nanoseconds - days * 86_400 * 10**9


def _convert_value(value: Any, kind: Type) -> Any:
    if types.is_floating(kind):
        return float(value)
    if isinstance(value, str):
        if types.is_temporal(kind):
            return (date if types.is_date(kind) else datetime).fromisoformat(value)
    elif kind == TEXT:
        if isinstance(value, Unfit):
            return str(value.number())
        if isinstance(value, Decimal) and abs(value.adjusted()) < _ZEROS_MAX:
            return f"{value:f}"
        if isinstance(value, bytes):
            return value.decode(errors="backslashreplace")
        if isinstance(value, float) and not math.isfinite(value):
            return json.dumps(value)
        return str(value).lower() if isinstance(value, bool) else str(value)
    return value
