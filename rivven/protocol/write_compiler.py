"""Compiles a layout to one straight-line write function: `write(value, out: bytearray) -> None`.

`compile_gather` makes the variant that copies only small record batches: `gather(value, out, parts) ->
bytearray` moves what is written so far and then the batches to `parts`, and returns the bytearray that
holds the rest.

Neighbouring fixed-size fields, and the length byte that follows them, are appended by one `pack`. A field the
version does not carry is left out, also when it is set: Kafka refuses some of those, here the handler decides
by the version what it fills in. A value the wire cannot hold (null where none is allowed, a number out of
range) raises one of `WRONG_VALUE_ERRORS`.

`in_pieces` makes a generator of either function, for answers that would take long: it yields after every
`PIECE_ELEMENTS` array elements and returns what the function would.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Mapping
from struct import error
from typing import Any, Final

from rivven.protocol import primitives
from rivven.protocol.layout import FIXED_FORMAT, FIXED_SIZE, Layout
from rivven.protocol.namespaces import Translation
from rivven.protocol.schema import NULL_UUID, Field, Message, Struct
from rivven.protocol.source_builder import Source
from rivven_shared.varints import uvarint

Write = Callable[[Message, bytearray, Translation | None], None]
Encode = Callable[[Any, Translation | None], bytes | bytearray]
Gather = Callable[[Message, bytearray, list[Any], Translation | None], bytearray]
GatherInPieces = Callable[
    [Message, bytearray, list[Any], Translation | None], Generator[None, None, bytearray]
]

WRONG_VALUE_ERRORS: Final = (error, AttributeError, TypeError, ValueError, OverflowError)
"""What a generated write raises for a value that does not fit the version."""

GATHERED_FROM_BYTES: Final = 4096
"""The records of a partition are copied below this size, which is cheaper than sending further buffers."""


class EncodedPartition(bytes):
    """A response's entry for a partition without records or error, encoded once for many responses."""

    __slots__ = ()

    error_code, high_watermark, records = 0, -1, b""


def compile_write(layout: Layout, encoders: Mapping[str, Encode] | None = None) -> Write:
    """The write function of one (message, version).

    `encoders`: for elements of an array of the named struct, the function that returns an element's bytes.
    """
    return _WriteCompiler(layout, encoders=encoders).compile(layout.message)


def compile_struct_write(layout: Layout, struct: type[Struct]) -> Callable[..., None]:
    """The write function of one nested struct of the layout's message."""
    return _WriteCompiler(layout).compile(struct)


def compile_gather(layout: Layout) -> Gather:
    """The write function of a message that carries record batches, leaving large ones uncopied."""
    gather: Gather = _WriteCompiler(layout, gather=True).compile_gather()
    return gather


def compile_gather_in_pieces(layout: Layout, encoders: Mapping[str, Encode] | None = None) -> GatherInPieces:
    """Like `compile_gather`, for any message, but as a generator that yields between chunks."""
    gather: GatherInPieces = _WriteCompiler(
        layout, gather=True, in_pieces=True, encoders=encoders
    ).compile_gather()
    return gather


class _WriteCompiler:
    """Generates the source code that encodes one version of a message, field by field.

    `_run` holds the fixed-size writes that are not emitted yet, and `_out` names the target buffer.
    """

    def __init__(
        self,
        layout: Layout,
        *,
        gather: bool = False,
        in_pieces: bool = False,
        encoders: Mapping[str, Encode] | None = None,
    ) -> None:
        self._layout = layout
        self._in_pieces = in_pieces
        self._encoders = encoders or {}
        self._gather = gather
        scope = {"uvarint": uvarint, "pack_ints": primitives.pack_ints, "NULL_UUID": NULL_UUID}
        self._source = Source(f"def write(value, out{', parts' if gather else ''}, translation=None):", scope)
        self._run: list[tuple[str, str]] = []
        self._out = "out"

    def compile(self, struct: type[Struct]) -> Callable[..., None]:
        self._emit_struct(struct, "value")
        self._flush()
        self._source.line("return None")
        write: Write = self._source.compile("write")
        return write

    def compile_gather(self) -> Any:
        if self._in_pieces:
            self._source.begin_pieces()
        self._emit_struct(self._layout.message, "value")
        self._flush()
        self._source.line("return out")
        return self._source.compile("write")

    def _flush(self) -> None:
        run, self._run = self._run, []
        if run:
            self._source.line(f"{self._out} += {self._pack_expression(run)}")

    def _pack_expression(self, run: list[tuple[str, str]]) -> str:
        codes = "".join(code for code, _ in run)
        values = ", ".join(value for code, value in run if code != "x")
        return f"{self._source.packer(codes)}({values})"

    def _emit_struct(self, struct: type[Struct], value: str) -> None:
        for field in self._layout.plain(struct):
            self._emit_field(field, f"{value}.{field.name}")
        if self._layout.flexible:
            self._emit_tags(struct, value)

    def _emit_field(self, field: Field, value: str) -> None:
        nullable = field.nullable_in(self._layout.version)
        if field.kind == "uuid":
            self._run.append(("16s", f"{value}.bytes"))
        elif field.kind in FIXED_FORMAT:
            self._run.append((FIXED_FORMAT[field.kind], value))
        elif field.kind == "array":
            self._emit_array(field, value, nullable)
        elif field.kind == "struct":
            self._emit_nested_struct(field, value, nullable)
        elif field.kind == "records":
            self._emit_records(value, nullable)
        else:
            self._emit_sized(field.kind, self._local_name_expression(field, value, value), nullable)

    def _local_name_expression(self, field: Field, name: str, value: str) -> str:
        """Returns source code that strips the namespace prefix from `name`: the field's
        `value` or an element of it.
        """
        translated = self._layout.translation_source(field, "local", name, value.rpartition(".")[0])
        return name if translated == name else f"({name} and ({translated}))"

    def _emit_length(self, kind: str, length: str) -> None:
        """Append a length. In compact form, the caller has already added one (0 means null)."""
        if not self._layout.flexible:
            self._run.append(("h" if kind == "string" else "i", length))
            self._flush()
            return
        run, self._run = self._run, []
        with self._source.block(f"if {length} < 128:"):
            self._source.line(f"{self._out} += {self._pack_expression([*run, ('B', length)])}")
        if kind == "records":  # Most batches have a length of two bytes, which is written without a call.
            with self._source.block(f"elif {length} < 16384:"):
                both = [("B", f"{length} & 127 | 128"), ("B", f"{length} >> 7")]
                self._source.line(f"{self._out} += {self._pack_expression([*run, *both])}")
        with self._source.block("else:"):
            if run:
                self._source.line(f"{self._out} += {self._pack_expression(run)}")
            self._source.line(f"{self._out} += uvarint({length})")

    def _emit_sized(self, kind: str, value: str, nullable: bool) -> None:
        """Emit the write of a length-prefixed string or bytes value."""
        source = self._source
        raw, length = source.new_local_name("b"), source.new_local_name("n")
        extra = " + 1" if self._layout.flexible else ""
        null = "0" if self._layout.flexible else "-1"
        encode = ".encode()" if kind == "string" else ""
        if nullable:
            source.line(f"{raw} = {value}")
            with source.block(f"if {raw} is None:"):
                source.line(f"{raw} = b''; {length} = {null}")
            with source.block("else:"):
                source.line(f"{raw} = {raw}{encode}; {length} = len({raw}){extra}")
        else:
            source.line(f"{raw} = {value}{encode}; {length} = len({raw}){extra}")
        self._emit_length(kind, length)
        source.line(f"{self._out} += {raw}")

    def _emit_records(self, value: str, nullable: bool) -> None:
        """Emits the code that writes record batches, which are in one buffer or several.

        They are copied into the output, or passed on as buffers of their own.
        """
        source = self._source
        raw, length = source.new_local_name("b"), source.new_local_name("n")
        extra = " + 1" if self._layout.flexible else ""
        null = "0" if self._layout.flexible else "-1"
        source.line(f"{raw} = {value}")
        if nullable:
            with source.block(f"if {raw} is None:"):
                source.line(f"{raw} = (); {length} = {null}")
        with source.block(f"{'elif' if nullable else 'if'} type({raw}) is list:"):
            source.line(f"{length} = sum(map(len, {raw})){extra}")
        with source.block("else:"):
            source.line(f"{length} = len({raw}){extra}; {raw} = ({raw},) if len({raw}) else ()")
        self._emit_length("records", length)
        if self._gather:
            assert self._out == "out", "record batches never stand inside a tagged field"
            with source.block(f"if {length} >= {GATHERED_FROM_BYTES}{extra}:"):
                source.line(f"parts.append(out); parts += {raw}; out = bytearray(); {raw} = ()")
        source.line(f"for part in {raw}: {self._out} += part")

    def _emit_nested_struct(self, field: Field, value: str, nullable: bool) -> None:
        nested = self._layout.nested(field)
        assert nested is not None
        source = self._source
        self._flush()
        inner = source.new_local_name("o")
        source.line(f"{inner} = {value}")
        if nullable:
            null = b"\xff" if field.tag is None else b"\x00"
            with source.block(f"if {inner} is None:"):
                source.line(f"{self._out} += {null!r}")
            with source.block("else:"):
                source.line(f"{self._out} += b'\\x01'")
                self._emit_struct(nested, inner)
                self._flush()
        else:
            self._emit_struct(nested, inner)

    def _emit_array(self, field: Field, value: str, nullable: bool) -> None:
        source = self._source
        values, count = source.new_local_name("l"), source.new_local_name("n")
        extra = " + 1" if self._layout.flexible else ""
        source.line(f"{values} = {value}")
        if nullable:
            null = "0" if self._layout.flexible else "-1"
            source.line(f"{count} = {null} if {values} is None else len({values}){extra}")
        else:
            source.line(f"{count} = len({values}){extra}")
        self._emit_length("array", count)
        with source.block(f"if {values}:"):
            self._emit_elements(field, values, value)

    def _emit_elements(self, field: Field, values: str, value: str) -> None:
        source = self._source
        element = field.element or ""
        if element in FIXED_SIZE:
            source.line(f"{self._out} += pack_ints({values}, {FIXED_SIZE[element]})")
            return
        item = source.new_local_name("o")
        with source.block(f"for {item} in {values}:"):
            if self._in_pieces:
                source.end_of_piece()
            nested = self._layout.nested(field)
            if nested is not None and any(each.kind == "records" for each in nested.__fields__):
                encoded = source.constant("Encoded", EncodedPartition)
                source.line(f"if type({item}) is {encoded}: {self._out} += {item}; continue")
            if element in self._encoders:
                encode = source.constant("encode", self._encoders[element])
                source.line(f"{self._out} += {encode}({item}, translation)")
            elif nested is not None:
                self._emit_struct(nested, item)
                self._flush()
            else:
                self._emit_sized(element, self._local_name_expression(field, item, value), False)

    def _emit_tags(self, struct: type[Struct], value: str) -> None:
        """Emits the code that writes tagged fields (KIP-482).

        Each is sent only if it differs from its default.
        """
        tagged = self._layout.tagged(struct)
        if not tagged:
            # One zero byte: no tagged fields.
            self._run.append(("x", ""))
            return
        source = self._source
        self._flush()
        differs = [f"({self._non_default_test(field, f'{value}.{field.name}')})" for field in tagged]
        with source.block(f"if {' or '.join(differs)}:"):
            self._emit_tagged_values(tagged, value)
        with source.block("else:"):
            source.line(f"{self._out}.append(0)")

    def _emit_tagged_values(self, tagged: Iterable[Field], value: str) -> None:
        source, outer = self._source, self._out
        count, body = source.new_local_name("t"), source.new_local_name("x")
        source.line(f"{count} = 0; {body} = bytearray()")
        for field in tagged:
            element = source.new_local_name("y")
            with source.block(f"if {self._non_default_test(field, f'{value}.{field.name}')}:"):
                source.line(f"{count} += 1; {element} = bytearray()")
                self._out = element
                self._emit_field(field, f"{value}.{field.name}")
                self._flush()
                source.line(f"{body} += uvarint({field.tag}) + uvarint(len({element})) + {element}")
        self._out = outer
        source.line(f"{outer}.append({count}); {outer} += {body}")

    def _non_default_test(self, field: Field, value: str) -> str:
        if field.default == "empty":
            return (
                f"{value} is None or len({value})"
                if field.nullable_in(self._layout.version)
                else f"len({value})"
            )
        if field.kind == "uuid":
            return f"{value} != NULL_UUID"
        if field.kind == "struct":
            if field.nullable_in(self._layout.version):
                return "True"  # Kafka may read a missing tag as an empty struct, so null is sent too.
            # None means "not sent"; a struct that equals its own default is the same on the wire.
            nested = self._source.constant("Nested", self._layout.nested(field))
            return f"{value} is not None and {value} != {nested}()"
        return f"{value} != {field.default!r}"
