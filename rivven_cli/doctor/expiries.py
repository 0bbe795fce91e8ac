"""The check of `rivven doctor` for certificates, CRLs, tokens and keys that end soon, on any node."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from typing import Any

from rivven_cli.doctor.findings import SKIPPED, WARNING, CheckFinding
from rivven_cli.session import CliSession
from rivven_client.admin import rest
from rivven_client.failures import ClientFailed, FailureKind

_SHOWN = 20
"""The most findings of one kind, so that many tokens hide no certificate."""

_KINDS = {
    "certificate": ("certificate", "renew it"),
    "authority": ("authority", "add its successor, and remove it once nothing needs it"),
    "crl": ("CRL", "have its authority sign a new list"),
    "vault_token": ("Vault token", "give the broker new credentials, such as a periodic token"),
    "kek": ("key", "cancel its deletion at the provider, and enable it again"),
    "api_token": ("API token", "give its program a new token, and revoke this one"),
    "tenant_certificate": ("certificate of a tenant", "tell the tenant"),
    "tenant_token": ("API token of a tenant", "tell the tenant"),
}
"""What each kind is called, and its cure."""


def expiry_findings(session: CliSession) -> Iterator[CheckFinding]:
    """Yields a warning for each thing that is due, or else what ends next. Only an operator gets any."""
    from rivven_client.admin.own_rights import is_allowed

    if not session.connection.profile.admin_url:
        return
    try:
        # Both are asked first, because a refused request for the list would be audited as a denial.
        if not is_allowed(session.connection, "describe", "cluster") or session.admin.find_realm():
            return
        report = rest.expiries(session.admin)
    except ClientFailed as failure:
        if failure.kind is not FailureKind.NOT_FOUND:  # An earlier version has no such list.
            yield CheckFinding("expiry", "what ends", SKIPPED, failure.reason)
        return
    yield from findings_of(report)


def findings_of(report: Mapping[str, Any]) -> Iterator[CheckFinding]:
    """Judges the answer to ``GET /v1/expiries``."""
    due: dict[str, list[Mapping[str, Any]]] = {}
    for item in report["items"]:
        if item["state"] != "ok":
            due.setdefault(item["kind"], []).append(item)
    for kind, items in due.items():
        what, cure = _KINDS.get(kind, (kind, ""))
        for item in items[:_SHOWN]:
            found = f"{_describe_expiry(item)}; from then on, {item['effect']}"
            yield CheckFinding("expiry", _describe_item(item), WARNING, found, cure)
        if len(items) > _SHOWN:
            more = f"{len(items) - _SHOWN} more end soon"
            yield CheckFinding("expiry", what, WARNING, more, "see the console, or GET /v1/expiries")
    for each in report["unknown"]:
        yield CheckFinding("expiry", f"node {each['node_id']}", SKIPPED, each["reason"])
    if not due and report["items"]:
        first = report["items"][0]
        yield CheckFinding("expiry", f"next is the {_describe_item(first)}", found=_describe_expiry(first))


def _describe_item(item: Mapping[str, Any]) -> str:
    what, _ = _KINDS.get(item["kind"], (item["kind"], ""))
    subject = item["subject"] or item["tenant"]
    nodes = ", ".join(map(str, item["node_ids"]))
    where = f"{item['name']} on node{'s' if len(item['node_ids']) > 1 else ''} {nodes}"
    return f"{what} {subject}, {where}" if subject else f"{what}, {where}"


def _describe_expiry(item: Mapping[str, Any]) -> str:
    moment = datetime.fromtimestamp(item["ends_at_ms"] // 1000, UTC)
    return f"{'expired' if item['state'] == 'ended' else 'expires'} {moment:%Y-%m-%d %H:%M} UTC"
