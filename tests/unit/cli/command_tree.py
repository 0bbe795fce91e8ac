"""Walks the tree of commands."""

from __future__ import annotations

from collections.abc import Iterator

import click

from rivven_cli.main import cli


def every_command() -> Iterator[tuple[list[str], click.Command]]:
    def walk(path: list[str], command: click.Command) -> Iterator[tuple[list[str], click.Command]]:
        yield path, command
        if isinstance(command, click.Group):
            context = click.Context(command)
            for name in command.list_commands(context):
                inner = command.get_command(context, name)
                assert inner is not None
                yield from walk([*path, name], inner)

    yield from walk([], cli)
