"""Avro's binary encoding to and from JSON values for people.

Bytes are base64, and dates, times, decimals and UUIDs are texts. The value of a union stands alone,
unless two branches look alike in JSON: then it is `{"name of the branch": value}`.
"""

from __future__ import annotations

import math
import struct
from base64 import b64decode, b64encode
from typing import Any, Final

from rivven.schemas.avro import logical_types
from rivven.schemas.avro.model import AvroType
from rivven.schemas.schema import NESTING_MAX, InvalidValue

VALUES_MAX: Final = 1_000_000
"""Limit (Avro): elements of an Avro value that is decoded for display. Refusal: the value is shown
undecoded."""

_REALS: Final = {"float": struct.Struct("<f"), "double": struct.Struct("<d")}
_BITS: Final = {"int": 32, "long": 64}
_NOT_FINITE: Final = {"nan": "NaN", "inf": "Infinity", "-inf": "-Infinity"}
_JSON_KINDS: Final = {
    **dict.fromkeys(("int", "long", "float", "double"), "number"),
    **dict.fromkeys(("string", "bytes", "fixed", "enum"), "text"),
    **dict.fromkeys(("record", "map"), "object"),
}


class _Misfit(Exception):
    """A value does not fit its Avro type. Field names are added while unwinding, innermost first.

    `reason` begins with "the value", which `named` replaces by the field's path if there is one.
    """

    def __init__(self, reason: str) -> None:
        self.reason = reason
        self.fields: list[str] = []

    def named(self) -> InvalidValue:
        where = f"the field {'.'.join(reversed(self.fields))}" if self.fields else "the value"
        return InvalidValue(where + self.reason.removeprefix("the value"))


def decoded(root: AvroType, payload: bytes) -> Any:
    decoder = _AvroDecoder(payload)
    try:
        value = decoder.value(root, 0)
    except _Misfit as misfit:
        raise misfit.named() from None
    if decoder.at != len(payload):
        raise InvalidValue("extra bytes follow the end of the value")
    return value


def encoded(root: AvroType, value: Any) -> bytes:
    try:
        return _AvroEncoder().value(root, value, 0, False)
    except _Misfit as misfit:
        raise misfit.named() from None


class _AvroCoder:
    def __init__(self, steps: int) -> None:
        self._steps = steps
        self._alike: dict[AvroType, bool] = {}

    def _count_steps(self, of: AvroType, depth: int, steps: int = 1) -> None:
        self._steps -= steps
        if self._steps < 0:
            raise InvalidValue("the Avro value has too many fields and items")
        if depth >= NESTING_MAX and of.kind in ("record", "array", "map"):
            raise InvalidValue(f"the value has more than {NESTING_MAX} levels of nesting")

    def _needs_names(self, union: AvroType) -> bool:
        if union not in self._alike:
            json_kinds = {_JSON_KINDS.get(branch.kind, branch.kind) for branch in union.inner}
            # Times appear in JSON as strings or as numbers.
            has_times = any(map(logical_types.is_time, union.inner))
            is_plain = len(json_kinds) == len(union.inner) and not (has_times and "text" in json_kinds)
            self._alike[union] = not is_plain
        return self._alike[union]


class _AvroDecoder(_AvroCoder):
    """Decodes Avro to JSON values. Steps are bounded by the payload's size, as nulls take no bytes."""

    def __init__(self, payload: bytes) -> None:
        super().__init__(min(VALUES_MAX, 50_000 + 16 * len(payload)))
        self._payload = payload
        self.at = 0

    def value(self, of: AvroType, depth: int) -> Any:
        self._count_steps(of, depth)
        kind = of.kind
        if kind == "record":
            return self._record(of, depth)
        if kind == "union":
            branch = of.inner[self._read_index(len(of.inner), "branch")]
            value = self.value(branch, depth)
            if value is None or not self._needs_names(of):
                return value
            return {self._count_repeated_name(of, branch.full_name): value}
        if kind == "enum":
            return self._count_repeated_name(of, of.symbols[self._read_index(len(of.symbols), "symbol")])
        if of.inner:
            return self._read_collection(of, depth)
        if kind in _BITS:
            number = self._read_varint(_BITS[kind])
            return logical_types.time_text(of.logical, number) if logical_types.is_time(of) else number
        if kind in _REALS:
            return self._read_float(_REALS[kind])
        if kind == "string":
            return self._read_string()
        if kind == "boolean":
            return bool(self._check_index(self._read_exactly(1)[0], 2, "boolean"))
        return None if kind == "null" else self._read_bytes(of)

    def _count_repeated_name(self, of: AvroType, name: str) -> str:
        """Count a name's length towards the decoder's work limit, and return the name. The output repeats the
        name at every use, so a long one could make it huge.
        """
        self._count_steps(of, 0, len(name) // 16)
        return name

    def _record(self, of: AvroType, depth: int) -> dict[str, Any]:
        record = {}
        for each in of.fields:
            try:
                record[self._count_repeated_name(of, each.name)] = self.value(each.type, depth + 1)
            except _Misfit as misfit:
                misfit.fields.append(each.name)
                raise
        return record

    def _read_collection(self, of: AvroType, depth: int) -> Any:
        keys, items = [], []
        while count := self._read_varint(64):
            if count < 0:
                self._read_varint(64)
            for _ in range(abs(count)):
                if of.kind == "map":
                    keys.append(self._read_string())
                items.append(self.value(of.inner[0], depth + 1))
        return dict(zip(keys, items, strict=True)) if of.kind == "map" else items

    def _read_float(self, layout: struct.Struct) -> float | str:
        raw = self._read_exactly(layout.size)
        real: float = layout.unpack(raw)[0]
        if not math.isfinite(real):
            return _NOT_FINITE[repr(real)]
        if layout.size == 4 and abs(real) < 1e38:  # The float 0.1 is shown as 0.1.
            shorter = (float(f"{real:.{digits}g}") for digits in (6, 7, 8))
            return next((each for each in shorter if layout.pack(each) == raw), real)
        return real

    def _read_bytes(self, of: AvroType) -> str:
        raw = self._read_exactly(of.size if of.kind == "fixed" else self._read_varint(64))
        if not logical_types.is_decimal(of) and not logical_types.is_binary_uuid(of):
            return b64encode(raw).decode()
        try:
            return self._count_repeated_name(of, logical_types.bytes_text(of, raw))
        except ValueError:
            raise _Misfit("the value is too long for a decimal") from None

    def _read_string(self) -> str:
        try:
            return self._read_exactly(self._read_varint(64)).decode()
        except UnicodeDecodeError:
            raise _Misfit("the value is not UTF-8") from None

    def _read_exactly(self, size: int) -> bytes:
        if not 0 <= size <= len(self._payload) - self.at:
            raise _Misfit("the value is cut off")
        self.at += size
        return self._payload[self.at - size : self.at]

    def _read_varint(self, bits: int) -> int:
        number = 0
        for shift in range(0, bits, 7):
            byte = self._read_exactly(1)[0]
            number |= (byte & 127) << shift
            if byte < 128 and not number >> bits:
                return (number >> 1) ^ -(number & 1)
            if byte < 128:
                break
        raise _Misfit(f"the value has a number of more than {bits} bits")

    def _read_index(self, count: int, what: str) -> int:
        return self._check_index(self._read_varint(32), count, what)

    def _check_index(self, index: int, count: int, what: str) -> int:
        if not 0 <= index < count:
            raise _Misfit(f"the value has an unknown {what}")
        return index


def _encode_varint(value: int) -> bytes:
    rest, out = (value << 1) ^ (value >> 63), bytearray()
    while rest > 127:
        out.append(rest & 127 | 128)
        rest >>= 7
    out.append(rest)
    return bytes(out)


def _length_prefixed(raw: bytes) -> bytes:
    return _encode_varint(len(raw)) + raw


class _AvroEncoder(_AvroCoder):
    """Encodes JSON values as Avro. `is_default` marks a default, whose bytes are Latin-1, not base64."""

    def __init__(self) -> None:
        super().__init__(VALUES_MAX)

    def value(self, of: AvroType, value: Any, depth: int, is_default: bool) -> bytes:
        self._count_steps(of, depth)
        if of.kind == "union":
            return self._encode_union(of, value, depth, is_default)
        if of.kind == "record" and isinstance(value, dict):
            return self._record(of, value, depth, is_default)
        if of.kind == "array" and isinstance(value, list):
            items = [self.value(of.inner[0], item, depth + 1, is_default) for item in value]
        elif of.kind == "map" and isinstance(value, dict):
            items = [
                self.value(AvroType("string"), key, depth, False)
                + self.value(of.inner[0], item, depth + 1, is_default)
                for key, item in value.items()
            ]
        else:
            try:
                leaf = _encode_scalar(of, value, is_default)
            except (ValueError, OverflowError):
                raise _Misfit(f"the value is not a valid {of.logical[:40] or of.full_name}") from None
            self._count_steps(of, 0, (len(leaf) + len(of.symbols)) // 64)
            return leaf
        return b"".join((_encode_varint(len(items)), *items, b"\0")) if items else b"\0"

    def _record(self, of: AvroType, value: dict[str, Any], depth: int, is_default: bool) -> bytes:
        self._count_steps(of, depth, len(of.fields) // 8)
        if not is_default and not value.keys() <= {each.name for each in of.fields}:
            unknown = min(map(str, value.keys() - {each.name for each in of.fields}))
            raise _Misfit(f"the value has the member {unknown[:100]!r}, which {of.full_name} does not have")
        parts = []
        for each in of.fields:
            try:
                if each.name in value:
                    parts.append(self.value(each.type, value[each.name], depth + 1, is_default))
                elif "default" in each.declared or _is_optional(each.type):
                    parts.append(self.value(each.type, each.declared.get("default"), depth + 1, True))
                else:
                    raise _Misfit("the value is missing and has no default")
            except _Misfit as misfit:
                misfit.fields.append(each.name)
                raise
        return b"".join(parts)

    def _encode_union(self, of: AvroType, value: Any, depth: int, is_default: bool) -> bytes:
        self._count_steps(of, depth, len(of.inner) // 8)
        tries = [(index, value) for index in range(len(of.inner))]
        if isinstance(value, dict) and len(value) == 1 and not is_default:
            [(name, inner)] = value.items()
            named = [(index, inner) for index, branch in enumerate(of.inner) if branch.full_name == name]
            tries = named + tries if self._needs_names(of) else tries + named
        best = _Misfit("the value fits no branch of its union")
        for index, tried in tries:
            try:
                return _encode_varint(index) + self.value(of.inner[index], tried, depth, is_default)
            except _Misfit as misfit:
                self._count_steps(of, depth, 4)
                if len(misfit.fields) > len(best.fields):
                    best = misfit
        raise best


def _is_optional(of: AvroType) -> bool:
    return of.kind == "union" and any(branch.kind == "null" for branch in of.inner)


def _encode_scalar(of: AvroType, value: Any, is_default: bool) -> bytes:
    """Encode a JSON value as an Avro type that contains no other types. Raises ValueError if the value
    does not fit. `is_default` says that the value is a field's default, taken from the schema."""
    # Types are compared exactly, because a bool would otherwise pass for an int.
    kind, given = of.kind, float if isinstance(value, float) else type(value)
    if kind == "null" and value is None:
        return b""
    if kind == "boolean" and given is bool:
        return bytes((value,))
    if kind == "string" and given is str:
        return _length_prefixed(value.encode())
    if kind == "enum":
        return _encode_varint(of.symbols.index(value))
    if kind in _BITS:
        number = (
            logical_types.time_number(of.logical, value)
            if given is str and logical_types.is_time(of)
            else value
        )
        if type(number) is int and -(2 ** (_BITS[kind] - 1)) <= number < 2 ** (_BITS[kind] - 1):
            return _encode_varint(number)
    if kind in _REALS and (
        given in (int, float) or value in _NOT_FINITE.values() or (is_default and given is str)
    ):
        return _REALS[kind].pack(float(value))
    if kind in ("bytes", "fixed") and (
        given is str or (given in (int, float) and logical_types.is_decimal(of))
    ):
        if is_default:
            # Avro writes the bytes of a default as the code points 0 to 255.
            raw = str(value).encode("latin-1")
        elif logical_types.is_decimal(of) or logical_types.is_binary_uuid(of):
            raw = logical_types.text_bytes(of, str(value))
        else:
            raw = b64decode(value, validate=True)
        if kind == "bytes" or len(raw) == of.size:
            return raw if kind == "fixed" else _length_prefixed(raw)
    raise ValueError
