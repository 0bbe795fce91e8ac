"""Names pass the gate also where a right on the cluster replaces the question about each."""

import pytest

from rivven.api.name_authorization import Names
from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.unit.api.clustered import reassign
from tests.unit.api.coordination import Coordination


def nothing(*_arguments, **_options):
    yield
    return []


async def check_listed_only_through_the_gate(monkeypatch, ask, name):
    assert repr(name) in repr(await ask())
    monkeypatch.setattr(Names, "visible", nothing)
    monkeypatch.setattr(Names, "listed", nothing)
    assert repr(name) not in repr(await ask())


@pytest.mark.parametrize(
    ("version", "asked"),
    [
        (4, m.DescribeLogDirsRequest(topics=None)),
        (1, m.ListConfigResourcesRequest()),
        (0, m.DescribeTopicPartitionsRequest()),
    ],
)
async def test_topic_listing_of_a_super_user_still_passes_the_tenant_name_filter(
    world, monkeypatch, version, asked
):
    await world.topic("t")
    await check_listed_only_through_the_gate(
        monkeypatch, lambda: world.call(asked.__api_key__, version, asked), "t"
    )


async def test_group_listing_of_a_super_user_still_passes_the_tenant_name_filter(tasks, monkeypatch):
    groups = await Coordination(tasks).start()
    await groups.member("g")
    await check_listed_only_through_the_gate(monkeypatch, lambda: groups.call(5, m.ListGroupsRequest()), "g")


async def test_reassignment_listing_of_a_super_user_still_passes_the_tenant_name_filter(node, monkeypatch):
    await node.placed((1, 2))
    assert await reassign(node, [1, 3]) == [ErrorCode.NONE]
    asked = m.ListPartitionReassignmentsRequest(topics=None)
    await check_listed_only_through_the_gate(monkeypatch, lambda: node.call(asked.__api_key__, 0, asked), "t")


async def test_super_user_cannot_delete_by_id_a_topic_that_the_tenant_name_filter_hides(world, monkeypatch):
    topic = await world.topic("t")
    monkeypatch.setattr(Names, "by_id", lambda *_: None)
    asked = m.DeleteTopicsRequest(topics=[m.DeleteTopicsRequest.DeleteTopicState(topic_id=topic.topic_id)])
    answer = await world.call(ApiKey.DELETE_TOPICS, 6, asked)
    assert [entry.error_code for entry in answer.responses] == [ErrorCode.UNKNOWN_TOPIC_ID]
    assert "t" in world.metadata.image.topics
