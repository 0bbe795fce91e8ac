"""`rivven auth try-login`: asks the configured password provider as a broker would, and shows each step."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import click

from rivven_cli.data_directory import load_config
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import output_option, show_one, warn
from rivven_cli.passwords import ask_password, password_file_option, read_password

if TYPE_CHECKING:
    from rivven.config.models import Config
    from rivven.config.password_provider import PasswordProviderConfig
    from rivven.identity.external_principal_names import ExternalGroups, ExternalNames
    from rivven.identity.password_provider import ProviderAnswer

_LOCAL_NAME_HINT = "set auth.password_provider.prefix, or rename the local user"


@click.command("try-login")
@click.argument("name")
@click.option(
    "--config",
    "file",
    required=True,
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="The broker's configuration file.",
)
@password_file_option
@click.option("--look-up", is_flag=True, help="Ask without a password, as the broker's rechecks do.")
@output_option
def try_login(name: str, file: Path, password_file: Path | None, look_up: bool, output: str) -> None:
    """Try a login with the password provider (such as LDAP), and show each step, the principal and groups.

    It needs no running broker. It exits with 11 if the login is refused, and with 10 if the provider is
    unavailable. Of the local users, it knows only those that the configuration and the users file name.
    """
    from rivven.identity.external_principal_names import ExternalNames
    from rivven.text import visible

    if look_up and password_file is not None:
        raise click.UsageError("--look-up takes no password.")
    config = load_config(file, False)
    section = config.auth.password_provider
    if section is None:
        raise CommandFailed(f"{file} has no auth.password_provider", "see docs/secure/ldap.md", Exit.CONFIG)
    local = _read_local_names(config)
    names = ExternalNames(local)
    if problem := names.problem(name):
        raise CommandFailed(f"the provider is not asked: {problem}", code=Exit.AUTHENTICATION)
    password = None
    if not look_up:
        password = ask_password(twice=False) if password_file is None else read_password(password_file)
        _refuse_local_login(name, password, local)
    steps: list[str] = []

    def show_step(text: str) -> None:
        steps.append(text)
        click.echo(f"- {visible(text)}", err=output != "table")

    principal, groups = _admit(_ask_provider(section, name, password, show_step), section, names)
    facts = {"principal": f"User:{principal}", "groups": list(groups.granting)}
    if groups.deny_only:
        facts["deny_only_groups"] = list(groups.deny_only)
    show_one(output, facts if output == "table" else facts | {"steps": steps})


def _refuse_local_login(name: str, password: str, local: _ConfiguredNames) -> None:
    from rivven.identity.external_principal_names import fold_name
    from rivven.identity.providers.provider_logins import why_login_is_local

    folded = frozenset(map(fold_name, local.users | local.super_users))
    if reason := why_login_is_local(name, password, folded, has_token=lambda _: False):
        raise CommandFailed(f"the provider is not asked: {reason}", code=Exit.AUTHENTICATION)


def _ask_provider(
    section: PasswordProviderConfig, name: str, password: str | None, on_step: Callable[[str], None]
) -> ProviderAnswer:
    import asyncio

    from rivven.core.plugin_lookup import UnknownExtension
    from rivven.identity.providers.provider_calls import ProviderCalls
    from rivven.identity.providers.provider_loader import load_password_provider

    try:
        provider = load_password_provider(section)
    except UnknownExtension as error:
        raise CommandFailed(str(error), "correct auth.password_provider", Exit.CONFIG) from None
    calls = ProviderCalls(provider, threads=1, timeout_secs=section.timeout_secs)
    try:
        if password is None:
            return asyncio.run(calls.look_up(name, on_step))
        if calls.lookup_problem:
            warn(f"the broker will not notice disabled, deleted or moved users: {calls.lookup_problem}")
        return asyncio.run(calls.check_password(name, password, on_step))
    finally:
        calls.close()


def _admit(
    answer: ProviderAnswer, section: PasswordProviderConfig, names: ExternalNames
) -> tuple[str, ExternalGroups]:
    """Returns the names by which rules know the user and the groups. Raises CommandFailed."""
    from rivven.identity.password_provider import Refused, Unavailable

    if isinstance(answer, Unavailable):
        raise CommandFailed(f"the provider is unavailable: {answer.reason}", code=Exit.UNREACHABLE)
    if isinstance(answer, Refused):
        raise CommandFailed(f"the login is refused: {answer.reason}", code=Exit.AUTHENTICATION)
    principal = section.principal_name(answer.name)
    groups = names.split_groups(
        section.group_names(answer.groups), section.group_names(answer.deny_only_groups)
    )
    if problem := names.login_problem(principal, groups):
        hint = _LOCAL_NAME_HINT if " is that of " in problem else ""
        raise CommandFailed(f"the broker refuses the answer: {problem}", hint, Exit.AUTHENTICATION)
    return principal, groups


@dataclass(frozen=True)
class _ConfiguredNames:
    """The `LocalNames` that files tell. Only a broker can read its stored users."""

    users: frozenset[str]
    super_users: frozenset[str]
    groups: frozenset[str]

    def is_user(self, name: str) -> bool:
        return name in self.users

    def is_super_user(self, name: str) -> bool:
        return name in self.super_users

    def is_group(self, name: str) -> bool:
        return name in self.groups


def _read_local_names(config: Config) -> _ConfiguredNames:
    from rivven.identity.user_files import UsersFileError
    from rivven.identity.users_file_watcher import read_users_file, users_file
    from rivven.telemetry import Metrics

    path = config.auth.users_file
    try:
        users = {} if path is None else read_users_file(users_file(path, Metrics()))[1]
    except UsersFileError as error:
        raise CommandFailed(f"auth.users_file: {error}", "correct the users file", Exit.CONFIG) from None
    super_users = frozenset(each.partition(":")[2] for each in config.authorization.super_users)
    groups = frozenset(group for user in users.values() for group in user.groups)
    return _ConfiguredNames(frozenset(users), super_users, groups)
