"""Every copy of a partition stores the canary, and no node gives it to a masked reader."""

import pytest

from rivven.protocol import messages as m
from rivven.protocol.api import APIS, ApiKey
from tests.conformance import sharing
from tests.conformance.client import fresh, read_all
from tests.features.data_rules.canary import (
    CANARY,
    CARDS,
    assert_told_nowhere,
    holds_canary,
    make_reader,
    plant,
)
from tests.shipped import on_disk
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import admin_of

pytestmark = [pytest.mark.slow, pytest.mark.cluster, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ShippedCluster(tmp_path_factory.mktemp("cluster")) as made:
        yield made
        for node in made.nodes.values():
            assert_told_nowhere(node)


@pytest.fixture(scope="module")
def analyst(cluster):
    with cluster.client() as client, admin_of(cluster[1]) as admin:
        account = make_reader(client, admin)
        admin.apply_data_rules([CARDS])  # It returns when all nodes have it, and so the user too.
    return account


def planted_at(cluster, leader, name):
    topic = cluster.create_topic(name=name, replicas=[[leader, *{1, 2, 3} - {leader}]])
    with cluster.client(cluster.leader(topic)) as owner:
        return topic, plant(owner, topic)


def whole(cluster, client, topic, planted, version):
    """All batches, once the node serves them."""

    def served():
        entry = client.fetch(topic, 0, version=version, topic_id=client.topic_id(topic), rack_id="near")
        end = len(planted.shown) + planted.withheld
        return not entry.error_code and entry.high_watermark == end and bytes(entry.records)

    return cluster.until(served)


def test_follower_replicas_mask_records_like_the_leader_with_the_same_tokens(cluster, analyst):
    topic, planted = planted_at(cluster, 1, fresh("masked"))
    control, _ = planted_at(cluster, 1, fresh("open"))
    keys = set()
    for node in (3, 2, 1):
        with cluster.client(node, analyst) as reader:
            for version in range(11, APIS[ApiKey.FETCH].max + 1):
                records = whole(cluster, reader, topic, planted, version)
                assert not holds_canary(records)
                assert [(each.offset, each.value) for each in read_all(records)] == planted.shown
                keys |= {each.key for each in read_all(records)}
            assert holds_canary(whole(cluster, reader, control, planted, 12))
            [(_, stored)] = on_disk.segments(cluster[node].data, f"{reader.topic_id(topic)}-0")
            assert CANARY in stored
    assert len(keys) == 1


def test_share_group_gets_masked_records_when_its_coordinator_is_on_another_node(cluster, analyst):
    group = fresh("masked")
    with cluster.client() as owner:
        assert sharing.configure(owner, group, auto_offset_reset="earliest") == 0
        coordinator = (
            sharing.ask(owner, m.FindCoordinatorRequest(coordinator_keys=[group])).coordinators[0].node_id
        )
    topic, planted = planted_at(cluster, coordinator % 3 + 1, group)
    with (
        cluster.client(coordinator, analyst) as first,
        cluster.client(cluster.leader(topic), analyst) as second,
    ):
        member = sharing.Sharer(first, topic)
        member.connect(second)
        assert member.wait() == [(value, 1) for _, value in planted.shown]
        assert not holds_canary(member.answer.responses[0].partitions[0].records)
