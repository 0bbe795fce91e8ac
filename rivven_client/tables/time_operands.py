"""Decides what each function and operator gets of a time field: its instant, or its text.

The binder tells which expressions have the type of a time field, a mark (see `time_fields`). Whatever takes
such a value gets its instant. There are two exceptions: what only hands the value on keeps the mark, and what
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
    is_mark,
    mark_type,
    marks,
    merged,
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
_HAND_ON = re.compile(rf"{PICK.pattern}|(first|last|nth)_value|unnest|(STRUCT|ARRAY)_EXTRACT")
_CHOOSE = ("CASE_EXPR", "OPERATOR_COALESCE", "if", "lag", "lead", "list_value")
_KEEP_ALL = ("struct_pack", "row", "count", "OPERATOR_IS_NULL", "OPERATOR_IS_NOT_NULL", "GROUPING_FUNCTION")
_SEARCH = re.compile(r"(list_|array_)?(contains|has|has_any|has_all|position|indexof)")
_MAKE_TEXT = re.compile(
    r"\|\||->>?|concat(_ws)?|format|printf|hash|string_agg|group_concat|listagg|array_to_string|.*json.*|LAMBDA"
)
"""Matches the functions that accept a time, but would spell it differently from the text that was written."""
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
        self._times, self._parameters, self._keep_texts = times, parameters, keep_texts
        self.changes = 0

    def apply(self, call: Call, operands: list[Typed]) -> str:
        """Gives a call what it needs of the times among its operands, and returns its type."""
        node, name, first = call.node, function_name(call.node), operands[0]
        starred = any(each.node["class"] == "STAR" for each in operands)
        if name.startswith("COMPARE_"):
            self.compare(name, operands)
            return "BOOLEAN"
        if node["class"] == "CAST":
            return self._cast(call, first)
        if name == "->>" and path_of(node) and not is_mark(first.type):
            steps = "".join(f".{quoted(step)}" for step in path_of(node)[len(path_of(first.node)) or 1 :])
            inner = self._binder.type_of(self._syntax.expression(f"(NULL::{first.type}){steps}"), Scope())
            if is_mark(inner):
                syntax.replace(node, self._syntax.around(f"($1){steps}", first.node))
                self.changes += 1
                return inner
        joins_lists = name in ("||", "concat") and first.type.endswith("]")
        cuts = name in ("ARRAY_EXTRACT", "ARRAY_SLICE") and is_mark(first.type)
        if cuts or (_MAKE_TEXT.fullmatch(name) and not joins_lists):
            return self._give_texts(call, operands)
        if starred and name != "count":
            return self._compute(call, operands)
        if name == "nullif":
            syntax.replace(node, self._syntax.around("if($1 = $2, NULL, $1)", first.node, operands[1].node))
            sides = syntax.operands(syntax.operands(node)[0])
            self.compare("COMPARE_EQUAL", [Typed(n, o.type) for n, o in zip(sides, operands, strict=True)])
            self.changes += 1
            return first.type
        keeps_text = is_mark(first.type) and (self._keep_texts or path_of(first.node))
        if name in ("min", "max") and len(operands) == 1 and keeps_text:
            # The earliest or latest time, as it was written.
            node.update(function_name=f"arg_{name}", qualified_name={"path": [f"arg_{name}"]})
            node["arguments"].append({"name": "", "expression": self._syntax.around("$1", first.node)})
            self.order_by(Typed(node["arguments"][1]["expression"], first.type))
            return first.type
        if name in _CHOOSE:
            values = operands[1:] if name == "if" else operands[::2] if name in ("lag", "lead") else operands
            return self._choose(call, values)
        if _HAND_ON.fullmatch(name):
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
                self.wrap(
                    each,
                    "try_cast($1 AS TIMESTAMPTZ[])"
                    if each.type.endswith("[]")
                    else "try_cast($1 AS TIMESTAMPTZ)",
                )
            return self._binder.type_of(node, call.scope)
        return self._compute(call, operands)

    def _compute(self, call: Call, operands: list[Typed]) -> str:
        """Gives a function instants, unless DuckDB has it only for text."""
        if self._keep_texts and marks(kind := call.type()):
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
        mark, others = merged(*(each.type for each in values)), set()
        if not all(is_mark(each.type) or not marks(each.type) for each in values):
            return call.type() or self._compute(call, values)
        for each in values:
            if (
                is_mark(each.type)
                or each.type == NULL
                or each.node.get("literal", {}).get("kind") == "NULL_LITERAL"
            ):
                continue
            text = self._string(each.node)
            if text is not None and self._syntax.is_time(text):
                if self._times.are_dates(mark) and len(text) > len("2026-01-31"):
                    for value in values:  # As a date, the text would lose its hour.
                        self._give_instant(value, "TIMESTAMPTZ")
                    return call.type({id(value.node): "TIMESTAMPTZ" for value in values})
                others.add(OTHER_TIME)
            elif each.type in TEXTS:
                others.add(OTHER_TEXT)
                self._times.texts |= mark
            else:
                return self._compute(call, values)
        kind = mark_type(mark | others) + "[]" * (function_name(call.node) == "list_value")
        call.node[STAND_IN] = kind
        return kind

    def _cast(self, call: Call, value: Typed) -> str:
        kind, mark = call.type({id(value.node): ""}), merged(value.type)
        shifted = [each for each in self._times.fields(mark) if each.tally.shifted]
        if "TIMESTAMP WITH TIME ZONE" in kind and not re.search(r"VARCHAR|JSON", kind):
            return kind
        keeps_nanoseconds = kind == "TIMESTAMP_NS" and not shifted and mark <= self._times.all
        if keeps_nanoseconds or not re.search(r"\b(DATE|TIMESTAMP(_\w+)?)\b", kind):
            return self._give_texts(call, [value])
        # Cast from its text, a time would lose its offset.
        self._give_instant(value, "TIMESTAMPTZ", lenient=call.node["try_cast"])
        if kind == "DATE":
            why = "has offsets, and ::DATE gives the day in UTC; write ::TIMESTAMPTZ::DATE, or use left"
            self._times.doubts |= dict.fromkeys(shifted, why)
        return kind

    def compare(self, name: str, operands: list[Typed]) -> None:
        mark, equality = merged(*(each.type for each in operands)), syntax.EQUALITY.fullmatch(name)
        strings = [self._string(each.node) for each in operands]
        words = [each for each in strings if each is not None and not self._syntax.is_time(each)]
        for word in words:
            if re.match(_NOT_ISO, word):
                field = self._times.fields(mark)[0]
                raise WrongArgument(f"{field} has times, and {word!r} is no ISO time; {_HOW_TO_WRITE}")
            if not equality and word and not word[0].isdecimal():
                self._times.doubt(mark, f"{word!r} is no time")
        texts = [
            each for each, text in zip(operands, strings, strict=True) if text is None and each.type in TEXTS
        ]
        if equality and len(words) == len(operands) - 1:
            for each in operands:  # No instant equals them.
                self._give_text(each)
        elif words or texts or OTHER_TEXT in mark:
            for each in operands:
                self.wrap(each, "rivven_matched($1)" if equality else "rivven_ordered($1)")
        else:
            for each in operands:
                self._give_instant(each, "TIMESTAMPTZ")

    def order_by(self, key: Typed) -> None:
        mark = merged(key.type)
        if is_mark(key.type) and OTHER_TEXT in mark:
            self.wrap(key, "rivven_matched($1)")
        elif not all(map(self._times.are_alike, marks(key.type))):
            self._give_instant(key)
        elif mark:
            self.wrap(key, f"$1::{self._times.instant_type(key.type)}")

    def _give_instant(self, value: Typed, kind: str = "", *, lenient: bool = False) -> None:
        if not (mark := merged(value.type)):
            return
        # The manual says when a result has times: here, if the field is in a list or has another name.
        path, names = path_of(value.node), {each.names[-1].lower() for each in self._times.fields(mark)}
        if path and (not is_mark(value.type) or path[-1] not in names):
            self._times.times |= mark
        kind = kind if kind and is_mark(value.type) else self._times.instant_type(value.type)
        self.wrap(value, f"try_cast($1 AS {kind})" if lenient else f"$1::{kind}")

    def _give_texts(self, call: Call, operands: list[Typed]) -> str:
        for each in operands:
            self._give_text(each)
        return call.type({id(each.node): text_type(each.type) for each in operands})

    def _give_text(self, value: Typed) -> None:
        if mark := merged(value.type):
            self._times.texts |= mark
            value.node[STAND_IN] = text_type(value.type)

    def wrap(self, value: Typed, template: str) -> None:
        if value.node["class"] == "STAR":  # It stands for other columns too.
            for label in merged(value.type):
                self._times.add_key(frozenset({label, OTHER_TIME}), ordered=True)
        else:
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

    def _string(self, node: Node) -> str | None:
        return value if isinstance(value := self.constant(node), str) else None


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
