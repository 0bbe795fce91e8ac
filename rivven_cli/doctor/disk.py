"""The check of `rivven doctor` for how long each node's syncs take, and whether its disk is the limit."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from rivven_cli.audit.tenant import is_tenant
from rivven_cli.doctor.findings import SKIPPED, WARNING, CheckFinding
from rivven_cli.session import CliSession
from rivven_client.failures import ClientFailed, FailureKind

if TYPE_CHECKING:
    from rivven_client.admin.nodes import NodeFinder

SHARED_FROM_FILES = 2
"""How many files a node must sync at once, on average, before the doctor advises a write-ahead log, which
saves syncs."""

_VOLUME = "use a volume with syncs of 1 to 2 ms, 3,000 writes a second, and three times the load's MB/s"
_WAL_CURES = {
    "off": "the write-ahead log is off, so each partition is synced: set log.wal.enable to true",
    "no_room": "the write-ahead log lacks space, so each partition is synced: free 512 MiB above the reserve",
}


def disk_findings(session: CliSession, find_nodes: Callable[[], NodeFinder]) -> Iterator[CheckFinding]:
    """Yields a check result for each node's disk sync times, but none for a tenant or without the Admin
    API.
    """
    from rivven_client.admin.own_rights import is_allowed

    if not session.connection.profile.admin_url:
        return
    try:
        # Only an administrator can learn whether it is a tenant's without leaving a denial.
        if not is_allowed(session.connection, "alter" if session.may_be_a_tenant else "describe", "cluster"):
            raise ClientFailed("only an operator may see the nodes' disks", FailureKind.DENIED)
        if session.may_be_a_tenant and is_tenant(session):
            return
        nodes = find_nodes()
    except ClientFailed as failure:
        yield CheckFinding("disk", "syncs", SKIPPED, failure.reason)
        return
    for node in sorted({*nodes.statuses, *nodes.missing}):
        if node in nodes.statuses:
            yield disk_finding(nodes.statuses[node])
        else:
            yield CheckFinding("disk", f"syncs of node {node}", SKIPPED, nodes.missing[node].reason)


def disk_finding(status: Mapping[str, Any]) -> CheckFinding:
    """Judges a node's disk sync times, from the node's own answer to ``GET /v1/cluster``."""
    tried = f"syncs of node {status['node_id']}"
    for own in status.get("nodes", ()):
        if own["id"] == status["node_id"] and own.get("disk") == "hanging":
            found = f"one has not returned for {own['sync_ms'] / 1000:.0f} s"
            return CheckFinding("disk", tried, WARNING, found, "look at the volume and the kernel's log")
    if not (syncs := status.get("syncs")):
        return CheckFinding("disk", tried, SKIPPED, "its version does not tell", "upgrade it")
    if not syncs["rounds"]:
        return CheckFinding("disk", tried, found="none in the last minute")
    found = f"{syncs['rounds']:,} in the last minute, {syncs['mean_ms']:,.1f} ms on average"
    if syncs["p99_ms"] is not None:
        found += f", 99 % within {syncs['p99_ms']:,g} ms"
    if not syncs["disk_is_limit"]:
        return CheckFinding("disk", tried, found=found)
    cure = _VOLUME
    if syncs["wal"] in _WAL_CURES and syncs["files"] >= SHARED_FROM_FILES:
        cure = f"{_WAL_CURES[syncs['wal']]}; or {cure}"
    return CheckFinding("disk", tried, WARNING, f"the disk is the limit: {found}", cure)
