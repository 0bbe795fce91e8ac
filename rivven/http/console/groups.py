"""The console's routes about groups: lag, members, resetting offsets, and deleting.

A group's name is never part of a path, because a browser would not send the name "..".
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import asdict
from typing import Any, Literal

from pydantic import Field

from rivven.api.offsets import EARLIEST, LATEST
from rivven.api.permissions import Filter, Reach
from rivven.core.time_slices import current_time_slice, iterate_with_pauses
from rivven.errors import ErrorCode
from rivven.http.admin.large_responses import JSON, json_with_items
from rivven.http.admin.problem_details import Problem, not_found
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Raw, Route
from rivven.http.admin.services import AdminServices
from rivven.http.relay.in_process_client import (
    PARTITIONS_PER_REQUEST,
    RELAYED,
    InProcessClient,
    partitions_of,
    raise_on_error,
    stored_topic,
)
from rivven.http.views.consumers import Consumers, SeenMember, is_share
from rivven.http.views.job_counts import JobCounts
from rivven.http.views.job_previews import JobPreviews
from rivven.http.views.job_states import JobStates
from rivven.http.views.lag_explanation import LagExplanation
from rivven.http.views.responses import (
    INT64_MAX,
    Index,
    Name,
    Number,
    SortedQuery,
    answer,
    filter_by_text,
    paginate,
    paginate_by_value,
    partition_key,
    rights,
)
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.rights.explain import Explainer
from rivven.types import Operation, PartitionByName, ResourceType
from rivven_client.jobs.redrive_groups import LetterPosition, purpose_of_share_group, why_keep_share_group
from rivven_shared.effects.jobs import AffectedJobs, JobPreview, JobQuery
from rivven_shared.effects.offsets import (
    HAS_MEMBERS,
    OffsetMove,
    describe_group_deletion,
    describe_reset,
    find_moved_jobs,
)
from rivven_shared.lag import LagSum
from rivven_shared.lag_causes import total_lag

MEMBERS_MAX = 200
TOPICS_MAX = 1_000


class GroupsQuery(SortedQuery):
    """Selects a page of groups. With `topic`, only those that read it or committed there, with that lag."""

    topic: Name = ""
    sort: Literal["lag"] | None = None


class NamedGroup(Input):
    group: Name


class GroupDeletion(NamedGroup):
    """With `force`, a group is deleted although it remembers which dead letters were sent back."""

    force: bool = False


class GroupQuery(NamedGroup, SortedQuery):
    """With `deleting`, the effects of a deletion count a queue's jobs. That reads its topics."""

    sort: Literal["lag"] | None = None
    deleting: bool = False


class PlanQuery(Input):
    """An offset reset to preview. `to` is the kind of reset, and decides whether `value` is an offset, a time
    in milliseconds, or a shift.
    """

    group: Name
    topic: Name
    partition: Index | None = None
    to: Literal["earliest", "latest", "offset", "time", "shift"]
    value: int = Field(default=0, ge=-INT64_MAX, le=INT64_MAX)


class NewOffsets(Input):
    group: Name
    topic: Name
    offsets: dict[Index, Number]


class GroupRoutes:
    """The handlers of the group pages. A lag is null while a partition's leader does not answer."""

    def __init__(self, kafka: InProcessClient, services: AdminServices, explainer: Explainer) -> None:
        self._services, self._explainer = services, explainer
        self._kafka, self._consumers = kafka, Consumers(kafka)

    async def listing(self, call: AdminRequest[object, GroupsQuery]) -> Raw:
        query, consumers, turn = call.query, self._consumers, current_time_slice()
        groups, incomplete = await consumers.list_on_all_nodes(call)
        # Filtering by topic and sorting by lag need the offsets of every group, so the page is cut at the
        # end. Otherwise it is cut first, and only its own groups are queried.
        if query.topic or query.sort:
            names = await filter_by_text(groups, str, query)
        else:
            names, position = await paginate(groups, str, query)
        groups = {name: groups[name] for name in names}
        committed, readers = await consumers.positions(call, groups), dict[str, int]()
        members = await consumers.active_members(call, groups)
        lags = await consumers.sum_lags(call, groups, committed, members, query.topic)
        if query.topic:
            readers = await _count_topic_readers(members, query.topic)
            names = [name for name in names if lags.get(name) or readers.get(name)]
        rows = {
            name: _summary(groups[name], lags.get(name, {}), _sum_topics(lags.get(name, {})))
            async for (name,) in turn.slices(names, 1)
        }
        if query.sort:
            names, position = await paginate_by_value({name: row["lag"] for name, row in rows.items()}, query)
        elif query.topic:
            names, position = await paginate(names, str, query)
        items = [rows[name] | ({"readers": readers.get(name, 0)} if query.topic else {}) for name in names]
        return await json_with_items({"incomplete": incomplete, **position}, items)

    async def show(self, call: AdminRequest[object, GroupQuery]) -> Raw:
        name, consumers = call.query.group, self._consumers
        call.require(Operation.DESCRIBE, ResourceType.GROUP, call.stored(name))
        group, node = await consumers.require_group(call, name), consumers.coordinator(call, name)
        rows: dict[PartitionByName, dict[str, Any]]
        if is_share(group):
            members = (await consumers.members(call, {name: group})).get(name)
            rows, jobs = await self._list_share_partitions(call, name, group, members or [])
            causes, unchecked = [], []
        else:
            explanation = LagExplanation(self._kafka, self._services, self._explainer, call, name, group)
            report = await explanation.explain()
            members, causes, unchecked, jobs = report.members, report.causes, report.unchecked, None
            rows = {
                (each.topic, each.partition): dict(each.to_row(call.now_ms))
                async for each in iterate_with_pauses(report.partitions)
            }
        lags = {at: row["lag"] async for at, row in iterate_with_pauses(rows.items())}
        partitions, position = await (
            paginate_by_value(lags, call.query)
            if call.query.sort
            else paginate(lags, partition_key, call.query)
        )
        by_id = {member.id: member for member in members or ()}
        owners = {at: by_id.get(rows[at].get("member", "")) for at in partitions}
        # A share group begins in a partition at its first fetch, and has no lag there until then.
        counted = [at for at in rows if not is_share(group) or rows[at]["committed"] is not None]
        topics = {topic async for topic, _ in iterate_with_pauses(counted)}
        lag = total_lag([lags[at] async for at in iterate_with_pauses(counted)])
        offsets = len([at async for at in iterate_with_pauses(rows) if rows[at]["committed"] is not None])
        previews = await self._preview_deletion(call, topics) if is_share(group) else {}
        deletion = describe_group_deletion(name, offsets, lag, is_share=is_share(group), jobs=previews)
        return answer(
            **_summary(group, topics, lag),
            **position,
            coordinator=node,
            jobs=jobs and jobs.model_dump(),
            causes=list(map(asdict, causes)),
            unchecked=unchecked,
            deletion_effects=list(map(asdict, deletion)),
            why_keep=await self._why_keep(call, name) if call.query.deleting else "",
            may=rights(call, ResourceType.GROUP, call.stored(name)),
            member_count=None if members is None else len(members),
            members=[member.shown() for member in (members or [])[:MEMBERS_MAX]],
            items=[rows[at] | {"member": owner and owner.shown()} for at, owner in owners.items()],
        )

    async def _why_keep(self, call: AdminRequest, name: str) -> str:
        """Returns why a group is deleted only by force, or ""."""
        consumers = self._consumers
        if not purpose_of_share_group(name):
            return ""
        if not call.access.sees(Operation.DESCRIBE, ResourceType.GROUP, call.stored(name)):
            return why_keep_share_group(name, [])
        if not is_share(group := await consumers.find(call, name)):
            return ""
        begun = await consumers.positions_of(call, name, group)
        lags, ends = await consumers.lags(call, {name: begun})
        starts = await self._kafka.offsets(call, begun, EARLIEST)
        positions = [
            LetterPosition(offset, starts.get(at), ends.get(at), lags[name].get(at))
            async for at, offset in iterate_with_pauses(begun.items())
        ]
        return why_keep_share_group(name, positions)

    async def _preview_deletion(
        self, call: AdminRequest[object, GroupQuery], topics: Iterable[str]
    ) -> dict[str, JobPreview]:
        if not call.query.deleting:
            return dict.fromkeys(sorted(topics), JobPreview(incomplete="counting was not asked for"))
        previews, query = JobPreviews(self._kafka, call), JobQuery("deletion", call.query.group)
        return {topic: await previews.count(topic, query) for topic in sorted(topics)}

    async def _list_share_partitions(
        self, call: AdminRequest, name: str, group: Any, members: list[SeenMember]
    ) -> tuple[dict[PartitionByName, dict[str, Any]], JobCounts | None]:
        """Returns a row for each partition that a share group has begun or is assigned, and its jobs."""
        begun = await self._consumers.positions_of(call, name, group)
        lags, ends = await self._consumers.lags(call, {name: begun})
        assigned = {at async for (each,) in current_time_slice().slices(members, 1) for at in each.partitions}
        ends |= await self._kafka.offsets(call, assigned - begun.keys(), LATEST)
        rows = {
            at: {
                "topic": at[0],
                "partition": at[1],
                "committed": begun.get(at),
                "end": ends.get(at),
                "lag": lags[name].get(at),
            }
            async for at in iterate_with_pauses({*begun, *assigned})
        }
        return rows, await JobStates(self._kafka, call, name).counts(begun)

    async def preview_reset(self, call: AdminRequest[object, PlanQuery]) -> Raw:
        """The offsets that a reset would commit, and what the group would skip or read again."""
        query, kafka = call.query, self._kafka
        call.require(Operation.DESCRIBE, ResourceType.GROUP, call.stored(query.group))
        group = await self._consumers.find(call, query.group)
        committed = await self._consumers.positions_of(call, query.group, group)
        call.require(Operation.DESCRIBE, ResourceType.TOPIC, stored_topic(call, query.topic))
        partitions = partitions_of(kafka.topic(call, query.topic))
        if query.partition is not None:
            if query.partition >= len(partitions):
                raise not_found("there is no such partition")
            partitions = [partitions[query.partition]]
        if query.to == "shift":
            partitions = [at async for at in iterate_with_pauses(partitions) if at in committed]
        moves = await kafka.plan_moves(call, partitions, query.to, query.value, committed)
        jobs = {}
        if is_share(group):
            reset = JobQuery("reset", query.group, {move.partition: move.target for move in moves})
            jobs[query.topic] = await JobPreviews(kafka, call).count(query.topic, reset)
        effects = list(map(asdict, describe_reset(query.group, moves, jobs)))
        rows = (_format_move(move, find_moved_jobs(query.group, move, jobs)) for move in moves)
        return await json_with_items({"effects": effects}, rows)

    async def reset(self, call: AdminRequest[NewOffsets]) -> None:
        body, kind = call.body, m.OffsetCommitRequest
        call.require(Operation.READ, ResourceType.GROUP, call.stored(body.group))
        if is_share(await self._consumers.find(call, body.group)):
            await self._consumers.set_start_offsets(call, body.group, body.topic, body.offsets)
            return
        async for some in current_time_slice().slices(body.offsets.items(), PARTITIONS_PER_REQUEST):
            offsets = [
                kind.OffsetCommitRequestPartition(partition_index=index, committed_offset=offset)
                for index, offset in some
            ]
            topic = kind.OffsetCommitRequestTopic(name=body.topic, partitions=offsets)
            request = kind(group_id=body.group, topics=[topic])
            node = self._consumers.coordinator(call, body.group)
            response = await self._kafka.send(call, ApiKey.OFFSET_COMMIT, request, node)
            for entry in response.topics[0].partitions:
                if entry.error_code in (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.REBALANCE_IN_PROGRESS):
                    raise Problem(409, HAS_MEMBERS)
                raise_on_error(entry)

    async def delete(self, call: AdminRequest[GroupDeletion]) -> None:
        name = call.body.group
        # Kafka's request refuses and audits a caller without the permission.
        may_delete = call.access.sees(Operation.DELETE, ResourceType.GROUP, call.stored(name))
        if may_delete and not call.body.force and (why := await self._why_keep(call, name)):
            raise Problem(409, f"nothing was deleted: {why}")
        request = m.DeleteGroupsRequest(groups_names=[name])
        node = self._consumers.coordinator(call, name)
        (result,) = (await self._kafka.send(call, ApiKey.DELETE_GROUPS, request, node)).results
        if result.error_code == ErrorCode.NON_EMPTY_GROUP:
            raise Problem(
                409,
                f"{HAS_MEMBERS}. A share group also cannot be deleted while its dead letters wait to be"
                " written",
            )
        raise_on_error(result)


async def _count_topic_readers(members: dict[str, list[SeenMember]], topic: str) -> dict[str, int]:
    """How many members of each group have a partition of the topic."""
    return {
        name: sum(any(at[0] == topic for at in member.partitions) for member in members[name])
        async for (name,) in current_time_slice().slices(members, 1)
    }


def _format_move(move: OffsetMove, jobs: AffectedJobs | None) -> dict[str, int | None]:
    offsets = {"partition": move.partition, "from": move.current, "to": move.target}
    row = offsets | {"skips": move.skips, "repeats": move.repeats}
    if jobs is None:
        return row
    return row | {"lost_jobs": jobs.exact(jobs.lost), "repeated_jobs": jobs.exact(jobs.finished)}


def _sum_topics(lags: Mapping[str, LagSum]) -> int | None:
    return total_lag([None if lag.unknown else lag.records for lag in lags.values()])


def _summary(group: Any, topics: Collection[str], lag: int | None) -> dict[str, Any]:
    return {
        "name": group.group_id,
        "state": group.group_state,
        "type": group.group_type.title(),
        "purpose": purpose_of_share_group(group.group_id) if is_share(group) else "",
        "topics": sorted(topics)[:TOPICS_MAX],
        "topic_count": len(topics),
        "lag": lag,
    }


def routes(kafka: InProcessClient, services: AdminServices, explainer: Explainer) -> list[AnyRoute]:
    on = GroupRoutes(kafka, services, explainer)
    return [
        Route(
            "GET",
            "/groups",
            Reach.DATA,
            RELAYED,
            on.listing,
            "Groups with their lag",
            JSON,
            query=GroupsQuery,
        ),
        Route(
            "DELETE",
            "/group",
            Reach.DATA,
            RELAYED,
            on.delete,
            "Delete",
            None,
            GroupDeletion,
            status=204,
            relayed=True,
        ),
        Route(
            "GET",
            "/group",
            Reach.DATA,
            Filter(),
            on.show,
            "A group's members and offsets",
            JSON,
            query=GroupQuery,
        ),
        Route(
            "GET",
            "/group/plan",
            Reach.DATA,
            Filter(),
            on.preview_reset,
            "What a reset would commit",
            JSON,
            query=PlanQuery,
        ),
        Route(
            "PUT",
            "/group/offsets",
            Reach.DATA,
            Filter(),
            on.reset,
            "Commit offsets for a group without members",
            request=NewOffsets,
            status=204,
            audited="group_change",
            names=lambda call: f"group:{call.body.group}",
            facts=lambda call: {"topic": call.body.topic, "partitions": len(call.body.offsets)},
        ),
    ]
