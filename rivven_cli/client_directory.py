"""Writes the client files for a new login: a tenant's administrator, a bridge, or a user of the demo."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

import click

from rivven_cli.exits import CommandFailed
from rivven_client.profile import ADMIN_FILE, Profile
from rivven_shared.gitignore import make_ignored_directory
from rivven_shared.symlinks import file_to_replace

CLIENT_FILE = "client.properties"

_SHARED = ("bootstrap.servers", "ssl.ca.location", "ssl.endpoint.identification.algorithm")
"""The settings copied from the operator's profile. They exclude the operator's credentials."""

client_directory_option = click.option(
    "--client-dir",
    "directory",
    type=click.Path(path_type=Path, file_okay=False),
    metavar="DIR",
    help=f"Write the administrator's credentials to DIR/{CLIENT_FILE}, for --command-config and librdkafka.",
)


def check_directory(directory: Path) -> None:
    """Raises UsageError if the client files exist. Call it first, because a password is shown only once."""
    for name in CLIENT_FILE, ADMIN_FILE:
        if os.path.lexists(directory / name):
            raise click.UsageError(f"{directory / name} exists already.")


def write_directory(
    directory: Path, operator: Profile, user: str, password: str, replacing: str | None = None
) -> None:
    """Writes the login to `client.properties`, and overwrites no file. Raises CommandFailed.

    With `replacing`, the login goes to the file of that name, and existing files are overwritten.
    """
    settings = {name: operator.settings[name] for name in _SHARED if name in operator.settings}
    settings |= {
        "security.protocol": "SASL_SSL" if operator.uses_tls else "SASL_PLAINTEXT",
        "sasl.mechanism": "SCRAM-SHA-256",
        "sasl.username": user,
        "sasl.password": password,
    }
    try:
        make_ignored_directory(directory)
        if replacing and not operator.settings.get("ssl.ca.pem"):
            (directory / "ca.crt").unlink(missing_ok=True)
        write = _replace if replacing else _write
        if authority := operator.settings.get("ssl.ca.pem"):
            write(directory / "ca.crt", authority)
            settings["ssl.ca.location"] = str(directory / "ca.crt")
        if "ssl.ca.location" in settings and os.path.exists(settings["ssl.ca.location"]):
            settings["ssl.ca.location"] = os.path.abspath(settings["ssl.ca.location"])
        write(directory / (replacing or CLIENT_FILE), _properties_text(settings))
        write(directory / ADMIN_FILE, _properties_text({"admin.url": operator.admin_url}))
    except OSError as error:
        raise CommandFailed(
            f"{error.filename}: {error.strerror}", "the login above works all the same"
        ) from None


def _properties_text(settings: Mapping[str, str]) -> str:
    return "".join(f"{name}={value}\n" for name, value in settings.items())


def _replace(path: Path, text: str) -> None:
    """A symbolic link stays, and its target is replaced."""
    real = file_to_replace(path)
    new = real.with_name(f".{real.name}.new")
    new.unlink(missing_ok=True)
    _write(new, text)
    new.replace(real)


def _write(path: Path, text: str) -> None:
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w", encoding="utf-8") as file:
        file.write(text)
