"""Compiles a layout to one straight-line parse function: `parse(buf, pos, end) -> (value, pos)`.

Neighbouring fixed-size fields, and the length byte that follows them, are read by one `unpack_from`. Each
length and count is compared with the bytes that remain before anything is allocated; `end` is `len(buf)`.

Most functions read `bytes`. A message that carries record batches is read from a `memoryview` instead, and
its records stay views of it: the megabytes of a Produce request are never copied.

`compile_parse_in_pieces` makes the same function as a generator, for messages that would take long: it yields
after every `PIECE_ELEMENTS` array elements and returns what the other returns.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from struct import calcsize
from typing import Any, Final

from rivven.protocol import primitives
from rivven.protocol.exceptions import ProtocolError
from rivven.protocol.layout import FIXED_FORMAT, FIXED_SIZE, Layout
from rivven.protocol.namespaces import Translation
from rivven.protocol.schema import NULL_UUID, Field, Message, Request, Struct, fields_of
from rivven.protocol.source_builder import Source

MAX_ELEMENTS: Final = 200_000
"""Most array elements in one request, over all its arrays. Six bytes of a Produce request can become 250
bytes of objects before the sender is authorized. Real requests have a few thousand elements.

Limit (Requests and connections): array elements in one request. Refusal: the connection is closed.
"""

Parse = Callable[[Any, int, int, Translation | None], tuple[Message, int]]
ParseInPieces = Callable[[Any, int, int, Translation | None], Generator[None, None, tuple[Message, int]]]


def compile_parse(layout: Layout) -> Parse:
    """The parse function of one (message, version); a few hundred microseconds, done once."""
    parse: Parse = _ParseCompiler(layout, in_pieces=False).compile()
    return parse


def compile_parse_in_pieces(layout: Layout) -> ParseInPieces:
    """Like `compile_parse`, but the parse function is a generator that yields between chunks."""
    parse: ParseInPieces = _ParseCompiler(layout, in_pieces=True).compile()
    return parse


def _too_many_error() -> ProtocolError:
    return ProtocolError(f"the client sent more than {MAX_ELEMENTS} array elements in one request")


class _ParseCompiler:
    """Generates the source code that parses one version of a message, field by field.

    `_run` holds the fixed-size reads that are not emitted yet.
    """

    def __init__(self, layout: Layout, *, in_pieces: bool) -> None:
        self._layout = layout
        self._in_pieces = in_pieces
        self._views = layout.carries_records
        self._bounded = issubclass(layout.message, Request)
        scope = {
            "new": object.__new__,
            "uvarint": primitives.read_uvarint,
            "truncated": primitives.truncated,
            "too_many": _too_many_error,
            "null_refused": primitives.null_refused,
            "read_ints": primitives.read_ints,
            "to_uuid": primitives.to_uuid,
            "NULL_UUID": NULL_UUID,
            "ProtocolError": ProtocolError,
        }
        self._source = Source("def parse(buf, pos, end, translation=None):", scope)
        self._run: list[tuple[str, str]] = []

    def compile(self) -> Any:
        if self._bounded:
            self._source.line(f"left = {MAX_ELEMENTS}")
        if self._in_pieces:
            self._source.begin_pieces()
        value = self._emit_struct(self._layout.message)
        self._flush()
        self._source.line(f"return {value}, pos")
        return self._source.compile("parse")

    def _flush(self) -> None:
        """Emit the pending fixed-size reads as one unpack."""
        run, self._run = self._run, []
        if not run:
            return
        codes = "".join(code for code, _ in run)
        if codes == "B":
            self._source.line(f"{run[0][1]} = buf[pos]; pos += 1")
            return
        targets = ", ".join(target for _, target in run)
        self._source.line(
            f"({targets},) = {self._source.unpacker(codes)}(buf, pos); pos += {calcsize('>' + codes)}"
        )

    def _emit_struct(self, struct: type[Struct]) -> str:
        """Emits the code that parses a struct.

        In a non-flexible version, the reads of its last fields may still be pending afterwards.
        """
        source, layout = self._source, self._layout
        value = source.new_local_name("o")
        cls = source.constant(struct.__name__, struct)
        source.line(f"{value} = new({cls})")
        for field in layout.absent(struct) + layout.tagged(struct):
            source.line(f"{value}.{field.name} = {self._default(field)}")
        for field in layout.plain(struct):
            self._emit_field(field, f"{value}.{field.name}")
        if layout.flexible:
            self._emit_tags(struct, value)
        if layout.translated:
            self._translate(struct, value)
        return value

    def _translate(self, struct: type[Struct], value: str) -> None:
        """Emits the code that adds the namespace prefix to a struct's own names.

        It comes after all fields, because the field that gives a name's type may follow the name.
        """
        for field in fields_of(struct, self._layout.version):
            target = f"{value}.{field.name}"
            if field.kind == "string":
                stored = self._layout.translation_source(field, "stored", target, value)
                if stored != target:
                    self._flush()
                    self._source.line(f"if {target}: {target} = {stored}")

    def _default(self, field: Field) -> str:
        if field.default == "empty":
            return "[]"
        if field.kind == "uuid":
            return "NULL_UUID"
        return repr(field.default)

    def _emit_field(self, field: Field, target: str) -> None:
        if field.kind == "uuid":
            raw = self._source.new_local_name("u")
            self._run.append(("16s", raw))
            self._flush()
            self._source.line(f"{target} = to_uuid({raw})")
        elif field.kind in FIXED_FORMAT:
            self._run.append((FIXED_FORMAT[field.kind], target))
        elif field.kind == "array":
            self._emit_array(field, target)
        elif field.kind == "struct":
            self._emit_nested_struct(field, target)
        else:
            self._emit_sized(field.kind, field.name, field.nullable_in(self._layout.version), target)

    def _emit_length(self, kind: str) -> str:
        """Emit the read of a length or count. Returns the variable that holds it, which is -1 for null."""
        source = self._source
        length = source.new_local_name("n")
        if self._layout.flexible:
            self._run.append(("B", length))
            self._flush()
            with source.block(f"if {length} > 127:"):
                longer = f"{length}, pos = uvarint(buf, pos - 1)"
                if (
                    kind == "records"
                ):  # Most batches have a length of two bytes, which is read without a call.
                    source.line(f"if buf[pos] < 128: {length} += (buf[pos] << 7) - 128; pos += 1")
                    longer = f"else: {longer}"
                source.line(longer)
            source.line(f"{length} -= 1")
        else:
            self._run.append(("h" if kind == "string" else "i", length))
            self._flush()
        return length

    def _emit_null_check(self, name: str, nullable: bool, length: str) -> None:
        """Emit the refusal of lengths below zero, or below -1 where null is allowed."""
        if nullable and self._layout.flexible:
            return
        bound = -1 if nullable else 0
        with self._source.block(f"if {length} < {bound}:"):
            self._source.line(f"raise null_refused({name!r})")

    def _emit_sized(self, kind: str, name: str, nullable: bool, target: str) -> None:
        """Emit the read of a length-prefixed value: a string, bytes or records."""
        source = self._source
        length = self._emit_length(kind)
        self._emit_null_check(name, nullable, length)
        stop = source.new_local_name("e")
        read = {
            "string": f"str(buf[pos:{stop}], 'utf-8')" if self._views else f"buf[pos:{stop}].decode()",
            "blob": f"bytes(buf[pos:{stop}])" if self._views else f"buf[pos:{stop}]",
            "records": f"buf[pos:{stop}]",
        }[kind]
        body = [
            f"{stop} = pos + {length}",
            f"if {stop} > end: raise truncated({name!r})",
            f"{target} = {read}",
        ]
        if nullable:
            with source.block(f"if {length} == -1:"):
                source.line(f"{target} = None")
            with source.block("else:"):
                for text in [*body, f"pos = {stop}"]:
                    source.line(text)
        else:
            for text in [*body, f"pos = {stop}"]:
                source.line(text)

    def _emit_nested_struct(self, field: Field, target: str) -> None:
        nested = self._layout.nested(field)
        assert nested is not None
        source = self._source
        if field.nullable_in(self._layout.version):
            present = source.new_local_name("n")
            self._run.append(("b", present))
            self._flush()
            source.line(f"{target} = None")
            with source.block(f"if {present} >= {0 if field.tag is None else 1}:"):
                value = self._emit_struct(nested)
                self._flush()
                source.line(f"{target} = {value}")
            return
        self._flush()
        source.line(f"{target} = {self._emit_struct(nested)}")

    def _emit_array(self, field: Field, target: str) -> None:
        source, layout = self._source, self._layout
        nullable = field.nullable_in(layout.version)
        count = self._emit_length("array")
        self._emit_null_check(field.name, nullable, count)
        smallest = layout.minimum_element_size(field)
        room = "end - pos" if smallest == 1 else f"(end - pos) // {smallest}"
        source.line(f"if {count} > {room}: raise truncated({field.name!r})")
        if nullable:
            with source.block(f"if {count} == -1:"):
                source.line(f"{target} = None")
            with source.block("else:"):
                self._emit_elements(field, count, target)
        else:
            self._emit_elements(field, count, target)

    def _emit_elements(self, field: Field, count: str, target: str) -> None:
        source = self._source
        if self._bounded:
            source.line(f"left -= {count}")
            source.line("if left < 0: raise too_many()")
        element = field.element or ""
        if element in FIXED_SIZE:
            size = FIXED_SIZE[element]
            source.line(f"{target} = read_ints(buf, pos, {count}, {size}); pos += {count} * {size}")
            return
        values = source.new_local_name("l")
        source.line(f"{target} = {values} = []")
        with source.block(f"for _ in range({count}):"):
            if self._in_pieces:
                source.end_of_piece()
            nested = self._layout.nested(field)
            if nested is not None:
                value = self._emit_struct(nested)
                self._flush()
                source.line(f"{values}.append({value})")
            else:
                value = source.new_local_name("v")
                self._emit_sized(element, field.name, False, value)
                stored = self._layout.translation_source(field, "stored", value, target.rpartition(".")[0])
                source.line(f"{values}.append({stored})")

    def _emit_tags(self, struct: type[Struct], value: str) -> None:
        """Emits the code that parses tagged fields (KIP-482).

        A known tag must fill its size exactly, and an unknown one is skipped.
        """
        source = self._source
        count = source.new_local_name("t")
        self._run.append(("B", count))
        self._flush()
        with source.block(f"if {count}:"):
            with source.block(f"if {count} > 127:"):
                source.line(f"{count}, pos = uvarint(buf, pos - 1)")
            # A tagged field takes at least two bytes.
            source.line(f"if {count} > (end - pos) // 2: raise truncated('tagged fields')")
            with source.block(f"for _ in range({count}):"):
                stop, tag = source.new_local_name("e"), source.new_local_name("g")
                source.line(f"{tag}, pos = uvarint(buf, pos); {stop}, pos = uvarint(buf, pos); {stop} += pos")
                source.line(f"if {stop} > end: raise truncated('tagged field')")
                for field in self._layout.tagged(struct):
                    with source.block(f"if {tag} == {field.tag}:"):
                        self._emit_field(field, f"{value}.{field.name}")
                        self._flush()
                        source.line(
                            f"if pos != {stop}: raise ProtocolError('tagged field size does not match')"
                        )
                        source.line("continue")
                source.line(f"pos = {stop}")
