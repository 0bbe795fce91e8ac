"""Decides what each function and operator gets of a time field: its instant, or its text.

The binder tells which expressions have the tagged type of a time field (see `time_fields`). Whatever takes
such a value gets its instant. There are two exceptions: what only passes the value on keeps the tag, and what
works on text gets the text. So a function that this module does not know is given instants.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, NamedTuple

from rivven_client.failures import WrongArgument
from rivven_client.tables import syntax
from rivven_client.tables.binder import STAND_IN, Binder, Scope
from rivven_client.tables.syntax import (
    Node,
    Syntax,
    contains_class,
    function_name,
    is_lambda,
    path_of,
    quoted,
)
from rivven_client.tables.time_fields import (
    NULL,
    OTHER_TEXT,
    OTHER_TIME,
    TimeFields,
    all_origins,
    is_tagged,
    origins_in,
    tagged_type,
    text_type,
)

_HOW_TO_WRITE = "write a time as 2026-01-31 or 2026-01-31T12:00:00Z, or read it with strptime"
_NOT_ISO = r"^(\d{1,3}\D|\d{4}[^-]|\d{4}-\d?\D|\d{4}-\d\d[^-]|\d{4}-\d\d-\d?\D)"
"""Matches digits that are not the beginning of an ISO date."""
MACROS = f"""
    CREATE MACRO rivven_matched(x) AS
        coalesce(strftime(try_cast(x AS TIMESTAMPTZ)::TIMESTAMP, '%Y-%m-%dT%H:%M:%S.%f'), x::VARCHAR);
    CREATE MACRO rivven_ordered(x) AS CASE
        WHEN regexp_matches(rivven_matched(x), '{_NOT_ISO}')
        THEN error('a time is compared with digits that are no ISO time; {_HOW_TO_WRITE}')
        ELSE rivven_matched(x) END
"""
"""For comparing times with any text: they write each time in one form, in UTC, and leave other text alone."""

PICK = re.compile(r"first|last|any_value|arg_?m(in|ax)|m(in|ax)_by|list|array_agg")
"""Matches the aggregates that return values of their first operand."""
_PASS_ON = re.compile(rf"{PICK.pattern}|(first|last|nth)_value|unnest|struct_extract|(STRUCT|ARRAY)_EXTRACT")
_CHOOSE = ("CASE_EXPR", "OPERATOR_COALESCE", "if", "lag", "lead", "list_value")
_KEEP_ALL = ("struct_pack", "row", "count", "OPERATOR_IS_NULL", "OPERATOR_IS_NOT_NULL", "GROUPING_FUNCTION")
_SEARCH = re.compile(r"(list_|array_)?(contains|has|has_any|has_all|position|indexof)")
_MAKE_TEXT = re.compile(
    r"\|\||->>?|concat(_ws)?|format|printf|hash|string_agg|group_concat|listagg|array_to_string|.*json.*|LAMBDA"
)
"""Matches the functions that accept a time, but would spell it differently from the text that was written."""
_TIMESTAMP = re.compile(r"TIMESTAMP(_S|_MS|(?P<nanoseconds>_NS))?(?P<lists>(\[\])*)")
TEXTS = "VARCHAR", "JSON"


class Typed(NamedTuple):
    node: Node
    type: str


class TimeOperands:
    """Rewrites the operands of expressions, and counts its `changes`.

    With `keep_texts`, a function such as `greatest` hands its operands on as keys, so that `left` can cut its
    result.
    """

    def __init__(
        self, database: Any, times: TimeFields, parameters: Sequence[Any], *, keep_texts: bool
    ) -> None:
        self._syntax, self._binder = Syntax(database), Binder(database)
        self._times, self._parameters, self.keep_texts = times, parameters, keep_texts
        self.changes = 0

    def apply(self, call: Call, operands: list[Typed]) -> str:
        """Gives a call what it needs of the times among its operands, and returns its type."""
        node, name, first = call.node, function_name(call.node), operands[0]
        starred = any(each.node["class"] == "STAR" for each in operands)
        if name.startswith("COMPARE_"):
            self.compare(name, operands)
            return "BOOLEAN"
        joins_lists = name in ("||", "concat") and first.type.endswith("]")
        cuts = name in ("ARRAY_EXTRACT", "ARRAY_SLICE") and is_tagged(first.type)
        joins_texts = name.startswith(("list_aggr", "array_aggr")) and self._joins_texts(operands[1:])
        if cuts or joins_texts or (_MAKE_TEXT.fullmatch(name) and not joins_lists):
            return self._give_texts(call, operands)
        if starred and name != "count":
            return self._compute(call, operands)
        if name == "nullif":
            syntax.replace(node, self._syntax.around("if($1 = $2, NULL, $1)", first.node, operands[1].node))
            sides = syntax.operands(syntax.operands(node)[0])
            self.compare("COMPARE_EQUAL", [Typed(n, o.type) for n, o in zip(sides, operands, strict=True)])
            self.changes += 1
            return first.type
        keeps_text = is_tagged(first.type) and (self.keep_texts or path_of(first.node))
        if name in ("min", "max") and len(operands) == 1 and keeps_text:
            # The earliest or latest time, as it was written.
            node.update(function_name=f"arg_{name}", qualified_name={"path": [f"arg_{name}"]})
            node["arguments"].append({"name": "", "expression": self._syntax.around("$1", first.node)})
            self.order_by(Typed(node["arguments"][1]["expression"], first.type))
            return first.type
        if name in _CHOOSE:
            values = operands[1:] if name == "if" else operands[::2] if name in ("lag", "lead") else operands
            return self._choose(call, values)
        if _PASS_ON.fullmatch(name):
            if node.get("distinct"):
                self._times.add_keys(first.type)
            for each in operands[1:]:
                self._give_instant(each)
            return call.type()
        if (name in _KEEP_ALL and not node.get("distinct")) or any(is_lambda(each.node) for each in operands):
            return call.type()
        if _SEARCH.fullmatch(name) and text_type(first.type) == "VARCHAR[]":
            for each in operands:
                self._give_instant(each)
                zoned = "TIMESTAMPTZ[]" if each.type.endswith("[]") else "TIMESTAMPTZ"
                self.wrap(each, _cast_to(zoned, lenient=True))
            return self._binder.type_of(node, call.scope)
        return self._compute(call, operands)

    def read_as_field(self, node: Node, scope: Scope) -> None:
        """Writes `a->'b'->>'c'` as `a.b.c` if that is a time, which would otherwise be mere text."""
        if function_name(node) not in syntax.JSON_TEXT or not path_of(node):
            return
        base = syntax.operands(node)[0]
        while base["class"] == "LAMBDA" and path_of(base):
            base = base["lhs"]
        steps = "".join(f".{quoted(step)}" for step in path_of(node)[len(path_of(base)) or 1 :] if step)
        field = self._syntax.around(f"($1){steps}", base)
        if steps and is_tagged(self._binder.type_of(field, scope)):
            syntax.replace(node, field)
            self.changes += 1

    def _compute(self, call: Call, operands: list[Typed]) -> str:
        """Gives a function instants, unless DuckDB has it only for text."""
        if self.keep_texts and origins_in(kind := call.type()):
            if not function_name(call.node).endswith("_extract"):
                self._times.match(*(each.type for each in operands if each.type), ordered=True)
            return kind
        kind = call.type({id(each.node): self._times.instant_type(each.type) for each in operands})
        if not kind and call.type({id(each.node): text_type(each.type) for each in operands}):
            return self._give_texts(call, operands)
        for each in operands:
            self._give_instant(each)
        return kind

    def _choose(self, call: Call, values: list[Typed]) -> str:
        """Types an expression that returns its `values`, such as CASE."""
        origins, others = all_origins(*(each.type for each in values)), set()
        if not all(is_tagged(each.type) or not origins_in(each.type) for each in values):
            return call.type() or self._compute(call, values)
        for each in values:
            if (
                is_tagged(each.type)
                or each.type == NULL
                or each.node.get("literal", {}).get("kind") == "NULL_LITERAL"
            ):
                continue
            text = self._string(each.node)
            if text is not None and self._syntax.is_time(text):
                if self._times.are_dates(origins) and len(text) > len("2026-01-31"):
                    for value in values:  # As a date, the text would lose its hour.
                        self._give_instant(value, "TIMESTAMPTZ")
                    return call.type({id(value.node): "TIMESTAMPTZ" for value in values})
                others.add(OTHER_TIME)
            elif each.type in TEXTS:
                others.add(OTHER_TEXT)
                self._times.texts |= origins
            else:
                return self._compute(call, values)
        kind = tagged_type(origins | others) + "[]" * (function_name(call.node) == "list_value")
        call.node[STAND_IN] = kind
        return kind

    def cast(self, call: Call, value: Typed) -> str:
        """DuckDB drops a text's offset in a cast to DATE or TIMESTAMP, so those go through TIMESTAMPTZ."""
        kind, origins = call.type({id(value.node): ""}), all_origins(value.type)
        timestamp, lenient = _TIMESTAMP.fullmatch(kind), call.node["try_cast"]
        if timestamp and _may_be_stored_text(value):
            if timestamp["nanoseconds"]:  # A column of times has only microseconds.
                self._give_text(value)
            self._show_times_if_renamed(value)
            zoned = f"TIMESTAMPTZ{timestamp['nanoseconds'] or ''}{timestamp['lists']}"
            self._replace(value, _cast_to(zoned, lenient=lenient))
        elif "TIMESTAMP WITH TIME ZONE" in kind and not re.search(r"VARCHAR|JSON", kind):
            pass
        elif re.search(r"\b(DATE|TIMESTAMP(_\w+)?)\b", kind):
            self._give_instant(value, "TIMESTAMPTZ", lenient=lenient)
        else:
            self._give_text(value)
        if kind == "DATE":
            why = "has offsets, and ::DATE gives the day in UTC; write ::TIMESTAMPTZ::DATE, or use left"
            self._times.warnings |= {each: why for each in self._times.fields(origins) if each.tally.shifted}
        return kind

    def compare(self, name: str, operands: list[Typed], *, in_rows: bool = False) -> None:
        """`in_rows` is set for the parts of rows, where DuckDB does not take a string for a time."""
        origins, equality = all_origins(*(each.type for each in operands)), syntax.EQUALITY.fullmatch(name)
        strings = [self._string(each.node) for each in operands]
        words = [each for each in strings if each is not None and not self._syntax.is_time(each)]
        for word in words:
            if re.match(_NOT_ISO, word):
                field = self._times.fields(origins)[0]
                raise WrongArgument(f"{field} has times, and {word!r} is no ISO time; {_HOW_TO_WRITE}")
            if not equality and word and not word[0].isdecimal():
                self._times.warn(origins, f"{word!r} is no time")
        texts = [
            each for each, text in zip(operands, strings, strict=True) if text is None and each.type in TEXTS
        ]
        if equality and len(words) == len(operands) - 1:
            for each in operands:  # No instant equals them.
                self._give_text(each)
        elif words or texts or OTHER_TEXT in origins or (in_rows and any(strings)):
            for each in operands:
                self.wrap(each, "rivven_matched($1)" if equality else "rivven_ordered($1)")
        else:
            for each in operands:
                self._give_instant(each, "TIMESTAMPTZ")

    def pivot_on(self, key: Typed, entries: list[Node]) -> None:
        """PIVOT compares the spellings of its key and its entries, so both get that of TIMESTAMPTZ."""
        if not is_tagged(key.type) or self._times.are_dates(all_origins(key.type)):
            return
        for entry in entries:
            text = syntax.string_literal(entry)
            if text is not None and self._syntax.is_time(text):
                self._replace(Typed(entry, ""), "$1::TIMESTAMPTZ")
        self._give_instant(key)

    def order_by(self, key: Typed) -> None:
        origins = all_origins(key.type)
        if is_tagged(key.type) and OTHER_TEXT in origins:
            self.wrap(key, "rivven_matched($1)")
        elif not all(map(self._times.have_one_format, origins_in(key.type))):
            self._give_instant(key)
        elif origins:
            self.wrap(key, f"$1::{self._times.instant_type(key.type)}")

    def _give_instant(self, value: Typed, kind: str = "", *, lenient: bool = False) -> None:
        if not origins_in(value.type):
            return
        self._show_times_if_renamed(value)
        kind = kind if kind and is_tagged(value.type) else self._times.instant_type(value.type)
        self.wrap(value, _cast_to(kind, lenient=lenient))

    def _show_times_if_renamed(self, value: Typed) -> None:
        """The manual says when a result has times: here, if the field is in a list or has another name."""
        origins, path = all_origins(value.type), path_of(value.node)
        names = {each.names[-1].lower() for each in self._times.fields(origins)}
        if path and (not is_tagged(value.type) or path[-1] not in names):
            self._times.times |= origins

    def _give_texts(self, call: Call, operands: list[Typed]) -> str:
        for each in operands:
            self._give_text(each)
        return call.type({id(each.node): text_type(each.type) for each in operands})

    def _give_text(self, value: Typed) -> None:
        if origins := all_origins(value.type):
            self._times.texts |= origins
            value.node[STAND_IN] = text_type(value.type)

    def wrap(self, value: Typed, template: str) -> None:
        if value.node["class"] == "STAR":  # It stands for other columns too.
            for label in all_origins(value.type):
                self._times.add_key(frozenset({label, OTHER_TIME}), ordered=True)
        else:
            self._replace(value, template)

    def _replace(self, value: Typed, template: str) -> None:
        syntax.replace(value.node, self._syntax.around(template, value.node))
        self.changes += 1

    def type_nulls(self, call: Call, operands: list[Typed]) -> str:
        """Casts the fields that are always null, if DuckDB cannot choose among a function's forms."""
        nulls = [each for each in operands if each.type == NULL]
        kind = call.type({id(each.node): "TIMESTAMPTZ" for each in nulls}) if nulls else ""
        for each in nulls if kind else ():
            self.wrap(each, "$1::TIMESTAMPTZ")
        return kind

    def constant(self, node: Node) -> Any:
        """Returns the value of a string literal or a parameter, or else None."""
        if node["class"] == "PARAMETER" and node["identifier"].isdecimal():
            return next(iter(self._parameters[int(node["identifier"]) - 1 :]), None)
        return syntax.string_literal(node)

    def _joins_texts(self, operands: list[Typed]) -> bool:
        return any(_MAKE_TEXT.fullmatch((self._string(each.node) or "").lower()) for each in operands[:1])

    def _string(self, node: Node) -> str | None:
        return value if isinstance(value := self.constant(node), str) else None


def _cast_to(kind: str, *, lenient: bool) -> str:
    return f"try_cast($1 AS {kind})" if lenient else f"$1::{kind}"


def _may_be_stored_text(value: Typed) -> bool:
    """Any text of a record counts, such as a key. But `::TEXT::TIMESTAMP` asks for the time as written."""
    if value.node["class"] in ("CONSTANT", "PARAMETER", "CAST"):
        return False
    return value.node["class"] == "STAR" or text_type(value.type).rstrip("[]") in TEXTS


class Call(NamedTuple):
    """An expression whose parts have been typed."""

    binder: Binder
    node: Node
    parts: list[Typed]
    scope: Scope

    def type(self, changed: dict[int, str] | None = None) -> str:
        """Returns its type, if the parts with these `id`s had other types. Constants stay as they are."""
        types = {
            id(each.node): (changed or {}).get(id(each.node), each.type)
            for each in self.parts
            if not is_lambda(each.node)
            and contains_class(each.node, "COLUMN_REF", "STAR", "POSITIONAL_REFERENCE")
        }
        return self.binder.result_type(self.node, types, self.scope)
