"""Routes about the streams groups that this node coordinates. librdkafka cannot ask about them."""

from __future__ import annotations

from operator import attrgetter

from pydantic import BaseModel, Field

from rivven.api.name_filters import visible_names
from rivven.api.permissions import Filter, Permission, Reach
from rivven.core.time_slices import current_time_slice
from rivven.groups.service import GroupCoordinator
from rivven.groups.streams.group import DescribeStreams
from rivven.http.admin.pagination import Listing, PageQuery, page
from rivven.http.admin.problem_details import not_found
from rivven.http.admin.routes import AdminRequest, AnyRoute, Route
from rivven.types import Operation, ResourceType


class StreamsGroupInfo(BaseModel):
    """The group of a Kafka Streams application."""

    group: str
    state: str = Field(description="Empty, NotReady, Assigning, Reconciling or Stable.")


class StreamsMemberInfo(BaseModel):
    """One member of a streams group: a thread of the Kafka Streams application."""

    member: str
    process: str
    client: str
    host: str
    active: dict[str, list[int]] = Field(description="Its active tasks: the partitions of each subtopology.")
    standby: dict[str, list[int]] = Field(description="Its standby tasks.")


class StreamsGroupDetails(StreamsGroupInfo):
    """A streams group with its members."""

    members: list[StreamsMemberInfo]


def routes(groups: GroupCoordinator) -> list[AnyRoute]:

    async def listing(call: AdminRequest[object, PageQuery]) -> Listing[StreamsGroupInfo]:
        call.access.filter(Operation.DESCRIBE, ResourceType.GROUP, ())  # Ask first: listing may fail.
        states = {
            each.group_id: each.state
            for each in await groups.list_groups(call.prefix)
            if each.group_type == "streams"
        }
        names = await visible_names(call.access, Operation.DESCRIBE, ResourceType.GROUP, states)
        return page(
            names,
            call.local,
            lambda name: StreamsGroupInfo(group=call.local(name), state=states[name]),
            call.query,
        )

    async def describe(call: AdminRequest) -> StreamsGroupDetails:
        if (group := await groups.submit(DescribeStreams(call.stored(call.path["id"])))) is None:
            raise not_found("there is no such streams group")
        members = [
            StreamsMemberInfo(
                member=member_id,
                process=member.process_id,
                client=member.client_id,
                host=member.client_host,
                active={key: sorted(own) for (key, active), own in now.assigned.items() if active},
                standby={key: sorted(own) for (key, active), own in now.assigned.items() if not active},
            )
            async for ((member_id, (member, now, _, _)),) in current_time_slice().slices(
                group.members.items(), 1
            )
        ]
        members.sort(key=attrgetter("process", "client"))
        return StreamsGroupDetails(group=call.path["id"], state=group.state, members=members)

    return [
        Route(
            "GET",
            "/v1/streams-groups",
            Reach.DATA,
            Filter("describe on each group"),
            listing,
            "The streams groups that this node coordinates",
            Listing[StreamsGroupInfo],
            query=PageQuery,
            in_realms=True,
        ),
        Route(
            "GET",
            "/v1/streams-groups/{id}",
            Reach.DATA,
            Permission(Operation.DESCRIBE, ResourceType.GROUP, "{id}"),
            describe,
            "The members and tasks of a streams group; only its coordinator responds",
            StreamsGroupDetails,
            in_realms=True,
        ),
    ]
