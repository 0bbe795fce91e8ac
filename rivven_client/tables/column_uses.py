"""Lists the names that an SQL statement uses, for the survey of its topics and for warnings.

It goes by names alone, and so may report uses that belong to another table's field. No answer depends on
`How`.
"""

from __future__ import annotations

import re
from enum import Enum, auto
from typing import NamedTuple

from rivven_client.tables import syntax
from rivven_client.tables.columns import Path
from rivven_client.tables.syntax import Node, children, function_name, nodes, path_of


class How(Enum):
    PASSED = auto()
    """The field's type does not matter here."""
    SHOWN = auto()
    CAST = auto()
    CAST_TO_DATE = auto()
    COMPUTED = auto()
    COMPARED = auto()
    """The field is compared or ordered, or gets a name under which it may be."""


class Use(NamedTuple):
    path: Path
    """In lowercase."""
    how: How


_UNNAMED = ("STAR", "POSITIONAL_REFERENCE")
_ANY_TYPE = ("OPERATOR_IS_NULL", "OPERATOR_IS_NOT_NULL", "count")
_TIMESTAMPS = ("datetime", "timestamp", "timestamp_s", "timestamp_ms", "timestamp_us", "timestamp_ns")
_PASS_ON = re.compile(
    r"CASE_EXPR|OPERATOR_COALESCE|ARRAY_EXTRACT|if|nullif|unnest|lag|lead|first.*|last.*|any_value"
)
_COMPARE = re.compile(r"COMPARE_.*|SUBQUERY|(list_)?(min|max)|greatest|least|median|quantile.*|.*_sort")
_COMPARE_SECOND = re.compile(r"arg_?m(in|ax).*|m(in|ax)_by")


class Uses:
    def __init__(self, tree: Node) -> None:
        self.describes = [each for each in nodes(tree) if each.get("show_type") == "DESCRIBE"]
        self.casts_to_timestamp = any(_type_name(each) in _TIMESTAMPS for each in nodes(tree))
        self.all: list[Use] = []
        self.starred: set[str] = set()
        """The tables whose columns the statement reads without naming them, as with `*`."""
        self.stars: set[How] = set()
        self._visit_query(tree["statements"][0]["node"], How.SHOWN)
        self.stars.discard(How.PASSED)
        # The name of a table, as in `to_json(orders)`, is its whole row.
        whole = {use.path for use in self.all if use.how is not How.PASSED}
        for table in (each for each in nodes(tree) if each.get("type") == "BASE_TABLE"):
            if ((table["alias"] or table["table_name"]).lower(),) in whole:
                self.starred.add(table["table_name"].lower())
        self.names = {name for use in self.all for name in use.path}
        self.names |= {re.sub(r"_\d+\Z", "", name) for name in self.names}  # A column may have got a number.

    def _visit_query(self, node: Node, how: How) -> None:
        """`how` is the way in which the query's result is used."""
        for entry in node["cte_map"]["map"]:
            for query in children(entry):
                self._visit_query(query, How.COMPARED if entry["value"]["aliases"] else How.PASSED)
        keys = [*children(node["modifiers"]), *node.get("group_expressions", ())]
        if "select_list" not in node:
            plain = how is How.SHOWN and node.get("setop_all") and not keys
            for part in syntax.parts(node):
                self._visit_query(part, how if plain else How.COMPARED)
            return
        orders = [*syntax.modifiers(node, "orders"), *node["group_expressions"]]
        positions = {each["literal"]["text"] for each in orders if each["class"] == "CONSTANT"}
        starred = any(each.get("class") in _UNNAMED for each in nodes(node["select_list"]))
        every = syntax.is_distinct(node) or node["aggregate_handling"] != "STANDARD_HANDLING"
        every |= any(each["class"] == "STAR" for each in orders) or (starred and bool(positions))
        others = list(children([keys, node["where_clause"], node["having"], node["qualify"]]))
        referenced = {each["column_names"][0].lower() for each in nodes(others) if "column_names" in each}
        for position, item in enumerate(node["select_list"], 1):
            renamed = item["alias"].lower() in referenced or (how is How.PASSED and item["alias"])
            self._visit(item, How.COMPARED if every or renamed or str(position) in positions else how)
        for each in others:
            if each["class"] != "STAR" or each["expr"]:  # A bare star is ORDER BY ALL.
                starred |= syntax.contains_class(each, *_UNNAMED)
                self._visit(each, How.COMPARED)
        self._visit_table(node["from_table"], starred)

    def _visit_table(self, node: Node, starred: bool) -> None:
        renamed = bool(node.get("column_name_alias"))
        starred |= syntax.contains_class(node.get("condition"), *_UNNAMED)
        if node.get("ref_type") == "NATURAL" or node["type"] == "PIVOT" or (renamed and "table_name" in node):
            starred = True
            self.stars.add(How.COMPARED)
        if starred and "table_name" in node:
            self.starred.add(node["table_name"].lower())
        self.all += [Use((name.lower(),), How.COMPARED) for name in node.get("using_columns", ())]
        for key, part in node.items():
            if key in ("left", "right", "source"):
                self._visit_table(part, starred)
            else:
                for each in children([part]):
                    self._visit(each, How.PASSED if key == "subquery" and not renamed else How.COMPARED)

    def _visit(self, node: Node, how: How) -> None:
        if "cte_map" in node:
            self._visit_query(node, how)
            return
        name, operands = function_name(node), syntax.operands(node)
        if path := path_of(node):
            self.all += [Use(path, how), *(Use(path[:size], How.PASSED) for size in range(1, len(path)))]
            how = How.PASSED
        elif node["class"] in _UNNAMED:
            self.stars.add(How.COMPARED if node.get("rename_list") else how)
            self.all += [Use((each.lower(),), How.PASSED) for each in [node.get("relation_name")] if each]
        elif node["class"] == "CAST":
            how = How.CAST_TO_DATE if _type_name(node["type_expr"]) == "date" else How.CAST
        elif name in _ANY_TYPE:
            how = How.COMPARED if node.get("distinct") else How.PASSED
        elif syntax.EQUALITY.fullmatch(name) and any(map(_is_word, operands)):
            how = How.COMPUTED
        elif _COMPARE.fullmatch(name):
            how = How.COMPARED
        elif how is not How.COMPARED or not _PASS_ON.fullmatch(name):
            how = How.COMPUTED
        if node.get("subquery_type") == "EXISTS":
            self._visit_query(node["subquery"]["node"], How.PASSED)
            return
        values = operands[:1] if _COMPARE_SECOND.fullmatch(name) else operands
        for each in children(node):
            self._visit(each, how if any(each is operand for operand in values) else How.COMPARED)


def _type_name(node: Node) -> str:
    return str(node.get("type_name", "")).lower()


def _is_word(node: Node) -> bool:
    """Whether this is a string that no time or number equals."""
    text = syntax.string_literal(node)
    return text is not None and not text[:1].isdecimal()
