"""Earlier spellings of commands and options. Scripts may go on using them, and no help shows them."""

from __future__ import annotations

from copy import copy
from typing import Any

import click

_ADD_AND_REMOVE = {"add": "create", "remove": "delete"}
_OF_TRANSFORMS = {"--input": "--input-topic", "--output": "--output-topic", "--format": "-o"}

ALIASES: dict[str, dict[str, str]] = {
    "acl": _ADD_AND_REMOVE,
    "audit export": {"--format": "--output"},
    "audit tail": {"--lines": "--limit"},
    "auth token create": {"--allow-cidr": "--network"},
    "authz": {"show": "describe"},
    "bench connections": {"--bootstrap": "--bootstrap-server"},
    "bench fetch": {"--bootstrap": "--bootstrap-server"},
    "bench latency": {"--bootstrap": "--bootstrap-server"},
    "bench produce": {"--bootstrap": "--bootstrap-server"},
    "bridge": {"status": "describe", "update": "alter"},
    "bridge promote": {"--wait": "--within"},
    "cluster": {"info": "describe"},
    "config": {"show": "describe"},
    "group alter": {"--config": "--set"},
    "keys reencrypt": {"--follow": "--wait"},
    "profile create": {"--cert": "--certificate"},
    "quota": {"set": "alter", "remove": "delete"},
    "rbac": {**_ADD_AND_REMOVE, "assign": "grant", "unassign": "revoke"},
    "revocation": _ADD_AND_REMOVE,
    "rules": _ADD_AND_REMOVE,
    "schema": {"get": "describe", "register": "create"},
    "session": {"kill": "delete"},
    "source": {"forget": "delete"},
    "tenant issuer": _ADD_AND_REMOVE,
    "tenant issuer create": {"--ca-file": "--ca"},
    "tls expiry": {"--within": "--expires-within"},
    "tls verify-config": {"--within": "--expires-within"},
    "topic alter": {"--replicas": "--replication-factor", "--config": "--set"},
    "topic create": {
        "--replicas": "--replication-factor",
        "--config": "--set",
        "--validate-only": "--dry-run",
    },
    "transform": {"deploy": "create"},
    "transform create": _OF_TRANSFORMS,
    "transform test": _OF_TRANSFORMS,
    "user": {"show": "describe"},
    "wasm": {"remove": "delete"},
    "wasm sign": {"--to": "--out"},
}
"""The old spellings of subcommands and options.

For each command's path, it maps an alias to the current name.
"""


class _AliasedOption(click.Option):
    """An option that is also parsed under `alias`. Help and errors are those of the plain option."""

    def __init__(self, plain: click.Parameter, alias: str) -> None:
        vars(self).update(vars(plain))
        self.opts, self._plain = [*plain.opts, alias], plain

    def get_help_record(self, ctx: click.Context) -> tuple[str, str] | None:
        return self._plain.get_help_record(ctx)

    def get_error_hint(self, ctx: Any) -> str:
        return self._plain.get_error_hint(ctx)


class TransformCommand(click.Command):
    """A transform command in which --output is an old alias of --output-topic.

    If --output-topic is given too, --output means the output format, as in all other commands.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        parts = [word.partition("=") for word in args]
        if any(flag == "--output-topic" for flag, _, _ in parts):
            args = ["".join(("--format" if flag == "--output" else flag, *rest)) for flag, *rest in parts]
        return super().parse_args(ctx, args)


def add_aliases(command: click.Command, path: str, *, completing: bool) -> None:
    """Adds the hidden aliases of `command` and its subcommands.

    During shell completion, options get no aliases, because the shell would offer them.
    """
    inner = command.commands if isinstance(command, click.Group) else {}
    for name, each in inner.items():
        add_aliases(each, f"{path} {name}", completing=completing)
    for alias, name in ALIASES.get(path, {}).items():
        if not alias.startswith("-"):
            inner[alias] = copy(inner[name])
            inner[alias].hidden = True
        elif not completing:
            command.params = [
                _AliasedOption(each, alias) if name in each.opts and alias not in each.opts else each
                for each in command.params
            ]
