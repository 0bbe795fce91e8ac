"""Consumer groups: FindCoordinator (10), JoinGroup (11), Heartbeat (12), LeaveGroup (13), SyncGroup (14),
DescribeGroups (15), ListGroups (16), DeleteGroups (42).

Handlers translate between messages and the commands of the group coordinator; what a group does is decided
there.
"""

from __future__ import annotations

import logging
import uuid
from collections.abc import Callable
from operator import attrgetter

from rivven.api.advertised_topology import Topology
from rivven.api.group_members import MemberRequests
from rivven.api.permissions import Each, Failure, Filter, Require, Rule, Split
from rivven.api.request_context import RequestContext
from rivven.cluster.metadata.topic_names import GROUP_TOPIC, TRANSACTION_TOPIC
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode, RivvenError
from rivven.groups.commands import (
    DeleteGroup,
    DescribeGroup,
    GroupDescription,
    Heartbeat,
    JoinGroup,
    JoinReply,
    LeaveGroup,
    SyncGroup,
    SyncReply,
)
from rivven.groups.group import GroupState
from rivven.groups.service import GroupCoordinator
from rivven.protocol import messages as m
from rivven.protocol.namespaces import strip_namespace_prefix
from rivven.rights import cluster_right_shortcuts
from rivven.shards.sharding import shard_of
from rivven.transactions.service import Transactions
from rivven.types import Operation, ResourceType

_log = logging.getLogger("rivven.api.groups")

REASON_CHARACTERS_MAX = 255
"""The longest client-supplied reason that is logged. KIP-800 has clients truncate at this length."""

_Coordinator = m.FindCoordinatorResponse.Coordinator
_JoinedMember = m.JoinGroupResponse.JoinGroupResponseMember
_LeftMember = m.LeaveGroupResponse.MemberResponse
_Described = m.DescribeGroupsResponse.DescribedGroup
_DescribedMember = m.DescribeGroupsResponse.DescribedGroupMember
_Listed = m.ListGroupsResponse.ListedGroup
_Deleted = m.DeleteGroupsResponse.DeletableGroupResult

KEY_GROUP = 0
KEY_TRANSACTION = 1

PROTOCOLS_MAX = 1_000
"""The most assignment strategies that one member may offer in JoinGroup. Clients offer two or three.

Limit (Consumer groups): assignors of a member. Refusal: `INVALID_REQUEST` (42).
"""

MEMBERS_MAX = 10_000
"""The most group members that one request may name, which is more than any group has.

Limit (Consumer groups): members named in one request. Refusal: `INVALID_REQUEST` (42).
"""


# -- who may ------------------------------------------------------------------------------------------------


def _require_group_read(denied: Failure) -> tuple[Rule, ...]:
    return (Require(Operation.READ, ResourceType.GROUP, denied=denied),)


def find_coordinator_failed(
    request: m.FindCoordinatorRequest, version: int, code: ErrorCode
) -> m.FindCoordinatorResponse:
    """An answer that reports `code` for every requested key."""
    if version < 4:
        return _single_key_response(_not_found(request.key, code, ""))
    coordinators = [_not_found(key, code, "") for key in request.coordinator_keys]
    return m.FindCoordinatorResponse(coordinators=coordinators)


def list_groups_failed(_request: m.ListGroupsRequest, _version: int, code: ErrorCode) -> m.ListGroupsResponse:
    return m.ListGroupsResponse(error_code=code)


def _join_failed(request: m.JoinGroupRequest, version: int, code: ErrorCode) -> m.JoinGroupResponse:
    return _join_response(JoinReply(code, request.member_id), version)


def _heartbeat_failed(_request: m.HeartbeatRequest, _version: int, code: ErrorCode) -> m.HeartbeatResponse:
    return m.HeartbeatResponse(error_code=code)


def _sync_failed(_request: m.SyncGroupRequest, _version: int, code: ErrorCode) -> m.SyncGroupResponse:
    return m.SyncGroupResponse(error_code=code)


def _leave_failed(_request: m.LeaveGroupRequest, _version: int, code: ErrorCode) -> m.LeaveGroupResponse:
    return m.LeaveGroupResponse(error_code=code)


def _deny_describe(response: m.DescribeGroupsResponse, item: str, _version: int, code: ErrorCode) -> None:
    response.groups.append(_Described(error_code=code, group_id=item))


def _deny_delete(response: m.DeleteGroupsResponse, item: str, _version: int, code: ErrorCode) -> None:
    response.results.append(_Deleted(group_id=item, error_code=code))


_DESCRIBE_KEY = Each(Operation.DESCRIBE)
NO_GROUP = "rivven-cli-no-group"
"""The placeholder group id with which Rivven's commands read without a group.

librdkafka looks up a coordinator even then. That lookup needs no permission: it tells only a node's
address, as Metadata does.
"""
FIND_COORDINATOR_RULES: tuple[Rule, ...] = (_DESCRIBE_KEY,)
JOIN_GROUP_RULES = _require_group_read(_join_failed)
HEARTBEAT_RULES = _require_group_read(_heartbeat_failed)
LEAVE_GROUP_RULES = _require_group_read(_leave_failed)
SYNC_GROUP_RULES = _require_group_read(_sync_failed)
LIST_GROUPS_RULES: tuple[Rule, ...] = (Filter(),)
DESCRIBE_GROUPS_RULES: tuple[Rule, ...] = (
    Split(Operation.DESCRIBE, ResourceType.GROUP, deny=_deny_describe),
)
DELETE_GROUPS_RULES: tuple[Rule, ...] = (Split(Operation.DELETE, ResourceType.GROUP, deny=_deny_delete),)


# -- handlers -----------------------------------------------------------------------------------------------


class FindCoordinatorHandler:
    """Handles FindCoordinator 0-6.

    The coordinator of a group or transactional id is the leader of its partition of an internal topic.
    """

    def __init__(self, topology: Topology, transactions: Transactions) -> None:
        self._transactions = transactions
        self._topology = topology

    async def find_coordinator(
        self, context: RequestContext, request: m.FindCoordinatorRequest
    ) -> m.FindCoordinatorResponse:
        """Returns the coordinator of each group or transactional id. All but NO_GROUP need Describe."""
        found, turn, topology = [], current_time_slice(), self._topology
        keys = request.coordinator_keys if context.api_version >= 4 else [request.key]
        free = (
            request.key_type == KEY_GROUP and len(keys) == 1 and strip_namespace_prefix(keys[0]) == NO_GROUP
        )
        context.access.used |= free
        for key, refusal in (
            [(keys[0], None)] if free else context.names.authorise_each(_DESCRIBE_KEY, request)
        ):
            found.append(await self._find(context, request.key_type, key, refusal))
            if turn.over():
                await turn.next()
        if context.api_version >= 4:
            response = m.FindCoordinatorResponse(coordinators=found)
        else:
            response = _single_key_response(found[0])
        topic = TRANSACTION_TOPIC if request.key_type == KEY_TRANSACTION else GROUP_TOPIC
        if topology.cut_off and found:
            count = len(topology.rows(topic))
            if not count or topology.may_have_stale_leader(topic, shard_of(found[0].key, count)):
                topology.disconnect_if_stuck(context, response)
        return response

    async def _find(
        self, context: RequestContext, key_type: int, key: str, refusal: ErrorCode | None
    ) -> _Coordinator:
        if refusal:
            what = "transactional id" if key_type == KEY_TRANSACTION else "group"
            return _not_found(key, refusal, f"not authorised for this {what}")
        if key_type == KEY_TRANSACTION:
            try:
                await self._transactions.coordinator()
            except RivvenError as error:
                return _not_found(key, error.code, error.message)
            return self._find_coordinator_node(context, TRANSACTION_TOPIC, key)
        if key_type != KEY_GROUP:
            return _not_found(key, ErrorCode.INVALID_REQUEST, f"unknown coordinator key type {key_type}")
        return self._find_coordinator_node(context, GROUP_TOPIC, key)

    def _find_coordinator_node(self, context: RequestContext, topic: str, key: str) -> _Coordinator:
        rows = self._topology.rows(topic)
        node_id = self._topology.leader(topic, shard_of(key, len(rows))) if rows else self._topology.node_id
        found = self._topology.endpoint(node_id, context.session.listener)
        if found is None:
            return _not_found(key, ErrorCode.COORDINATOR_NOT_AVAILABLE, "its partition has no leader")
        return _Coordinator(key=key, node_id=node_id, host=found.host, port=found.port, error_message="")


def random_id() -> str:
    return str(uuid.uuid4())


class GroupHandlers:
    """Handles JoinGroup 0-9, Heartbeat 0-4, LeaveGroup 0-5 and SyncGroup 0-5."""

    def __init__(self, coordinator: GroupCoordinator, fresh_id: Callable[[], str] = random_id) -> None:
        self._coordinator = coordinator
        self._members = MemberRequests(coordinator)
        self._fresh_id = fresh_id

    async def join_group(self, context: RequestContext, request: m.JoinGroupRequest) -> m.JoinGroupResponse:
        """Join a group. The response is sent when the rebalance completes."""
        version = context.api_version
        if len(request.protocols) > PROTOCOLS_MAX:
            return _join_failed(request, version, ErrorCode.INVALID_REQUEST)
        command = JoinGroup(
            group_id=request.group_id,
            member_id=request.member_id,
            fresh_id=self._fresh_id(),
            client_id=context.client_id or "",
            client_host=f"/{context.session.host}",
            session_timeout_ms=request.session_timeout_ms,
            rebalance_timeout_ms=request.rebalance_timeout_ms if version >= 1 else -1,
            protocol_type=request.protocol_type,
            protocols=tuple((protocol.name, protocol.metadata) for protocol in request.protocols),
            instance_id=request.group_instance_id,
            require_member_id=version >= 4,
            can_skip_assignment=version >= 9,
        )
        _log_reason("joins", request.group_id, request.member_id, request.reason)
        try:
            reply = await self._members.ask(context, command)
        except RivvenError as error:
            return _join_failed(request, version, error.code)
        return _join_response(reply, version)

    async def sync_group(self, context: RequestContext, request: m.SyncGroupRequest) -> m.SyncGroupResponse:
        """Returns the member's assignment, once the group leader's assignments are durable."""
        if context.api_version >= 5 and (request.protocol_type is None or request.protocol_name is None):
            return m.SyncGroupResponse(error_code=ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
        if len(request.assignments) > MEMBERS_MAX:
            return m.SyncGroupResponse(error_code=ErrorCode.INVALID_REQUEST)
        command = SyncGroup(
            group_id=request.group_id,
            generation=request.generation_id,
            member_id=request.member_id,
            instance_id=request.group_instance_id,
            protocol_type=request.protocol_type,
            protocol=request.protocol_name,
            assignments=tuple((entry.member_id, entry.assignment) for entry in request.assignments),
        )
        try:
            reply: SyncReply = await self._members.ask(context, command)
        except RivvenError as error:
            return m.SyncGroupResponse(error_code=_retriable_member_error(error.code))
        return m.SyncGroupResponse(
            error_code=reply.error,
            protocol_type=reply.protocol_type,
            protocol_name=reply.protocol,
            assignment=reply.assignment,
        )

    async def heartbeat(self, context: RequestContext, request: m.HeartbeatRequest) -> m.HeartbeatResponse:
        command = Heartbeat(
            request.group_id, request.generation_id, request.member_id, request.group_instance_id
        )
        try:
            code = await self._members.ask(context, command)
            return m.HeartbeatResponse(error_code=code)
        except RivvenError as error:
            return m.HeartbeatResponse(error_code=_retriable_member_error(error.code))

    async def leave_group(
        self, context: RequestContext, request: m.LeaveGroupRequest
    ) -> m.LeaveGroupResponse:
        """Remove members from a group. v0-2 name one and get a top-level error; later versions get an entry
        per member."""
        if len(request.members) > MEMBERS_MAX:
            return m.LeaveGroupResponse(error_code=ErrorCode.INVALID_REQUEST)
        if context.api_version < 3:
            leaving: list[tuple[str, str | None]] = [(request.member_id, None)]
        else:
            leaving = [(member.member_id, member.group_instance_id) for member in request.members]
            for member in request.members:
                _log_reason("leaves", request.group_id, member.member_id, member.reason)
        if not request.group_id:
            return m.LeaveGroupResponse(error_code=ErrorCode.INVALID_GROUP_ID)
        try:
            errors = await self._coordinator.submit(LeaveGroup(request.group_id, tuple(leaving)))
        except RivvenError as error:
            return m.LeaveGroupResponse(error_code=error.code)
        if context.api_version < 3:
            return m.LeaveGroupResponse(error_code=errors[0])
        return m.LeaveGroupResponse(
            members=[
                _LeftMember(member_id=member_id, group_instance_id=instance_id, error_code=error)
                for (member_id, instance_id), error in zip(leaving, errors, strict=True)
            ]
        )


def _retriable_member_error(code: ErrorCode) -> ErrorCode:
    """Map COORDINATOR_LOAD_IN_PROGRESS to a retriable code: it is fatal in Heartbeat and SyncGroup."""
    return ErrorCode.COORDINATOR_NOT_AVAILABLE if code is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS else code


class GroupAdminHandlers:
    """Handles DescribeGroups 0-6, ListGroups 0-5 and DeleteGroups 0-3."""

    def __init__(self, coordinator: GroupCoordinator) -> None:
        self._coordinator = coordinator

    async def describe_groups(
        self, context: RequestContext, request: m.DescribeGroupsRequest
    ) -> m.DescribeGroupsResponse:
        """Describe groups. An unknown one gets GROUP_ID_NOT_FOUND, or before v6 the state Dead."""
        response, turn = m.DescribeGroupsResponse(), current_time_slice()
        for group_id in request.groups:
            entry = await self._describe(group_id, context.api_version)
            if request.include_authorized_operations and entry.error_code == ErrorCode.NONE:
                entry.authorized_operations = context.names.operations(ResourceType.GROUP, group_id)
            response.groups.append(entry)
            if turn.over():
                await turn.next()
        return response

    async def _describe(self, group_id: str, version: int) -> _Described:
        try:
            group: GroupDescription | None = await self._coordinator.submit(DescribeGroup(group_id))
            reason = self._coordinator.not_found(group_id, "classic").message if group is None else None
        except RivvenError as error:
            return _Described(error_code=error.code, group_id=group_id)
        if group is None:
            entry = _Described(group_id=group_id, group_state=GroupState.DEAD)
            if version >= 6:
                entry.error_code, entry.error_message = ErrorCode.GROUP_ID_NOT_FOUND, reason
            return entry
        return _Described(
            group_id=group_id,
            group_state=group.state,
            protocol_type=group.protocol_type,
            protocol_data=group.protocol,
            members=[
                _DescribedMember(
                    member_id=member.member_id,
                    group_instance_id=member.instance_id,
                    client_id=member.client_id,
                    client_host=member.client_host,
                    member_metadata=member.metadata,
                    member_assignment=member.assignment,
                )
                for member in group.members
            ],
        )

    async def list_groups(
        self, context: RequestContext, request: m.ListGroupsRequest
    ) -> m.ListGroupsResponse:
        """The groups that the caller may describe. With Describe on the cluster, all but the denied ones."""
        context.access.probe_cluster(
            cluster_right_shortcuts.LIST_GROUPS.on_cluster
        )  # Audits the use of that right.
        try:
            groups = await self._coordinator.list_groups(context.names.prefix)
        except RivvenError as error:
            return m.ListGroupsResponse(error_code=error.code)
        # Kafka trims the states, and knows NotReady as not_ready.
        states = {
            state.strip().replace("not_ready", "notready")
            for state in await _lowercase_set(request.states_filter)
        }
        types = await _lowercase_set(request.types_filter)
        if types:
            groups = [group for group in groups if group.group_type in types]
        if states:
            groups = [group for group in groups if group.state.lower() in states]
        groups = await current_time_slice().through(
            context.names.listed(cluster_right_shortcuts.LIST_GROUPS, groups, attrgetter("group_id"))
        )
        response = m.ListGroupsResponse()
        async for some in current_time_slice().slices(groups):
            response.groups += [
                _Listed(
                    group_id=group.group_id,
                    protocol_type=group.protocol_type,
                    group_state=group.state,
                    group_type=group.group_type,
                )
                for group in some
            ]
        return response

    async def delete_groups(
        self, context: RequestContext, request: m.DeleteGroupsRequest
    ) -> m.DeleteGroupsResponse:
        """Delete groups that have no members, together with their offsets."""
        response, turn = m.DeleteGroupsResponse(), current_time_slice()
        for group_id in request.groups_names:
            try:
                while (error := await self._coordinator.submit(DeleteGroup(group_id))) is None:
                    turn.again()
            except RivvenError as failure:
                error = failure.code
            response.results.append(_Deleted(group_id=group_id, error_code=error))
            if turn.over():
                await turn.next()
        return response


# -- shapes -------------------------------------------------------------------------------------------------


def _log_reason(what: str, group_id: str, member_id: str, reason: str | None) -> None:
    if reason:
        _log.info("member %r %s group %r: %s", member_id, what, group_id, reason[:REASON_CHARACTERS_MAX])


async def _lowercase_set(names: list[str] | None) -> set[str]:
    found: set[str] = set()
    async for some in current_time_slice().slices(names or ()):
        found.update(name.lower() for name in some)
    return found


def _not_found(key: str, code: ErrorCode, text: str) -> _Coordinator:
    return _Coordinator(key=key, node_id=-1, host="", port=-1, error_code=code, error_message=text)


def _single_key_response(found: _Coordinator) -> m.FindCoordinatorResponse:
    """Build a FindCoordinator response for v0-3, which have top-level fields for their single key."""
    return m.FindCoordinatorResponse(
        error_code=found.error_code,
        error_message=found.error_message if found.error_code else "NONE",  # As Kafka does.
        node_id=found.node_id,
        host=found.host,
        port=found.port,
    )


def _join_response(reply: JoinReply, version: int) -> m.JoinGroupResponse:
    """Build a JoinGroup response. Before v7, its protocol name cannot be null."""
    return m.JoinGroupResponse(
        error_code=reply.error,
        generation_id=reply.generation,
        protocol_type=reply.protocol_type,
        protocol_name=reply.protocol if reply.protocol is not None or version >= 7 else "",
        leader=reply.leader,
        skip_assignment=reply.skip_assignment,
        member_id=reply.member_id,
        members=[
            _JoinedMember(
                member_id=member.member_id,
                group_instance_id=member.instance_id,
                metadata=member.metadata,
            )
            for member in reply.members
        ],
    )
