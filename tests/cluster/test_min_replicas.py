"""`rivven cluster rebalance --min-replicas` on a cluster whose topics come from a single node."""

import json
import signal
from contextlib import closing

import pytest
from confluent_kafka import Producer

from rivven_cli.exits import Exit
from tests.cluster.served import write
from tests.shipped.command import RIVVEN, spawn
from tests.shipped.restarts import command
from tests.shipped.tenants import api_of, make_tenant

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(240)]

RAISE = "cluster rebalance --min-replicas 3"
VALUES = [bytes([number]) * 20_000 for number in range(4)]


def test_all_topics_get_three_replicas_across_an_interruption_while_a_producer_writes(cluster, tmp_path):
    node = cluster[1]
    topic = cluster.create_topic(replicas=[[1]] * 3)
    for value in VALUES:
        write(cluster, topic, value)
    with make_tenant(node, "acme").admin() as tenant:
        tenant.create_topic("orders", partitions=1, copies=1)

    def status():
        return api_of(node).get("/v1/cluster")

    cluster.until(lambda: status()["few_copies"]["count"] == 2)
    assert "rebalance --min-replicas 3" in command(node, "cluster status").out
    assert "factor of 4 needs" in command(node, "cluster rebalance --min-replicas 4 -y", Exit.REFUSED).err
    planned = json.loads(command(node, f"{RAISE} --dry-run -o json").out)["moves"]
    assert [len(move["after"]) for move in planned if len(move["before"]) == 1] == [3] * 4
    assert status()["few_copies"]["count"] == 2

    answers = []
    settings = cluster.connection().librdkafka(acks="all", enable_idempotence=True)
    login = ["--command-config", node.directory / "client.properties", "--admin-url", node.admin_url()]
    with closing(Producer(settings)) as producer, (tmp_path / "printed").open("wb") as printed:

        def send():
            producer.produce(
                topic, b"meanwhile", partition=0, on_delivery=lambda error, _: answers.append(error)
            )
            assert producer.flush(60) == 0

        # One byte a second lets a single batch through, so the move of partition 0 cannot end.
        slowly = spawn(
            [RIVVEN, *login, *RAISE.split(), "--yes", "--throttle", "1", "--at-once", "1"], printed
        )
        try:
            cluster.until(lambda: f"{topic}-0" in status()["moving"]["names"])
            send()
        finally:
            slowly.send_signal(signal.SIGINT)
            assert slowly.wait(60) != Exit.OK
        send()
        command(node, f"{RAISE} --yes --throttle 0")
        send()

    assert answers == [None] * 3
    found = json.loads(command(node, "cluster status --wait -o json").out)
    assert found["few_copies"]["count"] == 0
    assert {row.leader_id for row in cluster.partitions(topic)} == {1, 2, 3}
    with cluster.client(cluster.leader(topic)) as client:
        assert client.values(topic) == [*VALUES, *[b"meanwhile"] * 3]
    assert "no replica has to move" in command(node, RAISE).out
