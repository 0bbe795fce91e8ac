"""Gives the commands that we print for pasting the connection options of the command that prints them.

Without them, a hint of `rivven --profile staging ...` would act on the broker of the default profile. Many
hints come from the broker, which does not know those options, so they are added when a line is printed.
JSON and YAML stay as the broker has sent them.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Sequence

import click

from rivven_client.profile import Profile

TYPED = "rivven.connection"
"""The key of the connection options in `Context.meta`, which a command shares with its groups."""

_WHERE = ("--command-config", "--profile", "--bootstrap-server", "--admin-url")
_REALM = ("--tenant", "--namespace")
_COMMAND = re.compile(r"(?:^ *|`|[:;] |&& )rivven(?= (?:--\S+ \S+ )*([a-z][^`;]*))")
"""Matches the word `rivven` where a command begins. The group has the words after its leading options."""


def add_typed_options(line: str) -> str:
    """Adds the typed connection options to each command in a sentence that connects to a broker."""
    if "rivven " not in line or not typed_options(with_realm=True):
        return line

    def complete(found: re.Match[str]) -> str:
        own = re.split("[`;]", line[found.end() :], maxsplit=1)[0].split()
        if not _connects(found[1].split()) or _chooses_broker(own):
            return found[0]
        # A sentence that speaks of a tenant's options has chosen them, or advises against them.
        options = typed_options(with_realm=not any(flag in line for flag in _REALM))
        return f"{found[0]} {shlex.join(options)}".rstrip()

    return _COMMAND.sub(complete, line)


def add_options(command: str, options: Sequence[str]) -> str:
    """Puts options before the first word of one whole command, whose arguments may be any text."""
    return f"{shlex.join(['rivven', *options])} {command.removeprefix('rivven ')}"


def typed_options(*, with_realm: bool = False) -> list[str]:
    """Returns the options with which the running command was told where to connect.

    RIVVEN_PROFILE counts as --profile, because it may have been set for this one command.
    """
    context = click.get_current_context(silent=True)
    if context is None:
        return []
    typed = context.meta.get(TYPED, {})
    profile = os.environ.get("RIVVEN_PROFILE")
    if profile and "--command-config" not in typed and _takes_connection_options(context.command):
        typed = {"--profile": profile, **typed}
    flags = _WHERE + _REALM if with_realm else _WHERE
    return [word for flag in flags if flag in typed for word in (flag, str(typed[flag]))]


def options_for_administrator(profile: Profile) -> list[str]:
    """Returns options that name the caller's broker and not its credentials, for a grant that it lacks."""
    if not typed_options():
        return []
    admin = ["--admin-url", profile.admin_url] if profile.admin_url else []
    return ["--bootstrap-server", profile.servers, *admin]


def _chooses_broker(words: list[str]) -> bool:
    return not {"--command-config", "--profile", "--bootstrap-server", "--help"}.isdisjoint(words)


def _connects(words: list[str]) -> bool:
    """Whether the words begin with a command that takes the connection options."""
    root = click.get_current_context().find_root()
    command = root.command
    for word in words:
        inner = command.get_command(root, word.rstrip(",.)")) if isinstance(command, click.Group) else None
        if inner is None:
            break
        command = inner
    return command is not root.command and _takes_connection_options(command)


def _takes_connection_options(command: click.Command) -> bool:
    return any("--command-config" in each.opts for each in command.params)
