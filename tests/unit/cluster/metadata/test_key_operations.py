"""Who ever held a topic, who is asked to erase it, and what survives a snapshot."""

from uuid import uuid4

import pytest
from msgspec.structs import replace

from rivven.cluster.metadata import key_operations
from rivven.cluster.metadata.key_operations import (
    ClaimKeys,
    GiveOrder,
    KeyOrder,
    KeyOrders,
    MemberKeys,
    OrderPart,
    ReportPart,
)
from rivven.cluster.metadata.nodes import ENCRYPTED, Node, NodeChanged, NodeRemoved, member_of
from rivven.cluster.metadata.partition_state import PartitionRow
from rivven.cluster.metadata.replica_history import Holders
from rivven.cluster.metadata.shared_secrets import SharedSecret, SharedSecrets, ShareSecret
from rivven.cluster.metadata.topics import Placed, TopicConfigsChanged
from rivven.errors import RivvenError
from rivven.keys.cluster.erasure_certificate import ClusterErasure
from tests.unit.cluster.metadata.key_world import ONE, TWO, World


def test_shredding_waits_for_all_former_replica_holders_and_names_those_that_left():
    world = World()
    topic_id, successor = world.topic(1, 2, 3), member_of(3, 9)
    world.apply(
        NodeRemoved(2), NodeChanged(replace(world.image.nodes.require_node(3), member=successor, epoch=0))
    )
    order = world.shred(topic_id)
    assert not world.image.topics
    assert not world.image.of(Holders).by_topic
    assert ClusterErasure.of(order, world.image)[2:] == ([], [1, 3], [2, 3], ("kek-2", "kek-3"))
    world.ask(ReportPart(OrderPart(order.id, ONE, False, b"pending")))
    world.ask(ReportPart(OrderPart(order.id, successor, True, b"done")))
    world.ask(ReportPart(OrderPart(order.id, successor, False, b"late")))
    assert ClusterErasure.of(order, world.image)[2:5] == ([b"pending", b"done"], [1], [2, 3])


def test_joining_node_does_not_rebuild_the_record_of_which_nodes_hold_topic_keys():
    world = World()
    topic_id = world.topic(1)
    before = world.image.of(Holders).by_topic[topic_id]
    world.image.apply(NodeChanged(Node(4, member_of(4, 9), "key", "a:1")))
    assert world.image.of(Holders).by_topic[topic_id] is before


def test_deletion_protection_does_not_stop_shredding():
    world = World()
    topic_id = world.topic(1)
    world.apply(TopicConfigsChanged(topic_id, {"deletion.protection": "always"}))
    world.shred(topic_id)
    assert not world.image.topics


def test_shredding_knows_of_a_plaintext_replica_even_after_it_has_moved_to_another_node():
    world = World()
    topic_id = world.topic(1)
    world.apply(TopicConfigsChanged(topic_id, {ENCRYPTED: "false"}), TopicConfigsChanged(topic_id, {}))
    world.apply(Placed(topic_id, ((0, PartitionRow((2,), (2,), 2)),)))
    with pytest.raises(RivvenError, match="unencrypted on node 1"):
        world.shred(topic_id)
    order = world.shred(topic_id, accept_plaintext=True)
    assert (order.members, order.plain) == ((ONE, TWO), (ONE,))


def test_two_nodes_cannot_register_the_same_kek_until_one_is_removed():
    world, claim = World(), ClaimKeys(MemberKeys(ONE, ("kek-2",)))
    world.ask(ClaimKeys(MemberKeys(member_of(2, 9), ("kek-2",))))
    with pytest.raises(RivvenError, match="nodes 2 and 1 name the same key-encryption key"):
        world.ask(claim)
    world.apply(NodeRemoved(2))
    world.ask(claim)


def test_only_finished_key_operations_are_evicted_from_metadata_and_open_ones_are_limited(monkeypatch):
    monkeypatch.setattr(key_operations, "FINISHED_BYTES_MAX", 3)
    monkeypatch.setattr(key_operations, "OPEN_ORDERS_MAX", 2)
    world = World()
    waiting = world.shred(world.topic(2))
    for _ in range(3):
        finished = world.shred(world.topic(1))
        world.ask(ReportPart(OrderPart(finished.id, ONE, True, b"done")))
    last = world.ask(GiveOrder(KeyOrder(uuid4().hex, "rewrap")))
    assert list(world.image.of(KeyOrders).orders.values()) == [waiting, finished, last]
    with pytest.raises(RivvenError, match="unfinished"):
        world.shred(world.topic(1))


def test_second_of_two_concurrent_rotations_of_a_cluster_wide_secret_is_refused():
    world, new = World(), SharedSecret("token-hash", "new", {"id": b"\xff"})
    world.apply(replace(new, digest="old"))
    world.ask(ShareSecret(new.name, new, "old"), SharedSecrets)
    with pytest.raises(RivvenError, match="just rotated"):
        world.ask(ShareSecret(new.name, replace(new, digest="other"), "old"), SharedSecrets)
    assert world.image.of(SharedSecrets).by_name == {new.name: replace(new, rotated_ms=7)}
    world.image.apply(resealed := replace(new, sealed={"other": b""}))
    assert world.image.of(SharedSecrets).by_name == {new.name: replace(resealed, rotated_ms=7)}
