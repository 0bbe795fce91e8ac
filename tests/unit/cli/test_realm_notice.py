"""Which commands name their tenant or namespace."""

import click
import pytest

from rivven_cli.main import cli
from rivven_cli.realm_notice import REACHES, Reach, reach_of


@pytest.mark.parametrize(
    ("command", "reach"),
    [
        ("topic delete", Reach.NAMESPACE),
        ("a new command", Reach.NAMESPACE),
        ("role grant", Reach.LOGIN),
        ("auth token create", Reach.LOGIN),
        ("auth token revoke", Reach.TENANT),
        ("user list", Reach.NONE),
        ("cluster drain", Reach.NONE),
    ],
)
def test_command_names_its_namespace_unless_it_is_listed(command, reach):
    assert reach_of(command) is reach


def test_each_listed_name_is_that_of_a_command():
    for name in REACHES:
        found = cli
        for word in name.split():
            found = found.get_command(click.Context(found), word)
            assert found is not None and found.name == word, name
