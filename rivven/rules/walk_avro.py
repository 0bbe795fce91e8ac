"""Walks a value in Avro's binary encoding: validates all of it, and splices in the masked values."""

from __future__ import annotations

from base64 import b32decode
from typing import TYPE_CHECKING, Final

from rivven.rules.field_selection import Spot
from rivven.rules.masks import SHUFFLED_BYTES_MAX, TOKEN_MASK, Growth, Mask
from rivven.rules.text_hook import TextHook
from rivven.rules.walk_json import JsonTexts
from rivven.rules.walker import LOOSE_PARTS, NESTING_MAX, NotUnderstood, Walker, is_utf8, join_fragments
from rivven.schemas.avro.field_table import CONNECT_DECIMAL
from rivven.schemas.shape import Shape

if TYPE_CHECKING:
    from mypy_extensions import i64

EMPTY_ITEMS_MAX: Final = 100_000
"""The most zero-length items in all arrays of one value. A few bytes could declare billions of them.

Limit (Avro): zero-length array items in an Avro value. Refusal: the record is refused or withheld.
"""

NODES_MAX: Final = 200_000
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
    ("bytes", CONNECT_DECIMAL): b"\0",
    ("bytes", "big-decimal"): b"\2\0\0",
}
_SMALL_COUNTS: Final = [bytes([2 * count]) for count in range(64)]
_TRUNCATED: Final = "the value is cut off"


class _AvroNode:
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
        self.children: list[_AvroNode] | None = None


class AvroWalker(Walker):
    """Validates and masks Avro. Avro has no unknown fields to drop, so `masking` has no effect."""

    def __init__(
        self, shape: Shape, root: Spot, masking: bool, keys: bool = False, texts: JsonTexts | None = None
    ) -> None:
        self._keys = keys
        self._texts = JsonTexts(Growth()) if texts is None else texts
        self._table = shape.table
        self._nodes: dict[tuple[int, Spot, str], _AvroNode] = {}
        self._root = self._node(0, root, "")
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
            return self._replacement_bytes(self._top_level_scalar(root), data, start, end, hook)
        self._hook = hook
        self._copied = start
        self._end = end
        self._empty_items = self._folded = 0
        self._changed = False
        try:
            at = start
            if root.kind == _UNION:
                at = self._read_index(root, data, at, "branch of a union")
                root = self._children(root)[self._number]
            if root.kind != _RECORD and root.kind != _ARRAY and root.kind != _MAP and root.kind != _EMPTY:
                root = self._top_level_scalar(root)
            if self._walk_value(root, data, at, 0) != end:
                raise NotUnderstood("extra bytes follow the end of the value")
            if not self._changed:
                return None
            self._parts.append(data[self._copied : end])
            return b"".join(self._parts)
        finally:
            self._parts.clear()

    def _top_level_scalar(self, node: _AvroNode) -> _AvroNode:
        return self._node(node.index, node.spot.top_level_scalar(), "")

    def _node(self, index: int, spot: Spot, field: str) -> _AvroNode:
        node = self._nodes.get((index, spot, field))
        if node is None:
            if len(self._nodes) >= NODES_MAX:
                raise NotUnderstood(
                    "the record is too complex to check:"
                    " the rules select the record's fields in too many different ways"
                )
            kind, size, logical, _ = self._table[index]
            node = self._nodes[index, spot, field] = _AvroNode(index, kind, size, logical, spot, field)
        return node

    def _children(self, node: _AvroNode) -> list[_AvroNode]:
        children = node.children
        if children is None:
            children = []
            for index, names, identities in self._table[node.index][3]:
                if node.kind == _RECORD:
                    spot = node.spot.field(tuple(names), tuple(identities))
                    children.append(self._node(index, spot, self._pointer(node, names[0])))
                elif node.kind == _UNION:
                    children.append(self._node(index, node.spot, node.field))
                else:
                    spot = node.spot.item() if node.kind == _ARRAY else node.spot
                    children.append(self._node(index, spot, self._pointer(node, "*")))
            node.children = children
        return children

    def _pointer(self, parent: _AvroNode, name: str) -> str:
        """Returns the JSON pointer of a field, for reports. A recursive type has infinitely many, so a
        pointer is abbreviated to `.../name` if it is long, or if many are cached already.
        """
        if len(self._nodes) < _WHOLE_POINTERS_MAX and len(parent.field) < _POINTER_LENGTH_MAX:
            return f"{parent.field}/{name}"
        return f".../{name}"

    def _walk_value(self, node: _AvroNode, data: bytes, at: i64, depth: i64) -> i64:
        """Validate and mask the Avro value that begins at `at`, and return the position after it."""
        kind = node.kind
        if kind == _STRING:
            return self._walk_string(node, data, at)
        if kind == _UNION:
            at = self._read_index(node, data, at, "branch of a union")
            return self._walk_value(self._children(node)[self._number], data, at, depth)
        if kind == _EMPTY:
            if node.mask is not None:
                node.mask.count()
            return at
        if kind == _RECORD or kind == _ARRAY or kind == _MAP:  # noqa: SIM109
            if depth >= NESTING_MAX:
                raise NotUnderstood(f"the value has more than {NESTING_MAX} levels of nesting", node.field)
            if kind != _RECORD:
                return self._walk_blocks(node, data, at, depth + 1)
            for child in self._children(node):
                at = self._walk_value(child, data, at, depth + 1)
            return at
        if kind >= _BYTES:
            return self._walk_bytes(node, data, at)
        end = self._skip_scalar(node, data, at)
        mask = node.mask
        if mask is None:
            return end
        # Logical types are not tokenized: a date's or a time's token might be out of range for deserializers.
        if mask.any_token and (kind == _LONG or kind == _INT) and not node.logical:  # noqa: SIM109
            self._replace(data, at, end, _number_token(mask, data[at:end]))
        else:
            mask.zero()
            self._replace(data, at, end, bytes(end - at) if kind == _REAL else b"\0")
        return end

    def _skip_scalar(self, node: _AvroNode, data: bytes, at: i64) -> i64:
        kind = node.kind
        if kind == _ENUM:
            return self._read_index(node, data, at, "symbol of an enum")
        if kind == _REAL:
            return self._checked_end(node, at, node.size)
        if kind == _BOOLEAN:
            end = self._checked_end(node, at, 1)
            if data[at] > 1:
                raise NotUnderstood("a boolean is neither 0 nor 1", node.field)
            return end
        last: i64 = at + 9 if kind == _LONG else at + 4
        last_byte_max: i64 = 1 if kind == _LONG else 15
        while at < self._end:
            byte: i64 = data[at]
            if at == last and byte > last_byte_max:
                raise NotUnderstood("a number is too large for its type", node.field)
            at += 1
            if byte < 128:
                return at
        raise NotUnderstood(_TRUNCATED, node.field)

    def _walk_string(self, node: _AvroNode, data: bytes, at: i64) -> i64:
        start = self._read_number(node, data, at)
        end = self._checked_end(node, start, self._number)
        if not is_utf8(data, start, end):
            raise NotUnderstood("an Avro string is not UTF-8", node.field)
        mask, hook = node.mask, self._hook
        if mask is not None:
            text = data[start:end]
            masked = _masked_uuid(mask, text, node.zero) if len(node.zero) else mask.text(text)
            self._replace_with_length(data, at, end, masked)
        elif self._texts.may_change(data, start, end, hook):
            new = self._inspect_unselected(node, data[start:end], hook)
            if new is not None:
                self._replace_with_length(data, at, end, new)
        return end

    def _inspect_unselected(self, node: _AvroNode, text: bytes, hook: TextHook | None) -> bytes | None:
        if node.kind != _FIXED and not node.zero:
            return self._texts.replacement(text, node.spot, hook, 0, node.field)
        if hook is None or hook.text(text, node.field) is None:
            return None
        if self._keys:
            raise NotUnderstood(
                "a pattern matches a field of the record's key that cannot become a token (a pseudonym)",
                node.field,
            )
        return node.zero or bytes(node.size)

    def _walk_bytes(self, node: _AvroNode, data: bytes, at: i64) -> i64:
        is_fixed = node.kind == _FIXED
        start = at if is_fixed else self._read_number(node, data, at)
        end = self._checked_end(node, start, node.size if is_fixed else self._number)
        new = self._replacement_bytes(node, data, start, end, self._hook)
        if new is not None and is_fixed:
            self._replace(data, at, end, new)
        elif new is not None:
            self._replace_with_length(data, at, end, new)
        return end

    def _replacement_bytes(
        self, node: _AvroNode, data: bytes, start: i64, end: i64, hook: TextHook | None
    ) -> bytes | None:
        mask = node.mask
        if mask is None:
            if not self._texts.may_change(data, start, end, hook):
                return None
            return self._inspect_unselected(node, data[start:end], hook)
        if mask.any_token and node.logical in ("", "uuid", CONNECT_DECIMAL):
            if node.kind == _BYTES:
                return mask.text(data[start:end])
            if node.size <= SHUFFLED_BYTES_MAX:
                return mask.fixed(data[start:end])
        mask.zero()
        return bytes(node.size) if node.kind == _FIXED else node.zero

    def _walk_blocks(self, node: _AvroNode, data: bytes, at: i64, depth: i64) -> i64:
        item = self._children(node)[0]
        while True:
            header = at
            at = self._read_number(node, data, at)
            count = self._number
            if count == 0:
                return at
            announced_end: i64 = -1
            if count < 0:
                count = -count
                at = self._read_number(node, data, at)
                announced_end = self._checked_end(node, at, self._number)
                # Drop the block's byte size, which a mask would make wrong. This alone does not count as a
                # change of the value.
                self._splice(data, header, at, _encode_count(count))
            if node.kind == _MAP:
                at = self._walk_map_entries(node, item, count, data, at, depth)
            elif item.kind != _EMPTY:
                while count > 0:
                    at = self._walk_value(item, data, at, depth)
                    count -= 1
            elif count > EMPTY_ITEMS_MAX - self._empty_items:
                raise NotUnderstood(
                    f"the value's Avro arrays have more than {EMPTY_ITEMS_MAX} items of zero bytes,"
                    " such as nulls",
                    node.field,
                )
            else:
                self._empty_items += count
            # A decoder that skips blocks would see other fields.
            if announced_end >= 0 and at != announced_end:
                raise NotUnderstood("an Avro block has another size than it announces", node.field)

    def _walk_map_entries(
        self, node: _AvroNode, item: _AvroNode, count: i64, data: bytes, at: i64, depth: i64
    ) -> i64:
        """Walk a map's entries. A key selects its entry like a field name, but keys are data, so reports
        never show them.
        """
        hook = self._hook
        while count > 0:
            start = self._read_number(node, data, at)
            end = self._checked_end(node, start, self._number)
            if not is_utf8(data, start, end):
                raise NotUnderstood("the key of a map is not UTF-8", node.field)
            new = None if hook is None else hook.text(data[start:end], item.field)
            if new is not None:
                self._replace_with_length(data, at, end, new)
            spot = node.spot.member(data, start, end)
            if spot is not item.spot:
                item = self._node(item.index, spot, item.field)
            at = self._walk_value(item, data, end, depth)
            count -= 1
        return at

    def _read_index(self, node: _AvroNode, data: bytes, at: i64, what: str) -> i64:
        at = self._read_number(node, data, at)
        count: i64 = len(self._children(node)) if node.kind == _UNION else node.size
        if not 0 <= self._number < count:
            raise NotUnderstood(f"the schema has no such {what}", node.field)
        return at

    def _read_number(self, node: _AvroNode, data: bytes, at: i64) -> i64:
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
                raise NotUnderstood("a length, count or index is too large in the Avro data", node.field)
        raise NotUnderstood(_TRUNCATED, node.field)

    def _checked_end(self, node: _AvroNode, at: i64, size: i64) -> i64:
        if size < 0 or size > self._end - at:
            raise NotUnderstood("a length is negative" if size < 0 else _TRUNCATED, node.field)
        return at + size

    def _replace_with_length(self, data: bytes, start: i64, end: i64, new: bytes) -> None:
        self._replace(data, start, end, _encode_count(len(new)))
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
            self._folded = join_fragments(self._parts, self._folded)


def _encode_count(count: i64) -> bytes:
    if count < 64:
        return _SMALL_COUNTS[count]
    return _encode_varint(count << 1)


def _encode_varint(rest: int) -> bytes:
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
    return _encode_varint(2 * token if token >= 0 else 2 * ~token + 1)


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
