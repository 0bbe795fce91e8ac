"""Pagination of the Admin API: ``?limit=&after=``, the same for every list.

Lists are sorted by a key that is shown with each item. `after` is the key of the last item seen. An answer's
`next` is the `after` of the next page, or null at the end. Unlike positions, keys do not repeat or skip items
when the list changes between two pages.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable

from pydantic import BaseModel, ConfigDict, Field

LIMIT_DEFAULT = 100
LIMIT_MAX = 1_000
"""The most items on one page: about 100 KB, which the event loop encodes in a millisecond.

Limit (Admin API): items of one page. Refusal: 422.
"""

KEY_LENGTH_MAX = 1_024


class PageQuery(BaseModel):
    """The query parameters of a list. Unknown ones are refused."""

    model_config = ConfigDict(extra="forbid")

    limit: int = Field(default=LIMIT_DEFAULT, ge=1, le=LIMIT_MAX, description="Items at most.")
    after: str = Field(default="", max_length=KEY_LENGTH_MAX, description="The `next` of the page before.")


class Listing[Item: BaseModel](BaseModel):
    """One page of a list."""

    items: list[Item]
    next: str | None = Field(
        default=None, description="Send it as `after` for the next page; null at the end."
    )
    etags: dict[str, str] = Field(
        default={},
        description="Each item's ETag, by its name, key or issuer. Left out if no item has one.",
        exclude_if=lambda value: not value,
    )


def page[Source, Item: BaseModel](
    sources: Iterable[Source], key: Callable[[Source], str], show: Callable[[Source], Item], query: PageQuery
) -> Listing[Item]:
    """Returns the page of `sources` that `query` asks for.

    `show` converts only that page's entries to items.
    """
    wanted = query.limit + 1
    chosen = heapq.nsmallest(wanted, (source for source in sources if key(source) > query.after), key=key)
    shown = chosen[: query.limit]
    return Listing(
        items=[show(item) for item in shown], next=key(shown[-1]) if len(chosen) > query.limit else None
    )
