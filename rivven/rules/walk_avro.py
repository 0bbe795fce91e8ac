"""Walks a value in Avro's binary encoding: validates all of it, and splices in the masked values."""

from __future__ import annotations

from base64 import b32decode
from typing import TYPE_CHECKING, Final

from rivven.rules.hook import TextHook
from rivven.rules.masks import SHUFFLED_BYTES_MAX, TOKEN_MASK, Growth, Mask
from rivven.rules.selection import Spot
from rivven.rules.walk_json import JsonTexts
from rivven.rules.walker import LOOSE_PARTS, NESTING_MAX, NotUnderstood, Walker, fold, is_utf8
from rivven.schemas.shape import Shape

if TYPE_CHECKING:
    from mypy_extensions import i64

EMPTY_ITEMS_MAX: Final = 100_000
"""The most zero-length items in all arrays of one value. A few bytes could declare billions of them.

Limit (Avro): zero-length array items in an Avro value. Refusal: the record is refused or withheld.
"""

PLACES_MAX: Final = 200_000
"""The most pairs of schema node and `Spot` (position in the tree of selected fields) that a walker caches.

Limit (Avro): field positions that data rules track in an Avro schema. Refusal: the record is refused or
withheld.
"""

_WHOLE_POINTERS_MAX: Final = 2_000
_POINTER_LENGTH_MAX: Final = 200

_STRING: Final = 0
_LONG: Final = 1
_INT: Final = 2
_UNION: Final = 3
_RECORD: Final = 4
_ARRAY: Final = 5
_MAP: Final = 6
_EMPTY: Final = 7
_REAL: Final = 8
_BOOLEAN: Final = 9
_ENUM: Final = 10
_BYTES: Final = 11
_FIXED: Final = 12
_KINDS: Final = {
    "string": _STRING,
    "long": _LONG,
    "int": _INT,
    "union": _UNION,
    "record": _RECORD,
    "array": _ARRAY,
    "map": _MAP,
    "empty": _EMPTY,
    "float": _REAL,
    "double": _REAL,
    "boolean": _BOOLEAN,
    "enum": _ENUM,
    "bytes": _BYTES,
    "fixed": _FIXED,
}
# The masked values of logical types whose deserializers fail on `****` or on empty bytes.
_LOGICAL_ZEROS: Final = {
    ("string", "uuid"): b"00000000-0000-0000-0000-000000000000",
    ("bytes", "decimal"): b"\0",
    ("bytes", "big-decimal"): b"\2\0\0",
}
_SMALL_COUNTS: Final = [bytes([2 * count]) for count in range(64)]
_CUT_OFF: Final = "the value is cut off"


class _AvroPlace:
    """An Avro schema node at one position in the tree of selected fields. Its children are built lazily."""

    def __init__(self, index: i64, kind: str, size: i64, logical: str, spot: Spot, field: str) -> None:
        self.index = index
        self.kind: i64 = _KINDS[kind]
        self.size = size
        self.logical = logical
        self.zero: bytes = _LOGICAL_ZEROS.get((kind, logical), b"")
        self.spot = spot
        self.mask: Mask | None = spot.mask
        self.field = field
        self.children: list[_AvroPlace] | None = None


class AvroWalker(Walker):
    """Validates and masks Avro. Avro has no unknown fields to drop, so `masking` has no effect."""

    def __init__(
        self, shape: Shape, root: Spot, masking: bool, keys: bool = False, texts: JsonTexts | None = None
    ) -> None:
        self._keys = keys
        self._texts = JsonTexts(Growth()) if texts is None else texts
        self._table = shape.table
        self._places: dict[tuple[int, Spot, str], _AvroPlace] = {}
        self._root = self._place(0, root, "")
        self._hook: TextHook | None = None
        self._parts: list[bytes] = []
        self._folded: i64 = 0
        self._copied: i64 = 0
        self._end: i64 = 0
        self._number: i64 = 0
        self._empty_items: i64 = 0
        self._changed = False

    def walk(
        self, data: bytes, start: i64, end: i64, indexes: tuple[int, ...], hook: TextHook | None
    ) -> bytes | None:
        root = self._root
        if root.kind == _BYTES:  # Confluent's serializers write a value of this schema without its length.
            return self._new_bytes(self._lone(root), data, start, end, hook)
        self._hook = hook
        self._copied = start
        self._end = end
        self._empty_items = self._folded = 0
        self._changed = False
        try:
            at = start
            if root.kind == _UNION:
                at = self._index(root, data, at, "branch of a union")
                root = self._children(root)[self._number]
            if root.kind != _RECORD and root.kind != _ARRAY and root.kind != _MAP and root.kind != _EMPTY:
                root = self._lone(root)
            if self._value(root, data, at, 0) != end:
                raise NotUnderstood("extra bytes follow the end of the value")
            if not self._changed:
                return None
            self._parts.append(data[self._copied : end])
            return b"".join(self._parts)
        finally:
            self._parts.clear()

    def _lone(self, place: _AvroPlace) -> _AvroPlace:
        return self._place(place.index, place.spot.lone(), "")

    def _place(self, index: int, spot: Spot, field: str) -> _AvroPlace:
        place = self._places.get((index, spot, field))
        if place is None:
            if len(self._places) >= PLACES_MAX:
                raise NotUnderstood(
                    "the record is too complex to check:"
                    " the rules select the record's fields in too many different ways"
                )
            kind, size, logical, _ = self._table[index]
            place = self._places[index, spot, field] = _AvroPlace(index, kind, size, logical, spot, field)
        return place

    def _children(self, place: _AvroPlace) -> list[_AvroPlace]:
        children = place.children
        if children is None:
            children = []
            for index, names, identities in self._table[place.index][3]:
                if place.kind == _RECORD:
                    spot = place.spot.field(tuple(names), tuple(identities))
                    children.append(self._place(index, spot, self._pointer(place, names[0])))
                elif place.kind == _UNION:
                    children.append(self._place(index, place.spot, place.field))
                else:
                    spot = place.spot.item() if place.kind == _ARRAY else place.spot
                    children.append(self._place(index, spot, self._pointer(place, "*")))
            place.children = children
        return children

    def _pointer(self, parent: _AvroPlace, name: str) -> str:
        """Returns the JSON pointer of a field, for reports. A recursive type has infinitely many, so a
        pointer is abbreviated to `.../name` if it is long, or if many are cached already.
        """
        if len(self._places) < _WHOLE_POINTERS_MAX and len(parent.field) < _POINTER_LENGTH_MAX:
            return f"{parent.field}/{name}"
        return f".../{name}"

    def _value(self, place: _AvroPlace, data: bytes, at: i64, depth: i64) -> i64:
        """Validate and mask the Avro value that begins at `at`, and return the position after it."""
        kind = place.kind
        if kind == _STRING:
            return self._string(place, data, at)
        if kind == _UNION:
            at = self._index(place, data, at, "branch of a union")
            return self._value(self._children(place)[self._number], data, at, depth)
        if kind == _EMPTY:
            if place.mask is not None:
                place.mask.count()
            return at
        if kind == _RECORD or kind == _ARRAY or kind == _MAP:  # noqa: SIM109
            if depth >= NESTING_MAX:
                raise NotUnderstood(f"the value has more than {NESTING_MAX} levels of nesting", place.field)
            if kind != _RECORD:
                return self._blocks(place, data, at, depth + 1)
            for child in self._children(place):
                at = self._value(child, data, at, depth + 1)
            return at
        if kind >= _BYTES:
            return self._bytes(place, data, at)
        end = self._scalar(place, data, at)
        mask = place.mask
        if mask is None:
            return end
        # Logical types are not tokenized: a date's or a time's token might be out of range for deserializers.
        if mask.any_token and (kind == _LONG or kind == _INT) and not place.logical:  # noqa: SIM109
            self._replace(data, at, end, _number_token(mask, data[at:end]))
        else:
            mask.zero()
            self._replace(data, at, end, bytes(end - at) if kind == _REAL else b"\0")
        return end

    def _scalar(self, place: _AvroPlace, data: bytes, at: i64) -> i64:
        kind = place.kind
        if kind == _ENUM:
            return self._index(place, data, at, "symbol of an enum")
        if kind == _REAL:
            return self._behind(place, at, place.size)
        if kind == _BOOLEAN:
            end = self._behind(place, at, 1)
            if data[at] > 1:
                raise NotUnderstood("a boolean is neither 0 nor 1", place.field)
            return end
        last: i64 = at + 9 if kind == _LONG else at + 4
        last_byte_max: i64 = 1 if kind == _LONG else 15
        while at < self._end:
            byte: i64 = data[at]
            if at == last and byte > last_byte_max:
                raise NotUnderstood("a number is too large for its type", place.field)
            at += 1
            if byte < 128:
                return at
        raise NotUnderstood(_CUT_OFF, place.field)

    def _string(self, place: _AvroPlace, data: bytes, at: i64) -> i64:
        start = self._read_number(place, data, at)
        end = self._behind(place, start, self._number)
        if not is_utf8(data, start, end):
            raise NotUnderstood("an Avro string is not UTF-8", place.field)
        mask, hook = place.mask, self._hook
        if mask is not None:
            text = data[start:end]
            masked = _masked_uuid(mask, text, place.zero) if len(place.zero) else mask.text(text)
            self._replace_sized(data, at, end, masked)
        elif hook is not None or self._texts.may_select(data, start, end):
            new = self._unselected(place, data[start:end], hook)
            if new is not None:
                self._replace_sized(data, at, end, new)
        return end

    def _unselected(self, place: _AvroPlace, text: bytes, hook: TextHook | None) -> bytes | None:
        if place.kind != _FIXED and not place.zero:
            return self._texts.replacement(text, place.spot, hook, 0, place.field)
        if hook is None or hook.text(text, place.field) is None:
            return None
        if self._keys:
            raise NotUnderstood(
                "a pattern matches a field of the record's key that cannot become a token (a pseudonym)",
                place.field,
            )
        return place.zero or bytes(place.size)

    def _bytes(self, place: _AvroPlace, data: bytes, at: i64) -> i64:
        is_fixed = place.kind == _FIXED
        start = at if is_fixed else self._read_number(place, data, at)
        end = self._behind(place, start, place.size if is_fixed else self._number)
        new = self._new_bytes(place, data, start, end, self._hook)
        if new is not None and is_fixed:
            self._replace(data, at, end, new)
        elif new is not None:
            self._replace_sized(data, at, end, new)
        return end

    def _new_bytes(
        self, place: _AvroPlace, data: bytes, start: i64, end: i64, hook: TextHook | None
    ) -> bytes | None:
        mask = place.mask
        if mask is None:
            if hook is None and not self._texts.may_select(data, start, end):
                return None
            return self._unselected(place, data[start:end], hook)
        if mask.any_token and place.logical in ("", "uuid"):
            if place.kind == _BYTES:
                return mask.text(data[start:end])
            if place.size <= SHUFFLED_BYTES_MAX:
                return mask.fixed(data[start:end])
        mask.zero()
        return bytes(place.size) if place.kind == _FIXED else place.zero

    def _blocks(self, place: _AvroPlace, data: bytes, at: i64, depth: i64) -> i64:
        item = self._children(place)[0]
        while True:
            header = at
            at = self._read_number(place, data, at)
            count = self._number
            if count == 0:
                return at
            announced_end: i64 = -1
            if count < 0:
                count = -count
                at = self._read_number(place, data, at)
                announced_end = self._behind(place, at, self._number)
                # Drop the block's byte size, which a mask would make wrong. This alone does not count as a
                # change of the value.
                self._splice(data, header, at, _encoded(count))
            if place.kind == _MAP:
                at = self._entries(place, item, count, data, at, depth)
            elif item.kind != _EMPTY:
                while count > 0:
                    at = self._value(item, data, at, depth)
                    count -= 1
            elif count > EMPTY_ITEMS_MAX - self._empty_items:
                raise NotUnderstood(
                    f"the value's Avro arrays have more than {EMPTY_ITEMS_MAX} items of zero bytes,"
                    " such as nulls",
                    place.field,
                )
            else:
                self._empty_items += count
            # A decoder that skips blocks would see other fields.
            if announced_end >= 0 and at != announced_end:
                raise NotUnderstood("an Avro block has another size than it announces", place.field)

    def _entries(
        self, place: _AvroPlace, item: _AvroPlace, count: i64, data: bytes, at: i64, depth: i64
    ) -> i64:
        """Walk a map's entries. A key selects its entry like a field name, but keys are data, so reports
        never show them.
        """
        hook = self._hook
        while count > 0:
            start = self._read_number(place, data, at)
            end = self._behind(place, start, self._number)
            if not is_utf8(data, start, end):
                raise NotUnderstood("the key of a map is not UTF-8", place.field)
            new = None if hook is None else hook.text(data[start:end], item.field)
            if new is not None:
                self._replace_sized(data, at, end, new)
            spot = place.spot.member(data, start, end)
            if spot is not item.spot:
                item = self._place(item.index, spot, item.field)
            at = self._value(item, data, end, depth)
            count -= 1
        return at

    def _index(self, place: _AvroPlace, data: bytes, at: i64, what: str) -> i64:
        at = self._read_number(place, data, at)
        count: i64 = len(self._children(place)) if place.kind == _UNION else place.size
        if not 0 <= self._number < count:
            raise NotUnderstood(f"the schema has no such {what}", place.field)
        return at

    def _read_number(self, place: _AvroPlace, data: bytes, at: i64) -> i64:
        """Read a count, length or index of at most five bytes into `_number`, and return the position after
        it.
        """
        number: i64 = 0
        shift: i64 = 0
        while at < self._end:
            byte: i64 = data[at]
            at += 1
            number |= (byte & 127) << shift
            if byte < 128:
                self._number = (number >> 1) ^ -(number & 1)
                return at
            shift += 7
            if shift > 28:
                raise NotUnderstood("a length, count or index is too large in the Avro data", place.field)
        raise NotUnderstood(_CUT_OFF, place.field)

    def _behind(self, place: _AvroPlace, at: i64, size: i64) -> i64:
        if size < 0 or size > self._end - at:
            raise NotUnderstood("a length is negative" if size < 0 else _CUT_OFF, place.field)
        return at + size

    def _replace_sized(self, data: bytes, start: i64, end: i64, new: bytes) -> None:
        self._replace(data, start, end, _encoded(len(new)))
        self._parts.append(new)

    def _replace(self, data: bytes, start: i64, end: i64, new: bytes) -> None:
        self._changed = True
        self._splice(data, start, end, new)

    def _splice(self, data: bytes, start: i64, end: i64, new: bytes) -> None:
        if start > self._copied:
            self._parts.append(data[self._copied : start])
        self._parts.append(new)
        self._copied = end
        if len(self._parts) > self._folded + LOOSE_PARTS:
            self._folded = fold(self._parts, self._folded)


def _encoded(count: i64) -> bytes:
    if count < 64:
        return _SMALL_COUNTS[count]
    return _varint(count << 1)


def _varint(rest: int) -> bytes:
    out: list[int] = []
    while rest > 127:
        out.append(rest & 127 | 128)
        rest >>= 7
    out.append(rest)
    return bytes(out)


def _number_token(mask: Mask, encoded: bytes) -> bytes:
    raw = 0
    for byte in encoded[::-1]:
        raw = raw << 7 | byte & 127
    token = mask.number(raw >> 1 ^ -(raw & 1), 64)
    return _varint(2 * token if token >= 0 else 2 * ~token + 1)


def _masked_uuid(mask: Mask, text: bytes, nil: bytes) -> bytes:
    """Mask a UUID. A token has 128 bits, so it is formatted as a UUID and still works as a join key. Other
    masks give the nil UUID.
    """
    masked = mask.text(text)  # This call also counts the record's growth.
    if mask.pattern != TOKEN_MASK:
        mask.zero()
        return nil
    digits = b32decode(masked + b"======").hex()
    return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}".encode()
