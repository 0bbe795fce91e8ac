"""The checks of `rivven doctor` for audit logs: their size, and whether they contain tokens that are still
valid, which 0.4.0 wrote there."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING

from rivven_cli.audit.tenant import is_tenant
from rivven_cli.doctor.findings import SKIPPED, WARNING, CheckFinding
from rivven_cli.session import CliSession
from rivven_client.admin import rest
from rivven_client.failure_codes import FailureCode
from rivven_client.failures import ClientFailed, FailureKind

if TYPE_CHECKING:
    from rivven_client.admin.http import AdminApi
    from rivven_client.admin.nodes import NodeFinder
    from rivven_shared.admin_answers import LowShare

_TRIED = "live tokens in the audit trail"
_CURES = {
    "token": ("API token {}", "revoke it: rivven auth token revoke {}"),
    "invitation": (
        "the invitation of tenant {}",
        "use it at once, or replace it by a new one for {}",
    ),
    "jwt": ("the unexpired JWT of {}", "revoke {} with `rivven revocation create`, unless you have"),
}


def space_findings(session: CliSession, find_nodes: Callable[[], NodeFinder]) -> Iterator[CheckFinding]:
    """Yields a warning for each node whose audit log threatens to fill its volume, and for each user
    whose share of an audit log runs low.
    """
    from rivven_client.admin.own_rights import is_allowed

    if not session.connection.profile.admin_url:
        return
    if not is_allowed(session.connection, "describe", "cluster"):
        return  # Asking anyway would leave a denial in the trail.
    if is_allowed(session.connection, "alter", "cluster"):
        yield from _fair_share_findings(session, find_nodes)
    try:
        heads = find_nodes().ask(lambda _, admin: rest.audit_head(admin))
    except ClientFailed:
        return  # A tenant may not ask, and other checks name a node that does not answer.
    for node, head in sorted(heads.items()):
        space = head.get("space")  # Nodes of 0.5.0 and older do not measure it.
        if space and space["warning"]:
            cure = (
                "set audit.retention.max_bytes and audit.rotation.compress, or give the trail a larger volume"
            )
            yield CheckFinding(
                "audit", "size of the audit trail", WARNING, f"node {node}: {space['warning']}", cure
            )


def _fair_share_findings(session: CliSession, find_nodes: Callable[[], NodeFinder]) -> Iterator[CheckFinding]:
    try:
        if session.may_be_a_tenant and is_tenant(session):
            by_node = {"": _low_fair_shares(0, session.admin)}
        else:
            by_node = {f"node {node}: ": low for node, low in find_nodes().ask(_low_fair_shares).items()}
    except ClientFailed:
        return  # Other checks name a node that does not answer.
    for where, shares in by_node.items():
        for share in shares:
            who = share["user"] + (f" of tenant {share['tenant']}" if share["tenant"] else "")
            found = f"{where}{who} has used {share['used']:.0%} of its share; at 100%, changes are refused"
            larger = "raise audit.retention.max_bytes"
            if share["trail"] == "tenant":
                larger = f"run `rivven tenant alter {share['tenant']} --audit-bytes SIZE`"
            cure = f"stop that user's flood of changes, or as the operator {larger}"
            yield CheckFinding("audit", "shares of the audit trail", WARNING, found, cure)


def _low_fair_shares(_node: int, admin: AdminApi) -> list[LowShare]:
    try:
        return list(rest.audit_shares(admin)["items"])
    except ClientFailed as failure:
        if failure.code == FailureCode.NO_SUCH_ROUTE:  # The node runs 0.6.0 or older.
            return []
        raise


def trail_findings(session: CliSession, find_nodes: Callable[[], NodeFinder]) -> Iterator[CheckFinding]:
    """Searches the audit logs of all nodes, or the tenant's, for tokens that are still valid, and yields the
    findings.

    It yields nothing for a profile without the Admin API.
    """
    from rivven_client.admin.own_rights import is_allowed

    if not session.connection.profile.admin_url:
        return
    search = partial(_search, time.monotonic() + session.timeout_s)
    missing = {}
    try:
        # The right is asked for first, because a denied search would itself be audited.
        if not is_allowed(session.connection, "alter", "cluster"):
            raise ClientFailed(
                "only an administrator may search the audit trail for these events", FailureKind.DENIED
            )
        if own := session.may_be_a_tenant and is_tenant(session):
            results = [search(0, session.admin)]
        else:
            nodes = find_nodes()
            results, missing = list(nodes.ask(search).values()), nodes.missing
    except ClientFailed as failure:
        yield CheckFinding("audit", _TRIED, SKIPPED, failure.reason)
        return
    for node, why in sorted(missing.items()):
        cure = why.hint or "start or upgrade it"
        yield CheckFinding("audit", _TRIED, SKIPPED, f"node {node}: {why.reason}", cure)
    if partly := not all(whole for _, whole in results):
        yield CheckFinding(
            "audit", _TRIED, SKIPPED, "older lines are not searched", "give a longer --timeout"
        )
    exposed = sorted({each for found, _ in results for each in found})
    for kind, name, tenant in exposed:
        what, cure = (text.format(name) for text in _CURES[kind])
        whose = f", as an administrator of the tenant {tenant}" if tenant and not own else ""
        yield CheckFinding("audit", _TRIED, WARNING, what, cure + whose)
    # "None" is only true if every trail was searched to its beginning.
    if not (exposed or missing or partly):
        yield CheckFinding("audit", _TRIED, found="none")


def _search(deadline: float, _node: int, admin: AdminApi) -> tuple[set[tuple[str, str, str]], bool]:
    """Searches one audit log for tokens that are still valid.

    Returns each token's kind, name and tenant, and whether the whole log was searched.
    """
    found: set[tuple[str, str, str]] = set()
    after: str | None = ""
    while True:
        page = rest.exposed_tokens(admin, query={"after": after or ""})
        found |= {(each["kind"], each["id"], each["tenant"]) for each in page["items"]}
        if not (after := page["next"]) or time.monotonic() > deadline:
            return found, not after
