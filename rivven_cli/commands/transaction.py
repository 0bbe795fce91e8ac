"""`rivven transaction`: list, describe, abort, delete."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from rivven_cli.every_node import EveryNode
from rivven_cli.output import (
    confirm,
    dry_run_option,
    output_option,
    report_done,
    show_one,
    show_rows,
    yes_option,
)
from rivven_cli.session import CliSession, pass_session
from rivven_cli.unit_options import DURATION_MS
from rivven_client.admin import rest
from rivven_client.failures import ClientFailed, FailureKind

if TYPE_CHECKING:
    from rivven_client.admin.http import AdminApi
    from rivven_shared.admin_answers import DeletedIds, TransactionDetails


@click.group()
def transaction() -> None:
    """List and abort transactions, and delete ids."""


@transaction.command("list")
@click.option("--all", "idle_too", is_flag=True, help="Also the ids without an open transaction.")
@output_option
@pass_session
def list_(session: CliSession, idle_too: bool, output: str) -> None:
    """List open transactions, the oldest first."""
    nodes = EveryNode(session, "transactions")
    rows = [
        row
        for own in nodes.listings(rest.list_transactions, all=str(idle_too).lower()).values()
        for row in own
    ]
    rows.sort(key=lambda row: (-(row["open_for_ms"] or 0), row["id"]))
    show_rows(output, rows, ("id", "state", "producer_id", "producer_epoch", "open_for_ms", "timeout_ms"))
    nodes.report_missing_nodes()


@transaction.command("describe")
@click.argument("name", metavar="ID")
@output_option
@pass_session
def describe(session: CliSession, name: str, output: str) -> None:
    """Show the state, producer and partitions of a transactional id."""
    found = _fetch_transaction(session, name)
    partitions = [f"{topic}-{index}" for topic, own in found["partitions"].items() for index in own]
    show_one(output, {**found, "partitions": partitions} if output == "table" else found)


@transaction.command("abort")
@click.argument("name", metavar="ID")
@yes_option
@dry_run_option
@output_option
@pass_session
def abort(session: CliSession, name: str, yes: bool, dry_run: bool, output: str) -> None:
    """Abort an ongoing transaction. Its producer is fenced, and has to start again."""
    if dry_run:
        state = _fetch_transaction(session, name)["state"]
        if state != "Ongoing":
            raise ClientFailed(
                f"the transaction is in the state {state}, and only an Ongoing one can be aborted",
                FailureKind.EXISTS,
            )
        report_done(output, f"would abort the transaction of {name}", {"aborted": name, "dry_run": True})
        return
    confirm(f"Abort the transaction of {name}?", yes)
    EveryNode(session, "transactions").ask_responsible_node(lambda admin: rest.abort_transaction(admin, name))
    report_done(output, f"transaction of {name} aborted", {"aborted": name})


@transaction.command("delete")
@click.argument("name", metavar="[ID]", required=False)
@click.option("--prefix", help="Instead of one id, all ids with this prefix.")
@click.option(
    "--unused-for", type=DURATION_MS, help="With --prefix: only ids that were unused for this long: 30m, 2d."
)
@yes_option
@dry_run_option
@output_option
@pass_session
def delete(
    session: CliSession,
    name: str | None,
    prefix: str | None,
    unused_for: int | None,
    yes: bool,
    dry_run: bool,
    output: str,
) -> None:
    """Delete transactional ids that have no open transaction. Their producers have to start again."""
    if prefix is not None and name is None:
        if not dry_run:
            confirm(f"Delete the transactional ids {prefix}*?", yes)
        _delete_many(session, {"prefix": prefix, "unused_ms": unused_for or 0, "dry_run": dry_run}, output)
    elif not name or prefix is not None or unused_for is not None:
        raise click.UsageError("give either an ID, or --prefix with or without --unused-for")
    elif dry_run:
        if _fetch_transaction(session, name)["open_for_ms"] is not None:
            raise ClientFailed(
                "the transactional id has an open transaction: abort that first", FailureKind.EXISTS
            )
        report_done(output, f"would delete the transactional id {name}", {"deleted": name, "dry_run": True})
    else:
        confirm(f"Delete the transactional id {name}?", yes)
        EveryNode(session, "transactions").ask_responsible_node(
            lambda admin: rest.delete_transaction(admin, name)
        )
        report_done(output, f"transactional id {name} deleted", {"deleted": name})


def _delete_many(session: CliSession, body: dict[str, Any], output: str) -> None:
    total = {"deleted": 0, "kept": 0}

    def delete_at_node(admin: AdminApi) -> None:
        answer: DeletedIds = {"deleted": 0, "kept": 0, "more": True}
        while answer["more"]:
            answer = rest.delete_transactions(admin, body=body)
            total["deleted"] += answer["deleted"]
        total["kept"] += answer["kept"]

    nodes = EveryNode(session, "transactions")
    nodes.answers(delete_at_node)
    verb, facts = ("would delete", {"dry_run": True}) if body["dry_run"] else ("deleted", {})
    report_done(
        output, f"{verb} {total['deleted']} transactional ids; {total['kept']} are in use", total | facts
    )
    nodes.report_missing_nodes()


def _fetch_transaction(session: CliSession, name: str) -> TransactionDetails:
    return EveryNode(session, "transactions").ask_responsible_node(
        lambda admin: rest.get_transaction(admin, name)
    )
