"""Rewrites a statement so that a time field means its instant in every expression.

It walks the statement from the innermost expression on, and asks the binder for each type. Where that is a
tagged type, `time_operands` writes the cast, or `time_fields` gets a key.
"""

from __future__ import annotations

import re
from typing import Any

from rivven_client.tables import syntax
from rivven_client.tables.binder import STAND_IN, Binder, Scope
from rivven_client.tables.syntax import (
    Node,
    Syntax,
    children,
    contains_class,
    function_name,
    is_lambda,
    nodes,
    path_of,
)
from rivven_client.tables.time_fields import (
    NULL,
    TimeFields,
    all_origins,
    origins_in,
    tagged_type,
)
from rivven_client.tables.time_operands import PICK, TEXTS, Call, TimeOperands, Typed


class TimeCasts:
    """`database` has the statement's tables, with tagged types for their time fields."""

    def __init__(self, database: Any, times: TimeFields, operands: TimeOperands) -> None:
        self._syntax, self._binder = Syntax(database), Binder(database)
        self._times, self._operands = times, operands

    def rewrite(self, tree: Node) -> bool:
        """Changes the tree in place, and returns whether it did. Raises WrongArgument."""
        if not self._query(tree["statements"][0]["node"], Scope(), shown=True):
            # The statement is wrong, or hides from the binder where its times go.
            wanted = self._times.texts if self._operands.keep_texts else self._times.times
            wanted |= self._times.all
            self._times.warn(self._times.all, "the query may use it so; cast it to TIMESTAMPTZ or TEXT")
        for node in nodes(tree):
            node.pop(STAND_IN, None)
        return self._operands.changes > 0

    # Queries and tables, where the keys are.

    def _query(self, node: Node, scope: Scope, *, shown: bool = False) -> dict[str, str]:
        """Rewrites a query, and returns the types of its columns. `shown` is set if they are the result."""
        inner = Scope(scope)
        for entry in node["cte_map"]["map"]:
            query = entry["value"]["query_node"]
            if "cte_name" in query:  # A recursive query reads the columns of its own first part.
                first = entry | {"value": entry["value"] | {"query_node": query["left"]}}
                self._combine(query, inner, Scope(inner, ctes=[first]), shown=False)
            else:
                self._query(query, inner)
            inner = Scope(scope, ctes=[*inner.ctes, entry])
        if "select_list" in node:
            return self._select(node, scope, inner)
        return self._combine(node, inner, inner, shown=shown)

    def _combine(self, node: Node, scope: Scope, later: Scope, *, shown: bool) -> dict[str, str]:
        """Rewrites a UNION, INTERSECT or EXCEPT. `later` is the scope of its parts after the first."""
        operation, orders = node.get("setop_type", "UNION"), syntax.modifiers(node, "orders")
        appends = operation.startswith("UNION") and bool(node.get("setop_all") or node.get("union_all"))
        shown = shown and appends and not orders
        first, *others = syntax.parts(node)
        parts = [
            self._query(first, scope, shown=shown),
            *(self._query(each, later, shown=shown) for each in others),
        ]
        found = parts[0] if "cte_name" in node else self._binder.columns(node, scope)
        ordered = {name for each in orders for name in _columns_meant(each, list(found))}
        if operation == "UNION_BY_NAME":
            by_column = [tuple(part.get(name, NULL) for part in parts) for name in found]
        else:
            by_column = list(zip(*(part.values() for part in parts), strict=False))
        for name, kinds in zip(() if shown else found, by_column, strict=False):
            self._times.times |= all_origins(*kinds)
            if any(each in TEXTS for each in kinds):
                self._times.warn(all_origins(*kinds), "a UNION mixes it with text; cast both to TIMESTAMPTZ")
            self._times.match(*kinds, keyed=name in ordered or not appends, ordered=name in ordered)
        return found

    def _select(self, node: Node, outer: Scope, inner: Scope) -> dict[str, str]:
        self._table(node["from_table"], inner)
        scope = source = Scope(inner, node["from_table"])
        aliases: dict[str, str] = {}
        for item in node["select_list"]:
            alias, changes = item["alias"], self._operands.changes
            name = alias or self._syntax.text(item)
            kind = self._visit(item, scope).type
            if self._operands.changes > changes and not contains_class(item, "STAR"):
                item["alias"] = name  # A cast must not rename the column.
            if alias:
                scope = self._binder.with_aliases(aliases := aliases | {alias.lower(): kind}, source)
        for each in children([node["where_clause"], node["having"], node["qualify"]]):
            self._visit(each, scope)

        # The keys that name a column of the result wait until the whole query binds.
        groups, orders = [], []
        for each in [*node["group_expressions"], *syntax.modifiers(node, "distinct_on_targets")]:
            groups.append(each)
            self._times.add_keys(self._visit(each, scope).type)
        for each in children(node["modifiers"]):
            if not any(each is group for group in groups):
                names_result = _is_position_or_all(each) or ".".join(path_of(each)) in aliases
                if names_result or not (key := self._visit(each, scope)).type:
                    orders.append(each)
                else:
                    self._order_rows(node, key)
        found = self._binder.columns(node, outer)
        items = (
            {}
            if contains_class(node["select_list"], "STAR")
            else dict(zip(found, node["select_list"], strict=False))
        )
        grouped = {name for each in groups if not path_of(each) for name in _columns_meant(each, list(found))}
        for name, kind in found.items():
            by_all = _groups_by_all(node) and not _calls(items.get(name), PICK)
            if name in grouped or by_all or syntax.is_distinct(node):
                self._times.add_keys(kind)
        for each in syntax.modifiers(node, "orders"):
            if any(each is order for order in orders):
                for name in _columns_meant(each, list(found)):
                    self._order_by_column(node, each, items.get(name), found[name])
        return found

    def _order_by_column(self, query: Node, key: Node, item: Node | None, kind: str) -> None:
        """Orders by a column of the result, which the select list's `item` computes."""
        if all(map(self._times.have_one_format, origins_in(kind))):
            return
        if item is None or key["class"] == "STAR" or _calls(item, re.compile("unnest")):
            self._times.add_keys(kind, ordered=True)
        else:
            self._times.times |= all_origins(kind)
            syntax.replace(key, self._syntax.around("$1", item))
            self._order_rows(query, Typed(key, kind))

    def _order_rows(self, query: Node, key: Typed) -> None:
        if origins_in(key.type) and _groups_by_all(query) and not _calls(key.node, PICK):
            # GROUP BY ALL lets a query order only by its columns, or by aggregates.
            self._times.times |= all_origins(key.type)
            self._operands.wrap(key, "any_value($1)")
        self._operands.order_by(key)

    def _table(self, node: Node, scope: Scope) -> None:
        if node["type"] == "JOIN":
            self._table(node["left"], scope)
            self._table(node["right"], lateral := Scope(scope, node["left"]))
            if node["condition"]:
                both = node | {"condition": None, "join_type": "INNER", "ref_type": "CROSS"}
                self._visit(node["condition"], Scope(scope, both))
            elif node["using_columns"] or node["ref_type"] == "NATURAL":
                left = self._binder.table_columns(node["left"], scope)
                right = self._binder.table_columns(node["right"], lateral)
                for name in list(map(str.lower, node["using_columns"])) or left.keys() & right.keys():
                    self._times.match(
                        left.get(name, ""), right.get(name, ""), ordered=node["ref_type"] == "ASOF"
                    )
        elif node["type"] == "SUBQUERY":
            self._query(node["subquery"]["node"], scope)
        elif node["type"] == "SHOW_REF":
            for kind in self._query(node["query"], scope).values():
                self._times.times |= all_origins(kind)
                if node["show_type"] != "DESCRIBE":
                    self._times.add_keys(kind, ordered=True)
        elif node["type"] == "PIVOT":
            self._pivot(node, scope)
        else:
            for each in children(node):
                self._visit(each, scope)

    def _pivot(self, node: Node, scope: Scope) -> None:
        self._table(node["source"], scope)
        source = Scope(scope, node["source"])
        for each in children([node["aggregates"], node["pivots"]]):
            self._times.match(self._visit(each, source).type, "")
        for pivot in node["pivots"]:
            entries = [each for each in pivot["entries"] if each["star_expr"]]
            for key in pivot["pivot_expressions"][:1]:
                columns = zip(*map(_row_parts, [key, *(each["star_expr"] for each in entries)]), strict=False)
                for entry in entries:  # A cast must not rename the column.
                    texts = list(map(syntax.string_literal, _row_parts(entry["star_expr"])))
                    if all(texts) and not entry["alias"]:
                        entry["alias"] = "_".join(filter(None, texts))
                for part, *values in columns:
                    self._operands.pivot_on(Typed(part, self._binder.type_of(part, source)), values)
        for kind in self._binder.table_columns(node, scope).values():
            self._times.match(kind, "")

    # Expressions, from the innermost on.

    def _visit(self, node: Node, scope: Scope) -> Typed:
        """Rewrites an expression, and returns its type."""
        if node["class"] in ("CONSTANT", "PARAMETER", "TYPE"):
            value = self._operands.constant(node)
            if isinstance(value, list | tuple) and all(isinstance(each, str) for each in value):
                node[STAND_IN] = "VARCHAR[]"
                return Typed(node, "VARCHAR[]")
            return Typed(node, "VARCHAR" if isinstance(value, str) else "")
        if node["class"] in ("COLUMN_REF", "POSITIONAL_REFERENCE"):
            return Typed(node, self._binder.type_of(node, scope))
        if node["class"] == "STAR":
            for each in children(node["replace_list"]):
                self._visit(each, scope)
            select = self._syntax.select("SELECT 1") | {"select_list": [node], "from_table": scope.source}
            origins = all_origins(*self._binder.columns(select, scope.outer or Scope()).values())
            return Typed(node, tagged_type(origins) if origins else "")
        if node["class"] == "SUBQUERY":
            return Typed(node, self._subquery(node, scope))
        sides = syntax.operands(node)
        if function_name(node).startswith("COMPARE_") and all(function_name(each) == "row" for each in sides):
            for column in zip(*map(_row_parts, sides), strict=False):
                typed = [self._visit(each, scope) for each in column]
                if any(origins_in(each.type) for each in typed):
                    self._operands.compare(function_name(node), typed, in_rows=True)
            return Typed(node, "BOOLEAN")
        self._operands.read_as_field(node, scope)
        parts: dict[int, Typed] = {}
        for each in children(node):
            if is_lambda(each) and parts:
                parts[id(each)] = self._lambda(node, each, next(iter(parts.values())).type, scope)
            else:
                parts[id(each)] = self._visit(each, scope)
        operands = [parts[id(each)] for each in syntax.operands(node)]
        for part in parts.values():
            if not any(part is operand for operand in operands):
                self._operands.order_by(part)
        call = Call(self._binder, node, list(parts.values()), scope)
        if node["class"] == "CAST":
            kind = self._operands.cast(call, operands[0])
        elif any(origins_in(each.type) for each in operands):
            kind = self._operands.apply(call, operands)
        else:
            kind = call.type() or self._operands.type_nulls(call, operands)
        self._times.mixed.update(origins_in(kind))
        return Typed(node, kind)

    def _lambda(self, call: Node, node: Node, list_type: str, scope: Scope) -> Typed:
        names = [each["column_names"][0] for each in nodes(node["lhs"]) if "column_names" in each]
        items = names[: 2 if "reduce" in function_name(call) else 1]
        inner = self._binder.with_aliases(dict.fromkeys(items, list_type.removesuffix("[]")), Scope(scope))
        self._visit(node["expr"], inner)
        self._times.times |= all_origins(list_type)
        return Typed(node, "")

    def _subquery(self, node: Node, scope: Scope) -> str:
        kinds = list(self._query(node["subquery"]["node"], scope).values())
        if node["subquery_type"] == "SCALAR":
            return kinds[0] if kinds else ""
        if node["subquery_type"] == "ANY":
            value = self._visit(node["child"], scope)
            if len(kinds) > 1:
                self._times.match(value.type, *kinds, "")
            elif all_origins(value.type, *kinds):
                outer = self._syntax.select("SELECT #1 FROM (SELECT 1)")
                outer["from_table"]["subquery"]["node"] = node["subquery"]["node"]
                node["subquery"]["node"] = outer
                column = Typed(outer["select_list"][0], kinds[0] if kinds else "")
                self._operands.compare(node["comparison_type"], [value, column])
        return "BOOLEAN"


def _calls(tree: Node | None, names: re.Pattern[str]) -> bool:
    return any(names.fullmatch(each.get("function_name", "").lower()) for each in nodes(tree))


def _is_position_or_all(key: Node) -> bool:
    is_all = key["class"] == "STAR" and not key["expr"]  # With an expression, it is COLUMNS.
    return is_all or key["class"] in ("CONSTANT", "POSITIONAL_REFERENCE")


def _row_parts(node: Node) -> list[Node]:
    return syntax.operands(node) if function_name(node) == "row" else [node]


def _groups_by_all(query: Node) -> bool:
    return bool(query["aggregate_handling"] != "STANDARD_HANDLING")


def _columns_meant(key: Node, names: list[str]) -> list[str]:
    """Returns the columns of a result that a key names: by name, by position, or as ALL."""
    if key["class"] == "STAR":
        return names
    position = str(key.get("index") or key.get("literal", {}).get("text"))
    if position.isdecimal():
        return names[int(position) - 1 : int(position)]
    return [name for name in path_of(key)[-1:] if name in names]
