"""Finds how an SQL statement uses each column or field name.

It goes by names alone, and so may report uses that belong to another table's field.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from copy import deepcopy
from enum import Enum, auto
from typing import Any, NamedTuple

from rivven_client.tables.columns import Path
from rivven_client.tables.syntax import Node, Syntax, nodes, replace


class How(Enum):
    """The ways in which an SQL statement can use a field."""

    PASSED = auto()
    """The field is passed on, and its type does not matter here."""
    SHOWN = auto()
    RENAMED = auto()
    """The field gets another name, and the uses of that name count."""
    CAST = auto()
    CUT = auto()
    """The field goes to a function that accepts no time value."""
    SPELLED = auto()
    """The field is turned into text, whatever its type."""
    TEXT_COMPARED = auto()
    """The field is compared with a text that is not a time."""
    COMPARED = auto()
    COMPUTED = auto()
    ORDERED = auto()
    """The field's values are compared only with each other."""
    KEYED = auto()
    """The field's values are compared only with each other, where no cast fits: in DISTINCT or GROUP BY."""
    OPAQUE = auto()
    """The field may be compared with anything, where no cast can be written, as in a UNION."""


AS_TEXT = {How.CUT, How.SPELLED, How.TEXT_COMPARED}
_HANDED_ON = (How.RENAMED, How.KEYED, How.OPAQUE)
_THROUGH_ALIAS = {How.CUT: How.SPELLED, How.ORDERED: How.KEYED}
_THROUGH_ALIAS |= dict.fromkeys((How.COMPARED, How.COMPUTED), How.OPAQUE)


class Use(NamedTuple):
    """One use of a column or field in an SQL statement.

    `path` is in lowercase, and empty for `*`. `taker` is the min, max or cast to a time that is applied to
    it.
    """

    path: Path
    how: How
    node: Node | None = None
    taker: Node | None = None


_MAKE_TEXT = re.compile(
    r"\|\||->>?|concat(_ws)?|format|printf|hash|(string_agg|group_concat|listagg|array_to_string)|.*json.*"
)
"""Matches the SQL functions that accept a time, but would format it differently from the stored text."""
_RETURN_FIRST = re.compile(r"first|last|any_value|lag|lead|(first|last|nth)_value|arg_?m(in|ax)|m(in|ax)_by")
_PACK = ("list", "array_agg", "list_value", "struct_pack", "row")
_CHOOSE = ("if", "ifnull", "nullif")
_TEXT_TYPES = ("varchar", "text", "string", "char", "bpchar", "json", "blob")
_NO_TIME_MATTERS = ("OPERATOR_IS_NULL", "OPERATOR_IS_NOT_NULL")
_EQUALS = ("COMPARE_EQUAL", "COMPARE_NOTEQUAL", "COMPARE_IN", "COMPARE_NOT_IN")


class Uses:
    def __init__(self, syntax: Syntax, tree: Node, parameters: Sequence[Any]) -> None:
        self._syntax, self._parameters = syntax, parameters
        self._referenced = {each["column_names"][0].lower() for each in nodes(tree) if "column_names" in each}
        self.describes = [each for each in nodes(tree) if each.get("show_type") == "DESCRIBE"]
        self.all: list[Use] = []
        self.aliases: dict[str, list[Path]] = {}
        """The aliases that the SQL statement defines, each with the paths of the fields that it stands
        for."""
        self.starred: set[str] = set()
        """The tables whose columns the SQL statement selects with `*`."""
        self.positions: set[tuple[str, str]] = set()
        """The table and the number in each `SELECT * FROM table ORDER BY number`."""
        self._defined = {e["key"].lower() for n in nodes(tree) for e in n.get("cte_map", {}).get("map", ())}
        self.opposites: dict[int, list[Path]] = {}
        """The column names in each comparison of the SQL statement, by the `id` of the comparison's
        operand nodes."""
        self._joined: list[str] = []
        self._calls: dict[int, Node] = {}
        """The function calls in the SQL statement, by the `id` of each of their operand nodes."""
        self._visit_query(tree["statements"][0]["node"], How.SHOWN)
        self.all += [Use((name,), How.OPAQUE if name in self.aliases else How.KEYED) for name in self._joined]
        self.names = {name for use in self.all for name in use.path}
        self.names |= {re.sub(r"_\d+\Z", "", name) for name in self.names}  # A column may have got a number.
        self.stars = {use.how for use in self.all if not use.path} - {How.PASSED}

    def with_aliases(self) -> Iterator[Use]:
        """Yields each use of a name in the statement, and repeats an alias's use for the fields behind the
        alias.
        """
        for use in self.all:
            if use.path:
                yield use
                cast = use.how is How.CAST and use.taker is not None
                how = How.OPAQUE if cast else _THROUGH_ALIAS.get(use.how, use.how)
                paths = [use.path]
                for path in paths:  # It grows, since an alias may stand for another.
                    paths += [each for each in self.aliases.get(path[-1], ()) if each and each not in paths]
                yield from (Use(path, how) for path in paths[1:])

    def needs_time(self, use: Use) -> bool:
        """Whether the field is passed to a function that DuckDB refuses with a bare NULL, but accepts with a
        time.
        """
        call = self._calls.get(id(use.node))
        return (
            call is not None
            and not self._accepts_argument(call, "NULL")
            and self._accepts_argument(call, "NULL::TIMESTAMPTZ")
        )

    def _visit_query(self, node: Node, how: How) -> None:
        """Records how a query or subquery uses names.

        `how` is the way in which its result columns are used.
        """
        for entry in node["cte_map"]["map"]:
            self._visit_aliased(entry["value"], entry["value"].get("aliases"))
        ordered = [
            each["expression"] for modifier in node["modifiers"] for each in modifier.get("orders", ())
        ]
        # A set operation compares its parts' columns, unless it is a UNION ALL that is merely shown.
        if node["type"] != "SELECT_NODE":
            plain = (
                how is How.SHOWN and node.get("setop_all") and node.get("setop_type", "").startswith("UNION")
            )
            parts = [each for key, each in node.items() if key not in ("cte_map", "modifiers")]
            self._visit_children(ordered)
            self._visit_children(parts, How.SHOWN if plain and not ordered else How.OPAQUE)
            return
        keys = [*ordered, *node["group_expressions"]]
        for modifier in node["modifiers"]:
            keys += modifier.get("distinct_on_targets", ())
        before = len(self.all)
        self._visit_select_list(node, how, keys)
        for each in ordered:
            if each["class"] != "STAR":
                self._visit(each, How.ORDERED if _path(each) else How.COMPARED)
        self._visit_children(
            [each for each in keys if not any(each is other for other in ordered)], How.KEYED
        )
        self._visit_children([node["where_clause"], node["having"], node["qualify"]])
        self._visit_table(node["from_table"], any(not use.path for use in self.all[before:]))

    def _visit_select_list(self, node: Node, how: How, keys: list[Node]) -> None:
        """Records how a SELECT list uses names.

        `keys` are the expressions that the query orders or groups by.
        """
        items = node["select_list"]
        # A key may name an item by its position, as in ORDER BY 2. `every` is set if all items are keys.
        numbers = {each["literal"]["text"] for each in keys if each["class"] == "CONSTANT"}
        every = any(each["class"] == "STAR" for each in keys)
        every |= any(modifier.get("distinct_on_targets") == [] for modifier in node["modifiers"])
        if (table := _whole_table(node)) and table not in self._defined:
            self.positions |= {(table, number) for number in numbers}
            numbers = set()
        every |= bool(numbers) and any(each["class"] == "STAR" for each in items)
        grouped = node["aggregate_handling"] != "STANDARD_HANDLING"
        for number, item in enumerate(items, 1):
            alias, before = item["alias"].lower(), len(self.all)
            keyed = every or str(number) in numbers or (grouped and item["class"] != "FUNCTION")
            renamed = alias in self._referenced or (how is How.PASSED and bool(alias))
            if not keyed and not renamed:
                self._visit(item, how)
            elif how in (How.SHOWN, How.PASSED):
                self._visit(item, How.KEYED if keyed else How.RENAMED)
            else:
                self._visit(item, How.OPAQUE)
            self._note_aliases([alias] if alias else [], before)

    def _note_aliases(self, names: Sequence[str], before: int) -> None:
        """Records `names` as aliases of the fields that an SQL expression passes on unchanged.

        The expression's uses of fields are those in `all[before:]`.
        """
        same = [use.path for use in self.all[before:] if use.how in _HANDED_ON]
        for name in names:
            self.aliases.setdefault(name.lower(), []).extend(same)

    def _visit_table(self, node: Node, starred: bool) -> None:
        names = node.get("column_name_alias")
        whole = node.get("ref_type") == "NATURAL" or node["type"] == "PIVOT"
        if whole or (node["type"] == "BASE_TABLE" and names):
            starred = True
            self.all.append(Use((), How.OPAQUE))
        if node["type"] == "JOIN":
            self._visit_table(node["left"], starred)
            self._visit_table(node["right"], starred)
            self._visit_children(node["condition"])
            self._joined += map(str.lower, node["using_columns"])
        elif node["type"] == "SUBQUERY":
            self._visit_aliased(node["subquery"], names)
        else:
            self._visit_aliased(node, names, How.OPAQUE)
            if starred:
                self.starred |= {each["table_name"].lower() for each in nodes(node) if "table_name" in each}

    def _visit_aliased(self, node: Node, names: list[str] | None, how: How = How.PASSED) -> None:
        before = len(self.all)
        self._visit_children(list(node.values()), How.OPAQUE if names else how)
        self._note_aliases(names or (), before)

    def _visit_children(self, tree: Any, how: How = How.OPAQUE) -> None:
        """Finds the outermost expressions and queries in a part of the syntax tree, and records their uses of
        names.
        """
        if isinstance(tree, list):
            for each in tree:
                self._visit_children(each, how)
        elif isinstance(tree, dict):
            if "class" in tree:
                self._visit(tree, how)
            elif "cte_map" in tree:
                self._visit_query(tree, how)
            else:
                self._visit_children(list(tree.values()), How.COMPARED if "null_order" in tree else how)

    def _visit(self, node: Node, how: How, taker: Node | None = None) -> None:
        kind = node["class"]
        if path := _path(node):
            self.all.append(Use(path, how, node, taker))
            self.all += [Use(path[:size], How.PASSED) for size in range(1, len(path))]
            inner = How.SPELLED if kind == "FUNCTION" else How.PASSED
            self._visit_children(_operands(node), inner)
        elif kind == "STAR":
            hidden = how in (How.COMPARED, How.COMPUTED) or (node["columns"] and how not in AS_TEXT)
            self.all.append(Use((), How.OPAQUE if hidden else how))
            self.all += [Use((name.lower(),), How.PASSED) for name in [node["relation_name"]] if name]
            self._visit_children([node["replace_list"], node["expr"]])
            self.all += [Use((), How.OPAQUE)] * bool(node["rename_list"])
        elif kind == "POSITIONAL_REFERENCE":
            self.all.append(Use((), How.OPAQUE))
        elif kind == "CAST":
            name = node["type_expr"]["type_name"].lower()
            # A text that is cast to one of these loses its offset.
            timed = name in ("timestamp", "datetime", "date")
            inner = How.SPELLED if name in _TEXT_TYPES else How.CAST
            self._visit(node["child"], inner, node if timed else None)
        elif kind in ("COMPARISON", "BETWEEN") or node["type"] in _EQUALS:
            names = list(filter(None, map(_path, _operands(node))))
            self.opposites |= dict.fromkeys(map(id, _operands(node)), names)
            as_text = How.SPELLED if node["type"] in _EQUALS else How.TEXT_COMPARED
            self._visit_children(
                _operands(node), as_text if self._has_text_operand(_operands(node)) else How.COMPARED
            )
        elif kind == "CASE" or node["type"] == "OPERATOR_COALESCE":
            self._visit_children([check["when_expr"] for check in node.get("case_checks", ())])
            self._visit_conditional(_operands(node), how)
        elif kind in ("FUNCTION", "WINDOW", "OPERATOR"):
            self._visit_call(node, how)
        elif kind == "SUBQUERY":
            self._visit_subquery(node, how)
        else:
            if node.get("syntax_type") == "SINGLE_ARROW" and _string_literal(node["expr"]) is not None:
                self._visit(node["lhs"], How.SPELLED)  # This arrow reads JSON.
                return
            self._visit_children(list(node.values()))

    def _visit_subquery(self, node: Node, how: How) -> None:
        if node["subquery_type"] != "SCALAR":
            how = How.PASSED if node["subquery_type"] == "EXISTS" else How.COMPARED
        elif how in (How.PASSED, *_HANDED_ON):
            how = How.OPAQUE
        self._visit_children(node["child"], How.COMPARED)
        self._visit_query(node["subquery"]["node"], how)

    def _visit_conditional(self, operands: list[Node], how: How) -> None:
        """Records the uses in an expression that returns one of its operands, such as CASE or COALESCE."""
        self.all += [Use(path, How.PASSED) for path in map(_path, operands) if path]  # It is not only shown.
        if how in (How.COMPARED, How.COMPUTED, *_HANDED_ON) and self._has_text_operand(operands):
            how = How.TEXT_COMPARED
        elif how in _HANDED_ON:
            how = How.OPAQUE
        self._visit_children(
            operands, How.SPELLED if how is How.SHOWN and self._has_text_operand(operands) else how
        )

    def _visit_call(self, node: Node, how: How) -> None:
        name, operands = node.get("function_name", "").lower(), _operands(node)
        self._visit_children(
            [v for key, v in node.items() if key not in ("arguments", "children", "partitions")]
        )
        self._visit_children(node.get("partitions"), How.KEYED)
        lambdas = [
            each for each in operands if each["class"] == "LAMBDA" and _string_literal(each["expr"]) is None
        ]
        for parameter in filter(None, map(_path, nodes([each["lhs"] for each in lambdas]))):
            self.aliases.setdefault(parameter[0], []).extend(map(_path, operands))
        # The function decides how its operands are used. One that hands a value on passes down the use of its
        # own result. Any other turns its operands into text, or computes with them.
        takes_item = node["type"] == "ARRAY_EXTRACT" or name == "unnest"
        if node["type"] in _NO_TIME_MATTERS or (name == "count" and not node["distinct"]):
            self._visit_children(operands, How.PASSED)
        elif (
            (takes_item and how in (How.PASSED, How.SHOWN, How.RENAMED, How.KEYED))
            or (name == "unnest" and how is How.OPAQUE)
            or (name in _PACK and how is How.SHOWN)
            or (name in ("list", "array_agg") and how is How.RENAMED and not node["distinct"])
        ):
            self._visit_children(operands, how)
        elif name in ("min", "max") and len(operands) == 1:
            if how in (How.TEXT_COMPARED, How.OPAQUE):
                self._visit(operands[0], how)
            elif how in (How.COMPARED, How.COMPUTED) or not (path := _path(operands[0])):
                self._visit(operands[0], How.OPAQUE if how in _HANDED_ON else How.COMPUTED)
            else:
                self._visit(operands[0], How.ORDERED, node)
                self.all.append(Use(path, how))
        elif name in _CHOOSE:
            self._visit_conditional(operands, how)
        elif _RETURN_FIRST.fullmatch(name):
            self._visit_children(operands[:1], how)
            self._visit_children(operands[1:], How.COMPUTED)
        elif _MAKE_TEXT.fullmatch(name) or (takes_item and how in (How.CUT, How.SPELLED)):
            self._visit_children(operands, How.SPELLED)
        else:
            self._calls |= dict.fromkeys(map(id, operands), node)
            self._visit_children(operands, How.CUT if self._needs_text(node) else How.COMPUTED)

    def _needs_text(self, call: Node) -> bool:
        """Whether DuckDB accepts this function call if its first non-constant operand is a string, but
        refuses it if that is a time."""
        variable = any(map(_may_be_time, _operands(call)))
        return (
            variable
            and self._accepts_argument(call, "NULL::VARCHAR")
            and not self._accepts_argument(call, "NULL::TIMESTAMPTZ")
        )

    def _accepts_argument(self, call: Node, value: str) -> bool:
        return bool(self._type_of(call, value))

    def _type_of(self, call: Node, value: str) -> str:
        """Returns a call's SQL type, with `value` as its first variable operand and NULL as the others."""
        trial = deepcopy(call)
        first = next(filter(_may_be_time, _operands(trial)), None)
        for each in _operands(trial):
            if each["class"] != "CONSTANT":
                replace(each, self._syntax.expression(value if each is first else "NULL"))
        return self._syntax.type_of(trial)

    def _has_text_operand(self, operands: list[Node]) -> bool:
        """Whether any operand is a string that is not a time, or a function's text result that may not be
        one.
        """
        if any(
            isinstance(v, str) and not self._syntax.is_time(v) for v in map(self._constant_value, operands)
        ):
            return True
        calls = [each for each in operands if each["class"] == "FUNCTION" and not _may_be_time(each)]
        return any(map(_may_be_time, operands)) and any(map(self._makes_text, calls))

    def _makes_text(self, call: Node) -> bool:
        """Whether a call returns text even when given a time, unlike `greatest(NULL, '2026-01-31')`."""
        is_text = self._type_of(call, "NULL") == "VARCHAR"
        return is_text and self._type_of(call, "NULL::TIMESTAMPTZ") in ("", "VARCHAR")

    def _constant_value(self, node: Node) -> Any:
        if node["class"] == "PARAMETER" and node["identifier"].isdecimal():
            return next(iter(self._parameters[int(node["identifier"]) - 1 :]), None)
        return _string_literal(node)


def _string_literal(node: Node) -> str | None:
    constant = node["class"] == "CONSTANT" and node["literal"]["kind"] == "STRING"
    return node["literal"]["text"] if constant else None


def _whole_table(select: Node) -> str:
    """Returns the table's name if the query is `SELECT * FROM name`, and its `*` yields all columns in
    their order."""
    (star, *others), table = select["select_list"], select["from_table"]
    plain = star["class"] == "STAR" and not any(isinstance(v, list | dict) and v for v in star.values())
    return (
        table.get("table_name", "").lower() if plain and not others and table["type"] == "BASE_TABLE" else ""
    )


def _may_be_time(node: Node) -> bool:
    """Whether an expression may yield a time field's value: it is a name, or returns one of its operands."""
    name = node.get("function_name", "").lower()
    chooses = name in (*_CHOOSE, "min", "max") or node["type"] in ("CASE_EXPR", "OPERATOR_COALESCE")
    return bool(_path(node) or chooses or _RETURN_FIRST.fullmatch(name))


def _operands(node: Node) -> list[Node]:
    found: list[Node] = [each["expression"] for each in node.get("arguments", ())]
    found += node.get("children", [])
    found += [check["then_expr"] for check in node.get("case_checks", ())]
    return found + [
        node[key] for key in ("left", "right", "input", "lower", "upper", "else_expr") if key in node
    ]


def _path(node: Node) -> Path:
    """Returns the field path of `a.b`, `(a).b`, `a['b']` or `a->>'$.b'`, or `()` for another expression.

    A base that is not itself a name appears as "".
    """
    if "column_names" in node:
        return tuple(name.lower() for name in node["column_names"])
    arrow = node.get("function_name") == "->>"
    if arrow or node.get("type") in ("STRUCT_EXTRACT", "ARRAY_EXTRACT"):
        whole, part = _operands(node)
        if name := _string_literal(part):
            names = name.lower().removeprefix("$.").split(".") if arrow else [name.lower()]
            return (*(_path(whole) or [""]), *names)
    return ()
