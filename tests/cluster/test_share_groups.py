"""A share group outlives its coordinator, and the leader of its partition."""

import pytest

from rivven.protocol import messages as m
from tests.cluster.served import coordinator, in_racks, write
from tests.conformance.client import batch, fresh
from tests.conformance.sharing import ACCEPT, RELEASE, Sharer, ask, configure
from tests.conformance.transactional import worst
from tests.shipped.tenants import api_of
from tests.shipped.waiting import until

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


def test_preview_counts_a_queues_jobs_on_other_nodes_and_marks_those_of_a_dead_one(tmp_path):
    with in_racks(tmp_path) as cluster:
        own = coordinator(cluster, name := fresh())
        leader, third = {1, 2, 3} - {own}
        cluster.create_topic(name=name, replicas=[(leader,), (third,)])
        with cluster.client(own) as home, cluster.client(leader) as client, cluster.client(third) as other:
            assert configure(client, name, auto_offset_reset="earliest", jobs_enable="true") == 0
            until(lambda: other.produce(name, batch(b"x", b"y"), partition=1).error_code == 0)
            write(cluster, name, b"a", b"b", b"c")
            member = Sharer(home, name)
            member.connect(client)
            assert len(member.wait()) == 3 and member.acknowledge((0, 2, RELEASE, ACCEPT, ACCEPT)) == 0

        def preview(node):
            query = {"change": "reset", "group": name, "offsets": "0:1,1:2"}
            rows = api_of(cluster[node]).get(f"/v1/topics/{name}/affected-jobs", query)["partitions"]
            return [(row["finished"], row["retrying"], row["waiting"], row["incomplete"]) for row in rows]

        until(lambda: preview(third) == [(2, 1, 0, ""), (0, 0, 2, "")])
        cluster[third].kill()
        until(lambda: preview(own) == [(2, 1, 0, ""), (0, 0, 0, "a node does not answer")])
