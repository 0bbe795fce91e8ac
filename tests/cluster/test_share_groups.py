"""A share group outlives its coordinator, and the leader of its partition."""

import pytest

from rivven.protocol import messages as m
from tests.cluster.served import coordinator, in_racks, write
from tests.conformance.client import fresh
from tests.conformance.sharing import ACCEPT, RELEASE, Sharer, ask, configure
from tests.conformance.transactional import worst

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(300)]


def add_partition(cluster, client, name, replicas):
    kind = m.CreatePartitionsRequest
    more = kind.CreatePartitionsTopic(
        name=name, count=2, assignments=[kind.CreatePartitionsAssignment(broker_ids=list(replicas))]
    )
    assert worst(ask(client, kind(topics=[more], timeout_ms=30_000))) == 0
    cluster.until(lambda: len(cluster.partitions(name, replicas[0])) == 2)
    client.produced(name, b"added", partition=1)


def test_share_group_acknowledgements_locks_and_delivery_counts_survive_a_failover(tmp_path):
    with in_racks(tmp_path) as cluster:
        own = coordinator(cluster, name := fresh())
        leader, third = {1, 2, 3} - {own}
        cluster.create_topic(name=name, replicas=[(leader, third, own)])
        write(cluster, name, b"a", b"b", b"c")
        with cluster.client(own) as home, cluster.client(leader) as client:
            assert configure(client, name, auto_offset_reset="earliest", record_lock_duration_ms=60_000) == 0
            one, two = Sharer(home, name), Sharer(home, name)
            assert one.fetch() == []
            assert one.answer.responses[0].partitions[0].current_leader.leader_id == leader
            one.connect(client)
            two.connect(client)
            assert len(one.wait()) == 3 and one.acknowledge((1, 2, ACCEPT, RELEASE)) == 0
            assert one.progress(home) == (0, 2)
            assert configure(client, name, auto_offset_reset="latest") == 0
            add_partition(cluster, client, name, (leader, third, own))
            cluster[own].kill()
            assert two.wait() == [(b"c", 2)]
            assert one.acknowledge((0, 0, RELEASE)) == two.acknowledge((2, 2, ACCEPT)) == 0
            forget = m.ShareFetchRequest.ForgottenTopic(topic_id=one.names.topic_id, partitions=[0])
            assert one.wait(partitions=(1,), forgotten_topics_data=[forget]) == [(b"added", 1)]
        cluster[own].start()
        cluster.until(
            lambda: all(
                len(row.isr_nodes) == 3
                for topic in (name, "__consumer_offsets")
                for row in cluster.partitions(topic, third)
            )
        )
        cluster[leader].kill()
        cluster.until(lambda: cluster.partitions(name, third)[0].leader_id in (own, third))
        with cluster.client(coordinator(cluster, name)) as two.client:
            assert two.beat().error_code == 0
        with cluster.client(cluster.partitions(name, third)[0].leader_id) as client:
            two.connect(client)
            assert (two.wait(), two.acknowledge((0, 0, ACCEPT)), two.fetch()) == ([(b"a", 2)], 0, [])
