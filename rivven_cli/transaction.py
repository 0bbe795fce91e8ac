"""`rivven transaction`: list, describe, abort."""

from __future__ import annotations

from typing import Any

import click

from rivven_cli.every_node import EveryNode
from rivven_cli.output import confirm, done, dry_run_option, output_option, show_one, show_rows, yes_option
from rivven_cli.session import Session, pass_session
from rivven_client.failures import ClientFailed, FailureKind


@click.group()
def transaction() -> None:
    """List, describe and abort transactions."""


@transaction.command("list")
@click.option("--all", "idle_too", is_flag=True, help="Also the ids without an open transaction.")
@output_option
@pass_session
def list_(session: Session, idle_too: bool, output: str) -> None:
    """List open transactions, the oldest first."""
    nodes = EveryNode(session, "transactions")
    rows = [row for own in nodes.listings(all=str(idle_too).lower()).values() for row in own]
    rows.sort(key=lambda row: (-(row["open_for_ms"] or 0), row["id"]))
    show_rows(output, rows, ("id", "state", "producer_id", "producer_epoch", "open_for_ms", "timeout_ms"))
    nodes.report_gaps()


@transaction.command("describe")
@click.argument("name", metavar="ID")
@output_option
@pass_session
def describe(session: Session, name: str, output: str) -> None:
    """Show the state, producer and partitions of a transactional id."""
    facts = _described(session, name)
    if output == "table":
        facts["partitions"] = [
            f"{topic}-{index}" for topic, own in facts["partitions"].items() for index in own
        ]
    show_one(output, facts)


@transaction.command("abort")
@click.argument("name", metavar="ID")
@yes_option
@dry_run_option
@output_option
@pass_session
def abort(session: Session, name: str, yes: bool, dry_run: bool, output: str) -> None:
    """Abort an ongoing transaction. Its producer is fenced, and has to start again."""
    from rivven_client.admin import path

    if dry_run:
        state = _described(session, name)["state"]
        if state != "Ongoing":
            raise ClientFailed(f"the transaction is in the state {state}", FailureKind.EXISTS)
        done(output, f"would abort the transaction of {name}", {"aborted": name, "dry_run": True})
        return
    confirm(f"Abort the transaction of {name}?", yes)
    EveryNode(session, "transactions").at_owner(lambda admin: admin.post(path("transactions", name, "abort")))
    done(output, f"transaction of {name} aborted", {"aborted": name})


def _described(session: Session, name: str) -> Any:
    from rivven_client.admin import path

    return EveryNode(session, "transactions").at_owner(lambda admin: admin.get(path("transactions", name)))
