"""`rivven session`: list, delete - who is connected to a running broker."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from rivven_cli.effects import change_each, will_ask
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.live_sessions import LiveSessions
from rivven_cli.output import confirm, dry_run_option, output_option, report_done, show_rows, warn, yes_option
from rivven_cli.session import CliSession, pass_session
from rivven_cli.times import time_text
from rivven_shared.names import without_type
from rivven_shared.names.principals import denial_key

if TYPE_CHECKING:
    from rivven_shared.admin_answers import SessionInfo

_DETAILS = ("mechanism", "listener", "address", "client_id", "connected", "expires")


@click.group()
def session() -> None:
    """List and close the sessions of clients."""


@session.command("list")
@click.option("--principal", metavar="NAME", help="Only sessions of user:NAME.")
@output_option
@pass_session
def list_(session: CliSession, principal: str | None, output: str) -> None:
    """List who is connected, how they authenticated, and when their sessions expire."""
    everywhere = LiveSessions(session)
    rows = [
        _row(live) for live in everywhere.fetch() if principal is None or _matches_filter(live, principal)
    ]
    _show_sessions(output, rows)
    everywhere.report_missing_nodes()


@session.command("delete")
@click.argument("ids", metavar="[ID]...", nargs=-1)
@click.option("--principal", metavar="NAME", help="Every session of user:NAME.")
@yes_option
@dry_run_option
@output_option
@pass_session
def delete(
    session: CliSession, ids: tuple[str, ...], principal: str | None, yes: bool, dry_run: bool, output: str
) -> None:
    """Close sessions, after sending the responses in flight.

    The client may reconnect. To prevent that, disable the user, or revoke its token or certificate.
    """
    from rivven_client.failures import ClientFailed, FailureKind

    if bool(ids) == (principal is not None):
        raise click.UsageError("Give session ids or --principal.")
    chosen, everywhere = list(dict.fromkeys(ids)), LiveSessions(session)
    if dry_run or will_ask(yes) or len(chosen) > 1:
        _require_open(everywhere, chosen)
    if principal is not None:
        name = _principal(principal)
        found = [live for live in everywhere.fetch() if _matches_filter(live, principal)]
        chosen = [live["id"] for live in found]
        tenants = sorted({live.get("realm", "").partition("/")[0] or "the root" for live in found})
        if len(tenants) > 1:
            warn(f"warning: these are different users of that name, in {', '.join(tenants)}; ids select one")
        if not chosen:
            everywhere.report_missing_nodes()
            raise CommandFailed(f"the principal {name} has no session", "", Exit.NOT_FOUND)
    if dry_run:
        rows = [_row(live) for live in everywhere.fetch() if live["id"] in chosen]
        _show_sessions(output, rows)
        everywhere.report_missing_nodes()
        return
    confirm(f"End {len(chosen)} session{'s' if len(chosen) != 1 else ''}?", yes)

    def end(live: str) -> None:
        try:
            everywhere.end(live)
        except ClientFailed as failure:
            # A principal's session may have ended by itself meanwhile, which counts as success.
            if failure.kind is not FailureKind.NOT_FOUND or principal is None:
                raise

    change_each(chosen, end, lambda done: warn(f"only these sessions were ended: {', '.join(done)}"))
    report_done(output, f"{len(chosen)} sessions ended", {"ended": chosen})
    if output == "table":
        click.echo("rivven: their credentials stay valid, so the clients can connect again", err=True)
    everywhere.report_missing_nodes()


def _show_sessions(output: str, rows: list[dict[str, Any]]) -> None:
    """Users of several tenants may have one name, so the table then says where each has logged in."""
    realm = ("realm",) if any(row.get("realm") for row in rows) else ()
    show_rows(output, rows, ("id", "principal", *realm, *_DETAILS))


def _row(live: SessionInfo) -> dict[str, Any]:
    return {
        **live,
        "connected": time_text(live["connected_at_ms"]),
        "expires": time_text(live["expires_at_ms"]),
    }


def _require_open(everywhere: LiveSessions, ids: list[str]) -> None:
    if missing := set(ids).difference(everywhere.not_ended(ids)):
        raise CommandFailed(f"there is no session {min(missing)}", "no session was ended", Exit.NOT_FOUND)


def _matches_filter(live: SessionInfo, principal: str) -> bool:
    return denial_key(live["principal"]) == denial_key(_principal(principal))


def _principal(text: str) -> str:
    """Converts ``user:x``, ``User:x`` or ``x`` to the principal as the broker writes it."""
    return f"User:{without_type('user', text)}"
