"""The controller's decisions about nodes and partitions, one by one."""

from collections import Counter

import pytest

from rivven.cluster.metadata import topics
from rivven.cluster.metadata.commands import (
    AlterBrokerConfigs,
    ConfigChange,
    CreatePartitions,
    DeleteTopic,
    ReserveProducerIds,
)
from rivven.cluster.metadata.identifiers import ClusterInitialised
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.nodes import LEVELS, NODES_MAX, AdmitNode, UpgradeCluster
from rivven.cluster.metadata.partition_state import PartitionRow, pack_rows, unpack_rows
from rivven.cluster.metadata.placement import (
    DrainNode,
    ElectLeaders,
    FailReplicas,
    FenceNode,
    Reassign,
    RecoverCluster,
    RemoveNode,
    ReplaceNode,
)
from rivven.cluster.metadata.topics import Topics, rules_of
from rivven.errors import ErrorCode, RivvenError
from tests.unit.cluster.metadata.controller import Controller


@pytest.mark.parametrize(("nodes", "copies"), [(1, 1), (2, 1), (3, 3), (5, 3)])
def test_topics_get_three_replicas_once_the_cluster_has_three_nodes(nodes, copies):
    assert len(Controller(nodes).topic().rows[0].replicas) == copies


@pytest.mark.parametrize(("topics", "partitions"), [(1, 600), (60, 1), (10, 6)])
def test_replicas_and_leaders_are_spread_over_nodes_and_racks(topics, partitions):
    controller = Controller(6, racks="aabbcc")
    rows = [row for _ in range(topics) for row in controller.topic(partitions).rows]
    assert all({controller.node(node).rack for node in row.replicas} == set("abc") for row in rows)
    assert set(Counter(row.leader for row in rows).values()) == {len(rows) // 6}
    counts = controller.image.of(Topics).replica_counts
    assert max(counts.values()) - min(counts.values()) <= 2
    for topic_id in list(controller.image.topics_by_id):
        controller.do(DeleteTopic(topic_id))
    assert not +counts


def test_topic_is_created_and_grown_while_a_node_is_down():
    controller = Controller()
    controller.fence(1)
    grown = controller.do(CreatePartitions(controller.topic(2).name, 5))
    assert controller.image.topics[grown.name].rows == grown.rows
    assert [(sorted(row.replicas), sorted(row.synced)) for row in grown.rows] == [([1, 2, 3], [2, 3])] * 5


def test_node_of_a_restored_cluster_may_shorten_the_retention_of_offsets_only_once_it_has_joined():
    controller, shorter = Controller(1), {"offsets.retention.minutes": "60"}
    controller.machine.apply(ClusterInitialised("restored", generation=1))
    controller.enrol(2)
    with pytest.raises(RivvenError, match="start the node with 10080") as refused:
        controller.register(2, defaults=shorter)
    assert refused.value.code is ErrorCode.INVALID_CONFIG
    controller.register(2)
    controller.register(2, defaults=shorter)
    assert controller.node(2).defaults == shorter


@pytest.mark.parametrize("replicas", [(), (1, 1), (1, 9)])
def test_impossible_replica_assignments_are_refused(replicas):
    with pytest.raises(RivvenError) as refused:
        Controller().partition(*replicas)
    assert refused.value.code is ErrorCode.INVALID_REPLICA_ASSIGNMENT


@pytest.mark.nightly_variants
@pytest.mark.parametrize("smaller", [50, 1])
def test_controller_enforces_the_limits_of_nodes_replicas_and_partitions(smaller, monkeypatch):
    for limit in ("PARTITIONS_TOTAL_MAX", "CLUSTER_PARTITIONS_MAX"):
        monkeypatch.setattr(topics, limit, getattr(topics, limit) // smaller)
    with pytest.raises(RivvenError, match="number of brokers, 3"):
        Controller().topic(factor=4)
    small = Controller()
    small.topic(10_000 // smaller), small.topic(10_000 // smaller)
    with pytest.raises(RivvenError, match=f"can hold at most {20_000 // smaller}"):
        small.topic()
    large = Controller(NODES_MAX)
    with pytest.raises(RivvenError, match="at most 100 nodes"):
        large.enrol(NODES_MAX + 1)
    for _ in range(10):
        large.topic(10_000 // smaller, 1)
    with pytest.raises(RivvenError, match=f"cluster can hold at most {100_000 // smaller}"):
        large.topic()


def test_isr_keeps_its_minimum_size_and_only_an_isr_member_leads():
    controller = Controller()
    partition = controller.partition(1, 2, 3)
    controller.fence(1, 2)
    assert controller.state(partition) == (3, (2, 3))
    controller.fence(3)
    controller.register(1)
    assert controller.state(partition) == (-1, (2, 3))
    controller.register(2)
    controller.alter(partition, joining=(1,))
    assert controller.state(partition) == (2, (1, 2))
    controller.alter(partition, leaving=(1,))
    assert controller.state(partition) == (2, (1, 2))


def test_node_restart_bumps_the_leader_epoch_and_a_fence_for_its_old_epoch_is_ignored():
    controller = Controller()
    partition, epoch = controller.partition(1), controller.node(1).epoch
    controller.register(1)
    controller.do(FenceNode(1, epoch))
    assert controller.state(partition) == (1, (1,))
    assert controller.row(partition).leader_epoch > 0


def test_replacing_the_node_of_a_last_replica_needs_force_and_then_an_unclean_election():
    controller = Controller()
    partition, member = controller.partition(1), controller.node(1).member
    with pytest.raises(RivvenError, match="is running"):
        controller.do(ReplaceNode(1))
    controller.fence(1)
    with pytest.raises(RivvenError, match="a member already"):
        controller.enrol(1, "other")
    with pytest.raises(RivvenError, match="only in-sync replica"):
        controller.do(ReplaceNode(1))
    controller.do(ReplaceNode(1, force=True))
    assert controller.enrol(1, "other").member > member
    controller.register(1)
    assert controller.state(partition) == (-1, ())
    assert controller.do(ElectLeaders((partition,), unclean=True)) == [None]
    assert controller.row(partition).unclean_epoch == controller.row(partition).leader_epoch


def test_last_replica_that_went_offline_becomes_leader_again_after_its_node_restarts():
    controller = Controller()
    partition = controller.partition(1, 2)
    for node, state in [(1, (2, (2,))), (2, (-1, (2,)))]:
        controller.do(FailReplicas(node, controller.node(node).epoch, (partition,)))
        assert controller.state(partition) == state
    controller.register(2)
    assert controller.state(partition) == (2, (2,))


def test_reassignment_removes_old_replicas_only_when_the_new_ones_are_in_sync():
    controller = Controller(5)
    partition = controller.partition(1, 2, 3)
    controller.do(Reassign(((partition, (4, 5, 3)),)))
    controller.alter(partition, joining=(4,))
    assert controller.state(partition) == (1, (4, 3, 1, 2))
    controller.alter(partition, joining=(5,))
    assert (controller.row(partition).replicas, controller.row(partition).leader) == ((4, 5, 3), 4)
    [refusal] = controller.do(Reassign(((partition, None),)))
    assert refusal.code is ErrorCode.NO_REASSIGNMENT_IN_PROGRESS


def test_draining_node_leads_only_unreplicated_partitions_and_is_removed_only_when_empty():
    controller = Controller()
    shared, alone = controller.partition(1, 2, 3), controller.partition(1)
    controller.do(DrainNode(1))
    assert (controller.row(shared).leader, controller.row(alone).leader) == (2, 1)
    with pytest.raises(RivvenError, match="drain it first"):
        controller.do(RemoveNode(1))
    controller.do(RemoveNode(1, force=True))
    assert (controller.row(shared).replicas, controller.state(alone)) == ((2, 3), (-1, ()))


def test_approval_of_a_joining_node_applies_only_to_its_own_node_key():
    controller = Controller(1)
    assert not controller.enrol(2, approved=False).member
    with pytest.raises(RivvenError, match="that key"):
        controller.do(AdmitNode(2, "other2"))
    assert controller.do(AdmitNode(2, "key2")).member == controller.enrol(2, approved=False).member > 0


def test_this_release_supports_cluster_levels_1_to_10():
    """The one test that spells the newest level. The others derive it from `LEVELS`."""
    assert LEVELS == (1, 11)


def test_cluster_level_rises_only_when_all_nodes_support_it_and_then_rejects_older_nodes():
    controller = Controller(2)
    controller.register(1, levels=(1, 2))
    assert controller.do(UpgradeCluster()) == 1
    controller.register(2, levels=(1, 2))
    assert controller.do(UpgradeCluster()) == 2
    with pytest.raises(RivvenError, match="at level 2"):
        controller.register(2, levels=(1, 1))


def test_topic_defaults_of_nodes_must_agree_unless_a_dynamic_default_overrides_them():
    controller = Controller(2)
    with pytest.raises(RivvenError, match=r"log\.retention\.ms is 5 on node 2"):
        controller.register(2, defaults={"retention.ms": "5"})
    change = (ConfigChange("log.retention.ms", 0, "5"),)
    with pytest.raises(RivvenError, match="same for all replicas"):
        controller.do(AlterBrokerConfigs("2", change))
    controller.do(AlterBrokerConfigs("", change))
    assert controller.register(2, defaults={"retention.ms": "5"})


def test_disaster_recovery_reuses_no_ids_or_epochs_and_returns_replicas_only_to_the_same_node_key():
    controller = Controller()
    partition = controller.partition(2)
    controller.do(RecoverCluster(1))
    assert controller.do(ReserveProducerIds(1)) >= 10**9
    with pytest.raises(RivvenError, match="a member already"):
        controller.enrol(2, "other")
    controller.enrol(2)
    assert controller.register(2) > 10**6
    assert controller.state(partition) == (2, (2,))
    assert controller.row(partition).leader_epoch > 10**6


def test_metadata_snapshot_keeps_the_member_id_counter_after_a_node_is_removed():
    controller, image = Controller(4), MetadataImage()
    partition = controller.partition(1, 2)
    controller.do(RemoveNode(4))
    for event in controller.image.events():
        image.apply(event)
    assert (image.nodes.by_id, image.nodes.counter) == (controller.image.nodes.by_id, 8)
    assert image.topics_by_id[partition[0]].rows == (controller.row(partition),)


def test_partition_row_has_stable_bytes_and_a_truncated_one_is_refused():
    rows = ((5, PartitionRow((1, 2), (1,), 1, 3, 4, -1, adding=(2,), removing=(1,), failed=(2,))),)
    packed = bytes.fromhex("00000005 00000001 00000003 00000004 ffffffff 02 00000001 05 00000002 0a")
    assert (pack_rows(rows), unpack_rows(packed)) == (packed, rows)
    for size in range(1, len(packed)):
        with pytest.raises(ValueError, match="truncated"):
            unpack_rows(packed[:size])


def test_topics_with_equal_settings_share_one_rules_object(monkeypatch):
    controller = Controller()
    partitions = [controller.partition(1, 2, 3, min_insync_replicas=floor) for floor in "2323"]
    calls = []
    monkeypatch.setattr(
        "rivven.cluster.metadata.placement.rules_of", lambda *args: calls.append(args) or rules_of(*args)
    )
    controller.fence(3)
    assert [len(controller.row(partition).synced) for partition in partitions] == [2, 3, 2, 3]
    assert len(calls) == 2
