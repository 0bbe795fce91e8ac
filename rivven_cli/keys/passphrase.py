"""`rivven keys passphrase`: through the Admin API for a running broker, with --config for a stopped one."""

from __future__ import annotations

import sys
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, cast

import click

from rivven_cli.data_directory import data_dir_option, load_config_and_data_dir
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import output_option, report_done
from rivven_cli.session import CliSession, pass_session
from rivven_client.admin import rest
from rivven_shared.file_owners import why_failed

if TYPE_CHECKING:
    from rivven_shared.admin_answers import KeyringInfo

ANSWER_SECONDS = 60.0
"""The timeout of the call. A node waits 50 s for the others."""

BACKUPS = (
    "Backups of a keyring keep the passphrase that they had, or none: back it up anew, and destroy them."
)


@click.command("passphrase")
@click.option(
    "--remove", is_flag=True, help="Leave the keyring without a passphrase. Remove the setting first."
)
@click.option(
    "--config",
    "config_path",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="The configuration file of a stopped broker.",
)
@data_dir_option
@click.option(
    "--old-passphrase-file",
    "old_file",
    type=click.Path(path_type=Path, dir_okay=False, allow_dash=True),
    metavar="FILE",
    help="With --config: read the old passphrase from FILE (- is standard input), instead of asking for it.",
)
@output_option
@pass_session
def passphrase(
    session: CliSession,
    remove: bool,
    config_path: Path | None,
    data_dir: Path | None,
    old_file: Path | None,
    output: str,
) -> None:
    """Set, change or remove the keyring's passphrase, to match storage.encryption.file.passphrase.

    First put the new passphrase where that setting points. Every running node then rereads its configuration,
    and does not need the old passphrase. A stopped broker needs the old passphrase and --config. Keep the old
    passphrase until the command has succeeded.
    """
    if config_path is not None:
        keyrings = _seal_stopped_broker(config_path, data_dir, old_file, remove)
    elif data_dir is not None or old_file is not None:
        raise click.UsageError("--data-dir and --old-passphrase-file are for a stopped broker: add --config.")
    else:
        answer = rest.take_over_passphrase(
            session.admin_with_timeout(ANSWER_SECONDS), body={"remove": remove}
        )
        keyrings = answer["items"]
    lines = [_describe_keyring(keyring) for keyring in keyrings if not keyring["problem"]]
    if any(keyring["changed"] for keyring in keyrings):
        lines.append(BACKUPS)
    if lines or output != "table":
        report_done(output, lines, {"items": keyrings})
    _require_all(keyrings, remove)


def _seal_stopped_broker(
    config_path: Path, data_dir: Path | None, old_file: Path | None, remove: bool
) -> list[KeyringInfo]:
    config = load_config_and_data_dir(config_path, data_dir)
    from dataclasses import asdict

    from rivven.app.offline.offline_passphrase import seal_keyrings
    from rivven.core.start_failures import StartFailed

    try:
        found = seal_keyrings(config, cache(partial(_old_passphrase, old_file)), remove=remove)
    except StartFailed as failure:
        raise CommandFailed(failure.reason, failure.hint, failure.exit_code) from None
    except OSError as error:
        raise CommandFailed(f"{error.filename}: {why_failed(error)}", code=Exit.DATA_DIRECTORY) from None
    return [cast("KeyringInfo", asdict(each)) for each in found]


def _old_passphrase(file: Path | None) -> str:
    from rivven_cli.passwords import read_password
    from rivven_shared.secret_text import secret_in

    if file is not None:
        return read_password(file, secret_in)
    if not sys.stdin.isatty():
        raise click.UsageError("The keyring needs its old passphrase: give --old-passphrase-file FILE.")
    typed: str = click.prompt("Old passphrase", hide_input=True, err=True)
    return typed


def _describe_keyring(keyring: KeyringInfo) -> str:
    state = f"sealed with {keyring['passphrase']}" if keyring["passphrase"] else "without a passphrase"
    change = f"is now {state}, and has opened afresh" if keyring["changed"] else f"was already {state}"
    return f"node {keyring['node']}: {keyring['keyring']} {change}"


def _require_all(keyrings: list[KeyringInfo], remove: bool) -> None:
    """Fails unless every node has what was asked for."""
    if failed := [keyring for keyring in keyrings if keyring["problem"]]:
        raise CommandFailed(
            "; ".join(f"node {keyring['node']}: {keyring['problem']}" for keyring in failed),
            "keep the old passphrase, and repeat the command; on a stopped node, with --config",
            Exit.UNREACHABLE if all(keyring["away"] for keyring in failed) else Exit.KEYS,
        )
    if not remove and not any(keyring["passphrase"] for keyring in keyrings):
        raise CommandFailed(
            "the configuration names no passphrase",
            "set storage.encryption.file.passphrase to file:PATH, and repeat the command",
            Exit.CONFIG,
        )
