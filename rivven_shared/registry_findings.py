"""The findings by which the registry of health checks, or the command, says what it could not check."""

from __future__ import annotations

from rivven_shared.findings import FindingCode, Severity

CHECK_FAILED = FindingCode(
    "CHECK_FAILED",
    Severity.UNKNOWN,
    "health",
    "A health check has failed or timed out. If that check can report the cluster as unhealthy, the cluster"
    " counts as unhealthy.",
    "try again; if this persists, see that node's log",
)
NODE_NOT_CHECKED = FindingCode(
    "NODE_NOT_CHECKED",
    Severity.UNKNOWN,
    "health",
    "A node is down or does not answer, so its own checks did not run.",
    "start the node, or repair the network to it",
    unhealthy=True,
)

OWN_CODES = (CHECK_FAILED, NODE_NOT_CHECKED)
