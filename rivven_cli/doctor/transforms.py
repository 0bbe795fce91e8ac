"""The check of `rivven doctor` for transforms that have lost their offsets, or input that they never read."""

from __future__ import annotations

from collections.abc import Iterator

from rivven_cli.doctor.findings import SKIPPED, WARNING, CheckFinding
from rivven_cli.session import CliSession
from rivven_client.admin import rest
from rivven_client.failures import ClientFailed, FailureKind


def transform_findings(session: CliSession) -> Iterator[CheckFinding]:
    """Yields a warning for each loss. Only a user who may describe the cluster gets this check."""
    from rivven_client.admin.own_rights import is_allowed

    if not session.connection.profile.admin_url:
        return
    try:
        if not is_allowed(session.connection, "describe", "cluster"):
            return
        transforms = list(rest.list_transforms(session.admin))
    except ClientFailed as failure:
        if failure.kind is not FailureKind.NOT_FOUND:  # An earlier version has no transforms.
            yield CheckFinding("transform", "positions", SKIPPED, failure.reason)
        return
    for each in transforms:
        name, topic = each["name"], each["input"]
        if each.get("offsets_lost"):
            cure = f"set those of the group transform.{name} with `rivven group reset-offsets`"
            yield CheckFinding("transform", name, WARNING, f"its group has lost offsets in {topic}", cure)
        if count := each.get("newly_skipped"):
            found = f"{count} input records were deleted before it read them"
            cure = f"raise the retention of {topic}; the next deployment ends this warning"
            yield CheckFinding("transform", name, WARNING, found, cure)
