"""Lists within a message: the ids of nodes, and long lists that are cut short. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence


def format_nodes(node_ids: Iterable[int]) -> str:
    """Returns "node 1", or "nodes 1, 3"."""
    ids = sorted(node_ids)
    return f"node{'' if len(ids) == 1 else 's'} {', '.join(map(str, ids))}"


def first_few(items: Sequence[object], most: int, *, total: int | None = None, separator: str = ", ") -> str:
    """Returns "a, b and 3 more". Give the `total` if `items` are only the first of more."""
    shown = items[:most]
    text = separator.join(map(str, shown))
    left_out = (len(items) if total is None else total) - len(shown)
    return f"{text} {_more(left_out)}" if left_out > 0 else text


def first_lines(lines: Sequence[str], most: int, *, total: int | None = None) -> list[str]:
    """Returns the first lines, and then "and 3 more". Give the `total` as to `first_few`."""
    shown = list(lines[:most])
    left_out = (len(lines) if total is None else total) - len(shown)
    return [*shown, _more(left_out)] if left_out > 0 else shown


def _more(count: int) -> str:
    return f"and {count:,} more"
