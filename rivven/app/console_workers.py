"""The worker processes of the console and the Admin API, so that no produce request waits for a search."""

from __future__ import annotations

from collections.abc import Callable

from rivven.http.relay.audit_questions import AUDIT_SECONDS
from rivven.workers.pool import WorkerPool

PROCESSES_MAX = 4
"""The size of the console's worker pool. One user may run two jobs, so that a search need not wait for a
verification of the audit trail.

Pool (Admin API and console): processes that search messages and the audit trail. Refusal: the job waits.
Share: two processes, round robin. Kept in: app.console_workers.
"""

NICENESS = 5


def build_console_workers(start_failed: Callable[[], None]) -> WorkerPool:
    """No process starts before the first job."""
    return WorkerPool(
        PROCESSES_MAX, at_once=2, job_seconds_max=AUDIT_SECONDS, niceness=NICENESS, start_failed=start_failed
    )
