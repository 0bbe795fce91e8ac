"""Finds in DuckDB's syntax tree what a statement reads."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any, NamedTuple

from rivven_client.failures import WrongArgument

_PLAIN = {"type", "modifiers", "select_list", "from_table", "aggregate_handling"}


class Peek(NamedTuple):
    """A statement of the simple form `SELECT columns FROM topic LIMIT rows`, which can be answered from
    any few records."""

    rows: int
    columns: set[str]


def topics_read_by(serialized: str) -> tuple[list[str], Peek | None]:
    """Returns the topics that a statement reads, and a `Peek` if a few records answer it.

    `serialized` is the output of DuckDB's `json_serialize_sql`. Raises WrongArgument.
    """
    tree = json.loads(serialized)
    if tree.get("error_type") == "parser":
        raise WrongArgument(f'{tree["error_message"]}; a name such as "web-orders" needs double quotes')
    if len(tree.get("statements", ())) != 1:
        raise WrongArgument("a query must be one SELECT, DESCRIBE or SUMMARIZE statement")
    node = tree["statements"][0]["node"]
    topics: dict[str, str] = {}
    for name in _tables(node, set()):
        if not re.fullmatch(r"[A-Za-z0-9._-]{1,249}", name):
            raise WrongArgument(f"{name!r} is not a valid name of a topic, and a query reads only topics")
        if (other := topics.setdefault(name.lower(), name)) != name:
            raise WrongArgument(f"SQL cannot tell the topics {other} and {name} apart: query one at a time")
    return list(topics.values()), _simple_limit_query(node)


def _tables(node: Any, defined: set[str]) -> Iterator[str]:
    """Yields the table names in a syntax tree, except the names in `defined`, which WITH clauses
    introduce.
    """
    if isinstance(node, list):
        for each in node:
            yield from _tables(each, defined)
    elif isinstance(node, dict):
        if node.get("type") == "RECURSIVE_CTE_NODE":
            defined = defined | {node["cte_name"].lower()}
        for entry in node.get("cte_map", {}).get("map", ()):
            yield from _tables(entry["value"], defined)
            defined = defined | {entry["key"].lower()}
        if node.get("type") == "SHOW_REF" and "query" not in node:
            raise WrongArgument("use DESCRIBE for a topic's columns, and `rivven topic list` for the tables")
        if node.get("type") == "BASE_TABLE":
            name, *more = path = node["qualified_name"]["path"]
            if more:
                raise WrongArgument(f'a topic\'s name with dots needs double quotes: "{".".join(path)}"')
            if name.lower() not in defined:
                yield name
        yield from _tables([each for key, each in node.items() if key != "cte_map"], defined)


def _simple_limit_query(node: dict[str, Any]) -> Peek | None:
    match node:
        case {
            "aggregate_handling": "STANDARD_HANDLING",
            "from_table": {"type": "BASE_TABLE", **table},
            "modifiers": [{"limit_type": "ROW_COUNT", "limit": {"literal": {"text": rows}}, **limit}],
            "select_list": selected,
        } if not {"offset", "sample"} & {*limit, *table} and all(
            key in _PLAIN or not node[key] for key in node
        ):
            names = [each.get("column_names", ()) for each in selected if not _is_star(each)]
            if rows.isdecimal() and all(len(path) == 1 for path in names):
                return Peek(int(rows), {path[0].lower() for path in names})
    return None


def _is_star(node: dict[str, Any]) -> bool:
    """Whether a node of the SQL syntax tree is a bare `*`, without EXCLUDE, REPLACE or a pattern."""
    return node["type"] == "STAR" and not any(
        isinstance(each, list | dict) and each for each in node.values()
    )
