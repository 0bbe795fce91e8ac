"""The check of `rivven doctor` for whether the backup in the bucket could be restored."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from rivven_cli.doctor.findings import FAILED, SKIPPED, WARNING, CheckFinding
from rivven_cli.exits import Exit
from rivven_cli.session import CliSession
from rivven_client.admin import rest
from rivven_client.failure_codes import FailureCode
from rivven_client.failures import ClientFailed, FailureKind
from rivven_shared.cluster_findings.judge import REHEARSAL

NAMED = 5
LATE_SECONDS = 30
"""A backup is old after twice its interval and this, as for the alert `RivvenBackupIsOld`."""

_TRIED = "in the bucket"
_SEE_STATUS = "see `rivven remote status`"


def backup_findings(session: CliSession) -> Iterator[CheckFinding]:
    """There is no result without a backup, for a tenant, or for a user who may not describe the cluster."""
    from rivven_client.admin.own_rights import is_allowed

    if not session.connection.profile.admin_url:
        return
    try:
        # Both are asked first, because a refused request for the status would be audited as a denial.
        if not is_allowed(session.connection, "describe", "cluster"):
            return
        if session.admin.find_realm():
            return
    except ClientFailed:  # The other checks report that the Admin API does not answer.
        return
    try:
        status = rest.remote_status(session.admin)
    except ClientFailed as failure:
        if failure.code != FailureCode.NO_BUCKET and failure.kind is not FailureKind.NOT_FOUND:
            yield CheckFinding("backup", _TRIED, SKIPPED, failure.reason, _SEE_STATUS)
        return
    yield from judge_backup(status)


def judge_backup(status: Mapping[str, Any]) -> Iterator[CheckFinding]:
    """Judges a node's answer to ``GET /v1/remote``."""
    if status.get("rehearsal"):
        yield CheckFinding(
            "backup",
            "the node",
            WARNING,
            "this node is a rehearsal of a restore, and not the cluster",
            REHEARSAL.remedy,
        )
    if not status["backup"]:
        return
    yield _restore_finding(status)
    if excluded := status.get("excluded_topics"):
        found = f"their new records are not backed up: {_abbreviate(excluded)}"
        yield CheckFinding("backup", "topics with remote.log.copy.disable", WARNING, found, "set it to false")


def _restore_finding(status: Mapping[str, Any]) -> CheckFinding:
    age, interval = status.get("age_seconds"), status.get("interval_seconds")
    if count := status.get("damaged_objects"):
        owners = (f"topic {each['topic']}" if each["topic"] else each["key"] for each in status["damage"])
        named = _abbreviate(list(dict.fromkeys(owners)))
        found = f"a restore would fail, because {count} of its objects are missing or altered: {named}"
        cure = "`rivven remote status` lists them; put back those that no node uploads again"
        return CheckFinding("backup", _TRIED, FAILED, found, cure, Exit.STORAGE)
    if problem := status.get("problem"):
        return CheckFinding(
            "backup", _TRIED, WARNING, f"it cannot be read: {problem}", "check storage.remote"
        )
    if age is None:
        return CheckFinding("backup", _TRIED, WARNING, "it is not complete, or not checked yet", _SEE_STATUS)
    if interval and age > 2 * interval + LATE_SECONDS:
        return CheckFinding("backup", _TRIED, WARNING, f"{age:.0f} s old", _SEE_STATUS)
    if "checked_ms" not in status:
        return CheckFinding("backup", _TRIED, SKIPPED, "the node's version does not check it", "upgrade it")
    if nodes := status.get("nodes_without_check"):
        found = f"the version of node {_abbreviate(list(map(str, nodes)))} does not check its partitions"
        return CheckFinding("backup", _TRIED, SKIPPED, found, "upgrade every node")
    if not status["checked_ms"]:  # That follows each election, and each new topic.
        return CheckFinding(
            "backup", _TRIED, found=f"{age:.0f} s old, and some partitions are not checked yet"
        )
    return CheckFinding("backup", _TRIED, found=f"{age:.0f} s old, and the last check found it whole")


def _abbreviate(names: list[str]) -> str:
    more = [f"and {len(names) - NAMED} more"] if len(names) > NAMED else []
    return ", ".join([*names[:NAMED], *more])
