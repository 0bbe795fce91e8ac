"""`rivven policy`: `check` and `schema` work offline on Cedar files; `list` shows a broker's policies."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import click

from rivven.core.permission_actions import BUILT_IN_ROLES
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.known_names import parse_known_names
from rivven_cli.output import output_option, show_one, show_rows, warn
from rivven_cli.session import CliSession, pass_session
from rivven_client.admin import rest
from rivven_shared.names.unknown_names import KnownNames

if TYPE_CHECKING:
    from rivven.rights.cedar.validated_policies import PolicyProblem

_COLUMNS = ("level", "id", "file", "line", "reason")


@click.group()
def policy() -> None:
    """Check Cedar policies, and show the active ones."""


@policy.command("check")
@click.argument("directory", type=click.Path(path_type=Path, exists=True, file_okay=False))
@click.option(
    "--schema",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    metavar="FILE",
    help="A schema of your own instead of the shipped one (authorization.cedar.schema_path).",
)
@click.option(
    "--rbac",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    metavar="FILE",
    help="A roles file: warns about roles that neither it nor the broker defines.",
)
@click.option("--live", is_flag=True, help="Also compare the names with those of the running broker.")
@output_option
@pass_session
def check(
    session: CliSession, directory: Path, schema: Path | None, rbac: Path | None, live: bool, output: str
) -> int:
    """Read, validate and lint the *.cedar files of DIRECTORY as a broker would.

    Exits with code 1 if a broker would reject them. Warnings do not affect the exit code.
    """
    from rivven.core.plugin_lookup import how_to_install
    from rivven.rights.cedar.cedarpy_wrapper import CedarMissing
    from rivven.rights.cedar.linter import lint
    from rivven.rights.cedar.policies import ignored_files, load_policies, load_schema
    from rivven.rights.cedar.validated_policies import PoliciesRefused, PolicyProblem

    known = _known_names(session, rbac, live)
    try:
        book = load_policies(directory, load_schema(schema))
    except CedarMissing as error:
        raise CommandFailed(str(error), how_to_install("cedar")) from None
    except PoliciesRefused as refused:
        rows = [_row("error", problem) for problem in refused.problems]
    else:
        rows = [_row(finding.level, finding.problem) for finding in lint(book, known)]
    reason = "it is ignored, because no subfolder is read; move it into the directory itself"
    rows += [_row("warning", PolicyProblem(str(path), 0, reason)) for path in ignored_files(directory)]
    if not rows and output == "table":
        show_one(output, {"policies": len(book.policies), "findings": 0})
    else:
        show_rows(output, rows, _COLUMNS)
    return Exit.FAILED if any(row["level"] == "error" for row in rows) else Exit.OK


def _row(level: str, problem: PolicyProblem) -> dict[str, object]:
    values = level, problem.id or None, problem.file, problem.line, problem.reason
    return dict(zip(_COLUMNS, values, strict=True))


@policy.command("schema")
@output_option
def schema(output: str) -> None:
    """Print the schema policies are validated against."""
    from rivven.rights.cedar.vocabulary import schema_text

    if output == "table":
        click.echo(schema_text(), nl=False)
    else:
        show_one(output, {"schema": schema_text()})


@policy.command("list")
@output_option
@pass_session
def list_(session: CliSession, output: str) -> None:
    """List the active policies and where each is defined (needs Describe on the cluster)."""
    rows = list(rest.list_policies(session.admin))
    show_rows(output, rows, ("id", "effect", "file", "line"))
    for row in rows:
        for sentence in row.get("left_out", ()):
            warn(f"warning: policy {row['id']}: {sentence}")


def _known_names(session: CliSession, rbac: Path | None, live: bool) -> KnownNames:
    known = (
        parse_known_names(rest.known_names(session.admin))
        if live
        else KnownNames(roles=tuple(BUILT_IN_ROLES))
    )
    if rbac is None:
        return known
    return replace(
        known, roles={*known.roles, *_role_names_in_file(rbac)}, complete={*known.complete, "Role"}
    )


def _role_names_in_file(path: Path) -> frozenset[str]:
    from rivven.rights.roles_file import RolesFileProblem, parse_roles

    try:
        return frozenset(role.name for role in parse_roles(path.read_bytes(), str(path)).roles)
    except (OSError, RolesFileProblem) as error:
        raise CommandFailed(str(error), "", Exit.CONFIG) from None
