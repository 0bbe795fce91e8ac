"""The check of `rivven doctor` for stored ACLs, roles and scopes that can never match."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from rivven_cli.doctor.findings import SKIPPED, WARNING, CheckFinding, CheckReport
from rivven_cli.session import CliSession
from rivven_client import rest
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.security import allowed_on_cluster, list_rules
from rivven_shared.names import never_matches
from rivven_shared.names.principals import doubt_about_principal
from rivven_shared.names.resources import doubt_about_resource, doubt_about_scope

NAMED_MAX = 100
"""The most findings that `rivven doctor` prints for one kind of access rule."""

Doubted = Iterator[tuple[str, str]]
"""Descriptions of ACLs, roles or token scopes, each with the reason why it can never match, or "" if it
can.
"""


def check_rules(session: CliSession, report: CheckReport) -> None:
    """Reports the ACLs, roles and token scopes that can never match, as far as the caller may list them."""
    from confluent_kafka.admin import AclOperation

    try:
        if AclOperation.DESCRIBE not in allowed_on_cluster(session.connection):  # Asking leaves no denial.
            return
    except ClientFailed:
        return
    kinds = [("ACLs", _acls(session), "create what was meant, then `rivven acl delete` this one")]
    if session.connection.profile.admin_url:
        kinds.append(("roles", _roles(session), "correct the role, or `rivven role revoke` the member"))
        kinds.append(("tokens", _scopes(session), "make a token with the scope that was meant"))
    for what, rules, cure in kinds:
        doubted = ((rule, doubt) for rule, doubt in rules if doubt)
        try:
            for rule, doubt in islice(doubted, NAMED_MAX):
                report.add(CheckFinding("rules", rule, WARNING, never_matches(doubt), cure))
            if more := sum(1 for _ in doubted):
                report.add(CheckFinding("rules", what, WARNING, f"{more} more would never match"))
        except ClientFailed as failure:
            report.add(CheckFinding("rules", what, SKIPPED, failure.reason))
            if failure.kind in (FailureKind.UNREACHABLE, FailureKind.TIMEOUT):
                return


def _acls(session: CliSession) -> Doubted:
    for rule in list_rules(session.connection, [{}]):
        resource = f"{rule.resource_type}:{rule.resource}{'*' if rule.pattern == 'prefixed' else ''}"
        yield f"ACL {rule.permission} {rule.principal} {rule.operation} {resource}", rule.doubt()


def _roles(session: CliSession) -> Doubted:
    from rivven_cli.applying.things import ApplySite

    site = ApplySite(session)
    for role in rest.list_roles(site.api, realm=site.realm):
        for permit in role["permissions"]:
            yield f"role {role['name']} on {permit['resource']}", doubt_about_resource(permit["resource"])
        for each in rest.list_members(site.api, role["name"], realm=site.realm):
            yield f"member {each['member']} of role {role['name']}", doubt_about_principal(each["member"])


def _scopes(session: CliSession) -> Doubted:
    for token in rest.list_tokens(session.admin):
        if token["state"] != "active":
            continue
        for entry in token["scope"] or ():
            yield f"scope {entry} of token {token['id']}", doubt_about_scope(entry)
