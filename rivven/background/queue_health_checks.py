"""The health check of the work queues that a node coordinates. Delayed jobs are no finding.

The queues of tenants are left out, because the operator can do nothing about them.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Final, Protocol

from rivven.core.health_check import health_check
from rivven.text import shell_word
from rivven.types import Operation, ResourceType
from rivven_shared.findings import Finding, FindingCode, Severity

if TYPE_CHECKING:
    from rivven.background.node import Node
    from rivven.http.admin.routes import AdminRequest

BACKLOG_JOBS: Final = 10_000
"""The alert RivvenConsumerLagging has the same threshold."""

JOBS_BACKLOG: Final = FindingCode(
    "JOBS_BACKLOG",
    Severity.WARNING,
    "queue",
    f"More than {BACKLOG_JOBS:,} jobs of a work queue (records of a share group) are due in one topic."
    " Delayed jobs do not count.",
    "start or add workers",
)
JOBS_DEAD: Final = FindingCode(
    "JOBS_DEAD",
    Severity.WARNING,
    "queue",
    "A work queue has dead letters that have not been sent back for another attempt.",
    "send them back with `rivven group redrive`, or discard them with `rivven topic trim`",
)


class _Context(Protocol):
    """What the check needs of `rivven.app.health.context.CheckContext`."""

    services: Node
    call: AdminRequest


@health_check(JOBS_BACKLOG, JOBS_DEAD, each_node=True)
async def queue_backlogs(context: _Context) -> AsyncIterator[Finding]:
    if not any(context.services.groups.share_groups()):
        return
    from rivven.background.consumer_lag import ConsumerLag  # Only a node with share groups needs it.

    def sees(kind: ResourceType, name: str) -> bool:
        return context.call.access.sees(Operation.DESCRIBE, kind, name)

    def is_wanted(group: str) -> bool:
        return context.call.owns(group) and sees(ResourceType.GROUP, group)

    # Other queues are not measured. They would cost this reader's requests time, and use up the deadline.
    for queue in await ConsumerLag(context.services).queue_backlogs(is_wanted):
        subject = f"queue {shell_word(queue.group)}"
        for topic, jobs in queue.topics.items():
            if jobs.due > BACKLOG_JOBS and sees(ResourceType.TOPIC, topic):
                yield JOBS_BACKLOG.finding(f"{jobs.due:,} jobs are due in {topic}", subject=subject)
        if queue.dead and sees(ResourceType.TOPIC, queue.letter_topic):
            yield JOBS_DEAD.finding(f"dead letters in {queue.letter_topic}: {queue.dead:,}", subject=subject)
