"""Pages: nothing twice, nothing left out, whatever comes and goes in between."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import BaseModel, ValidationError

from rivven.http.admin.pagination import LIMIT_MAX, Listing, PageQuery, page


class Thing(BaseModel):
    name: str


def pages_of(names: list[str], limit: int) -> list[list[str]]:
    found: list[list[str]] = []
    after = ""
    while True:
        one = page_of(names, limit, after)
        found.append([thing.name for thing in one.items])
        if one.next is None:
            return found
        after = one.next


def page_of(names: list[str], limit: int, after: str) -> Listing[Thing]:
    return page(names, str, lambda name: Thing(name=name), PageQuery(limit=limit, after=after))


@given(st.sets(st.text(min_size=1, max_size=5), max_size=40), st.integers(1, 10))
def test_pages_together_equal_the_full_list(names: set[str], limit: int) -> None:
    pages = pages_of(list(names), limit)
    assert [name for page in pages for name in page] == sorted(names)
    assert all(len(page) == limit for page in pages[:-1])
    assert len(pages) == max(1, -(-len(names) // limit))


def test_item_deleted_between_two_pages_hides_no_other_item() -> None:
    first = page_of(["a", "b", "c", "d"], 2, "")
    assert first.next == "b"
    assert [thing.name for thing in page_of(["c", "d"], 2, first.next).items] == ["c", "d"]


@pytest.mark.parametrize(
    "query", [{"limit": 0}, {"limit": LIMIT_MAX + 1}, {"after": "x" * 5000}, {"offset": 1}]
)
def test_invalid_paging_parameters_are_refused(query: dict[str, object]) -> None:
    with pytest.raises(ValidationError):
        PageQuery.model_validate(query)
