"""`rivven schema import`: copies another registry with its ids."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import click

from rivven_cli.exits import CommandFailed, Exit, from_client_failure
from rivven_cli.output import lift_option, output_option, report_done, warn
from rivven_cli.passwords import read_password
from rivven_cli.session import CliSession, pass_session
from rivven_client.failures import ClientFailed
from rivven_shared.listing import first_lines

if TYPE_CHECKING:
    from rivven_client.profile import Profile

_SHOWN = 20
_SOURCE_SECONDS = 60.0
_SECRET = click.Path(path_type=Path, dir_okay=False, allow_dash=True)
_FILE = click.Path(exists=True, dir_okay=False)


@click.command("import")
@click.option("--from", "url", required=True, metavar="URL", help="The URL of the other registry.")
@click.option("--from-user", metavar="NAME", help="A user or API key of the other registry.")
@click.option("--from-password-file", type=_SECRET, help="Its password or secret (- is standard input).")
@click.option("--from-token-file", type=_SECRET, help="A bearer token instead (- is standard input).")
@click.option("--from-ca", type=_FILE, help="The CA of its certificate, if the system does not trust it.")
@click.option("--from-certificate", type=_FILE, help="A client certificate with its key, as PEM.")
@click.option("--keep-settings", is_flag=True, help="Where settings differ, keep those of this registry.")
@click.option("--dry-run", is_flag=True, help="Compare the registries, and change nothing.")
@lift_option
@output_option
@pass_session
def import_(
    session: CliSession,
    url: str,
    from_user: str | None,
    from_password_file: Path | None,
    from_token_file: Path | None,
    from_ca: str | None,
    from_certificate: str | None,
    keep_settings: bool,
    dry_run: bool,
    lift: tuple[str, ...],
    output: str,
) -> None:
    """Copy another registry, and keep its ids, versions and GUIDs. Run it again to resume."""
    from rivven_client.admin.registry_import import ForeignRegistry, plan_import, run_import

    files = {"ssl.ca.location": from_ca, "ssl.certificate.location": from_certificate}
    source = _source_profile(url, from_user, from_password_file, from_token_file, files)
    plan = plan_import(ForeignRegistry(source, _SOURCE_SECONDS), session.registry, keep_settings)
    if plan.conflicts:
        _list(plan.conflicts)
        hint = (
            "Import into an empty namespace, or remove the conflicts. --keep-settings leaves settings alone."
        )
        raise CommandFailed(
            "this registry conflicts with the source registry; nothing was changed", hint, Exit.EXISTS
        )
    try:
        refused = [] if dry_run else run_import(plan, session.registry.lifting(lift))
    except ClientFailed as failure:
        hint = "Run the command again. It resumes, and ends the mode IMPORT if that has stayed."
        raise CommandFailed(failure.reason, hint, from_client_failure(failure).code) from None
    _list(plan.not_copied)
    if refused:
        _list(refused)
        hint = "Everything else is copied. Fix these in the source, and run the command again."
        raise CommandFailed(
            "this registry has refused to import some of the source registry's schemas or settings",
            hint,
            Exit.REFUSED,
        )
    facts = {
        "subjects": len({subject for subject, _ in plan.found}),
        "versions": len(plan.found),
        "copied": len(plan.to_add),
        "deleted": len(plan.to_delete),
        "settings": len(plan.settings),
        "not_copied": plan.not_copied,
        "dry_run": dry_run,
    }
    message = "{copied} of {versions} versions in {subjects} subjects, and {settings} settings.".format(
        **facts
    )
    report_done(output, ("Would copy " if dry_run else "Copied ") + message, facts)


def _source_profile(
    url: str, user: str | None, password: Path | None, token: Path | None, files: dict[str, str | None]
) -> Profile:
    """Builds the profile of the source registry. It inherits nothing from the target's profile."""
    from rivven_client.profile import Profile

    try:
        parts = urlsplit(url)
        usable = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0
    except ValueError:
        usable = False
    # This is tested first, so that a password in the address gets its own advice.
    if "@" in url:
        raise click.UsageError(
            "--from takes no login, which other users could read: use --from-user and --from-password-file."
        )
    if not usable or not url.isascii() or set(url) & set("?#, "):
        raise click.UsageError("--from takes one address such as https://registry.example.com:8081.")
    if bool(user) != bool(password) or (user and token):
        raise click.UsageError("Give --from-user with --from-password-file, or --from-token-file.")
    if parts.scheme == "http" and (user or token or any(files.values())):
        raise click.UsageError("A login or a certificate needs an https:// address in --from.")
    settings = {name: file for name, file in files.items() if file}
    if user and password:
        settings |= {"sasl.username": user, "sasl.password": read_password(password)}
    bearer = read_password(token).strip() if token else ""
    if not (bearer.isascii() and bearer.isprintable()):
        raise click.UsageError(f"{token} must hold one token in one line.")
    return Profile("--from", settings, url, bearer)


def _list(problems: list[str]) -> None:
    for line in first_lines(problems, _SHOWN):
        warn(line)
