"""Five voters lose two under librdkafka, aiokafka and a consumer group, and then one too many."""

import pytest
from confluent_kafka import KafkaError
from confluent_kafka.admin import AdminClient, NewTopic

from tests.cluster.workload import Workload, roles
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import RIVVEN, execute

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

NODES = [1, 2, 3, 4, 5]
OFFSETS = "__consumer_offsets"


def refusal_of_new_topic(cluster, name, seconds):
    admin = AdminClient(cluster.connection().librdkafka())
    asked = admin.create_topics([NewTopic(name, 1)], operation_timeout=seconds, request_timeout=seconds + 5)
    error = asked[name].exception()
    return error and error.args[0].code()


def topics_at(cluster, node):
    return {topic.name for topic in cluster.metadata(node).topics}


def give_the_offsets_five_replicas(cluster):
    """As the manual says. With three, the two lost nodes may leave a group only one."""
    cluster.until(lambda: cluster.partitions(OFFSETS), "the topic of the groups")
    cluster.wait_whole()
    connection = cluster.connection()
    file = connection.librdkafka_file(cluster.directory / "client.properties")
    where = ["--admin-url", cluster[1].admin_url(), "--command-config", str(file)]
    done = execute([RIVVEN, *where, "topic", "alter", OFFSETS, "--replication-factor", "5"])
    assert done.returncode == 0, done.stderr
    cluster.until(
        lambda: all(len(row.isr_nodes) == 5 for row in cluster.partitions(OFFSETS)), "five replicas"
    )


@pytest.mark.timeout(900)
def test_five_voters_work_without_two_and_change_nothing_without_three(tmp_path):
    cluster = ShippedCluster(
        tmp_path, 5, cluster={"voters": 5}, extra=lambda node: {"node": {"rack": f"rack-{node}"}}
    )
    with cluster, Workload(cluster, replicas=[NODES[turn:] + NODES[:turn] for turn in range(5)]) as load:
        cluster.until(lambda: cluster.voters() == NODES, "five voters")
        give_the_offsets_five_replicas(cluster)
        load.burst()
        for node in roles(cluster)[:2]:
            cluster[node].kill()
        load.burst()
        load.check()
        assert refusal_of_new_topic(cluster, "with-three", 60) is None
        cluster.until(lambda: all("with-three" in topics_at(cluster, node) for node in cluster.running))
        assert cluster.voters() == NODES

        cluster[roles(cluster)[0]].kill()
        refusals = KafkaError.NOT_CONTROLLER, KafkaError.REQUEST_TIMED_OUT, KafkaError._TIMED_OUT
        assert refusal_of_new_topic(cluster, "with-two", 3) in (*refusals, KafkaError._TRANSPORT)
        assert not any("with-two" in topics_at(cluster, node) for node in cluster.running)

        cluster.start()
        load.burst()
        load.check()
        assert all("with-three" in topics_at(cluster, node) for node in NODES)
