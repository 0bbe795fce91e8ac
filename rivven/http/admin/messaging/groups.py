"""Routes about the groups of the whole cluster. librdkafka cannot ask about share or streams groups."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated

from pydantic import BaseModel, Field

from rivven.api.permissions import Filter, Permission, Reach
from rivven.core.time_slices import current_time_slice, iterate_with_pauses
from rivven.http.admin.pagination import KEY_LENGTH_MAX, Listing, PageQuery, page
from rivven.http.admin.problem_details import Problem, not_found
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route
from rivven.http.admin.services import AdminServices
from rivven.http.views.job_counts import JobCounts
from rivven.rights.explain import Explainer
from rivven.types import Operation, ResourceType
from rivven_shared.lag_causes import CauseKind, total_lag

if TYPE_CHECKING:
    from rivven.http.relay.in_process_client import InProcessClient
    from rivven.http.views.consumers import Consumers


class KindsQuery(PageQuery):
    kinds: str = Field(
        default="classic,consumer,share,streams",
        pattern="^((classic|consumer|share|streams)(,|$)){1,4}$",
        description="The kinds to list, separated by commas.",
    )


class ListedGroup(BaseModel):
    group: str
    kind: str = Field(description="classic, consumer, share or streams.")
    state: str
    reading: list[str] = Field(default=[], description="The topics that its members read.")


class GroupMember(BaseModel):
    member: str
    client: str
    host: str
    partitions: dict[str, list[int]] = Field(description="By topic.")


class GroupOffset(BaseModel):
    topic: str
    partition: int
    committed: int = Field(
        description="-1 without a commit. In a share group, the first record that is not finished."
    )
    end: int | None
    lag: int | None = Field(description="Null while the partition's leader does not answer.")


class GroupDetails(BaseModel):
    group: str
    kind: str
    state: str
    coordinator: int
    members: list[GroupMember] = Field(description="Empty unless the caller may describe their topics.")
    offsets: list[GroupOffset]
    jobs: JobCounts | None = Field(
        default=None, description="Of a share group, in the topics that the caller may describe."
    )


class LagRow(BaseModel):
    """A group's lag in one partition."""

    topic: str
    partition: int
    committed: int | None = Field(description="Null without a commit.")
    start: int | None = Field(description="This and the next two are null while the leader does not answer.")
    end: int | None
    lag: int | None
    seconds_behind: int | None = Field(description="The age of the first waiting record; null if unknown.")
    committed_at_ms: int | None = Field(description="The last commit, in milliseconds since 1970.")
    member: str | None = Field(description="The id of the member to which the partition is assigned.")


class LagCause(BaseModel):
    """One reason why a group lags, and what to do about it."""

    kind: CauseKind
    text: str
    advice: str
    command: str = Field(description="A command that helps, or empty.")


class GroupLag(BaseModel):
    """A consumer group's lag in the topics that the caller may describe, and its causes."""

    group: str
    lag: int | None = Field(description="Null without partitions, or if the lag of one is unknown.")
    partitions: list[LagRow]
    causes: list[LagCause]
    unchecked: list[str] = Field(description="What could not be checked or shown, and why.")


class StartOffsets(Input):
    topic: str = Field(max_length=KEY_LENGTH_MAX)
    offsets: dict[Annotated[int, Field(ge=0, lt=2**31)], Annotated[int, Field(ge=0, lt=2**63)]]


async def _list_groups(consumers: Consumers, call: AdminRequest[object, KindsQuery]) -> Listing[ListedGroup]:
    from rivven.http.views.consumers import topics_of_members

    call.access.filter(Operation.DESCRIBE, ResourceType.GROUP, ())  # The coordinators filter the names.
    groups, incomplete = await consumers.list_on_all_nodes(call)
    if incomplete:
        raise Problem(503, "a group coordinator does not answer")
    kinds = call.query.kinds.split(",")
    found = page(
        [group async for group in iterate_with_pauses(groups.values()) if group.group_type.lower() in kinds],
        lambda group: group.group_id,
        lambda group: ListedGroup(
            group=group.group_id, kind=group.group_type.lower(), state=group.group_state
        ),
        call.query,
    )
    busy = {row.group: groups[row.group] for row in found.items if row.state != "Empty"}
    members, committed = await consumers.members(call, busy), await consumers.positions(call, busy)
    for row in found.items:
        topics = await topics_of_members(members.get(row.group, ()))
        # During a rebalance nothing is assigned.
        row.reading = sorted(
            topics or {topic async for topic, _ in iterate_with_pauses(committed.get(row.group, ()))}
        )
    return found


async def _describe_group(kafka: InProcessClient, call: AdminRequest) -> GroupDetails:
    from rivven.http.views.consumers import Consumers, is_share, topics_of_members
    from rivven.http.views.job_states import JobStates

    name, consumers = call.path["id"], Consumers(kafka)
    group = await consumers.require_group(call, name)
    committed = await consumers.positions_of(call, name, group)
    seen = (await consumers.members(call, {name: group})).get(name, ())
    await consumers.add_uncommitted(call, group, committed, await topics_of_members(seen))
    lags, ends = await consumers.lags(call, {name: committed})
    members = []
    for member in seen:
        held: dict[str, list[int]] = {}
        async for some in current_time_slice().slices(sorted(member.partitions)):
            for topic, index in some:
                held.setdefault(topic, []).append(index)
        members.append(
            GroupMember(member=member.id, client=member.client_id, host=member.host, partitions=held)
        )
    return GroupDetails(
        group=name,
        kind=group.group_type.lower(),
        state=group.group_state,
        coordinator=consumers.coordinator(call, name),
        members=members,
        jobs=await JobStates(kafka, call, name).counts(committed) if is_share(group) else None,
        offsets=[
            GroupOffset(
                topic=at[0], partition=at[1], committed=offset, end=ends.get(at), lag=lags[name].get(at)
            )
            async for at, offset in iterate_with_pauses(sorted(committed.items()))
        ],
    )


async def _explain_lag(services: AdminServices, explainer: Explainer, call: AdminRequest) -> GroupLag:
    from rivven.http.views.consumers import Consumers, is_share
    from rivven.http.views.lag_explanation import LagExplanation

    name = call.path["id"]
    group = await Consumers(services.kafka()).find(call, name)
    if is_share(group):
        raise Problem(409, "this is a share group, whose lag and jobs are in its description")
    report = await LagExplanation(services.kafka(), services, explainer, call, name, group).explain()
    if group is None and not report.causes:
        raise not_found("there is no such group")
    return GroupLag(
        group=name,
        lag=total_lag([each.lag for each in report.partitions]),
        partitions=[
            LagRow(**each.to_row(call.now_ms)) async for each in iterate_with_pauses(report.partitions)
        ],
        causes=[LagCause(**asdict(cause)) for cause in report.causes],
        unchecked=report.unchecked,
    )


def routes(services: AdminServices, explainer: Explainer) -> list[AnyRoute]:
    relay = services.kafka

    def consumers() -> Consumers:
        from rivven.http.views.consumers import Consumers

        return Consumers(relay())

    return [
        Route(
            "GET",
            "/v1/groups",
            Reach.DATA,
            Filter("describe on the cluster, or on each group"),
            lambda call: _list_groups(consumers(), call),
            "The groups of all kinds and nodes",
            Listing[ListedGroup],
            query=KindsQuery,
            in_realms=True,
        ),
        Route(
            "GET",
            "/v1/groups/{id}",
            Reach.DATA,
            Permission(Operation.DESCRIBE, ResourceType.GROUP, "{id}"),
            lambda call: _describe_group(relay(), call),
            "The members, offsets and lag of a group of any kind",
            GroupDetails,
            in_realms=True,
        ),
        Route(
            "GET",
            "/v1/groups/{id}/lag",
            Reach.DATA,
            Permission(Operation.DESCRIBE, ResourceType.GROUP, "{id}"),
            lambda call: _explain_lag(services, explainer, call),
            "Why a consumer group lags",
            GroupLag,
            in_realms=True,
        ),
        Route(
            "PUT",
            "/v1/groups/{id}/start-offsets",
            Reach.DATA,
            Permission(Operation.READ, ResourceType.GROUP, "{id}"),
            lambda call: consumers().set_start_offsets(
                call, call.path["id"], call.body.topic, call.body.offsets
            ),
            "Set where a new or empty share group starts in a topic that the caller may read",
            request=StartOffsets,
            status=204,
            relayed=True,
            in_realms=True,
        ),
    ]
