"""The part of `rivven doctor` that asks whether the nodes run what the operator gave them."""

from __future__ import annotations

from collections.abc import Iterator

from rivven_cli.cluster.configuration import fetch_config_check
from rivven_cli.doctor.findings import SKIPPED, WARNING, CheckFinding
from rivven_cli.session import CliSession
from rivven_client.failures import ClientFailed


def config_findings(session: CliSession) -> Iterator[CheckFinding]:
    """Yields only warnings, because a change that is being rolled out looks the same as a mistake."""
    try:
        check = fetch_config_check(session)
        problems = check and [*check["problems"], *check.get("warnings", ())]
    except ClientFailed as failure:
        yield CheckFinding("config", "the nodes", SKIPPED, failure.reason)
        return
    if problems is None:
        yield CheckFinding("config", "the nodes", SKIPPED, "their version does not tell")
    elif not problems:
        yield CheckFinding("config", "the nodes", found="run their files, and agree on the settings")
    for each in problems or ():
        yield CheckFinding("config", "the nodes", WARNING, each["problem"], each["next"])
