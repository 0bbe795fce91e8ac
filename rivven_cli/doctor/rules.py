"""The check of `rivven doctor` for stored ACLs, roles, scopes, quotas and policies that match nothing."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import islice

from rivven_cli.doctor.findings import SKIPPED, WARNING, CheckFinding, CheckReport
from rivven_cli.known_names import (
    acl_warnings,
    ask_for_names,
    names_by_kafka,
    parse_known_names,
    with_denied_looked_up,
)
from rivven_cli.session import CliSession
from rivven_client.admin import rest
from rivven_client.admin.security import allowed_on_cluster, list_rules
from rivven_client.failures import ClientFailed, FailureKind
from rivven_shared.names import never_matches
from rivven_shared.names.principals import why_principal_never_matches
from rivven_shared.names.resources import why_resource_never_matches, why_scope_never_matches
from rivven_shared.names.unknown_names import NOT_CHECKED, KnownNames

NAMED_MAX = 100
"""The most findings that `rivven doctor` prints for one kind of access rule."""

Doubted = Iterator[tuple[str, str]]
"""Descriptions of rules, each with the finding that it matches nothing, or ""."""


def check_rules(session: CliSession, report: CheckReport) -> None:
    """Reports the rules that match nothing, as far as the caller may list them."""
    from confluent_kafka.admin import AclOperation

    try:
        allowed = allowed_on_cluster(session.connection)  # Asking leaves no denial.
    except ClientFailed:
        return
    if AclOperation.DESCRIBE not in allowed:
        return
    known = _known_names(session, report)
    kinds = [
        ("ACLs", _check_acls(session, known), "create what was meant, then `rivven acl delete` this one")
    ]
    if session.connection.profile.admin_url:
        kinds.append(
            ("roles", _check_roles(session, known), "correct the role, or `rivven role revoke` the member")
        )
        kinds.append(("tokens", _check_scopes(session, known), "make a token with the scope that was meant"))
        kinds.append(("policies", _check_policies(session), "correct the policy's file"))
        if AclOperation.DESCRIBE_CONFIGS in allowed:
            kinds.append(
                ("quotas", _check_quotas(session, known), "set what was meant, then `rivven quota delete`")
            )
    for what, rules, cure in kinds:
        doubted = ((rule, doubt) for rule, doubt in rules if doubt)
        try:
            for rule, doubt in islice(doubted, NAMED_MAX):
                report.add(CheckFinding("rules", rule, WARNING, doubt, cure))
            if more := sum(1 for _ in doubted):
                report.add(CheckFinding("rules", what, WARNING, f"{more} more would never match"))
        except ClientFailed as failure:
            report.add(CheckFinding("rules", what, SKIPPED, failure.reason))
            if failure.kind in (FailureKind.UNREACHABLE, FailureKind.TIMEOUT):
                return


def _known_names(session: CliSession, report: CheckReport) -> KnownNames:
    """Asks for the broker's names, and reports what it has found in its own files."""
    if session.connection.profile.admin_url:
        with suppress(ClientFailed):  # An older node lacks the route, and the next check reports a dead one.
            answer = ask_for_names(session)
            for warning in answer["warnings"]:
                report.add(CheckFinding("rules", "names", WARNING, warning))
            return parse_known_names(answer)
    return names_by_kafka(session)


def _finding(doubt: str, unknown: Sequence[str] = ()) -> str:
    if doubt:
        return never_matches(doubt)
    return f"it matches nothing: {'; '.join(unknown)}" if unknown else ""


def _misspelt(known: KnownNames, principal: str) -> list[str]:
    unknown = known.misspelt(principal)
    return [unknown.as_clause()] if unknown else []


def _check_acls(session: CliSession, known: KnownNames) -> Doubted:
    rules = list_rules(session.connection, [{}])
    doubts = with_denied_looked_up(session, known, rules).looked_up
    # What cannot be checked was said when the denial was made, and is no finding.
    known = replace(known, looked_up={name: why for name, why in doubts.items() if NOT_CHECKED not in why})
    for rule in rules:
        resource = f"{rule.resource_type}:{rule.resource}{'*' if rule.pattern == 'prefixed' else ''}"
        unknown = acl_warnings(known, rule) if rule.permission == "deny" else _misspelt(known, rule.principal)
        yield (
            f"ACL {rule.permission} {rule.principal} {rule.operation} {resource}",
            _finding(rule.doubt(), unknown),
        )


def _check_roles(session: CliSession, known: KnownNames) -> Doubted:
    from rivven_cli.applying.resources import ApplySite

    site = ApplySite(session)
    for role in rest.list_roles(site.api, realm=site.realm):
        for permit in role["permissions"]:
            yield (
                f"role {role['name']} on {permit['resource']}",
                _finding(why_resource_never_matches(permit["resource"])),
            )
        for each in rest.list_members(site.api, role["name"], realm=site.realm):
            finding = _finding(why_principal_never_matches(each["member"]), _misspelt(known, each["member"]))
            yield f"member {each['member']} of role {role['name']}", finding


def _check_scopes(session: CliSession, known: KnownNames) -> Doubted:
    if session.admin.find_realm():  # Its tokens may name the roles of another namespace.
        known = KnownNames(roles=known.roles)
    for token in rest.list_tokens(session.admin):
        if token["state"] != "active":
            continue
        for entry in token["scope"] or ():
            yield (
                f"scope {entry} of token {token['id']}",
                _finding(why_scope_never_matches(entry), known.scope_warnings([entry])),
            )


def _check_quotas(session: CliSession, known: KnownNames) -> Doubted:
    for quota in rest.list_quotas(session.admin):
        yield f"quota {quota['key']}", _finding("", known.quota_warnings(quota["entity"]))


def _check_policies(session: CliSession) -> Doubted:
    if session.admin.find_realm():
        return
    for policy in rest.list_policies(session.admin):
        for warning in policy.get("warnings", ()):
            yield f"policy {policy['id']} ({policy['file']}:{policy['line']})", warning
