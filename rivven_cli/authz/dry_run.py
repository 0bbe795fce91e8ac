"""`rivven authz test` and `rivven authz replay`: try ACLs, roles and policies offline before deployment."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from rivven_cli.audit.commands import log_paths
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import output_option, show_one, show_rows
from rivven_cli.unit_options import AuditMoment

if TYPE_CHECKING:
    from rivven.rights.audit_replay import Recorded
    from rivven.rights.cedar.engine import CompiledPolicies
    from rivven.rights.dry_run import Candidate
    from rivven.rights.roles import FileRoles
    from rivven.types import AclBinding


_MORE = re.compile(r"and \d+ more")
_TEST_COLUMNS = ("test", "result", "expected", "actual", "reason")
_REPLAY_COLUMNS = (
    "outcome",
    "count",
    "principal",
    "operation",
    "resource",
    "recorded",
    "candidate",
    "reason",
)


def _candidate_options[Command: Callable[..., Any]](command: Command) -> Command:
    """Adds the options that name the candidate ACLs, roles and policies."""
    for name, kind, text in (
        ("--schema", "FILE", "A schema of your own for the policies."),
        ("--rbac", "FILE", "A roles file: its roles decide, and policies may name them."),
        ("--acls", "FILE", "ACLs as `rivven acl list -o json` prints them."),
        ("--roles", "FILE", "A roles file that only policies use: its roles alone permit nothing."),
        ("--policies", "DIR", "A directory of Cedar policies."),
    ):
        path = click.Path(path_type=Path, exists=True, file_okay=kind == "FILE", dir_okay=kind == "DIR")
        command = click.option(name, type=path, metavar=kind, help=text)(command)
    return command


@click.command("test")
@click.argument("file", type=click.Path(path_type=Path, exists=True, dir_okay=False))
@_candidate_options
@output_option
def test(
    file: Path,
    policies: Path | None,
    rbac: Path | None,
    acls: Path | None,
    roles: Path | None,
    schema: Path | None,
    output: str,
) -> int:
    """Run the tests of policies, roles and ACLs in FILE (YAML). Exits with code 1 if one fails.

    A test names a principal, an action, a resource and the expected result: allow or deny. See
    docs/secure/trying-rights.md.
    """
    from rivven.rights.policy_tests import TestsRefused, parse_tests, run_tests
    from rivven.rights.roles import FileRoles

    candidate = _load_candidate(policies, rbac, acls, roles, schema, no_roles=FileRoles())
    try:
        tests = parse_tests(file.read_bytes(), str(file))
    except (OSError, TestsRefused) as error:
        raise CommandFailed(str(error), "", Exit.CONFIG) from None
    results = list(run_tests(tests, candidate))
    failed = sum(not result.passed for result in results)
    rows = [
        {
            "test": result.name,
            "result": "passed" if result.passed else "failed",
            "expected": result.expected,
            "actual": result.actual,
            "reason": result.reason,
        }
        for result in results
    ]
    show_rows(output, rows, _TEST_COLUMNS)
    if output == "table":
        click.echo(f"{len(results) - failed} passed, {failed} failed")
    return Exit.FAILED if failed else Exit.OK


@click.command("replay")
@click.option(
    "--since", type=AuditMoment(), default="7d", show_default=True, help="15m, 7d, or a time in UTC."
)
@_candidate_options
@click.option(
    "--audit-log",
    "logs",
    multiple=True,
    type=click.Path(path_type=Path, exists=True),
    help="An audit log, or a directory of audit logs; ./data/audit/audit.log and its rotated files by "
    "default.",
)
@click.option(
    "--limit",
    type=click.IntRange(1, 10_000),
    default=100,
    show_default=True,
    help="The maximum number of rows to show.",
)
@output_option
def replay(
    since: str,
    policies: Path | None,
    rbac: Path | None,
    acls: Path | None,
    roles: Path | None,
    schema: Path | None,
    logs: tuple[Path, ...],
    limit: int,
    output: str,
) -> int:
    """Replay recorded authorization decisions against candidate ACLs, roles and policies.

    Each decision stays the same, changes, or cannot be evaluated because an input was not recorded. Only the
    given files are evaluated. Exits with code 1 unless every decision would be the same.
    """
    from rivven.audit.event_reader import EventFilter, read_matching_events
    from rivven.audit.events import AUTHORIZATION
    from rivven.log.files import OsFiles
    from rivven.rights.audit_replay import CANNOT_TELL, CHANGES, SAME, Replay

    run = Replay(_load_candidate(policies, rbac, acls, roles, schema))
    wanted = EventFilter(event_type=AUTHORIZATION, since=since, root_only=True)
    unreadable = 0
    try:
        for event in read_matching_events(OsFiles(), log_paths(logs), wanted):
            if event.get("result") not in ("allowed", "denied"):
                continue
            try:
                run.take(recorded_decision(event))
            except ValueError:
                unreadable += 1
    except OSError as error:
        raise CommandFailed(str(error), "", Exit.STORAGE) from None
    totals = {
        "same": run.totals[SAME],
        "changes": run.totals[CHANGES],
        "cannot_tell": run.totals[CANNOT_TELL],
        "not_understood": unreadable,
        "missing": dict(run.missing.most_common()),
    }
    rows = [
        {
            "outcome": row.outcome,
            "count": count,
            "principal": str(row.principal),
            "operation": row.operation,
            "resource": row.resource,
            "recorded": row.recorded,
            "candidate": row.candidate,
            "reason": row.reason,
        }
        for row, count in run.rows.most_common(limit)
    ]
    if output == "table":
        show_one(output, totals)
        if rows:
            click.echo()
            show_rows(output, rows, _REPLAY_COLUMNS)
    else:
        show_one(output, {**totals, "rows": rows})
    unchanged = not (run.totals[CHANGES] or run.totals[CANNOT_TELL] or unreadable)
    return Exit.OK if unchanged else Exit.FAILED


def recorded_decision(event: Mapping[str, Any]) -> Recorded:
    """Returns the authorization decision that an audit event records. Raises ValueError for other events."""
    from rivven.audit.events import operation_of
    from rivven.rights.audit_replay import Recorded
    from rivven.rights.authorizer import Action
    from rivven.rights.cedar.engine import HOUR_MS, hour_and_weekday
    from rivven.rights.dry_run import Question
    from rivven.types import Principal

    details = event.get("details")
    details = details if isinstance(details, dict) else {}
    principal = Principal.parse(str(event.get("principal")))
    operation, resource_type, resource = operation_of(str(event.get("action")), str(event.get("resource")))
    if "counted_since" in details:  # A count by the hour is written when the next hour has begun.
        event = {**event, "timestamp": details["counted_since"]}
    at = datetime.fromisoformat(str(event.get("timestamp"))).astimezone(UTC)
    context = hour_and_weekday(int(at.timestamp() * 1000) // HOUR_MS) | {
        name: value
        for name, value in (
            ("address", event.get("client_ip")),
            ("listener", event.get("listener")),
            ("mechanism", event.get("mechanism")),
            ("tls", details.get("tls")),
            ("client_id", details.get("client_id")),
        )
        if value is not None
    }
    scope = _complete_list(details.get("scope"))
    question = Question(
        Principal(principal.kind.capitalize(), principal.name),
        Action(operation, resource_type, resource),
        groups=_complete_list(details.get("groups")),
        scope=scope,
        # An event without a scope has null. A truncated scope is unknown.
        scope_known=scope is not None or ("scope" in details and details["scope"] is None),
        context=context,
    )
    count = details.get("count")
    count = count if type(count) is int and count > 0 else 1
    return Recorded(question, event.get("result") == "allowed", str(details.get("engine") or ""), count)


def _complete_list(value: Any) -> tuple[str, ...] | None:
    """Returns an audit event's list as a tuple, or None if the value is no list or was truncated."""
    if not isinstance(value, list) or (value and _MORE.fullmatch(value[-1])):
        return None
    return tuple(value)


def _load_candidate(
    policies: Path | None,
    rbac: Path | None,
    acls: Path | None,
    roles: Path | None,
    schema: Path | None,
    no_roles: FileRoles | None = None,
) -> Candidate:
    """Loads the ACLs, roles and policies that are to be tried offline.

    `no_roles` is used if no roles file is given, and None means that the roles are unknown.
    """
    from rivven.rights.dry_run import Candidate

    if policies is None and rbac is None and acls is None:
        raise click.UsageError(
            "Name the policies, roles or ACLs to try: --policies DIR, --rbac FILE, --acls FILE, or several."
        )
    if rbac is not None and roles is not None:
        raise click.UsageError("--rbac and --roles exclude each other: give one of them.")
    file = rbac or roles
    return Candidate(
        None if policies is None else _load_policies(policies, schema),
        no_roles if file is None else _load_roles(file),
        decides_by_roles=rbac is not None,
        acls=None if acls is None else _load_acls(acls),
    )


def _load_policies(policies: Path, schema: Path | None) -> CompiledPolicies:
    from rivven.core.plugin_lookup import how_to_install
    from rivven.rights.cedar.cedarpy_wrapper import CedarMissing
    from rivven.rights.cedar.store import read_rules
    from rivven.rights.cedar.validated_policies import PoliciesRefused

    try:
        return read_rules(policies, schema)
    except CedarMissing as error:
        raise CommandFailed(str(error), how_to_install("cedar")) from None
    except PoliciesRefused as refused:
        raise CommandFailed(str(refused), f"see `rivven policy check {policies}`", Exit.CONFIG) from None


def _load_roles(path: Path) -> FileRoles:
    from rivven.rights.roles_file import RolesFileProblem, parse_roles

    try:
        return parse_roles(path.read_bytes(), str(path))
    except (OSError, RolesFileProblem) as error:
        raise CommandFailed(str(error), "", Exit.CONFIG) from None


def _load_acls(path: Path) -> tuple[AclBinding, ...]:
    from rivven.rights.acl_file import AclFileProblem, parse_rules

    try:
        return parse_rules(path.read_bytes(), str(path))
    except (OSError, AclFileProblem) as error:
        raise CommandFailed(str(error), "", Exit.CONFIG) from None
