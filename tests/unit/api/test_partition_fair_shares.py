"""A user who may create some topics cannot take all partitions."""

from __future__ import annotations

import asyncio

import pytest

from rivven.api.partition_fair_shares import PartitionFairShares
from rivven.core.tasks import Tasks
from rivven.errors import ErrorCode as E
from rivven.errors import RivvenError
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.rights.acl import AclAuthorizer
from rivven.rights.authorizer import Subject
from rivven.rights.request_access import Access
from rivven.types import Operation, PatternType, Principal, ResourceType
from tests.unit.api.admin_requests import creation, new
from tests.unit.api.administration import World
from tests.unit.rights.chains import new_chain


@pytest.fixture
async def tenants(monkeypatch):
    for module in "api.partition_fair_shares", "cluster.metadata.topics":
        monkeypatch.setattr(f"rivven.{module}.PARTITIONS_TOTAL_MAX", 100)
    tasks = Tasks()
    world = await World(tasks).start()
    for user in "a", "b":
        await world.allow(user, Operation.ALL, ResourceType.TOPIC, f"{user}-", PatternType.PREFIXED)
    yield world
    await tasks.cancel_all()


async def create(world, user, **topics):
    request = creation(*(new(f"{user}-{name}", count) for name, count in topics.items()))
    return [topic.error_code for topic in (await world.call(ApiKey.CREATE_TOPICS, 7, request, user)).topics]


async def test_ordinary_user_can_create_at_most_nine_tenths_of_the_partition_limit(tenants):
    assert await create(tenants, "a", x=50, y=50, z=40) == [0, E.POLICY_VIOLATION, 0]
    growth = m.CreatePartitionsRequest.CreatePartitionsTopic(name="a-x", count=51, assignments=None)
    grown = await tenants.call(ApiKey.CREATE_PARTITIONS, 3, m.CreatePartitionsRequest(topics=[growth]), "a")
    assert grown.results[0].error_code == E.POLICY_VIOLATION
    assert await create(tenants, "b", x=9, y=1) == [0, E.POLICY_VIOLATION]
    assert await create(tenants, "admin", x=1) == [0]


async def test_one_user_cannot_take_the_entire_limit_of_groups_with_settings(tenants, monkeypatch):
    monkeypatch.setattr("rivven.api.configs.GROUPS_MAX", 20)
    kind = m.IncrementalAlterConfigsRequest

    async def alter(user, number):
        setting = kind.AlterableConfig(name="consumer.session.timeout.ms", config_operation=0, value="50000")
        group = kind.AlterConfigsResource(
            resource_type=32, resource_name=f"{user}-{number}", configs=[setting]
        )
        answer = await tenants.call(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, kind(resources=[group]), user)
        return answer.responses[0].error_code

    for user in "a", "b":
        await tenants.allow(user, Operation.ALL, ResourceType.GROUP, f"{user}-", PatternType.PREFIXED)
    assert [await alter("a", number) for number in range(19)] == [0] * 18 + [E.POLICY_VIOLATION]
    assert (await alter("a", 0), await alter("b", 0)) == (0, 0)


async def test_concurrent_create_topics_requests_cannot_exceed_the_per_user_partition_limit(tenants):
    codes = await asyncio.gather(*(create(tenants, "a", **{f"t{number}": 10}) for number in range(10)))
    assert sorted(codes) == [[0]] * 9 + [[E.POLICY_VIOLATION]]


async def test_auto_created_topic_counts_against_the_per_user_partition_limit(tenants):
    await tenants.topic("a-x", 89)
    chain = new_chain({"acl": AclAuthorizer(lambda: tenants.metadata.image.acls)})
    access, shares = (
        Access(Subject(Principal("User", "a"), "::1", "l"), chain),
        PartitionFairShares(tenants.metadata),
    )
    await shares.auto_create(access, "a-y", tenants.metadata.create_default_topic)
    with pytest.raises(RivvenError, match="its share"):
        await shares.auto_create(access, "a-z", tenants.metadata.create_default_topic)


async def test_per_user_partition_limit_in_a_cluster_counts_the_replicas_on_each_node(node, monkeypatch):
    monkeypatch.setattr("rivven.api.partition_fair_shares.PARTITIONS_TOTAL_MAX", 20)
    await node.allow("a", Operation.ALL, ResourceType.TOPIC, "a-", PatternType.PREFIXED)
    request = creation(new("a-x", 18, 3), new("a-y", 1, 3))
    answer = await node.call(ApiKey.CREATE_TOPICS, 7, request, "a")
    assert [topic.error_code for topic in answer.topics] == [0, E.POLICY_VIOLATION]
