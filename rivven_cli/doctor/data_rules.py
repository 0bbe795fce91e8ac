"""The check of `rivven doctor` for data rules that conflict with schemas, settings or stored records."""

from __future__ import annotations

from rivven_cli.doctor.findings import SKIPPED, WARNING, CheckFinding, CheckReport
from rivven_cli.session import CliSession
from rivven_client.admin import rest
from rivven_client.admin.security import allowed_on_cluster
from rivven_client.failures import ClientFailed, FailureKind

_TOPICS_NAMED = 5


def check_data_rules(session: CliSession, report: CheckReport) -> None:
    from confluent_kafka.admin import AclOperation

    if not session.connection.profile.admin_url:
        return
    try:
        if AclOperation.DESCRIBE not in allowed_on_cluster(session.connection):  # Asking leaves no denial.
            return
        answer = rest.rule_warnings(session.admin.unhurried())
    except ClientFailed as failure:
        # An earlier version has no such check, and the checks before this one report an unusable API.
        if failure.kind in (FailureKind.TIMEOUT, FailureKind.BUSY, FailureKind.OTHER):
            report.add(CheckFinding("masks", "data rules", SKIPPED, failure.reason))
        return
    for each in answer["warnings"]:
        report.add(CheckFinding("masks", f"topic {each['topic']}", WARNING, each["warning"], each["cure"]))
    if unchecked := answer["unchecked"]:
        more = f" and {len(unchecked) - _TOPICS_NAMED} more" if unchecked[_TOPICS_NAMED:] else ""
        reason = "you may not read them unmasked, a leader is silent, or the time ran out"
        report.add(
            CheckFinding("masks", f"records of {', '.join(unchecked[:_TOPICS_NAMED])}{more}", SKIPPED, reason)
        )
