"""`rivven bridge allow`, `consents` and `revoke`: the commands for the source cluster of a bridge."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from rivven_cli.client_directory import CLIENT_FILE, check_directory, write_directory
from rivven_cli.current_addresses import with_current_addresses
from rivven_cli.output import (
    confirm,
    dry_run_option,
    output_option,
    report_done,
    report_dry_run,
    show_one,
    show_rows,
    yes_option,
)
from rivven_cli.session import CliSession, pass_session
from rivven_cli.times import time_text
from rivven_cli.unit_options import DURATION_MS
from rivven_client.admin import rest

if TYPE_CHECKING:
    from rivven_shared.admin_answers import ConsentInfo

_COLUMNS = ("name", "state", "region", "topics", "groups", "unmask", "giver", "expires", "last_used_from")


def _row(consent: ConsentInfo) -> dict[str, Any]:
    return {**consent, "expires": time_text(consent["expires_at_ms"])}


def _split_at_commas(given: tuple[str, ...]) -> list[str]:
    return [word for each in given for word in map(str.strip, each.split(",")) if word]


@click.command(short_help="On the source cluster: allow a bridge to mirror topics.")
@click.argument("name")
@click.option(
    "--topics", multiple=True, required=True, metavar="PATTERN", help="A name, or a prefix and *; repeatable."
)
@click.option(
    "--groups",
    multiple=True,
    default=["*"],
    metavar="PATTERN",
    help="The groups whose offsets for these topics it may read; repeatable. All by default, and none with "
    "''.",
)
@click.option(
    "--unmask",
    multiple=True,
    is_flag=False,
    flag_value="*",
    metavar="[RULE]",
    help="Send masked topics unmasked, to be masked at the target. Without RULE, this applies to all rules.",
)
@click.option(
    "--share-mask-secret",
    is_flag=True,
    help="Hand the target the secret mask-token, so that keys get the same tokens after a fail-over. "
    "Its holder can test guesses of all tokenised values.",
)
@click.option(
    "--region", metavar="REGION", help="The region of the target cluster; by default this cluster's region."
)
@click.option(
    "--ttl", default="365d", show_default=True, type=DURATION_MS, help="The time until the consent expires."
)
@click.option(
    "--client-dir",
    "directory",
    type=click.Path(path_type=Path, file_okay=False),
    metavar="DIR",
    help=f"Write the credentials to DIR/{CLIENT_FILE}, for `rivven bridge create --from`.",
)
@output_option
@pass_session
def allow(
    session: CliSession,
    name: str,
    topics: tuple[str, ...],
    groups: tuple[str, ...],
    unmask: tuple[str, ...],
    share_mask_secret: bool,
    region: str | None,
    ttl: int,
    directory: Path | None,
    output: str,
) -> None:
    """At the source: let a bridge read topics on your behalf, and show its token once."""
    if directory is not None:
        check_directory(directory)
    body = {
        "name": name,
        "topics": _split_at_commas(topics),
        "groups": _split_at_commas(groups),
        "region": region,
        "ttl_ms": ttl,
    }
    if share_mask_secret:  # Nodes before 0.11.0 refuse the field.
        body["share_mask_secret"] = True
    made = rest.create_consent(session.admin, body=body | {"unmask": _split_at_commas(unmask)})
    user = f"rivven-token:{made['token_id']}"
    shown = (
        "name",
        "region",
        "topics",
        "groups",
        "unmask",
        *(["share_mask_secret"] if share_mask_secret else []),
        "expires",
        "token",
        "kafka_user",
        "kafka_password",
    )
    row = {**_row(made), "kafka_user": user}
    show_one(output, {key: row[key] for key in shown} if output == "table" else {**made, "kafka_user": user})
    if directory is not None:
        operator = with_current_addresses(session.connection.profile, session.timeout_s / 3)
        write_directory(directory, operator, user, made["kafka_password"])
    elif output == "table":
        click.echo("Log in by SCRAM with the Kafka user and password, or by PLAIN with the token.", err=True)


@click.command()
@click.option(
    "--all", "all_", is_flag=True, help="Include consents that expired or were revoked in the last week."
)
@output_option
@pass_session
def consents(session: CliSession, all_: bool, output: str) -> None:
    """On the source cluster: list the permissions (consents) that bridges have to mirror topics."""
    found = rest.list_consents(session.admin)
    rows = [_row(each) for each in found if all_ or each["state"] in ("active", "refused")]
    shares_secret = any(row.get("share_mask_secret") for row in rows)
    show_rows(output, rows, (*_COLUMNS, "share_mask_secret") if shares_secret else _COLUMNS)


@click.command(short_help="On the source cluster: revoke a bridge's permission to mirror topics.")
@click.argument("name")
@yes_option
@dry_run_option
@output_option
@pass_session
def revoke(session: CliSession, name: str, yes: bool, dry_run: bool, output: str) -> None:
    """On the source cluster: revoke NAME, a bridge's permission to mirror topics, and disconnect it."""
    if dry_run:
        rest.delete_consent(session.admin.dry_run(), name)
        report_dry_run(output, f"revoke the consent {name}", {"name": name})
        return
    confirm(f"Revoke the consent {name}?", yes)
    ended = rest.delete_consent(session.admin, name)
    report_done(output, f"revoked the consent {name}", session.with_unconfirmed_nodes(output, ended))
