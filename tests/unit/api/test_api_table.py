"""A row that does not state its authorisation, or cannot say how it fails, cannot be registered."""

from dataclasses import replace

import pytest

from rivven.api.api_table import Row, Table
from rivven.api.permissions import DESCRIBE_TOPIC, Each, Filter, Open, Reach, Require, Split
from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.protocol.entity_names import entity_field
from rivven.types import Operation, ResourceType


async def _handler(context, request):
    return None


def _denied(request, version, code):
    return m.HeartbeatResponse(error_code=code)


REQUIRE = Require(Operation.READ, ResourceType.GROUP, denied=_denied)


@pytest.mark.parametrize(
    ("row", "reason"),
    [
        (Row(m.HeartbeatRequest, Reach.DATA, (), _handler), "states no authorisation rule"),
        (Row(m.HeartbeatRequest, Reach.DATA, (REQUIRE,)), "exactly one of `handler` and `start`"),
        (Row(m.HeartbeatRequest, Reach.DATA, (REQUIRE,), _handler, start=lambda *a: None), "exactly one of"),
        (Row(m.MetadataRequest, Reach.DATA, (Filter(),), _handler), "needs `failed`"),
        (Row(m.ApiVersionsRequest, Reach.OPEN, (Open(),), _handler), "needs `failed`"),
    ],
)
def test_api_handler_registration_is_refused_if_its_declaration_is_incomplete(row: Row, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        Table([row])


def test_api_key_can_be_registered_only_once() -> None:
    row = Row(m.HeartbeatRequest, Reach.DATA, (REQUIRE,), _handler)
    with pytest.raises(ValueError, match="twice"):
        Table([row, row])


def test_error_response_of_an_api_with_per_item_authorization_lists_every_requested_item() -> None:
    entry = m.DeleteGroupsResponse.DeletableGroupResult

    def deny(response, item, version, code):
        response.results.append(entry(group_id=item, error_code=code))

    split = Split(Operation.DELETE, ResourceType.GROUP, deny=deny)
    row = Row(m.DeleteGroupsRequest, Reach.DATA, (split,), _handler)
    request = m.DeleteGroupsRequest(groups_names=["a", "b"])
    answer = row.failure(request, 2, ErrorCode.UNKNOWN_SERVER_ERROR)
    assert [(result.group_id, result.error_code) for result in answer.results] == [("a", -1), ("b", -1)]


def test_null_topic_list_in_a_metadata_request_yields_no_names_to_authorise() -> None:
    assert entity_field(m.MetadataRequest, "topicName").items(m.MetadataRequest(topics=None)) == []


@pytest.mark.parametrize(
    ("key", "rule", "reason"),
    [
        (ApiKey.METADATA, REQUIRE, "exactly one field as groupId"),
        (ApiKey.OFFSET_FETCH, REQUIRE, "exactly one field as groupId"),
        (ApiKey.FETCH, Split(Operation.READ, ResourceType.TOPIC, _denied), "exactly one field as topicName"),
        (ApiKey.DELETE_GROUPS, REQUIRE, "a list needs Split"),
        (ApiKey.HEARTBEAT, Split(Operation.READ, ResourceType.GROUP, _denied), "needs Require"),
    ],
)
def test_api_handler_registration_is_refused_if_its_permission_rule_could_miss_a_resource_name(
    key: ApiKey, rule, reason: str
) -> None:
    with pytest.raises(ValueError, match=reason):
        Row(m.REQUESTS[key], Reach.DATA, (rule,), _handler)


@pytest.mark.parametrize(
    ("request_type", "reach", "rules", "reason"),
    [
        (m.HeartbeatRequest, Reach.OPEN, (REQUIRE,), "`Open`, or neither"),
        (m.ApiVersionsRequest, Reach.DATA, (Open(),), "`Open`, or neither"),
        (m.MetadataRequest, Reach.DATA, (Filter(),), "none of its authorisation rules"),
        (m.DescribeConfigsRequest, Reach.DATA, (Filter(),), "none of its authorisation rules"),
        (m.ShareFetchRequest, Reach.DATA, (REQUIRE,), "none of its authorisation rules"),
        (m.StreamsGroupHeartbeatRequest, Reach.DATA, (REQUIRE,), "none of its authorisation rules"),
        (m.HeartbeatRequest, Reach.DATA, (REQUIRE, DESCRIBE_TOPIC), "does not mark"),
        (m.MetadataRequest, Reach.DATA, (DESCRIBE_TOPIC, Each(Operation.DESCRIBE)), "does not mark"),
    ],
)
def test_api_handler_registration_is_refused_if_its_permission_rules_do_not_fit_its_tenant_scope(
    request_type, reach, rules, reason
):
    with pytest.raises(ValueError, match=reason):
        Table([Row(request_type, reach, rules, _handler, failed=_denied)])


def test_api_handler_cannot_be_registered_without_a_tenant_scope():
    with pytest.raises(TypeError, match="reach"):
        Row(request=m.HeartbeatRequest, rules=(REQUIRE,), handler=_handler)


@pytest.mark.parametrize("struct", [m.LeaveGroupRequest, m.LeaveGroupResponse.MemberResponse])
def test_api_handler_registration_is_refused_if_a_string_field_is_not_classified_for_tenant_isolation(
    monkeypatch, struct
):
    fields = [replace(each, entity=None) if each.name == "member_id" else each for each in struct.__fields__]
    monkeypatch.setattr(struct, "__fields__", tuple(fields))
    with pytest.raises(ValueError, match=f"whether {struct.__qualname__}.member_id is a name"):
        Table([Row(m.LeaveGroupRequest, Reach.DATA, (REQUIRE,), _handler)])
