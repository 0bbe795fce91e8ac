"""Listing many names asks about all of them and gives the loop back in between."""

from rivven.api.listing import NAMES_AT_ONCE, visible_names
from rivven.core.turns import Scheduler
from rivven.testing.authorizers import AllowAll, DenyAll
from rivven.types import Operation, ResourceType
from tests.unit.api.requests import context

NAMES = [f"topic-{number}" for number in range(5 * NAMES_AT_ONCE)]


async def test_all_names_are_asked_about_in_several_turns() -> None:
    turn = Scheduler(seconds=0).begin()
    access = context(authorizer=AllowAll()).access
    assert await visible_names(access, Operation.DESCRIBE, ResourceType.TOPIC, NAMES) == set(NAMES)
    assert turn.pieces == 5


async def test_nobody_sees_nothing_and_an_empty_list_counts_as_asked() -> None:
    access = context(authorizer=DenyAll()).access
    assert await visible_names(access, Operation.DESCRIBE, ResourceType.TOPIC, NAMES) == set()
    access.used = False
    assert await visible_names(access, Operation.DESCRIBE, ResourceType.TOPIC, []) == set()
    assert access.used
