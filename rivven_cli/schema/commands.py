"""`rivven schema`: the subjects of the schema registry, their versions and their settings."""

from __future__ import annotations

import difflib
import re
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any
from uuid import UUID

import click

from rivven.text import visible
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import (
    confirm,
    dry_run_option,
    lift_option,
    output_option,
    report_done,
    report_dry_run,
    show_one,
    show_rows,
    warn,
    with_name_field,
    yes_option,
)
from rivven_cli.schema.files import read_schema
from rivven_cli.schema.registry_import import import_
from rivven_cli.session import CliSession, pass_session
from rivven_client.failures import ClientFailed, FailureKind

if TYPE_CHECKING:
    from rivven_client.formats.registry import RegistryApi

LEVELS = (
    "BACKWARD",
    "BACKWARD_TRANSITIVE",
    "FORWARD",
    "FORWARD_TRANSITIVE",
    "FULL",
    "FULL_TRANSITIVE",
    "NONE",
)
MODES = ("READWRITE", "READONLY", "READONLY_OVERRIDE", "IMPORT")

context_option = click.option("--context", default="", metavar="NAME", help="Act in this context.")
deleted_option = click.option("--deleted", is_flag=True, help="Include soft-deleted subjects and versions.")
reset_option = click.option("--reset", is_flag=True, help="Remove the setting, so that the default applies.")


def _file_options[Command: Callable[..., Any]](command: Command) -> Command:
    options: list[Callable[[Command], Command]] = [
        click.argument("subject"),
        click.argument("file", type=click.Path(path_type=Path, dir_okay=False, allow_dash=True)),
        click.option(
            "--type",
            "type_",
            type=click.Choice(["avro", "protobuf", "json"], case_sensitive=False),
            help="By default it follows the file's extension: .avsc, .proto or .json.",
        ),
        click.option(
            "--reference",
            "references",
            multiple=True,
            metavar="NAME=SUBJECT[:VERSION]",
            help="A registered schema that the file imports or names; repeatable.",
        ),
        click.option("--normalize", is_flag=True, help="Ignore the order of members and short names."),
    ]
    for option in reversed(options):
        command = option(command)
    return command


@click.group()
def schema() -> None:
    """Create, check, describe and delete schemas."""


schema.add_command(import_)


@schema.command("list")
@click.option("--prefix", default="", metavar="TEXT", help="Only subjects with this prefix.")
@deleted_option
@context_option
@output_option
@pass_session
def list_(session: CliSession, prefix: str, deleted: bool, context: str, output: str) -> None:
    """List subjects with their latest version."""
    found = session.registry.newest(_qualified_subject(context, prefix) or None, deleted=deleted)
    rows = sorted(map(_summary, found), key=lambda row: row["subject"])
    show_rows(output, [with_name_field(row, "subject") for row in rows], ("subject", "type", "version", "id"))


@schema.command()
@click.argument("subject")
@deleted_option
@context_option
@output_option
@pass_session
def versions(session: CliSession, subject: str, deleted: bool, context: str, output: str) -> None:
    """List the versions of a subject."""
    registry, subject = session.registry, _qualified_subject(context, subject)
    numbers = registry.versions(subject, deleted=deleted)
    rows = [_summary(registry.version(subject, number, deleted=deleted)) for number in numbers]
    show_rows(output, rows, ("version", "id", "type", "references"))


@schema.command()
@output_option
@pass_session
def contexts(session: CliSession, output: str) -> None:
    """List the schema registry's contexts. Each has subjects of its own."""
    show_rows(output, [{"context": name} for name in session.registry.contexts()], ("context",))


@schema.command()
@click.argument("subject", required=False)
@click.option("--version", type=click.IntRange(1), help="The latest if not given.")
@click.option(
    "--id", "schema_id", metavar="ID", help="The id or GUID that a record names, instead of a subject."
)
@deleted_option
@context_option
@output_option
@pass_session
def describe(
    session: CliSession,
    subject: str | None,
    version: int | None,
    schema_id: str | None,
    deleted: bool,
    context: str,
    output: str,
) -> None:
    """Print a schema."""
    if subject is not None and schema_id is None:
        found = session.registry.version(
            _qualified_subject(context, subject), version or "latest", deleted=deleted
        )
    elif subject is None and version is None and schema_id is not None:
        wanted = _schema_id(schema_id)
        found = session.registry.by_id(wanted, _qualified_subject(context, ""))
        found |= {"id": wanted} if isinstance(wanted, int) else {}
    else:
        raise click.UsageError("Give either SUBJECT, perhaps with --version, or --id.")
    if output != "table":
        show_one(output, _summary(found) | {"schema": found["schema"]})
    elif sys.stdout.isatty():
        _print_lines(_schema_lines(found))
    else:
        click.echo(found["schema"].encode(), nl=not found["schema"].endswith("\n"))


@schema.command()
@_file_options
@lift_option
@context_option
@output_option
@pass_session
def create(
    session: CliSession,
    subject: str,
    file: Path,
    type_: str | None,
    references: tuple[str, ...],
    normalize: bool,
    lift: tuple[str, ...],
    context: str,
    output: str,
) -> None:
    """Add FILE to SUBJECT as its next version, unless the subject has that schema already."""
    subject = _qualified_subject(context, subject)
    body = _request_body(session, subject, file, type_, references)
    found = session.registry.lifting(lift).register(subject, body, normalize=normalize)
    if "version" not in found:
        found = session.registry.look_up(subject, body, normalize=normalize)
    facts = _summary(body | found | {"subject": subject})
    report_done(
        output, f"{subject} has this schema as version {found['version']}, with the id {found['id']}", facts
    )


@schema.command()
@_file_options
@click.option("--version", type=click.IntRange(1), help="Compare with this version only.")
@click.option("--must-exist", is_flag=True, help="Exit with 13 if SUBJECT has no version yet.")
@lift_option
@context_option
@output_option
@pass_session
def check(
    session: CliSession,
    subject: str,
    file: Path,
    type_: str | None,
    references: tuple[str, ...],
    normalize: bool,
    version: int | None,
    must_exist: bool,
    lift: tuple[str, ...],
    context: str,
    output: str,
) -> None:
    """Check whether FILE could be added to SUBJECT, without changing anything. Exits with code 16 if not."""
    subject = _qualified_subject(context, subject)
    body = _request_body(session, subject, file, type_, references)
    reasons, warnings, protected = session.registry.lifting(lift).check(
        subject, body, version, normalize=normalize
    )
    for warning in warnings:
        warn(f"warning: {warning}")
    if missing := _missing_subject(session, subject):
        if must_exist:
            raise CommandFailed(missing, code=Exit.NOT_FOUND)
        warn(f"warning: {missing}")
    if output != "table":
        facts = {"subject": subject, "compatible": not reasons, "reasons": reasons}
        show_one(output, facts | ({"subject_exists": False} if missing else {}))
    elif missing and not reasons:
        _print_lines([f"nothing was compared: {file} would be the first version of {subject}"])
    else:
        lines = [plain_reason(reason) for reason in reasons if not reason.startswith("{oldSchema:")]
        _print_lines(lines or [f"{file} is compatible with {subject}"])
    if reasons:
        hint = f"`rivven schema compatibility {subject}` shows the level that it has to meet"
        if protected and len(reasons) == 1:
            raise CommandFailed(f"{file} would lift a protected mask", code=Exit.REFUSED)
        if reasons[0].startswith("Invalid schema"):
            raise CommandFailed(f"{file} is not a valid schema", code=Exit.REFUSED)
        raise CommandFailed(f"{file} is not compatible with {subject}", hint, Exit.REFUSED)


def _missing_subject(session: CliSession, subject: str) -> str:
    """Returns a message if the schema subject does not exist, and otherwise "".

    The check is needed because the registry calls any schema compatible with a missing subject.
    """
    try:
        session.registry.versions(subject)
    except ClientFailed as failure:
        if failure.kind is not FailureKind.NOT_FOUND:
            raise
        near = difflib.get_close_matches(subject, session.registry.subjects(), n=1, cutoff=0.65)
        return f"there is no subject {subject}" + (f"; did you mean {near[0]}?" if near else "")
    return ""


@schema.command()
@click.argument("subject")
@click.argument("old", type=click.IntRange(1), required=False)
@click.argument("new", type=click.IntRange(1), required=False)
@context_option
@output_option
@pass_session
def diff(
    session: CliSession, subject: str, old: int | None, new: int | None, context: str, output: str
) -> None:
    """Show how two versions differ: by default the latest and the one before it."""
    registry, subject = session.registry, _qualified_subject(context, subject)
    if old is None or new is None:
        numbers = registry.versions(subject)
        if old is None and len(numbers) < 2:
            raise CommandFailed(
                f"the subject {subject} has only one version, so there is nothing to compare",
                code=Exit.NOT_FOUND,
            )
        old, new = old or numbers[-2], numbers[-1]
    texts = []
    for number in (old, new):
        found = registry.version(subject, number, deleted=True)
        texts.append([f"reference {each}" for each in _summary(found)["references"]] + _schema_lines(found))
    names = f"{subject} version {old}", f"{subject} version {new}"
    lines = list(difflib.unified_diff(texts[0], texts[1], *names, lineterm=""))
    if output == "table":
        _print_lines(lines)
    else:
        show_one(output, {"subject": subject, "old": old, "new": new, "diff": lines})


@schema.command()
@click.argument("subject")
@click.option("--version", type=click.IntRange(1), help="Only this version.")
@click.option("--permanent", is_flag=True, help="Also delete the ids: their records cannot be decoded again.")
@context_option
@yes_option
@dry_run_option
@output_option
@pass_session
def delete(
    session: CliSession,
    subject: str,
    version: int | None,
    permanent: bool,
    context: str,
    yes: bool,
    dry_run: bool,
    output: str,
) -> None:
    """Delete a subject, or one version. Stored records can still be decoded, unless it is --permanent."""
    subject = _qualified_subject(context, subject)
    what = (subject if version is None else f"version {version} of {subject}") + (" for good" * permanent)
    if dry_run:
        numbers = session.registry.dry_run().remove(subject, version, permanent=permanent)
        report_dry_run(
            output,
            f"delete {what} (versions: {', '.join(map(str, numbers))})",
            {"subject": subject, "versions": numbers, "permanent": permanent},
        )
        return
    confirm(f"Delete {what}?", yes)
    removed = session.registry.remove(subject, version, permanent=permanent)
    report_done(output, f"deleted {what}", {"subject": subject, "versions": removed, "permanent": permanent})


@schema.command()
@click.argument("subject", required=False)
@click.option("--set", "level", type=click.Choice(LEVELS, case_sensitive=False), help="The new level.")
@click.option(
    "--policy",
    type=click.Choice(["STRICT", "LENIENT"], case_sensitive=False),
    help="LENIENT lets a JSON Schema add optional properties to an open object.",
)
@reset_option
@context_option
@output_option
@pass_session
def compatibility(
    session: CliSession,
    subject: str | None,
    level: str | None,
    policy: str | None,
    reset: bool,
    context: str,
    output: str,
) -> None:
    """Show or set the compatibility level of SUBJECT, or the global one."""
    given = {"compatibility": level, "compatibilityPolicy": policy}
    subject = _optional_subject(context, subject)
    found = _apply_setting(session.registry, "config", subject, given, reset)
    if level or policy:
        _warn_of_missing_subject(session, subject)
    facts = {
        "compatibility": found["compatibilityLevel"],
        "policy": found.get("compatibilityPolicy") or "STRICT",
    }
    show_one(output, {"subject": subject, **facts})


@schema.command()
@click.argument("subject", required=False)
@click.option("--set", "wanted", type=click.Choice(MODES, case_sensitive=False), help="The new mode.")
@click.option("--force", is_flag=True, help="Allow IMPORT even if schemas already exist.")
@reset_option
@context_option
@output_option
@pass_session
def mode(
    session: CliSession,
    subject: str | None,
    wanted: str | None,
    force: bool,
    reset: bool,
    context: str,
    output: str,
) -> None:
    """Show or set whether schemas may be registered, for SUBJECT or globally."""
    subject = _optional_subject(context, subject)
    found = _apply_setting(session.registry, "mode", subject, {"mode": wanted}, reset, force)
    if wanted and wanted != "IMPORT":  # An import begins with a subject that has no version.
        _warn_of_missing_subject(session, subject)
    show_one(output, {"subject": subject, "mode": found["mode"]})


def _warn_of_missing_subject(session: CliSession, subject: str | None) -> None:
    """Warns that a setting was stored for a subject without versions, which the registry allows."""
    if subject is None or subject.endswith(":"):  # The whole registry, or a whole context.
        return
    with suppress(ClientFailed):  # The user may change the setting, but not read the subject.
        if missing := _missing_subject(session, subject):
            warn(f"warning: the setting is stored, but so far {missing}")


def _apply_setting(
    registry: RegistryApi,
    kind: str,
    subject: str | None,
    given: dict[str, Any],
    reset: bool,
    force: bool = False,
) -> dict[str, Any]:
    """Applies the given values or the reset to a registry setting, and returns the effective setting."""
    body = {name: value for name, value in given.items() if value is not None}
    if body and reset:
        raise click.UsageError("--reset cannot be combined with a new setting.")
    if body or reset:
        registry.change_setting(kind, subject, body or None, force=force)
    return registry.setting(kind, subject)


def plain_reason(reason: str) -> str:
    """Rewrites an incompatibility reason from the registry's `{errorType: ...}` format as plain text."""
    if found := re.fullmatch(
        r"\{errorType:.(\w+)., description:.(.*?).(, additionalInfo:.*)?\}", reason, re.DOTALL
    ):
        return f"{found[2]} ({found[1]})"
    if found := re.fullmatch(r"\{(oldSchemaVersion|compatibility): '?(\w+)'?\}", reason):
        return f"{'level' if found[1] == 'compatibility' else 'compared with version'}: {found[2]}"
    return reason


def _qualified_subject(context: str, subject: str) -> str:
    from rivven_client.formats.registry import in_context

    return in_context(context, subject)


def _optional_subject(context: str, subject: str | None) -> str | None:
    """Returns a schema subject's full name, with its context.

    It refuses an empty name, as from an unset shell variable, which would mean the whole registry.
    """
    if subject == "":
        raise click.UsageError("SUBJECT must not be empty.")
    return _qualified_subject(context, subject or "") or None


def _schema_id(text: str) -> int | UUID:
    try:
        return int(text) if len(text) < 32 else UUID(text)
    except ValueError:
        raise click.UsageError(f"--id wants a number or a GUID, not {text!r}.") from None


def _request_body(
    session: CliSession, subject: str, file: Path, type_: str | None, references: tuple[str, ...]
) -> dict[str, Any]:
    from rivven_client.formats.registry import context_of, schema_body

    text, type_ = read_schema(file, type_)
    found = []
    for given in references:
        parts = re.fullmatch(r"(.+?)=(.+?)(?::([0-9]{1,9}|latest))?", given)
        if parts is None:
            raise click.UsageError(f"--reference wants NAME=SUBJECT or NAME=SUBJECT:VERSION, not {given!r}.")
        name, other, version = parts.groups()
        if version in (None, "latest"):
            version = session.registry.version(_qualified_subject(context_of(subject), other))["version"]
        found.append({"name": name, "subject": other, "version": int(version)})
    return schema_body(text, type_, found)


def _summary(found: dict[str, Any]) -> dict[str, Any]:
    facts = {name: found.get(name) for name in ("subject", "version", "id", "guid")}
    references = [f"{each['name']}={each['subject']}:{each['version']}" for each in found["references"]]
    return facts | {"type": found["schemaType"], "references": references}


def _schema_lines(found: dict[str, Any]) -> list[str]:
    """Returns a schema's lines for display. JSON is pretty-printed without changing its numbers."""
    import msgspec

    text: str = found["schema"]
    if found["schemaType"] != "PROTOBUF":
        try:
            text = msgspec.json.format(text)
        except msgspec.DecodeError:
            pass  # An imported schema may have comments.
    return text.expandtabs(4).splitlines()


def _print_lines(lines: list[str]) -> None:
    for line in lines:
        click.echo(visible(line))
