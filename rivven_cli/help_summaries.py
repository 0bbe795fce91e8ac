"""The summaries in a group's list of commands."""

from __future__ import annotations

import sys

import click


def keep_whole_summaries(command: click.Command) -> None:
    """Makes each subcommand's summary the whole first sentence of its help.

    Click cuts a summary that it derives to one line, but wraps one that is given.
    """
    if isinstance(command, click.Group):
        for each in command.commands.values():
            each.short_help = each.get_short_help_str(limit=sys.maxsize)
            keep_whole_summaries(each)
