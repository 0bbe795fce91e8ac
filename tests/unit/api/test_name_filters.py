"""Listing many names asks about all of them and gives the loop back in between."""

import pytest

from rivven.api.name_authorization import NAMES_AT_ONCE
from rivven.api.name_filters import matching_names, visible_names
from rivven.core.time_slices import Scheduler
from rivven.errors import ErrorCode, RivvenError
from rivven.testing.authorizers import AllowAll, DenyAll
from rivven.types import Operation, ResourceType
from tests.unit.api.requests import context

NAMES = [f"topic-{number}" for number in range(5 * NAMES_AT_ONCE)]


async def test_listing_filter_authorizes_all_names_over_several_event_loop_turns() -> None:
    turn = Scheduler(seconds=0).begin()
    access = context(authorizer=AllowAll()).access
    assert await visible_names(access, Operation.DESCRIBE, ResourceType.TOPIC, NAMES) == set(NAMES)
    assert turn.pieces == 5


async def test_listing_filter_hides_denied_names_and_counts_an_empty_list_as_checked() -> None:
    access = context(authorizer=DenyAll()).access
    assert await visible_names(access, Operation.DESCRIBE, ResourceType.TOPIC, NAMES) == set()
    access.used = False
    assert await visible_names(access, Operation.DESCRIBE, ResourceType.TOPIC, []) == set()
    assert access.used


async def test_listing_pattern_matches_entire_names_without_backtracking() -> None:
    names = ["orders", "orders-eu", "old-orders", "a" * 30_000, "a" * 30_000 + "b"]
    assert await matching_names(r"(?i)ORDERS(-\pL{2})?", names[:3]) == names[:2]
    assert await matching_names("(a+)+b", names) == names[-1:]
    assert await matching_names(r"[^\x00-\x{10ffff}]", names) == []
    assert await matching_names("x" * 4094 + "|y", ["y"])
    with pytest.raises(RivvenError, match="longest name"):
        await matching_names("a{100}", names)


@pytest.mark.parametrize("pattern", ["(", r"(a)\1", "(?!a)", "x" * 4097, r"\pL" * 11, "(.*a){1000}"], ids=len)
async def test_invalid_or_costly_listing_pattern_is_refused(pattern: str) -> None:
    with pytest.raises(RivvenError) as raised:
        await matching_names(pattern, [])
    assert raised.value.code is ErrorCode.INVALID_REGULAR_EXPRESSION
