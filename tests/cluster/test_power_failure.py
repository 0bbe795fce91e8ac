"""All nodes lose their power, and the leader's disk keeps no trace of the last acknowledged record."""

import pytest
from confluent_kafka import Producer

from tests.cluster.copies import wait_for
from tests.cluster.workload import three_racks
from tests.shipped.wal import write_to_all

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_after_a_power_failure_of_all_nodes_the_longest_log_leads_and_keeps_its_last_record(tmp_path):
    with three_racks(tmp_path) as cluster:
        topic, values = cluster.create_topic(replicas=[[1, 2, 3]]), [b"first", b"the last payment"]
        producer = Producer(cluster.connection().librdkafka(enable_idempotence=True))
        write_to_all(producer, topic, values[0], 1)
        data = cluster[cluster.leader(topic)].data
        [segment] = [path for path in data.glob("partitions/*/*.log") if values[0] in path.read_bytes()]
        # The two small files may lag by a second, so that no start can notice this damage.
        before = {
            path: path.read_bytes() for path in (segment, data / "durable-ends", data / "log-checkpoint")
        }
        write_to_all(producer, topic, values[1], 1)
        for node in cluster.nodes.values():
            node.kill()
        for path, content in before.items():
            path.write_bytes(content)
        cluster.start()
        wait_for(cluster, topic, values)
        cluster.wait_whole()
        assert not any("cut back" in node.logged() for node in cluster.nodes.values())
