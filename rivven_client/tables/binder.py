"""Asks DuckDB's binder for the types of a statement's expressions. It runs nothing."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import duckdb

from rivven_client.tables.syntax import Node, Syntax

STAND_IN = "stand_in"
"""A node with this key is shown to the binder as a NULL of that SQL type. DuckDB itself ignores the key."""


class Scope(NamedTuple):
    """The names that an expression can see: those of a FROM or WITH clause, and then those of `outer`."""

    outer: Scope | None = None
    source: Node | None = None
    ctes: Sequence[Node] = ()


class Binder:
    """Its types are SQL text, and "" for what DuckDB refuses."""

    def __init__(self, database: Any) -> None:
        self._database, self._syntax = database, Syntax(database)
        self._statement = self._syntax.tree("SELECT 1")
        self._select: Node = self._statement["statements"][0]["node"]
        self._subquery = self._syntax.expression("(SELECT 1)")
        self._nulls: dict[str, Node] = {}

    def type_of(self, expression: Node, scope: Scope) -> str:
        return str(self._bind(expression, scope) or "")

    def result_type(self, call: Node, types: Mapping[int, str], scope: Scope) -> str:
        """Returns the type of a call whose parts have these types, by their `id`.

        The parts are left out, because an aggregate among them would bind only with its GROUP BY.
        """
        return self.type_of(self._shown(call, types), scope)

    def columns(self, query: Node, scope: Scope) -> dict[str, str]:
        """Returns the types of a query's columns, in order and by their lowercase names."""
        row = self._syntax.expression('(SELECT "rivven row" FROM (SELECT 1) "rivven row")')
        row["subquery"]["node"]["from_table"]["subquery"]["node"] = query
        found = self._bind(row, scope)
        return {name.lower(): str(kind) for name, kind in found.children} if found else {}

    def table_columns(self, table: Node, scope: Scope) -> dict[str, str]:
        return self.columns(self._syntax.select("SELECT *") | {"from_table": table}, scope)

    def with_aliases(self, aliases: Mapping[str, str], scope: Scope) -> Scope:
        """Returns the scope with these typed names, which its own columns hide."""
        if not aliases:
            return scope
        source = self._syntax.select("FROM (SELECT 1)")["from_table"]
        items = [self._null(kind) | {"alias": name} for name, kind in aliases.items()]
        source["subquery"]["node"]["select_list"] = items
        return scope._replace(outer=Scope(scope.outer, source))

    def _bind(self, expression: Node, scope: Scope | None) -> Any:
        select = self._select
        while scope is not None:
            select = self._select | {"select_list": [expression], "cte_map": {"map": list(scope.ctes)}}
            select["from_table"] = scope.source or select["from_table"]
            expression, scope = self._subquery | {"subquery": {"node": select}}, scope.outer
        tree = self._statement | {"statements": [{"node": self._shown(select, {})}]}
        try:
            return self._database.sql(self._syntax.sql(tree)).types[0]
        except duckdb.Error:
            return None

    def _shown(self, tree: Any, types: Mapping[int, str]) -> Any:
        """Returns a copy of a part of the statement, with NULLs for its stand-ins and parameters."""
        if isinstance(tree, list):
            return [self._shown(each, types) for each in tree]
        if not isinstance(tree, dict):
            return tree
        if id(tree) in types or STAND_IN in tree or tree.get("class") == "PARAMETER":
            return self._null(types.get(id(tree), tree.get(STAND_IN, ""))) | {"alias": tree["alias"]}
        shown = {key: self._shown(each, types) for key, each in tree.items()}
        # A DISTINCT aggregate must be ordered by its operand, which may be a stand-in now.
        return shown | {"distinct": False} if "distinct" in shown else shown

    def _null(self, kind: str) -> Node:
        if kind not in self._nulls:
            self._nulls[kind] = self._syntax.expression(f"NULL::{kind}" if kind else "NULL")
        return self._nulls[kind]
