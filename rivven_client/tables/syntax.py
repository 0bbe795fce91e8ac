"""Reads and rewrites DuckDB's syntax trees of SQL statements, in the form that DuckDB can turn back into
SQL."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from copy import deepcopy
from typing import Any

type Node = dict[str, Any]
EQUALITY = re.compile(r"COMPARE_(NOT_?)?(EQUAL|IN|DISTINCT_FROM)")
"""Matches the kinds of the comparisons that need no order."""
JSON_TEXT = ("->>", "json_extract_string", "json_extract_path_text")


def nodes(tree: Any) -> Iterator[Node]:
    """Yields all nodes of a statement's syntax tree, children before their parent."""
    if isinstance(tree, list):
        for each in tree:
            yield from nodes(each)
    elif isinstance(tree, dict):
        for each in tree.values():
            yield from nodes(each)
        yield tree


def children(node: Any) -> Iterator[Node]:
    """Yields the outermost expressions and queries within a part of the syntax tree."""
    for each in node.values() if isinstance(node, dict) else node if isinstance(node, list) else ():
        if isinstance(each, dict) and ("class" in each or "cte_map" in each):
            yield each
        else:
            yield from children(each)


def operands(node: Node) -> list[Node]:
    """Returns the values that an expression works on, without its conditions, orders and partitions."""
    found: list[Node] = [each["expression"] for each in node.get("arguments", ())]
    found += node.get("children", [])
    found += [check["then_expr"] for check in node.get("case_checks", ())]
    keys = "left", "right", "input", "lower", "upper", "else_expr", "child", "lhs"
    return found + [node[key] for key in keys if node.get(key)]


def function_name(node: Node) -> str:
    """Returns the name of the function that an expression calls, or else the parser's name of its kind."""
    return str(node.get("function_name", "").lower() or node["type"])


def string_literal(node: Node) -> str | None:
    constant = node["class"] == "CONSTANT" and node["literal"]["kind"] == "STRING"
    return node["literal"]["text"] if constant else None


def path_of(node: Node) -> tuple[str, ...]:
    """Returns the lowercase names in `a.b`, `(a).b`, `a['b']`, `a->'b'` or `a->>'$.b'`, or else `()`.

    A base that is not itself a name appears as "".
    """
    if "column_names" in node:
        return tuple(name.lower() for name in node["column_names"])
    arrow = function_name(node) in JSON_TEXT or (node["class"] == "LAMBDA" and not is_lambda(node))
    if arrow or node["type"] in ("STRUCT_EXTRACT", "ARRAY_EXTRACT"):
        sides = list(children(node))
        if len(sides) == 2 and (name := string_literal(sides[1])):
            names = name.lower().removeprefix("$.").split(".") if arrow else [name.lower()]
            return (*(path_of(sides[0]) or [""]), *names)
    return ()


def contains_class(tree: Any, *classes: str) -> bool:
    """Whether these expressions contain one of the classes, outside their subqueries."""
    return any(
        each.get("class") in classes or ("class" in each and contains_class(list(children(each)), *classes))
        for each in children([tree])
    )


def is_lambda(node: Node) -> bool:
    return bool(node["class"] == "LAMBDA" and node["syntax_type"] != "SINGLE_ARROW")  # That arrow reads JSON.


def modifiers(query: Node, key: str) -> list[Node]:
    """Returns the expressions of a query's ORDER BY (`orders`) or DISTINCT ON (`distinct_on_targets`)."""
    return list(children([each.get(key) for each in query["modifiers"]]))


def parts(query: Node) -> list[Node]:
    """Returns the queries that a UNION, INTERSECT or EXCEPT combines."""
    return list(children([query.get("children"), query["left"], query["right"]]))


def is_distinct(query: Node) -> bool:
    return any(each.get("distinct_on_targets") == [] for each in query["modifiers"])


def replace(node: Node, other: Node) -> None:
    """Replaces a node of an SQL syntax tree in place, so that its parent need not be known.

    The node keeps its alias.
    """
    other = other | {"alias": node["alias"]}
    node.clear()
    node.update(other)


def literal(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


def quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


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

    def around(self, template: str, *values: Node) -> Node:
        """Returns the expression `template`, with copies of the values in place of `$1`, `$2` and so on."""
        found = self.expression(template)
        for each in [each for each in nodes(found) if each.get("class") == "PARAMETER"]:
            replace(each, deepcopy(values[int(each["identifier"]) - 1]))
        return found

    def is_time(self, text: str) -> bool:
        return bool(self._call_sql_function("try_cast(? AS TIMESTAMPTZ) IS NOT NULL", text))
