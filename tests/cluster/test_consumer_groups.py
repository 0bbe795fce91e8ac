"""Groups that the broker assigns outlive their coordinator."""

import pytest

from tests.cluster.served import coordinator, in_racks
from tests.conformance import sharing
from tests.conformance.member import Member, configure, described
from tests.conformance.streaming import Thread, internal, part

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(300)]


def test_next_group_coordinator_finishes_a_partition_revocation(tmp_path):
    with in_racks(tmp_path) as cluster:
        name = cluster.create_topic(replicas=[(1, 2, 3), (2, 3, 1)])
        for node in (1, 2, 3):  # Two of them forward the change.
            with cluster.client(node) as client:
                assert configure(client, name, heartbeat_interval=6_000 + node) == 0
        own = coordinator(cluster, name)
        with cluster.client(own) as client:
            first, second = Member(client, name, name), Member(client, name, subscribed_topic_regex=name)
            assert first.join() == second.join() == first.beat() == 0
            assert first.commit(*first.assigned, 0, first.epoch) == 0
            before = described(client, name)
            application = next(each for n in range(999) if coordinator(cluster, each := f"a{n}") == own)
            assert sharing.configure(client, application, "streams", initial_rebalance_delay_ms=0) == 0
            giver, taker = (Thread(client, application, part(name, logs=[internal("log")])) for _ in range(2))
            assert giver.join() == 0
            giver.wait_for(2)
            assert taker.join() == giver.beat() == 0
            tasks = giver.described()
        cluster[own].kill()
        cluster.until(lambda: coordinator(cluster, name) != own, "another coordinator")
        with cluster.client(coordinator(cluster, name)) as client:
            first.client = second.client = client
            assert (second.beat(), second.partitions, described(client, name)) == (0, [], before)
            assert first.acknowledge() == second.beat() == 0
            assert (first.partitions, second.partitions, first.answer.heartbeat_interval_ms) == (
                [0],
                [1],
                6_003,
            )
            assert second.offsets(second.epoch).topics[0].partitions[0].committed_offset == 7
        cluster.until(lambda: coordinator(cluster, application) != own, "another coordinator")
        with cluster.client(coordinator(cluster, application)) as client:
            giver.client = taker.client = client
            assert (taker.beat(), taker.partitions, giver.described()) == (0, [], tasks)
            assert giver.acknowledge() == taker.beat() == 0
            assert (giver.partitions, taker.partitions) == (["0_0"], ["0_1"])
