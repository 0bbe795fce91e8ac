"""Answers a node that asks this coordinator about a group's jobs, and why their dead letters wait."""

from __future__ import annotations

from collections.abc import Mapping

from rivven.api.share.coordinator_relay import Relay
from rivven.app.services import Services
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import ErrorCode, RivvenError
from rivven.groups.share.group import Describe, terms_of
from rivven.groups.share.job_counts import count_jobs
from rivven.http.relay.job_questions import CountJobs
from rivven.types import PartitionById


async def count_partition_jobs(
    s: Services, asked: CountJobs, problems: Mapping[PartitionById, str]
) -> list[tuple[object, ...] | None]:
    """Returns the `PartitionJobs` of a share group in each of the partitions asked for, or None for a
    partition in which the group has no position. Raises RivvenError.
    """
    try:
        group = await Relay(s.config.node.id, s.groups, s.replicas, None).submit_locally(
            asked.group_id, Describe()
        )
    except RivvenError as error:
        if error.code is not ErrorCode.GROUP_ID_NOT_FOUND:
            raise
        return [None] * len(asked.places)
    terms = terms_of(s.metadata.image, asked.group_id, "", s.groups.steady_ms())
    begun = group.partitions(s.metadata.image)
    log_starts = asked.log_starts or [0] * len(asked.places)
    answers: list[tuple[object, ...] | None] = []
    async for partition, log_start in iterate_with_pauses(zip(asked.places, log_starts, strict=True)):
        if partition not in begun:
            answers.append(None)
            continue
        answers.append(count_jobs(group, partition, terms, problems.get(partition, ""), log_start))
    return answers
