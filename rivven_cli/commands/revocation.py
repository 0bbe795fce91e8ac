"""`rivven revocation`: create, list and delete revocations of externally issued certificates and JWTs.

Rivven's own users and tokens are revoked with `rivven user delete` and `rivven auth token revoke`.
"""

from __future__ import annotations

from pathlib import Path

import click

from rivven_cli.amounts import Instant, say_moment
from rivven_cli.output import (
    confirm,
    done,
    dry_run_option,
    output_option,
    show_one,
    show_rows,
    would,
    yes_option,
)
from rivven_cli.session import CliSession, pass_session


@click.group()
def revocation() -> None:
    """Revoke certificates and JWTs, list revocations, take them back."""


@revocation.command("create")
@click.option(
    "--certificate",
    type=click.Path(path_type=Path, dir_okay=False, exists=True),
    metavar="FILE",
    help="The certificate in this PEM file.",
)
@click.option("--fingerprint", metavar="HEX", help="The certificate with this SHA-256 fingerprint.")
@click.option("--serial", metavar="HEX", help="The certificate with this serial number.")
@click.option("--jti", metavar="ID", help="The JWT with this id.")
@click.option("--subject", metavar="NAME", help="JWTs of this subject; needs --issuer and --issued-before.")
@click.option("--issuer", metavar="NAME", help="The authority's name (RFC 2253), or the issuer of the JWT.")
@click.option(
    "--issued-before", type=Instant(), help="JWTs issued before this time: now, 1h (ago), or a date."
)
@click.option("--reason", default="", metavar="TEXT", help="For people and the log.")
@click.option(
    "--forget-after", type=Instant(ahead=True), help="When it has ended by itself: a time, or 90d from now."
)
@dry_run_option
@output_option
@pass_session
def create(
    session: CliSession,
    certificate: Path | None,
    fingerprint: str | None,
    serial: str | None,
    jti: str | None,
    subject: str | None,
    issuer: str | None,
    issued_before: int | None,
    reason: str,
    forget_after: int | None,
    dry_run: bool,
    output: str,
) -> None:
    """Revoke one credential; sessions that rest on it end within a second."""
    from rivven_client.revocations import create_revocation

    named = {
        "certificate-fingerprint": fingerprint or (certificate and _fingerprint(certificate)),
        "certificate-serial": serial,
        "jwt-id": jti,
        "jwt-subject": subject,
    }
    given = [(kind, value) for kind, value in named.items() if value]
    if len(given) != 1 or (certificate and fingerprint):
        raise click.UsageError("Give one of --certificate, --fingerprint, --serial, --jti and --subject.")
    [(kind, value)] = given
    times = {}
    if issued_before is not None:
        say_moment("--issued-before", issued_before, future="new JWTs are refused too until then")
        times["issued_before_ms"] = issued_before
    if forget_after is not None:
        say_moment("--forget-after", forget_after, past="the revocation may be forgotten at once")
        times["forget_after_ms"] = forget_after
    if dry_run:
        create_revocation(session.admin.dry_run(), kind, value, issuer=issuer or "", reason=reason, **times)
        would(output, f"revoke the {kind} {value}", {"kind": kind, "value": value, **times})
        return
    entry = create_revocation(session.admin, kind, value, issuer=issuer or "", reason=reason, **times)
    show_one(output, entry)


@revocation.command("list")
@output_option
@pass_session
def list_(session: CliSession, output: str) -> None:
    """Certificates and JWTs that no longer count."""
    from rivven_client.revocations import list_revocations

    show_rows(output, list_revocations(session.admin), ("id", "kind", "value", "issuer", "reason"))


@revocation.command("delete")
@click.argument("key", metavar="ID")
@yes_option
@dry_run_option
@output_option
@pass_session
def delete(session: CliSession, key: str, yes: bool, dry_run: bool, output: str) -> None:
    """Take a revocation back."""
    from rivven_client.revocations import delete_revocation

    if dry_run:
        delete_revocation(session.admin.dry_run(), key)
        would(output, f"let the credential of revocation {key} count again", {"id": key})
        return
    confirm(f"Let the credential of revocation {key} count again?", yes)
    delete_revocation(session.admin, key)
    done(output, f"revocation {key} removed", {"removed": key})


def _fingerprint(file: Path) -> str:
    import hashlib

    from rivven_cli.pem import certificate_in

    return hashlib.sha256(certificate_in(file)).hexdigest()
