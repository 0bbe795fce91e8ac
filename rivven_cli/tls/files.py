"""`rivven tls inspect`, `expiry` and `verify-config`: what certificate files say, without a server."""

from __future__ import annotations

import math
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING

import click
from click.core import ParameterSource

from rivven_cli.data_directory import load_config
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import output_option, show_one, show_rows
from rivven_cli.times import time_text
from rivven_cli.unit_options import DURATION_DAYS

if TYPE_CHECKING:
    from rivven.tls.inspection import CertificateFacts, RevocationListFacts

_files = click.argument(
    "files",
    nargs=-1,
    required=True,
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE...",
)


@click.command("inspect")
@_files
@output_option
def inspect(files: tuple[Path, ...], output: str) -> None:
    """Show every certificate and CRL in PEM files.

    `problems` lists the reasons for which strict verifiers (Python 3.13, Go, OpenSSL's X509_STRICT) reject a
    certificate.
    """
    from rivven.tls.inspection import (
        CertificateFileError,
        certificate_facts,
        revocation_list_facts,
    )

    shown: list[dict[str, object]] = []
    for file in files:
        try:
            found = [certificate_row(fact) for fact in certificate_facts(file)]
            found += [_crl_row(fact) for fact in revocation_list_facts(file)]
        except CertificateFileError as error:
            raise CommandFailed(str(error), "", Exit.CONFIG) from None
        if not found:
            raise CommandFailed(
                f"{file}: holds neither a PEM certificate nor a list of revoked ones", "", Exit.CONFIG
            )
        shown += found
    if output != "table":
        show_rows(output, shown, ())
        return
    for number, row in enumerate(shown):
        if number:
            click.echo()
        show_one(output, {name: value for name, value in row.items() if value not in (None, [])})


@click.command("expiry")
@_files
@click.option(
    "--expires-within",
    "within",
    default="30d",
    show_default=True,
    type=DURATION_DAYS,
    help="Exit with 1 if a certificate expires within this time (24h, 30d). If given, it applies to CRLs "
    "too.",
)
@output_option
def expiry(files: tuple[Path, ...], within: float, output: str) -> int:
    """Show when each certificate and CRL in PEM files expires, the earliest first.

    Entire chains and bundles are checked. For monitoring, it exits with code 1 if one has expired, expires
    within --expires-within or is not valid yet. By default a CRL is reported in the last eighth of its
    lifetime, because CRLs are signed again every few days.
    """
    from rivven.tls.config_verification import crl_notice_period
    from rivven.tls.inspection import CertificateFileError, certificate_facts, revocation_list_facts

    given = click.get_current_context().get_parameter_source("within") is not ParameterSource.DEFAULT
    rows: list[dict[str, object]] = []
    for file in files:
        try:
            certificates, lists = certificate_facts(file), revocation_list_facts(file)
        except CertificateFileError as error:
            raise CommandFailed(str(error), "", Exit.CONFIG) from None
        if not certificates and not lists:
            raise CommandFailed(f"{file}: holds no PEM certificate and no CRL", "", Exit.CONFIG)
        for each in certificates:
            dates = _dates(each.dates.not_before, each.dates.not_after, within)
            rows.append(_expiry_row(file, each.dates.position, "certificate", each.subject) | dates)
        for index, crl in enumerate(lists):
            days = within if given else crl_notice_period(crl) / timedelta(days=1)
            # The broker refuses a list that names no end, so it counts as ended.
            dates = _dates(crl.last_update, crl.next_update or crl.last_update, days)
            rows.append(_expiry_row(file, index, "revocation list", crl.issuer) | dates)
    rows.sort(key=lambda row: str(row["not_after"]))
    columns = ["file", "place", "subject", "not_after", "days_left", "state"]
    if any(row["kind"] != "certificate" for row in rows):
        columns.append("kind")  # A CRL has the subject of its authority, which may be in the same file.
    show_rows(output, rows, columns)
    return Exit.OK if all(row["state"] == "ok" for row in rows) else Exit.FAILED


def _expiry_row(file: Path, index: int, kind: str, subject: str) -> dict[str, object]:
    return {"file": str(file), "place": index + 1, "kind": kind, "subject": subject}


def _dates(begins: datetime, ends: datetime, within: float) -> dict[str, object]:
    now = datetime.now(UTC)
    left = (ends - now) / timedelta(days=1)
    return {
        "not_after": format_time(ends),
        "days_left": math.floor(left),
        "state": _expiry_state(begins > now, left, within),
    }


@click.command("verify-config")
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option(
    "--ca",
    "trust",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="The CA that clients trust. Verifies every listener's certificate as a strict client would.",
)
@click.option(
    "--expires-within",
    "within",
    default="30d",
    show_default=True,
    type=DURATION_DAYS,
    help="Warn about anything that expires within this time.",
)
@output_option
def verify_config(file: Path, trust: Path | None, within: float, output: str) -> int:
    """Verify every certificate, key, bundle and CRL that the configuration FILE names.

    It checks key pairs, chains, dates and purposes, and compares names with the advertised addresses. Exits
    with code 3 if the broker would not start or clients would reject it, and with 0 if there are only
    warnings.
    """
    span = timedelta(days=within)
    config = load_config(file, False)
    from rivven.peers.tls_config_check import verify_node
    from rivven.tls.config_verification import PROBLEM
    from rivven.tls.config_verification import verify_config as judge
    from rivven.tls.inspection import CertificateFileError

    now = datetime.now(UTC)
    try:
        found = [*judge(config, now, span, trust), *verify_node(config, now, span)]
    except CertificateFileError as error:
        raise CommandFailed(f"--ca: {error}", "", Exit.CONFIG) from None
    rows = [
        {"key": finding.key, "file": str(finding.path), "verdict": finding.verdict, "finding": finding.text}
        for finding in found
    ]
    show_rows(output, rows, ("verdict", "key", "file", "finding"))
    return Exit.CONFIG if any(finding.verdict == PROBLEM for finding in found) else Exit.OK


def format_time(moment: datetime) -> str:
    """Formats a time in UTC, to the second."""
    return time_text(int(moment.timestamp()) * 1000)


def certificate_row(facts: CertificateFacts) -> dict[str, object]:
    """Returns a certificate's fields for JSON or YAML output."""
    dates = facts.dates
    return {
        "file": str(dates.path),
        "kind": "certificate",
        "place": dates.position + 1,
        "subject": facts.subject,
        "issuer": facts.issuer,
        "serial": facts.serial,
        "sha256": facts.sha256,
        "version": facts.version,
        "not_before": format_time(dates.not_before),
        "not_after": format_time(dates.not_after),
        "days_left": math.floor(dates.days_left(datetime.now(UTC))),
        "key": facts.key,
        "signature": facts.signature,
        "authority": facts.authority,
        "path_length": facts.path_length,
        "key_usage": list(facts.key_usage),
        "extended_key_usage": list(facts.extended_key_usage),
        "dns_names": list(facts.dns_names),
        "addresses": list(facts.addresses),
        "uris": list(facts.uris),
        "subject_key_id": facts.subject_key_id or None,
        "authority_key_id": facts.authority_key_id or None,
        "problems": list(facts.problems),
    }


def _crl_row(facts: RevocationListFacts) -> dict[str, object]:
    return {
        "file": str(facts.path),
        "kind": "revocation list",
        "issuer": facts.issuer,
        "number": facts.number,
        "last_update": format_time(facts.last_update),
        "next_update": None if facts.next_update is None else format_time(facts.next_update),
        "revoked": list(facts.revoked),
    }


def _expiry_state(is_early: bool, days_left: float, within: float) -> str:
    if days_left <= 0:
        return "expired"
    if is_early:
        return "not valid yet"
    return "ends soon" if days_left <= within else "ok"
