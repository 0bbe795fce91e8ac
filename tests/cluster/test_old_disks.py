"""Real nodes with disks from an earlier time, as librdkafka sees them."""

import shutil
from contextlib import closing

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition

from rivven.core.start_failures import ExitCode
from rivven_client import People
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import RIVVEN, execute
from tests.shipped.earlier import NINTH_RELEASE, program_of
from tests.shipped.erasures import CANARY, NO_WAIT, erase, let_erase
from tests.shipped.tenants import admin_of, api_of

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(400)]

SETTINGS = NO_WAIT | {"offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1}


def write(cluster, topic, *pairs):
    errors, producer = [], Producer(cluster.connection().librdkafka())
    for key, value in pairs:
        producer.produce(topic, value, key, on_delivery=lambda error, _: errors.append(error))
    assert not producer.flush(90) and not any(errors), errors


def values(cluster, topic):
    found, settings = [], {"group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True}
    with closing(Consumer(cluster.connection().librdkafka() | settings)) as consumer:
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])

        def at_the_end():
            record = consumer.poll(0.5)
            if record is not None and not record.error():
                found.append(record.value())
            return (
                record is not None and record.error() and record.error().code() == KafkaError._PARTITION_EOF
            )

        cluster.until(at_the_end)
    return found


def command(cluster, line):
    """Repeats a command on node 1 until it succeeds."""
    node = cluster[1]
    login = node.connection().librdkafka_file(node.directory / "client.properties")
    words = [RIVVEN, "--command-config", login, "--admin-url", node.admin_url(), *line.split()]
    cluster.until(lambda: execute(words).returncode == 0, line)


def back_up(node):
    shutil.copytree(node.data, node.directory / "backup")


def put_back(node):
    shutil.rmtree(node.data)
    (node.directory / "backup").rename(node.data)


def lead_on_node_3(cluster, topic):
    cluster.wait_whole()
    command(cluster, f"cluster elect --topic {topic}")
    cluster.until(lambda: cluster.leader(topic) == 3)


def test_restored_node_undoes_no_erasure_and_no_reencryption(tmp_path):
    def encrypted(node_id):
        return {
            "storage": {"encryption": {"enabled": True, "key_directory": str(tmp_path / f"keys-{node_id}")}}
        }

    with ShippedCluster(tmp_path, settings=SETTINGS, extra=encrypted) as cluster:
        node, api = cluster[3], api_of(cluster[1])
        compacted = {"cleanup_policy": "compact", "delete_retention_ms": 0}
        cluster.create_topic(name="shared", replicas=[(3, 1)], erasure_enable="true")
        cluster.create_topic(name="sealed", replicas=[(3, 1)])
        cluster.create_topic(name="alone", replicas=[(3,)], erasure_enable="true", **compacted)
        for topic in ("shared", "sealed", "alone"):
            write(cluster, topic, (b"4711", b"an earlier address"), (b"4711", CANARY), (b"other", b"stays"))
        assert node.stop() == 0
        back_up(node)
        cluster.start(3)
        cluster.wait_whole()
        assert not node.metric("rivven_replica_renewals_total")

        let_erase(api, "admin")
        with cluster.client(cluster.leader("shared")) as client:
            erase(api, client, "shared")
        with admin_of(cluster[1]) as admin:
            [order] = admin.erase(admin.find_records(["alone"], People(keys=["4711"]), dead_letters=False))
        command(cluster, f"erase tombstones {order['id']} --yes")
        command(cluster, f"erase describe {order['id']} --wait")
        command(cluster, "keys reencrypt --topic sealed --wait")

        assert node.stop() == 0
        shutil.copy2(node.data / "encryption.key", node.directory / "backup")
        put_back(node)
        command(cluster, "cluster replace 3 --force --yes")
        cluster.start(3)
        command(cluster, "cluster elect --unclean --topic alone --yes")
        assert values(cluster, "alone") == [b"stays"]
        lead_on_node_3(cluster, "shared")
        assert values(cluster, "shared") == [b"an earlier address", b"stays"]
        lead_on_node_3(cluster, "sealed")
        assert values(cluster, "sealed") == [b"an earlier address", CANARY, b"stays"]


def test_node_that_was_left_out_of_a_restore_is_refused_and_joins_once_replaced(tmp_path):
    with ShippedCluster(tmp_path, settings=SETTINGS) as cluster:
        nodes = list(cluster.nodes.values())
        cluster.create_topic(name="orders", replicas=[(3, 1, 2)])
        write(cluster, "orders", (b"1", b"before the backup"))
        for node in nodes:
            assert node.stop() == 0
            back_up(node)
        cluster.start()
        cluster.wait_whole()
        write(cluster, "orders", (b"2", b"undone"))
        for node in nodes:
            node.kill()

        put_back(cluster[1])
        put_back(cluster[2])
        cluster.start(1, 2)
        write(cluster, "orders", (b"2", b"after the restore"))
        command(cluster, "user list")
        cluster[3].spawn()
        assert cluster[3].wait(90) == ExitCode.CLUSTER
        assert "was restored" in cluster[3].tail(500) and "rivven cluster replace 3" in cluster[3].tail(500)

        command(cluster, "cluster replace 3 --yes")
        cluster.start(3)
        lead_on_node_3(cluster, "orders")
        assert cluster.running == [1, 2, 3]
        assert values(cluster, "orders") == [b"before the backup", b"after the restore"]


@pytest.mark.nightly
def test_old_disk_is_copied_anew_from_leaders_of_the_oldest_supported_release(tmp_path):
    cluster, oldest = ShippedCluster(tmp_path, settings=SETTINGS), program_of(NINTH_RELEASE, tmp_path)
    node = cluster[3]
    for each in cluster.nodes.values():
        each.program = oldest
    with cluster:
        api = api_of(cluster[1])
        cluster.create_topic(name="shared", replicas=[(3, 1)], erasure_enable="true")
        write(cluster, "shared", (b"4711", CANARY), (b"other", b"stays"))
        assert node.stop() == 0
        back_up(node)
        node.program = RIVVEN
        cluster.start(3)
        cluster.wait_whole()
        assert not node.metric("rivven_replica_renewals_total")
        let_erase(api, "admin")
        with cluster.client(cluster.leader("shared")) as client:
            erase(api, client, "shared")

        assert node.stop() == 0
        put_back(node)
        command(cluster, "cluster replace 3 --yes")
        cluster.start(3)
        lead_on_node_3(cluster, "shared")
        assert node.metric("rivven_replica_renewals_total") and values(cluster, "shared") == [b"stays"]

        assert node.stop() == 0
        node.program = oldest
        cluster.start(3)
        cluster.wait_whole()
