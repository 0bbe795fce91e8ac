"""Reads and rewrites DuckDB's syntax trees of SQL statements, in the form that DuckDB can turn back into
SQL."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, TypeAlias

import duckdb

Node: TypeAlias = dict[str, Any]


def nodes(tree: Any) -> Iterator[Node]:
    """Yields all nodes of a statement's syntax tree, children before their parent."""
    if isinstance(tree, list):
        for each in tree:
            yield from nodes(each)
    elif isinstance(tree, dict):
        for each in tree.values():
            yield from nodes(each)
        yield tree


def replace(node: Node, other: Node) -> None:
    """Replaces a node of an SQL syntax tree in place, so that its parent need not be known.

    The node keeps its alias.
    """
    other = other | {"alias": node["alias"]}
    node.clear()
    node.update(other)


def literal(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


class Syntax:
    def __init__(self, database: Any) -> None:
        self._database = database

    def _call_sql_function(self, function: str, text: str) -> Any:
        return self._database.execute(f"SELECT {function}", [text]).fetchall()[0][0]

    def tree(self, sql: str) -> Node:
        found: Node = json.loads(self._call_sql_function("json_serialize_sql(?)", sql))
        return found

    def select(self, sql: str) -> Node:
        found: Node = self.tree(sql)["statements"][0]["node"]
        return found

    def expression(self, text: str) -> Node:
        found: Node = self.select(f"SELECT {text}")["select_list"][0]
        return found

    def sql(self, tree: Node) -> str:
        return str(self._call_sql_function("json_deserialize_sql(?)", json.dumps(tree)))

    def text(self, expression: Node) -> str:
        """The expression as SQL, which is also the name of its column."""
        tree = self.tree("SELECT 1")
        tree["statements"][0]["node"]["select_list"] = [expression | {"alias": ""}]
        return self.sql(tree).removeprefix("SELECT ")

    def cast(self, expression: Node, kind: str) -> Node:
        return self.expression(f"NULL::{kind}") | {"child": expression | {"alias": ""}}

    def type_of(self, expression: Node) -> str:
        """Returns the SQL type of an expression, or "" if DuckDB refuses the expression."""
        try:
            return str(self._database.sql(f"SELECT {self.text(expression)}").types[0])
        except duckdb.Error:
            return ""

    def is_time(self, text: str) -> bool:
        return bool(self._call_sql_function("try_cast(? AS TIMESTAMPTZ) IS NOT NULL", text))
