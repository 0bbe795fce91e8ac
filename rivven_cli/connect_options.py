"""The options that say where to connect. They stand before a command or after it, and the last one counts."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from rivven_cli.session import connection_option_callback, needs_connection
from rivven_cli.shell_completion import profiles
from rivven_cli.unit_options import Time

_OPTIONS: dict[str, dict[str, Any]] = {
    "--profile": {
        "metavar": "NAME",
        "shell_complete": profiles,
        "help": "A profile of ~/.config/rivven/profiles.yaml.",
    },
    "--bootstrap-server": {"metavar": "HOST:PORT", "help": "The broker to connect to."},
    "--command-config": {
        "type": click.Path(path_type=Path, dir_okay=False),
        "metavar": "FILE",
        "help": "Client settings as a properties file (librdkafka's or Java's names).",
    },
    "--admin-url": {"metavar": "URL", "help": "The Admin API: https://HOST:PORT."},
    "--namespace": {"metavar": "[TENANT/]NAME", "help": "Act in this namespace of your tenant."},
    "--tenant": {"metavar": "NAME", "help": "Act in your whole tenant; for data, in its namespace default."},
    "--timeout": {"type": Time("s", 0.1, 3600), "help": "How long to wait for a response; 15s by default."},
}
_EPILOG = "The connection options that `rivven --help` lists work here too."


class _UnlistedOption(click.Option):
    """An option left out of --help that the shell still completes, unlike click's hidden options."""

    def get_help_record(self, ctx: click.Context) -> None:
        return None


def connection_options(kind: type[click.Option] = click.Option) -> list[click.Parameter]:
    """Returns the connection options. Their names are prefixed to avoid arguments such as `tenant`."""
    return [
        kind(
            [flag, f"connection{flag[1:].replace('-', '_')}"],
            expose_value=False,
            callback=connection_option_callback(flag),
            **details,
        )
        for flag, details in _OPTIONS.items()
    ]


def add_connection_options(command: click.Command) -> bool:
    """Adds the connection options to each subcommand that connects to a broker, and to its parent groups.

    Returns whether any subcommand connects.
    """
    inner = command.commands.values() if isinstance(command, click.Group) else ()
    if not any([needs_connection(command), *map(add_connection_options, inner)]):
        return False
    if not any(isinstance(parameter, _UnlistedOption) for parameter in command.params):
        own = {flag for parameter in command.params for flag in parameter.opts}
        command.params += [each for each in connection_options(_UnlistedOption) if own.isdisjoint(each.opts)]
        command.epilog = "\n\n".join(filter(None, (command.epilog, _EPILOG)))
    return True
