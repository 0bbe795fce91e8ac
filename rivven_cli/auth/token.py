"""`rivven auth token`: create, list, revoke, rotate - API tokens, over the Admin API."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from rivven.text import hide_secrets, token_id_in
from rivven_cli.access_removal import AccessChange
from rivven_cli.client_file import ClientFile, client_file_options, reserving
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import (
    confirm,
    dry_run_option,
    output_option,
    report_dry_run,
    show_one,
    show_rows,
    warn,
    yes_option,
)
from rivven_cli.session import CliSession, pass_session
from rivven_cli.times import time_text
from rivven_cli.unit_options import DURATION_MS
from rivven_client.admin import rest
from rivven_shared.listing import first_lines
from rivven_shared.token_scopes import has_all_rights_of_owner
from rivven_shared.token_text import TOKEN_USER

if TYPE_CHECKING:
    from rivven_shared.admin_answers import TokenInfo, TokenSecret

_COLUMNS = ("id", "name", "owner", "state", "scope", "expires", "last_used", "last_used_from", "creator")
_NAMED = 5
_HOW_TO_LOG_IN = """\
The secrets are shown only once. A Kafka client authenticates by SCRAM with kafka_user and kafka_password.
The token is a bearer token for the Admin API. It is also a PLAIN password (Python's token=) on a listener
that has PLAIN in its `sasl`, or in `auth.mechanism`."""


@click.group("token")
def token() -> None:
    """Create, list, revoke and rotate API tokens."""


@token.command("create")
@click.option("--name", required=True, help="A label; it need not be unique.")
@click.option(
    "--ttl", default="90d", show_default=True, type=DURATION_MS, help="The time until it expires: 12h, 365d."
)
@click.option("--owner", metavar="user:NAME", help="The principal that it acts as; yourself by default.")
@click.option(
    "--scope",
    "scope",
    multiple=True,
    metavar="ENTRY",
    help="Limit its permissions to role:NAME or topic:orders-*:produce,describe. Repeatable.",
)
@click.option(
    "--network",
    "cidrs",
    multiple=True,
    metavar="CIDR",
    help="A network from which it may be used. Repeatable.",
)
@client_file_options
@output_option
@pass_session
def create(
    session: CliSession,
    name: str,
    ttl: int,
    owner: str | None,
    scope: tuple[str, ...],
    cidrs: tuple[str, ...],
    client_file: Path | None,
    client_format: str | None,
    output: str,
) -> None:
    """Create a token, and show its secret once or write it to a client file."""
    body: dict[str, Any] = {"name": name, "ttl_ms": ttl, "allowed_cidrs": list(cidrs)}
    if owner is not None:
        body["owner"] = _principal(owner)
    if scope:
        body["scope"] = list(scope)
    with reserving(session, client_file, client_format) as file:
        if file is not None:
            file.check_token()
        answer = rest.create_token(session.admin, body=body)
        of_broker = f"warning: {answer['warning']}" if answer.get("warning") else ""
        _hand_over_secret(output, answer, file, _warning_of_scope(answer["info"]) or of_broker)
    _warn_about_owner(answer)


def _warn_about_owner(answer: TokenSecret) -> None:
    if answer.get("owner_warning"):
        warn(f"warning: {answer['owner_warning']}")


def _warning_of_scope(info: TokenInfo) -> str:
    """Returns the warning for a token that has all its owner's rights, and "" for any other."""
    if not has_all_rights_of_owner(info["scope"]):
        return ""
    return (
        f"this token has all the rights of {info['owner']} until {time_text(info['expires_at_ms'])}; "
        "to limit it, create one with a --scope such as topic:orders:produce,describe, "
        "or with an --owner that has fewer rights"
    )


@token.command("list")
@click.option("--owner", metavar="user:NAME", help="Only the tokens of this owner.")
@click.option("--creator", metavar="user:NAME", help="Only the tokens that this user created, for any owner.")
@click.option(
    "--all", "all_", is_flag=True, help="Include tokens that expired or were revoked in the last week."
)
@output_option
@pass_session
def list_(session: CliSession, owner: str | None, creator: str | None, all_: bool, output: str) -> None:
    """List the tokens you may see."""
    query = {"owner": _principal(owner)} if owner is not None else None
    found = rest.list_tokens(session.admin, query=query)
    tokens = [token for token in found if all_ or token["state"] == "active"]
    if creator is not None:
        wanted = _principal(creator)
        tokens = [token for token in tokens if token["creator"] == wanted]
    refused = [token for token in tokens if token.get("refused")] if output == "table" else []
    for token in refused:
        token["state"] = "refused"
    tokens.sort(key=lambda token: (token["owner"], token["name"]))
    _show_tokens(output, tokens)
    for token in refused:
        state = "suspended" if token.get("suspended") else "refused"
        warn(f"warning: the token {token['id']} is {state}: {token['refused']}")


@token.command("revoke")
@click.argument("token_", metavar="NAME_OR_ID")
@yes_option
@dry_run_option
@output_option
@pass_session
def revoke(session: CliSession, token_: str, yes: bool, dry_run: bool, output: str) -> None:
    """Revoke a token permanently, and close its connections. You may also pass the token itself."""
    active = _active_tokens(session)
    found = _find_token(active, token_)
    if dry_run:
        _show_tokens(output, [found])
        return
    confirm(f"Revoke token {found['name']} ({found['id']}) of {found['owner']}?", yes)
    derived = [each for each in active if each.get("derived_from") == found["id"]]
    ids = [each["id"] for each in (found, *derived)]
    change = AccessChange(session)
    with change.ending_sessions(lambda live: live.get("token_id") in ids):
        rest.revoke_token(session.admin, found["id"])
    change.remaining.extend(_other_tokens(found["owner"], [each for each in active if each["id"] not in ids]))
    lines = [f"revoked token {_name_and_id(found)}"]
    lines += [f"the derived token {_name_and_id(each)} ends with it" for each in derived]
    facts: dict[str, Any] = {"revoked": found["id"]}
    if derived:
        facts["derived_tokens"] = ids[1:]
    change.report(output, lines, facts)


def _other_tokens(owner: str, active: list[TokenInfo]) -> Iterator[str]:
    """Yields a sentence about the tokens that still act as the owner, if there are any."""
    names = [_name_and_id(each) for each in active if each["owner"] == owner]
    if names:
        yield f"{owner} has other active tokens: {', '.join(first_lines(names, _NAMED))}"


def _name_and_id(info: TokenInfo) -> str:
    return f"{info['name']} ({info['id']})"


@token.command("rotate")
@click.argument("token_", metavar="NAME_OR_ID")
@click.option(
    "--overlap",
    default="0s",
    show_default=True,
    type=DURATION_MS,
    help="How long the old secret stays valid.",
)
@dry_run_option
@output_option
@pass_session
def rotate(session: CliSession, token_: str, overlap: int, dry_run: bool, output: str) -> None:
    """Give a token a new secret, and show it once."""
    found = _find_token(_active_tokens(session), token_)
    body = {"overlap_ms": overlap}
    if dry_run:
        rest.rotate_token(session.admin.dry_run(), found["id"], body=body)
        report_dry_run(
            output, f"give up the secret of token {found['name']} ({found['id']})", {"id": found["id"]}
        )
        return
    answer = rest.rotate_token(session.admin, found["id"], body=body)
    reason = answer["info"].get("refused")
    warning = f"warning: the token is refused, also with its new secret: {reason}" if reason else ""
    _hand_over_secret(output, answer, warning=warning)
    _warn_about_owner(answer)


def _active_tokens(session: CliSession) -> list[TokenInfo]:
    return [token for token in rest.list_tokens(session.admin) if token["state"] == "active"]


def _find_token(active: list[TokenInfo], wanted: str) -> TokenInfo:
    """Returns the active API token that has the given id, name or secret text.

    Raises CommandFailed unless there is exactly one.
    """
    if all(token["name"] != wanted for token in active) or hide_secrets(wanted) != wanted:
        wanted = token_id_in(wanted)
    found = [token for token in active if wanted in (token["id"], token["name"])]
    by_id = [token for token in found if token["id"] == wanted]
    found = by_id or found
    if not found:
        raise CommandFailed(
            f"there is no active token {wanted!r} that you may see",
            "see `rivven auth token list`",
            Exit.NOT_FOUND,
        )
    if len(found) > 1:
        raise CommandFailed(
            f"{len(found)} tokens are called {wanted!r}: {', '.join(token['id'] for token in found)}",
            "name one by its id",
            Exit.USAGE,
        )
    return found[0]


def _hand_over_secret(
    output: str, answer: TokenSecret, file: ClientFile | None = None, warning: str = ""
) -> None:
    """Shows a token with its secret. A table leaves out a secret that is written to `file`."""
    info = answer["info"]
    facts: dict[str, Any] = {
        "id": info["id"],
        "name": info["name"],
        "owner": info["owner"],
        "expires": time_text(info["expires_at_ms"]),
    }
    if file is not None:
        file.set_token(info["id"], answer["token"], answer["kafka_password"])
        if file.write():
            facts["client_file"] = str(file.path)
    if output != "table" or "client_file" not in facts:
        facts["token"] = answer["token"]
        facts["kafka_user"] = TOKEN_USER + info["id"]
        facts["kafka_password"] = answer["kafka_password"]
    if info["old_secret_until_ms"] is not None:
        facts["old_secret_until"] = time_text(info["old_secret_until_ms"])
    if output != "table" and "unheard_nodes" in answer:
        facts["unheard_nodes"] = answer["unheard_nodes"]
    if output != "table" and warning:
        facts["warning"] = warning
    show_one(output, facts)
    if output == "table":
        if "token" in facts:
            click.echo(_HOW_TO_LOG_IN, err=True)
        if warning:
            warn(warning)


def _show_tokens(output: str, tokens: list[TokenInfo]) -> None:
    """Shows a list of tokens. A table gets the column `certificate` only if a token is tied to one."""
    rows = [_row(token) for token in tokens]
    tied = [row for row in rows if row.get("certificate")] if output == "table" else []
    for row in tied:
        row["certificate"] = "{serial} of {holder}".format_map(row["certificate"])
    show_rows(output, rows, (*_COLUMNS, "certificate") if tied else _COLUMNS)


def _row(info: TokenInfo) -> dict[str, Any]:
    return {
        **info,
        "expires": time_text(info["expires_at_ms"]),
        "last_used": time_text(info["last_used_at_ms"]),
    }


def _principal(text: str) -> str:
    from rivven_cli.acl_parsing import parse_principal

    return parse_principal(text, bare="User")
