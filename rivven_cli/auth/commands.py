"""`rivven auth`: hash-password and try-login, which need no server, clear-refusals, and API tokens."""

from __future__ import annotations

import os
from pathlib import Path

import click

from rivven_cli.auth.clear_refusals import clear_refusals
from rivven_cli.auth.token import token
from rivven_cli.auth.try_login import try_login
from rivven_cli.output import output_option, show_one
from rivven_cli.passwords import password_file_option, typed_password


@click.group()
def auth() -> None:
    """Hash passwords, try logins, clear refused passwords, and manage API tokens."""


@auth.command("hash-password")
@password_file_option
@click.option(
    "--mechanism",
    type=click.Choice(["SCRAM-SHA-256", "SCRAM-SHA-512"], case_sensitive=False),
    default="SCRAM-SHA-256",
    show_default=True,
)
@click.option("--iterations", type=click.IntRange(4096, 1_000_000), default=600_000, show_default=True)
@click.option(
    "--argon2id",
    is_flag=True,
    help="An Argon2id hash, for PLAIN and Basic only. The broker computes it, not the client.",
)
@output_option
def hash_password(
    password_file: Path | None, mechanism: str, iterations: int, argon2id: bool, output: str
) -> None:
    """Print a password_hash value for the users file.

    The format is $scram-sha-256$iterations$salt$stored-key$server-key, or $argon2id$...
    """
    from rivven.identity.passwords import hash_argon2id
    from rivven.identity.passwords import hash_password as hashed
    from rivven.protocol.scram import ScramMechanism

    password = typed_password(password_file)
    if argon2id:
        text = hash_argon2id(password, os.urandom)
    else:
        text = hashed(password, ScramMechanism(mechanism.upper()), os.urandom, iterations)
    if output == "table":
        click.echo(text)
    else:
        show_one(output, {"password_hash": text})


auth.add_command(clear_refusals)
auth.add_command(token)
auth.add_command(try_login)
