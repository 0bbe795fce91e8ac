"""The options of the transform commands."""

import pytest

from rivven_cli.transform.commands import transform


@pytest.mark.parametrize("name", ["create", "test"])
def test_transform_command_takes_its_format_as_all_other_commands_do(name):
    assert ["-o", "--output"] in [option.opts for option in transform.commands[name].params]
