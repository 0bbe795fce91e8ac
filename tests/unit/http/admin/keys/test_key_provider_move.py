"""Which nodes without `previous` keep a move to another key provider unfinished."""

import pytest

from rivven.http.admin.keys.key_provider_move import mark_nodes_left_behind
from rivven.keys.operations import Moved

KEYRING = "the keyring in the key store"


def vault(node, address="https://new"):
    return f"the Vault key transit/rivven-{node} at {address}"


@pytest.mark.parametrize(
    ("previous", "staying_with", "is_left_behind"),
    [
        (KEYRING, KEYRING, True),
        (KEYRING, vault(2), False),
        (vault(1, "https://old"), vault(2, "https://old"), True),
        (vault(1, "https://old"), vault(2), False),
        ("the Vault key old/rivven-1 at https://new", "the Vault key old/rivven-2 at https://new", True),
    ],
)
def test_node_that_stays_is_a_problem_unless_it_is_at_the_new_provider(
    previous, staying_with, is_left_behind
):
    moved, staying = mark_nodes_left_behind([Moved(1, vault(1), previous), Moved(2, staying_with)])
    assert not moved.problem
    assert bool(staying.problem) is is_left_behind
