"""`rivven erase`: finds people's records in the client, asks the broker to erase them, and shows the
progress of these erasure orders."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from rivven.text import shell_word, span_text, visible
from rivven_cli.completing import topics as topic_names
from rivven_cli.erase.people import payloads_of, people_of, people_options
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import (
    confirm,
    done,
    dry_run_option,
    output_option,
    show_one,
    show_rows,
    warn,
    would,
    yes_option,
)
from rivven_cli.progress import Progress
from rivven_cli.session import CliSession, pass_session
from rivven_cli.undo import time_text
from rivven_client import rest
from rivven_client.failure_codes import FailureCode
from rivven_client.failures import ClientFailed, FailureKind, WrongArgument

if TYPE_CHECKING:
    from rivven_client.erasure.plan import ErasureFindings

POLL_S = 0.5
PLACES_SHOWN = 10
_FILE = click.Path(path_type=Path, exists=True, dir_okay=False)
_Order = dict[str, Any]


class _EraseGroup(click.Group):
    """The `erase` command group. Arguments that name no subcommand go to the subcommand `records`."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        return super().resolve_command(ctx, args if args[0] in self.commands else ["records", *args])


@click.group(cls=_EraseGroup, context_settings={"ignore_unknown_options": True})
def erase() -> None:
    """Erase one person's records, with a signed certificate.

    `rivven erase orders --field customer.id=4711` is short for `rivven erase records orders ...`.
    """


@erase.command("records")
@click.argument("topics", metavar="TOPIC...", nargs=-1, required=True, shell_complete=topic_names)
@people_options
@click.option(
    "--undecodable",
    type=click.Choice(("stop", "keep", "erase")),
    default="stop",
    show_default=True,
    help="What becomes of records that cannot be searched.",
)
@click.option("--dead-letters/--no-dead-letters", default=True, help="Search dead-letter topics too.")
@click.option("--ticket", default="", metavar="TEXT", help="Your reference, which the certificate shows.")
@click.option("--even-if-empty", is_flag=True, help="Place an order although nothing matches.")
@yes_option
@dry_run_option
@output_option
@pass_session
def records(
    session: CliSession,
    /,
    topics: tuple[str, ...],
    keyring: Path | None,
    context: str,
    undecodable: str,
    dead_letters: bool,
    ticket: str,
    even_if_empty: bool,
    yes: bool,
    dry_run: bool,
    output: str,
    **selectors: Any,
) -> None:
    """Find people's records, show them, and order their erasure.

    A record matches if any option does, and each may be repeated. An ID of @FILE is a list with one on each
    line, and @- reads it from standard input. The search runs here: the broker gets only offsets.
    """
    from rivven_client.erasure.search import RecordSearch

    if (people := people_of(**selectors)) is None:
        raise click.UsageError("Name the person to erase with --key, --header, --field or --key-field.")
    try:
        people.check_ticket(ticket)
    except WrongArgument as error:
        raise click.UsageError(f"{error.reason}.") from None
    search = RecordSearch(
        session.connection,
        topics,
        people,
        undecodable=undecodable,
        dead_letters=dead_letters,
        payloads=payloads_of(keyring, topics),
        context=context,
    )
    allowed = _tried(session, search.plan, ticket, dry_run)
    with _reading() as progress:
        plan = search.run(progress)
    facts = _show_plan(plan, output)
    if undecodable == "stop" and plan.undecodable_records:
        reason = f"{plan.undecodable_records:,} records could not be searched, and may be of these people"
        hint = "leave them with --undecodable keep, or erase all of them with --undecodable erase"
        if not dry_run:
            done(output, "nothing is ordered", facts)
            raise CommandFailed(reason, hint, Exit.REFUSED)
        warn(f"an order would be refused: {reason}; {hint}")
    if not plan.records and not even_if_empty:
        done(output, "nothing matches, so nothing is ordered", facts | ({"dry_run": True} if dry_run else {}))
        return
    if allowed:  # The search may have added dead-letter topics.
        _tried(session, plan, ticket, dry_run)
    change = f"{plan.records:,} records {_when(session)}"
    if dry_run:
        would(output, f"erase {change}", facts)
        return
    confirm(f"Erase {change}? Nobody can bring them back then.", yes)
    _order(session, plan, ticket, output, facts)


def _when(session: CliSession) -> str:
    from rivven_client.queues import broker_setting

    wait_ms = broker_setting(session.connection, "erasure.wait.ms")
    if wait_ms is None:
        return "after the cluster's wait"
    return f"after a wait of {span_text(int(wait_ms))}" if int(wait_ms) else "at once"


def _order(
    session: CliSession, plan: ErasureFindings, ticket: str, output: str, facts: dict[str, Any]
) -> None:
    from rivven_client.erasure.calls import place_orders

    try:
        orders = list(place_orders(session.admin, plan, ticket))
    except KeyboardInterrupt:
        warn(f"these orders may be placed: {', '.join(plan.ids)}; see `rivven erase list`")
        raise
    lines = []
    for order in orders:
        lines.append(
            f"order {order['id']}: {order['records']:,} records, from {time_text(order['starts_ms'])}"
        )
        if order["starts_ms"] > order["requested_ms"] and order["state"] == "waiting":
            lines.append(f"  to cancel it until then: rivven erase cancel {order['id']}")
        if any(topic["compacted"] for topic in order["topics"]):
            lines.append(f"  then, for its compacted topics: rivven erase tombstones {order['id']}")
        lines.append(f"  to follow it: rivven erase describe {order['id']} --wait")
    done(output, lines, facts | {"orders": orders})


def _tried(session: CliSession, plan: ErasureFindings, ticket: str, dry_run: bool) -> bool:
    """Asks the broker whether it would accept the planned erasure orders.

    In a dry run, a refusal is only a warning.
    """
    from rivven_client.erasure.calls import try_orders

    try:
        try_orders(session.admin, plan, ticket)
    except ClientFailed as failure:
        if dry_run:
            warn(f"an order would be refused: {failure.reason}")
            return False
        if failure.code != FailureCode.ERASURE_NOT_ALLOWED:
            raise
        named = [each for each in plan.topics if each.topic == failure.facts.get("topic")]
        if not named:
            raise
        hint = f"allow it with `rivven topic alter {shell_word(named[0].topic)} --set erasure.enable=true`"
        hint += ", or leave its letters with --no-dead-letters" if named[0].followed else ""
        raise CommandFailed(failure.reason, hint, Exit.REFUSED) from None
    return True


@contextmanager
def _reading() -> Iterator[Any]:
    """Shows a progress bar while records are searched, and yields the function that updates it.

    A key provider's failure ends the command, so that it is not mistaken for undecodable records.
    """
    from rivven_keys.provider import KeyProviderError

    try:
        with Progress("offsets") as progress:
            yield progress.bar
    except KeyProviderError as error:
        raise CommandFailed(
            str(error), "without --keyring, sealed records count as undecodable", Exit.KEYS
        ) from None


def _show_plan(plan: ErasureFindings, output: str) -> dict[str, Any]:
    """Prints the records that an erasure would remove as a table, with its warnings.

    Returns the same plan for JSON output.
    """
    rows: list[dict[str, Any]] = [
        {
            "topic": each.topic,
            "searched": each.searched,
            "to_erase": each.records,
            "undecodable": each.undecodable_records,
            "compacted": each.compacted,
            "reasons": [
                {"reason": reason, "records": count, "partition": partition, "offset": offset}
                for reason, (count, partition, offset) in each.undecodable.items()
            ],
        }
        for each in plan.topics
    ]
    sought = len(plan.people.identifiers)
    if output == "table":
        show_rows(output, rows, ("topic", "searched", "to_erase", "undecodable", "compacted"))
        lines = [f"{plan.identifiers_found:,} of {sought:,} identifiers were found"] if sought > 1 else []
        for row in rows:
            for each in row["reasons"]:
                first = f"{row['topic']}-{each['partition']}@{each['offset']}"
                lines.append(f"undecodable: {each['records']:,}, first {first}: {each['reason']}")
        lines += [f"not covered: {copy}" for copy in plan.copies]
        if any(each.compacted and each.records for each in plan.topics):
            lines.append("tombstones follow after the wait; they hold the key until they are compacted away")
        for line in lines:
            click.echo(visible(line))
    for warning in plan.warnings:
        warn(warning)
    counts = {"records": plan.records, "identifiers": sought, "identifiers_found": plan.identifiers_found}
    return {"topics": rows, **counts, "copies": plan.copies, "warnings": plan.warnings, "orders": []}


def _shown(order: _Order) -> dict[str, Any]:
    times = {name: order[f"{name}_ms"] for name in ("requested", "starts", "finished")}
    return {
        **{name: order[name] for name in ("id", "state", "records")},
        "topics": [each["topic"] for each in order["topics"]],
        "ticket": order["ticket"] or None,
        "principal": order["requested_by"],
        **{name: time_text(ms) if ms else None for name, ms in times.items()},
        **{name: order[name] for name in ("done_bytes", "left_bytes", "digest")},
    }


def _obstacles(order: _Order) -> list[str]:
    next_steps = {
        "waiting": f"to cancel it before it starts: rivven erase cancel {order['id']}",
        "held": "it is held until each of its topics has erasure.enable=true",
        "needs_tombstones": f"it waits for you: rivven erase tombstones {order['id']}",
        "complete": f"to save its certificate: rivven erase certificate {order['id']} FILE",
    }
    nodes = [f"it waits for node {node}" for node in order["waiting_for"]]
    return [*nodes, *order["problems"], *filter(None, [next_steps.get(order["state"])])]


def _order_id(_ctx: click.Context, _parameter: click.Parameter, given: str) -> str:
    """Validates an erasure order's id, so that a person's identifier typed by mistake never reaches the
    broker.
    """
    if len(given) != 32 or given.lower().strip("0123456789abcdef"):
        raise click.BadParameter(
            "an erasure order's id must have 32 hex digits; `rivven erase list` shows them."
        )
    return given.lower()


_order_argument = click.argument("order", callback=_order_id)


@erase.command("list")
@output_option
@pass_session
def list_orders(session: CliSession, output: str) -> None:
    """List the orders, with their states."""
    orders = list(rest.list_erasures(session.admin))
    columns = ("id", "state", "records", "topics", "ticket", "principal", "starts")
    show_rows(output, list(map(_shown, orders)) if output == "table" else orders, columns)


@erase.command("describe")
@_order_argument
@click.option("--wait/--no-wait", default=False, help="Show the progress until it ends, or needs tombstones.")
@output_option
@pass_session
def describe(session: CliSession, order: str, wait: bool, output: str) -> int:
    """Show an order's progress, and for whom it waits.

    With --wait the exit code is 0 only for a complete order, and 9 for one that needs tombstones.
    """
    found, told = rest.get_erasure(session.admin, order), list[str]()
    with Progress("bytes") as progress:
        while wait and found["state"] in ("waiting", "held", "running"):
            for line in (line for line in _obstacles(found) if line not in told):
                progress.end()
                warn(line)
            told = _obstacles(found)
            if total := found["done_bytes"] + found["left_bytes"]:
                progress.bar("erasing", found["done_bytes"], total)
            time.sleep(POLL_S if found["state"] == "running" else 4 * POLL_S)
            try:
                found = rest.get_erasure(session.admin, order)
            except ClientFailed as failure:  # A wait of a day outlasts restarts.
                if failure.kind not in (FailureKind.UNREACHABLE, FailureKind.TIMEOUT):
                    raise
                found = {**found, "problems": [failure.reason]}
    show_one(output, _shown(found) if output == "table" else found)
    if output == "table":
        for line in _obstacles(found):
            click.echo(visible(line))
    if not wait or found["state"] == "complete":
        return Exit.OK
    return Exit.UNFINISHED if found["state"] == "needs_tombstones" else Exit.FAILED


@erase.command("cancel")
@_order_argument
@click.option("--abandon", is_flag=True, help="End an order that has started. What is gone stays gone.")
@yes_option
@dry_run_option
@output_option
@pass_session
def cancel(session: CliSession, order: str, abandon: bool, yes: bool, dry_run: bool, output: str) -> None:
    """Cancel an order during its wait."""
    if dry_run:
        rest.cancel_erasure(session.admin.dry_run(), order, abandon)
        would(output, f"cancel order {order}", {"id": order})
        return
    if abandon:
        confirm(
            f"Abandon order {order}? Its records may stay on some replicas, and it gets no certificate.", yes
        )
    found = rest.cancel_erasure(session.admin, order, abandon)
    done(output, f"order {order} is {'cancelled' if found['state'] == 'cancelled' else 'abandoned'}", found)


@erase.command("tombstones")
@_order_argument
@people_options
@yes_option
@dry_run_option
@output_option
@pass_session
def tombstones(
    session: CliSession,
    /,
    order: str,
    keyring: Path | None,
    context: str,
    yes: bool,
    dry_run: bool,
    output: str,
    **selectors: Any,
) -> None:
    """After an order's wait, delete its keys in compacted topics.

    A key that has got a newer value stays, unless you name the people again and that value matches too.
    The command may be interrupted, and repeated.
    """
    from rivven_client.erasure.tombstones import TombstoneRun

    people = people_of(**selectors)
    names = [each["topic"] for each in rest.get_erasure(session.admin, order)["topics"]] if keyring else []
    with _reading() as progress:
        run = TombstoneRun(session.connection, order, people, payloads_of(keyring, names), context, progress)
        rows = run.check()
    due = sum(row["due"] for row in rows)
    _show_keys(rows, output, named=people is not None)
    if dry_run:
        would(output, f"write {due:,} tombstones", {"topics": rows})
        return
    if due or any(row["newer"] for row in rows):
        confirm(
            f"Write {due:,} tombstones, and let the order go on? Nobody can bring their values back.", yes
        )
    with _reading():
        found, rows = run.write(), run.summary()
    for row in (row for row in rows if row["overtaken"]):
        warn(f"{row['topic']}: {row['overtaken']:,} keys got a value just before their tombstone deleted it")
    lines = [
        f"wrote {sum(row['written'] for row in rows):,} tombstones",
        "the certificate comes when they are compacted away, after the topic's delete.retention.ms",
    ]
    done(output, lines, {"order": found, "topics": rows})


def _show_keys(rows: Sequence[dict[str, Any]], output: str, *, named: bool) -> None:
    if output == "table":
        shown = [
            {**row, "to_delete": row["due"], "deleted": row["tombstones"], "newer_value": len(row["newer"])}
            for row in rows
        ]
        show_rows(output, shown, ("topic", "to_delete", "deleted", "newer_value"))
    for row in rows:
        topic, newer = row["topic"], row["newer"]
        for warning in row["warnings"]:
            warn(warning)
        if newer:
            places = ", ".join(f"{topic}-{number}@{offset}" for number, offset in newer[:PLACES_SHOWN])
            why = "it does not match, or cannot be searched" if named else "name the people again to check it"
            places += ", ..." if len(newer) > PLACES_SHOWN else ""
            warn(f"{len(newer):,} keys have a newer value, which stays: {places}; {why}")
        if gone := row["gone"]:
            warn(f"{topic}: {gone:,} listed records are gone; search again for newer values of their keys")


@erase.command("certificate")
@_order_argument
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False, allow_dash=True))
@output_option
@pass_session
def certificate(session: CliSession, order: str, file: Path, output: str) -> None:
    """Write the certificate of a complete order to FILE, or with - to standard output."""
    from rivven_client.erasure.calls import certificate_of

    content = certificate_of(session.admin, order)
    if str(file) == "-":
        sys.stdout.buffer.write(content)
        return
    try:
        with file.open("xb") as opened:
            opened.write(content)
    except FileExistsError:
        raise CommandFailed(f"{file} exists already", "name another file", Exit.EXISTS) from None
    done(output, f"the certificate of order {order} is {file}", {"id": order, "certificate": str(file)})


@erase.command("export-public-key")
@output_option
@pass_session
def export_public_key(session: CliSession, output: str) -> None:
    """Print the public key that checks the certificates of orders (PEM)."""
    found = rest.erasure_key(session.admin)
    if output == "table":
        done(output, found["pem"].splitlines(), found)
    else:
        show_one(output, found)


@erase.command("verify")
@click.argument("file", type=_FILE)
@click.option(
    "--public-key",
    type=_FILE,
    metavar="FILE",
    required=True,
    help="The public key (PEM) of `rivven erase export-public-key`.",
)
@output_option
def verify(file: Path, public_key: Path, output: str) -> None:
    """Check an order's certificate, without a broker. Ends with code 16 when it proves nothing."""
    from rivven.keys.shredding import certificate as certificates

    with file.open("rb") as opened:
        content = opened.read(certificates.CERTIFICATE_BYTES_MAX + 1)
    try:
        verified = certificates.verify(content, public_key.read_bytes(), certificates.RECORDS_FORMAT)
    except certificates.CertificateRefused as error:
        raise CommandFailed(f"{file}: {error}", "do not rely on this certificate", Exit.REFUSED) from None
    fields = verified.fields
    if output != "table":
        show_one(output, {"valid": True, "signed_by": verified.key_id, **fields})
        return
    facts = {
        "valid": True,
        "signed by": verified.key_id,
        "topics": [each["name"] for each in fields["topics"]],
    }
    chosen = "certificate_id cluster_id namespace ticket requested_by finished_at records nodes bucket"
    show_one(
        output,
        facts | {name.replace("_", " "): fields[name] for name in chosen.split() if fields[name] != ""},
    )
    for number, limit in enumerate(fields["does_not_cover"]):
        click.echo(visible(f"{'does not cover:' if not number else '':<16}{limit}"))
