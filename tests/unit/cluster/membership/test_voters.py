"""Which nodes vote."""

import pytest

from rivven.cluster.membership.voters import choose_voters
from rivven.cluster.metadata.nodes import Node


@pytest.mark.parametrize(
    ("states", "voters", "most", "chosen"),
    [
        ("up up", {1}, 3, {1}),
        ("up up down", {1}, 3, {1}),
        ("up up up up", {1}, 5, {1, 2, 3}),
        ("up up up up up up", {1, 2, 6}, 5, {1, 2, 3, 4, 6}),
        ("up down up up", {1, 2, 3}, 3, {1, 2, 3}),
        ("up gone up up", {1, 2, 3}, 3, {1, 3, 4}),
        ("up gone up", {1, 2, 3}, 3, {1, 2, 3}),
        ("up replaced up", {1, 2, 3}, 3, {1, 3}),
        ("up replaced up", {1, 3}, 3, {1, 3}),
        ("drained up up up", {1, 2, 3}, 3, {2, 3, 4}),
        ("drained down down up", {1, 2, 3}, 3, {1, 2, 3}),
        ("drained up", {1}, 3, {2}),
        ("up up", {1, 2, 3}, 3, {1}),
        ("up/a up/a up/b up/c", {1, 2, 3}, 3, {1, 3, 4}),
        ("up/a up/a up/b up/b", {1, 3, 4}, 3, {1, 3, 4}),
    ],
)
def test_quorum_voters_are_chosen_by_node_state_and_rack_and_the_choice_is_stable(
    states, voters, most, chosen
):
    nodes, gone = [], set()
    for key, (state, _, rack) in enumerate((word.partition("/") for word in states.split()), 1):
        member, alive = key * (state != "replaced"), state in ("up", "drained")
        nodes.append(
            Node(key, member, "", "", state == "drained", alive=alive, rack=rack or None, software="1")
        )
        gone |= {key} if state == "gone" else set()
    assert choose_voters(nodes, voters, 1, gone, most) == chosen
    for leader in chosen:
        assert choose_voters(nodes, chosen, leader, gone, most) == chosen
