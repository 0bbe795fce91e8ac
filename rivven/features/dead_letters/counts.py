"""Answers a node that asks this coordinator about a group's jobs, and why their dead letters wait."""

from __future__ import annotations

from collections.abc import Mapping

from rivven.api.share.relay import Relay
from rivven.app.services import Services
from rivven.core.turns import pausing
from rivven.errors import ErrorCode, RivvenError
from rivven.groups.share.commands import Describe, Place
from rivven.groups.share.counts import PartitionJobs, count_jobs
from rivven.groups.share.group import terms_of


async def jobs_of(
    s: Services, group_id: str, places: list[Place], problems: Mapping[Place, str]
) -> list[PartitionJobs | None]:
    """Returns the counts of a share group's jobs in each of the partitions `places`, or None for a partition
    in which the group has no position. Raises RivvenError.
    """
    try:
        group = await Relay(s.config.node.id, s.groups, s.replicas, None).ask_here(group_id, Describe())
    except RivvenError as error:
        if error.code is not ErrorCode.GROUP_ID_NOT_FOUND:
            raise
        return [None] * len(places)
    terms = terms_of(s.metadata.image, group_id, "", s.groups.steady_ms())
    return [
        count_jobs(group, place, terms, problems.get(place, "")) if place in group.windows else None
        async for place in pausing(places)
    ]
