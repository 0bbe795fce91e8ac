"""`rivven profile`: keeps addresses and logins under names, in profiles.yaml."""

from __future__ import annotations

import os
from pathlib import Path

import click

from rivven_cli.current_addresses import current_admin_url, current_servers
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.name_value_pairs import parse_name_values
from rivven_cli.output import (
    confirm,
    dry_run_option,
    output_option,
    report_done,
    report_dry_run,
    show_rows,
    warn,
    yes_option,
)
from rivven_cli.passwords import ask_password, read_password
from rivven_cli.session import CliSession, pass_session
from rivven_cli.shell_completion import profiles
from rivven_cli.unit_options import convert_setting_units

_FILE = click.Path(path_type=Path, exists=True, dir_okay=False, resolve_path=True)
DEFAULT_MECHANISM = "SCRAM-SHA-512"


@click.group()
def profile() -> None:
    """Store addresses and credentials as named profiles, for --profile NAME."""


@profile.command("create")
@click.argument("name")
@click.option("--bootstrap-server", "servers", metavar="HOST:PORT", help="The brokers, separated by commas.")
@click.option("--user", metavar="NAME", help="Authenticate as this user; prompts for the password.")
@click.option(
    "--password-file",
    type=click.Path(path_type=Path, dir_okay=False, allow_dash=True),
    metavar="FILE",
    help="A password file, which the profile refers to; - reads the password from standard input.",
)
@click.option("--password-env", metavar="NAME", help="An environment variable that holds the password.")
@click.option(
    "--token-file",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    metavar="FILE",
    help="Authenticate with the JWT in this file, which may rotate, such as a service account's token.",
)
@click.option("--tls/--no-tls", default=None, help="Whether to encrypt; on with a user or a certificate.")
@click.option("--ca", type=_FILE, metavar="FILE", help="The CA that signed the brokers' certificates.")
@click.option("--certificate", "cert", type=_FILE, metavar="FILE", help="The client certificate.")
@click.option("--key", type=_FILE, metavar="FILE", help="The private key of the client certificate.")
@click.option(
    "--admin-url", metavar="URL", help="The Admin API. The broker is asked for it, unless this is ''."
)
@click.option(
    "--from", "source", type=_FILE, metavar="FILE", help="Start from the settings of a properties file."
)
@click.option(
    "--set", "others", multiple=True, metavar="NAME=VALUE", help="A librdkafka setting; repeatable."
)
@click.option("--use", is_flag=True, help="Make it the default profile.")
@click.option("--replace", is_flag=True, help="Replace a profile of this name.")
@output_option
@pass_session
def create(
    session: CliSession,
    name: str,
    servers: str | None,
    user: str | None,
    password_file: Path | None,
    password_env: str | None,
    token_file: Path | None,
    tls: bool | None,
    ca: Path | None,
    cert: Path | None,
    key: Path | None,
    admin_url: str | None,
    source: Path | None,
    others: tuple[str, ...],
    use: bool,
    replace: bool,
    output: str,
) -> None:
    """Store a profile. Passwords are kept in files of their own that only you can read."""
    from rivven_client.stored_profiles import require_name, store_profile, store_secret, stored_profiles

    if password_file is not None and password_env is not None:
        raise click.UsageError("--password-file and --password-env exclude each other.")
    try:
        require_name(name)
    except ValueError as error:
        raise click.UsageError(f"{error}.") from None
    path = _path()
    if not replace and name in {profile.name for profile in stored_profiles(path)}:
        raise CommandFailed(f"there is a profile {name} already", "replace it with --replace", Exit.EXISTS)
    given = {
        "bootstrap.servers": servers or session.servers,
        "sasl.username": user,
        "ssl.ca.location": ca,
        "ssl.certificate.location": cert,
        "ssl.key.location": key,
        "admin.url": admin_url or session.admin_url,
    }
    settings, secrets = _read_properties(source)
    settings |= {setting: str(value) for setting, value in given.items() if value} | _parse_set_options(
        others
    )
    if not settings.get("bootstrap.servers"):
        raise click.UsageError("Name the brokers with --bootstrap-server HOST:PORT.")
    by_password = user is not None or password_file is not None or password_env is not None
    if token_file is not None:
        _use_token_file(token_file, settings, secrets, refused=by_password or tls is False)
    _choose_protocol(settings, tls)
    if by_password:
        secrets.pop("sasl.password", None)  # The file's password may be another user's.
        settings |= _password_reference(password_file, password_env)
        if "sasl.password" not in settings:
            secrets["sasl.password"] = _password(password_file)
    for setting, secret in secrets.items():
        reference = store_secret(path, name, setting, secret)
        if setting.endswith(".pem"):  # A key store's content is saved as a PEM file.
            settings.setdefault(setting.replace(".pem", ".location"), reference.removeprefix("file:"))
        else:
            settings[setting] = reference
    store_profile(path, name, settings, default=use)
    if "admin.url" not in settings and "" not in (admin_url, session.admin_url):
        settings |= _discover_addresses(path, name, session.timeout_s)
        store_profile(path, name, settings)
    facts = {"profile": name, "default": use, "file": str(path), "settings": settings}
    report_done(output, f"profile {name} stored; check it with: rivven --profile {name} doctor", facts)


def _discover_addresses(path: Path, name: str, timeout_s: float) -> dict[str, str]:
    """Discovers further nodes and `admin.url` for a stored profile. A failure only warns, because the broker
    may be down.
    """
    from rivven_client.admin.discovery import find_admin_url
    from rivven_client.failures import ClientFailed
    from rivven_client.profile import ProfileError, read_profile

    found = {}
    try:
        stored = read_profile(path, name, os.environ)
        assert stored is not None
        found["bootstrap.servers"] = current_servers(stored, timeout_s, keeps_silent=True)
        found["admin.url"] = find_admin_url(stored, timeout_s)
    except (ClientFailed, ProfileError) as why:
        warn(f"the Admin API was not found ({why}); to name it, repeat this with --replace --admin-url URL")
    return found


@profile.command("refresh")
@click.argument("name", shell_complete=profiles)
@dry_run_option
@output_option
@pass_session
def refresh(session: CliSession, name: str, dry_run: bool, output: str) -> None:
    """Bring a profile's addresses up to date, after nodes were added, replaced or removed.

    It adds running nodes until three are named, and drops the addresses that no longer answer. If none
    answers, name a running node with --bootstrap-server.
    """
    from rivven_client.failures import ClientFailed
    from rivven_client.profile import read_profile
    from rivven_client.stored_profiles import change_settings

    path = _require_profile_file(name)
    stored = read_profile(path, name, os.environ)
    assert stored is not None
    asked = stored.with_servers(session.servers) if session.servers else stored
    before = {"bootstrap.servers": stored.servers, "admin.url": stored.admin_url}
    now = before | {"bootstrap.servers": current_servers(asked, session.timeout_s)}
    if session.admin_url:
        now["admin.url"] = session.admin_url
    elif stored.admin_url:
        try:
            now["admin.url"] = current_admin_url(asked, session.timeout_s)
        except ClientFailed as why:
            warn(f"warning: admin.url stays as it is, because the Admin API was not found: {why}")
    changes = {setting: value for setting, value in now.items() if value != before[setting]}
    facts = {"profile": name, "changed": changes}
    described = " and ".join(f"{setting} to {value}" for setting, value in changes.items())
    if not changes:
        report_done(output, f"profile {name} is unchanged", facts)
    elif dry_run:
        report_dry_run(output, f"set {described}", facts)
    else:
        change_settings(path, name, changes)
        report_done(output, f"profile {name}: set {described}", facts)


@profile.command("use")
@click.argument("name", shell_complete=profiles)
@output_option
def use_(name: str, output: str) -> None:
    """Make a profile the default one."""
    from rivven_client.stored_profiles import choose_default

    choose_default(_require_profile_file(name), name)
    report_done(output, f"{name} is the default profile", {"default": name})


@profile.command("delete")
@click.argument("name", shell_complete=profiles)
@yes_option
@dry_run_option
@output_option
def delete(name: str, yes: bool, dry_run: bool, output: str) -> None:
    """Delete a profile, and the secrets that `create` has stored for it. Your own files are kept."""
    from rivven_client.stored_profiles import delete_profile

    path = _require_profile_file(name)
    if dry_run:
        report_dry_run(output, f"delete the profile {name} with its stored secrets", {"name": name})
        return
    confirm(f"Delete the profile {name} with its stored secrets?", yes)
    delete_profile(path, name)
    report_done(output, f"profile {name} deleted", {"deleted": name})


@profile.command("list")
@output_option
def list_(output: str) -> None:
    """List profiles; the default one is marked."""
    from rivven_client.stored_profiles import stored_profiles

    rows = [
        {
            "name": profile.name,
            "default": profile.default,
            "servers": profile.settings.get("bootstrap.servers"),
            "user": profile.settings.get("sasl.username"),
            "protocol": profile.settings.get("security.protocol", "PLAINTEXT"),
            "admin_url": profile.settings.get("admin.url"),
        }
        for profile in stored_profiles(_path())
    ]
    show_rows(output, rows, ("name", "default", "servers", "user", "protocol"))


def _path() -> Path:
    from rivven_client.profile import profiles_path

    return profiles_path(os.environ)


def _require_profile_file(name: str) -> Path:
    """Returns the path of the profiles file. Raises CommandFailed if it has no profile `name`."""
    from rivven_client.stored_profiles import stored_profiles

    path = _path()
    known = [profile.name for profile in stored_profiles(path)]
    if name not in known:
        there = f"there are: {', '.join(known)}" if known else "make one with `rivven profile create`"
        raise CommandFailed(f"there is no profile {name}", there, Exit.NOT_FOUND)
    return path


def _read_properties(source: Path | None) -> tuple[dict[str, str], dict[str, str]]:
    """Reads a properties file. Returns its plain settings, and the secrets and PEMs to store separately."""
    from rivven_client.profile import SECRETS, TOKEN_URL, read_properties

    if source is None:
        return {}, {}
    found = read_properties(source)
    settings = {**found.settings, "admin.url": found.admin_url, "admin.token": found.admin_token}
    if found.token_file:
        settings[TOKEN_URL] = Path(found.token_file).as_uri()
    settings = {key: value for key, value in settings.items() if value}
    for key in settings:
        if key.endswith(".location"):  # Absolute paths work from any directory.
            settings[key] = str(Path(settings[key]).absolute())
    apart = [key for key in settings if key in SECRETS or key.endswith(".pem")]
    return settings, {key: settings.pop(key) for key in apart}


def _use_token_file(file: Path, settings: dict[str, str], secrets: dict[str, str], refused: bool) -> None:
    """Replaces a profile's login by a JWT file.

    Links in its path are not resolved, because the kubelet rotates a token by changing them.
    """
    from rivven_client.profile import TOKEN_URL

    if refused:
        raise click.UsageError("--token-file excludes a user, a password and --no-tls.")
    for found in (settings, secrets):
        for key in [key for key in found if key.startswith("sasl.") and not key.endswith(".extensions")]:
            del found[key]
    settings |= {"security.protocol": "SASL_SSL", "sasl.mechanism": "OAUTHBEARER"}
    settings[TOKEN_URL] = file.absolute().as_uri()


def _parse_set_options(texts: tuple[str, ...]) -> dict[str, str]:
    from rivven_client.profile import SECRETS

    found = convert_setting_units(parse_name_values(texts, "--set"))
    for key in SECRETS & found.keys():
        if not found[key].startswith(("file:", "env:")):
            raise click.UsageError(f"--set {key} takes file:PATH or env:NAME: others can read arguments.")
    return found


def _choose_protocol(settings: dict[str, str], tls: bool | None) -> None:
    """Derive the security protocol from the other settings unless one names it.

    A password is never sent unencrypted by default.
    """
    before = settings.get("security.protocol", "").upper()
    login = "sasl.username" in settings or before.startswith("SASL_")
    if tls is None:
        tls = (
            before.endswith("SSL")
            or (not before and login)
            or any(key.startswith("ssl.") for key in settings)
        )
    if login:
        settings.setdefault("sasl.mechanism", settings.pop("sasl.mechanisms", DEFAULT_MECHANISM))
    settings["security.protocol"] = ("SASL_" if login else "") + ("SSL" if tls else "PLAINTEXT")


def _password_reference(file: Path | None, variable: str | None) -> dict[str, str]:
    if variable is not None:
        return {"sasl.password": f"env:{variable}"}
    if file is not None and str(file) != "-":
        read_password(file)  # This reports an unusable file at once.
        return {"sasl.password": f"file:{file.absolute()}"}
    return {}


def _password(file: Path | None) -> str:
    password = ask_password(twice=False) if file is None else read_password(file)
    if not password:
        raise click.UsageError("The password is empty.")
    return password
