"""The route that counts the jobs which a change would lose or repeat. It changes nothing."""

from __future__ import annotations

from dataclasses import asdict

from pydantic import BaseModel, Field

from rivven.api.permissions import Permission, Reach
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import InvalidRequest
from rivven.http.admin.pagination import KEY_LENGTH_MAX
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route
from rivven.http.admin.services import AdminServices
from rivven.types import Operation, ResourceType
from rivven_shared.effects.jobs import JobQuery, QueueChange


class ChangeQuery(Input):
    change: QueueChange = Field(default="trim", description="`deletion` is that of the group.")
    group: str = Field(default="", max_length=KEY_LENGTH_MAX, description="Of a reset or a deletion.")
    offsets: str = Field(
        default="",
        pattern="^([0-9]{1,10}:[0-9]{1,19}(,|$))*$",
        description="Of a reset or a trim, such as `0:120,1:80`. By default the end of every partition.",
    )
    retention_ms: int | None = Field(default=None, ge=-1, lt=2**63, description="Of a change of retention.")


class AffectedJobsRow(BaseModel):
    """The jobs of one queue in one partition. All counts but `finished` are of jobs that would be lost."""

    group: str
    partition: int
    finished: int = Field(description="Done, dead or skipped, and would be delivered again.")
    waiting: int
    delayed: int
    retrying: int
    running: int
    outlasting: int = Field(description="Due too late for the topic's retention.")
    incomplete: str = Field(description="Why the counts are only lower bounds. Empty if they are exact.")


class AffectedQueues(BaseModel):
    partitions: list[AffectedJobsRow] = Field(description="Of the queues that the caller may describe.")
    incomplete: str = Field(description="Why queues may be missing, or empty.")


def _parse_query(query: ChangeQuery) -> JobQuery:
    if bool(query.group) != (query.change in ("reset", "deletion")):
        raise InvalidRequest("a reset and a deletion need a group, and the other changes take none")
    if (query.retention_ms is not None) != (query.change == "retention"):
        raise InvalidRequest("a change of retention needs retention_ms, and the other changes take none")
    if query.offsets and query.change not in ("reset", "trim"):
        raise InvalidRequest("only a reset and a trim take offsets")
    pairs = (pair.split(":") for pair in query.offsets.split(",") if pair)
    offsets = {int(index): int(offset) for index, offset in pairs}
    retention_ms = -1 if query.retention_ms is None else query.retention_ms
    return JobQuery(query.change, query.group, offsets or None, retention_ms)


async def _count(services: AdminServices, call: AdminRequest[object, ChangeQuery]) -> AffectedQueues:
    from rivven.http.views.job_previews import JobPreviews

    preview = await JobPreviews(services.kafka(), call).count(call.path["topic"], _parse_query(call.query))
    rows = [
        AffectedJobsRow(group=group, partition=index, **asdict(counts))
        for group, partitions in preview.queues.items()
        async for index, counts in iterate_with_pauses(partitions.items(), 20)
    ]
    return AffectedQueues(partitions=rows, incomplete=preview.incomplete)


def routes(services: AdminServices) -> list[AnyRoute]:
    return [
        Route(
            "GET",
            "/v1/topics/{topic}/affected-jobs",
            Reach.DATA,
            Permission(Operation.DESCRIBE, ResourceType.TOPIC, "{topic}"),
            lambda call: _count(services, call),
            "The jobs of work queues that a change would lose or run again",
            AffectedQueues,
            query=ChangeQuery,
            in_realms=True,
        )
    ]
