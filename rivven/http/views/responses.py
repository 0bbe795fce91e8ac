"""What the console's routes share: JSON answers, pages of long lists, and the caller's rights."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from operator import itemgetter
from typing import Annotated, Any

from msgspec import json
from pydantic import Field

from rivven.core.time_slices import current_time_slice
from rivven.http.admin.problem_details import Problem
from rivven.http.admin.routes import AdminRequest, Input, Raw
from rivven.types import Operation, PartitionByName, ResourceType

ROWS_MAX = 100
TEXT_LENGTH_MAX = 1_024
INT64_MAX = 2**63 - 1


Name = Annotated[str, Field(max_length=TEXT_LENGTH_MAX)]
Number = Annotated[int, Field(ge=0, le=INT64_MAX)]
Index = Annotated[int, Field(ge=0, lt=2**31)]


class ListQuery(Input):
    """A page of the items whose key contains `text`."""

    text: str = Field(default="", max_length=TEXT_LENGTH_MAX)
    after: str | None = None
    limit: int = Field(default=50, ge=1, le=ROWS_MAX)


class SortedQuery(ListQuery):
    """The query of a list that can be sorted by a numeric column, by default with the largest first."""

    ascending: bool = False


def answer(**members: Any) -> Raw:
    return Raw(json.encode(members))


async def paginate[T](
    items: Iterable[T], key: Callable[[T], str], query: ListQuery
) -> tuple[list[T], dict[str, Any]]:
    """Returns the items of one page of a list, and the response's fields `total` and `next`. It yields to the
    event loop as it works.
    """
    text, after, total = query.text.lower(), query.after, 0
    first: list[tuple[str, T]] = []
    async for some in current_time_slice().slices(items, 200):
        keyed = [(name, item) for item in some if text in (name := key(item)).lower()]
        total += len(keyed)
        first += [pair for pair in keyed if after is None or pair[0] > after]
        first = sorted(first, key=itemgetter(0))[: query.limit + 1]
    following = first[query.limit - 1][0] if len(first) > query.limit else None
    return [item for _, item in first[: query.limit]], {"total": total, "next": following}


async def filter_by_text[T](items: Iterable[T], key: Callable[[T], str], query: ListQuery) -> list[T]:
    """Returns all items whose key contains the query's text, ignoring case."""
    text = query.text.lower()
    return [
        item
        async for some in current_time_slice().slices(items)
        for item in some
        if text in key(item).lower()
    ]


async def paginate_by_value[T](
    figures: Mapping[T, float | None], query: SortedQuery
) -> tuple[list[T], dict[str, Any]]:
    """Like `paginate`, but sorted by a numeric column, unknown values last.

    Values change, so `after` counts rows.
    """
    after, sign = query.after or "0", 1 if query.ascending else -1
    if not (after.isdecimal() and len(after) < 10):
        raise Problem(422, "in a sorted list, the parameter `after` must be a number of rows")
    end, first = int(after) + query.limit, list[tuple[bool, float, T]]()
    async for some in current_time_slice().slices(figures.items()):
        first += [(figure is None, sign * (figure or 0), item) for item, figure in some]
        first = sorted(first)[:end]
    position = {"total": len(figures), "next": str(end) if end < len(figures) else None}
    return [item for _, _, item in first[int(after) :]], position


def partition_key(topic_partition: PartitionByName) -> str:
    return f"{topic_partition[0]} {topic_partition[1]:06}"


def rights(call: AdminRequest, kind: ResourceType, name: str) -> list[str]:
    """The caller's operations on a resource. Pages use them to leave out buttons, and nothing is audited."""
    allowed = call.access.authorized_operations(kind, name)
    return [operation.name for operation in Operation if allowed >> operation & 1]
