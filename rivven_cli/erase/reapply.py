"""`rivven erase reapply`: applies erasure certificates again after a restore from an older backup."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from rivven.text import shell_word
from rivven_cli.erase.records import describe_erasure_wait, next_steps, reading_progress
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import (
    advice_text,
    confirm,
    dry_run_option,
    output_option,
    report_done,
    report_dry_run,
    show_rows,
    warn,
    yes_option,
)
from rivven_cli.session import CliSession, pass_session
from rivven_client.erasure.offset_verdicts import OffsetVerdict
from rivven_client.failure_codes import FailureCode
from rivven_client.failures import ClientFailed
from rivven_shared.listing import first_few

if TYPE_CHECKING:
    from rivven_client.erasure.reapply_plan import Reapplication, RepeatedErasure

OFFSETS_SHOWN = 10
_SETTLED_BY_STATEMENT = (
    OffsetVerdict.COMMON_TIMESTAMP,
    OffsetVerdict.NO_TIMESTAMP,
    OffsetVerdict.AFTER_BUCKET_RESTORE,
)


@click.command("reapply")
@click.argument(
    "certificates",
    metavar="CERTIFICATE...",
    nargs=-1,
    required=True,
    type=click.Path(path_type=Path, exists=True),
)
@click.option(
    "--public-key",
    "public_keys",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    metavar="FILE",
    multiple=True,
    required=True,
    help="The public key (PEM) of `rivven erase export-public-key` from before the restore. May be repeated.",
)
@click.option(
    "--no-writes-since-restore",
    is_flag=True,
    help="State that no record was written since the restore. If one was, it may be erased by mistake.",
)
@click.option(
    "--dead-letters/--no-dead-letters",
    default=True,
    help="Erase the records' dead letters too, or only report them.",
)
@yes_option
@dry_run_option
@output_option
@pass_session
def reapply(
    session: CliSession,
    /,
    certificates: tuple[Path, ...],
    public_keys: tuple[Path, ...],
    no_writes_since_restore: bool,
    dead_letters: bool,
    yes: bool,
    dry_run: bool,
    output: str,
) -> int:
    """After restoring a backup, repeat the erasures that the given erasure certificates record.

    A CERTIFICATE is a file, or a folder with *.json files at any depth. Only records that are proven to be
    the same are erased, with their dead letters. Exits with code 9 if the restore may have brought back other
    erased records too.
    """
    from rivven_client.erasure.calls import submit_repeated_orders
    from rivven_client.erasure.certificate_check import CertificateCheck
    from rivven_client.erasure.certificates import read_certificates

    verified = read_certificates(certificates, b"\n".join(each.read_bytes() for each in public_keys))
    with reading_progress() as progress:
        plan = CertificateCheck(
            session.connection,
            verified,
            no_writes_since_restore=no_writes_since_restore,
            dead_letters=dead_letters,
            progress=progress,
        ).run()
    facts = _show_plan(plan, output)
    _warn_of_unapplied(plan, no_writes_since_restore)
    code = Exit.OK if plan.proved else Exit.UNFINISHED
    if not plan.needs_orders:
        report_done(output, "nothing is ordered", facts | ({"dry_run": True} if dry_run else {}))
        return code
    _dry_run_orders(session, plan, dry_run)
    change = f"{plan.records:,} records"
    if expired := sum(each.verdicts[OffsetVerdict.EXPIRED] for each in plan.certificates):
        change += f" and the remains of {expired:,} expired ones"
    change += f" {describe_erasure_wait(session)}"
    if dry_run:
        report_dry_run(output, f"erase {change}", facts)
        return code
    confirm(f"Erase {change}? Nobody can bring them back then.", yes)
    try:
        orders = submit_repeated_orders(session.admin, plan)
    except KeyboardInterrupt:
        warn("some orders may be placed; run this again to place the others")
        raise
    report_done(output, [line for order in orders for line in next_steps(order)], facts | {"orders": orders})
    return code


def _dry_run_orders(session: CliSession, plan: Reapplication, dry_run: bool) -> None:
    """Asks the broker whether it would accept all orders. In a dry run, a refusal is only a warning."""
    from rivven_client.erasure.calls import validate_repeated_orders

    try:
        validate_repeated_orders(session.admin, plan)
    except ClientFailed as failure:
        if dry_run:
            warn(f"an order would be refused: {failure.reason}")
        elif failure.code == FailureCode.ERASURE_NOT_ALLOWED:
            topic = shell_word(failure.facts.get("topic", "TOPIC"))
            alter = f"rivven topic alter {topic} --set erasure.enable=true"
            hint = f"the backup may be older than that setting; allow it with `{alter}`"
            if any(failure.facts.get("topic") in each.letters for each in plan.certificates):
                hint += ", or leave its letters with --no-dead-letters"
            raise CommandFailed(failure.reason, hint, Exit.REFUSED) from None
        else:
            raise


def _row(each: RepeatedErasure) -> dict[str, Any]:
    return {
        "file": each.file,
        "certificate_id": each.certificate_id,
        "ticket": each.ticket or None,
        "to_erase": each.records,
        "letters": dict(each.letters),
        "expired": each.verdicts[OffsetVerdict.EXPIRED],
        "ordered": each.verdicts[OffsetVerdict.ORDERED],
        "gone": each.verdicts[OffsetVerdict.GONE],
        "unproved": each.unproved_records,
        "reasons": [
            {**left._asdict(), "verdict": left.verdict.value, "reason": left.reason} for left in each.unproved
        ],
        "unsearched": [back._asdict() for back in each.unsearched],
    }


def _show_plan(plan: Reapplication, output: str) -> dict[str, Any]:
    """Prints what each certificate needs as a table. Returns the same for JSON output."""
    rows = [_row(each) for each in plan.certificates]
    if output == "table":
        show_rows(output, rows, ("file", "ticket", "to_erase", "expired", "ordered", "gone", "unproved"))
        lines = [f"read {len(rows):,} certificates"]
        lines += [f"passed over: {file}: it is no *.json file" for file in plan.passed_over]
        for each in plan.certificates:
            for topic, count in each.letters.items():
                lines.append(f"dead letters: {count:,} in {topic} are about the records of {each.file}")
            for left in each.unproved:
                offsets = first_few(left.offsets, OFFSETS_SHOWN, separator=",")
                lines.append(f"unproved: {left.topic}-{left.partition}@{offsets}: {left.reason}")
            for back in each.unsearched:
                lines.append(
                    f"unsearched: {back.topic}-{back.partition}@{back.start} to {back.end - 1}: these offsets"
                    " had been deleted before the search; `rivven topic trim` deletes them again"
                )
        lines += [f"ordered already: rivven erase describe {order}" for order in plan.open_orders]
        for line in dict.fromkeys(lines):
            click.echo(advice_text(line))
    return {
        "certificates": rows,
        "records": plan.records,
        "proved": plan.proved,
        "open_orders": plan.open_orders,
        "passed_over": plan.passed_over,
        "unread_letter_topics": plan.unread_letter_topics,
        "warnings": plan.warnings,
        "orders": [],
    }


def _warn_of_unapplied(plan: Reapplication, no_writes_since_restore: bool) -> None:
    for warning in plan.warnings:
        warn(warning)
    for topic in plan.unread_letter_topics:
        warn(f"the dead-letter topic {topic} may have copies again: you may not read it unmasked")
    if plan.proved:
        return
    advice = "search for these people again with their identifiers"
    settled = any(each.verdicts[verdict] for each in plan.certificates for verdict in _SETTLED_BY_STATEMENT)
    if settled and not no_writes_since_restore:
        advice = (
            f"if nothing was written since the restore, add --no-writes-since-restore; otherwise {advice}"
        )
    warn(f"erased data may be back that is not ordered: {advice}")
