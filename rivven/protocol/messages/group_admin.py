"""Finding a group's coordinator, and describing, listing and deleting groups.

Declarations only; field names, order and version spans are Kafka's.
"""

from __future__ import annotations

from rivven.protocol import schema as s
from rivven.protocol.api import ApiKey
from rivven.protocol.schema import Request, Response, Struct

_KEY = s.ByType("key_type", ((1, "transactionalId"),), otherwise="groupId")


class FindCoordinatorRequest(Request, api=ApiKey.FIND_COORDINATOR):
    key: str = s.string("0-3", entity=_KEY)
    key_type: int = s.i8("1+")
    coordinator_keys: list[str] = s.array("string", "4+", entity=_KEY)


class FindCoordinatorResponse(Response, api=ApiKey.FIND_COORDINATOR):
    class Coordinator(Struct):
        key: str = s.string(entity=_KEY)
        node_id: int = s.i32(entity="brokerId")
        host: str = s.text()
        port: int = s.i32()
        error_code: int = s.i16()
        error_message: str | None = s.text(nullable="")

    throttle_time_ms: int = s.i32("1+")
    error_code: int = s.i16("0-3")
    error_message: str | None = s.text("1-3", nullable="")
    node_id: int = s.i32("0-3", entity="brokerId")
    host: str = s.text("0-3")
    port: int = s.i32("0-3")
    coordinators: list[FindCoordinatorResponse.Coordinator] = s.array("Coordinator", "4+")


class DescribeGroupsRequest(Request, api=ApiKey.DESCRIBE_GROUPS):
    groups: list[str] = s.array("string", entity="groupId")
    include_authorized_operations: bool = s.boolean("3+")


class DescribeGroupsResponse(Response, api=ApiKey.DESCRIBE_GROUPS):
    class DescribedGroupMember(Struct):
        member_id: str = s.text()
        group_instance_id: str | None = s.text("4+", nullable="", default=None)
        client_id: str = s.text()
        client_host: str = s.text()
        member_metadata: bytes = s.blob()
        member_assignment: bytes = s.blob()

    class DescribedGroup(Struct):
        error_code: int = s.i16()
        error_message: str | None = s.text("6+", nullable="", default=None)
        group_id: str = s.string(entity="groupId")
        group_state: str = s.text()
        protocol_type: str = s.text()
        protocol_data: str = s.text()
        members: list[DescribeGroupsResponse.DescribedGroupMember] = s.array("DescribedGroupMember")
        authorized_operations: int = s.i32("3+", default=-2147483648)

    throttle_time_ms: int = s.i32("1+")
    groups: list[DescribeGroupsResponse.DescribedGroup] = s.array("DescribedGroup")


class ListGroupsRequest(Request, api=ApiKey.LIST_GROUPS):
    states_filter: list[str] = s.array("string", "4+", entity=s.NO_NAME)
    types_filter: list[str] = s.array("string", "5+", entity=s.NO_NAME)


class ListGroupsResponse(Response, api=ApiKey.LIST_GROUPS):
    class ListedGroup(Struct):
        group_id: str = s.string(entity="groupId")
        protocol_type: str = s.text()
        group_state: str = s.text("4+")
        group_type: str = s.text("5+")

    throttle_time_ms: int = s.i32("1+")
    error_code: int = s.i16()
    groups: list[ListGroupsResponse.ListedGroup] = s.array("ListedGroup")


class DeleteGroupsRequest(Request, api=ApiKey.DELETE_GROUPS):
    groups_names: list[str] = s.array("string", entity="groupId")


class DeleteGroupsResponse(Response, api=ApiKey.DELETE_GROUPS):
    class DeletableGroupResult(Struct):
        group_id: str = s.string(entity="groupId")
        error_code: int = s.i16()
        error_message: str | None = s.text("3+", nullable="", default=None)

    throttle_time_ms: int = s.i32()
    results: list[DeleteGroupsResponse.DeletableGroupResult] = s.array("DeletableGroupResult")
