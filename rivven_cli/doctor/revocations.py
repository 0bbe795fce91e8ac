"""The check of `rivven doctor` for revocations and denied certificates that may match nothing."""

from __future__ import annotations

from rivven_cli.doctor.findings import SKIPPED, WARNING, CheckFinding, CheckReport
from rivven_cli.session import CliSession
from rivven_client.admin import rest
from rivven_client.admin.security import allowed_on_cluster
from rivven_client.failures import ClientFailed, FailureKind


def check_revocations(session: CliSession, report: CheckReport) -> None:
    from confluent_kafka.admin import AclOperation

    if not session.connection.profile.admin_url:
        return
    try:
        if AclOperation.DESCRIBE not in allowed_on_cluster(session.connection):  # Asking leaves no denial.
            return
        answer = rest.revocation_warnings(session.admin)
    except ClientFailed as failure:
        if failure.kind is not FailureKind.NOT_FOUND:  # An earlier version has no such check.
            report.add(CheckFinding("rules", "revocations", SKIPPED, failure.reason))
        return
    for each in answer["warnings"]:
        cure = "correct the entry"
        if each["id"]:
            cure = f"revoke what was meant, then `rivven revocation delete {each['id']}`"
        report.add(
            CheckFinding("rules", each["name"], WARNING, f"it may never match: {each['warning']}", cure)
        )
    if not answer["complete"]:
        cure = "see `rivven revocation list -o json`"
        report.add(CheckFinding("rules", "revocations", WARNING, "more may never match", cure))
