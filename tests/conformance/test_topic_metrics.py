"""The metrics by topic and those of the control plane."""

import pytest
from confluent_kafka import Producer

from rivven.types import Operation, ResourceType
from tests.conformance.client import Client, batch
from tests.conformance.sharing import Sharer, configure
from tests.conformance.web import web_of
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import admin_of, make_tenant
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {"delete.topic.grace.ms": 3_600_000}
    with ShippedBroker(tmp_path_factory.mktemp("counted"), settings=settings).unharmed() as made:
        yield made


@pytest.fixture
def client(broker):
    with Client(broker.connection()) as made:
        yield made


def of(broker, topic, figure):
    return broker.metric(f'rivven_topic_{figure}{{topic="{topic}"')


def test_topic_metrics_count_traffic_and_disk_until_the_topic_is_deleted(broker, client):
    topic, producer = client.create_topic(partitions=2), Producer(broker.connection().librdkafka())
    for number in range(20):
        producer.produce(topic, b"x" * 100, partition=number % 2)
        assert not producer.flush(60)
    size = sum(len(client.fetch(topic, 0, partition=index).records) for index in (0, 1))
    assert of(broker, topic, "produced_records_total") == 20
    assert of(broker, topic, "produced_bytes_total") == of(broker, topic, "fetched_bytes_total") == size
    assert (disk := of(broker, topic, "log_bytes")) >= size > 2000
    assert client.delete_topic(topic) == 0
    assert topic not in broker.metrics() and of(broker, "(deleted)", "log_bytes") == disk
    with admin_of(broker) as admin:
        admin.restore_topic(topic)
    assert (of(broker, topic, "produced_records_total"), of(broker, "(deleted)", "log_bytes")) == (20, 0)


def test_share_fetches_count_in_the_topic_metrics(broker, client):
    topic, records = client.create_topic(), batch(b"a", b"b")
    assert configure(client, topic, auto_offset_reset="earliest") == 0
    assert client.produce(topic, records).error_code == 0
    assert len(Sharer(client, topic).wait()) == 2
    assert of(broker, topic, "fetched_bytes_total") == len(records)


def test_topic_metrics_hide_tenant_names_from_a_user_who_may_only_describe_the_cluster(broker, client):
    with Client(make_tenant(broker, "umbrella").connection()) as theirs:
        theirs.produced(theirs.create_topic("mergers"), b"x", b"y")
    reader, web = client.create_user(), web_of(broker)
    client.allow(reader.user, Operation.DESCRIBE, ResourceType.CLUSTER, "kafka-cluster")
    labels = 'namespace="prod",tenant="umbrella",topic="mergers"'
    assert f"rivven_tenant_topic_produced_records_total{{{labels}}} 2.0" in web.get("/metrics").text.decode()
    text = web.as_user(reader).get("/metrics").text.decode()
    assert 'rivven_topic_produced_records_total{topic="(tenants)"} 2.0' in text
    assert "umbrella" not in text and "mergers" not in text


def test_latency_metrics_of_commits_and_admin_requests_contain_no_caller_text(broker, client):
    before, web = broker.metric("rivven_metadata_commit_seconds_count"), web_of(broker)
    client.create_topic()
    assert broker.metric("rivven_metadata_commit_seconds_count") > before
    assert web.get("/v1/topics/invented").status == web.get("/invented").status == 404
    assert broker.metric('rivven_admin_requests_total{status="404"') == 2
    assert broker.metric('rivven_admin_request_seconds_count{route="GET /v1/topics/{topic}"') == 1
    assert "invented" not in broker.metrics()


@pytest.mark.nightly
@pytest.mark.cluster
def test_cluster_metrics_show_replicas_snapshots_elections_and_an_isolated_node(tmp_path):
    cluster = ShippedCluster(tmp_path)
    for node_id in cluster.nodes:
        cluster.patch(node_id, "import rivven.machine.local_journal as j; j.COMPACTION_BYTES_MIN = 1")
    with cluster:
        nodes = list(cluster.nodes.values())
        assert web_of(nodes[0]).post("/v1/topics", {"name": "t", "replication_factor": 3}).status == 201
        assert web_of(nodes[1]).get("/v1/topics/t").json["replication_factor"] == 3
        with cluster.client(cluster.leader("t")) as client:
            client.produced("t", b"x" * 5000)
        until(lambda: all(of(node, "t", "log_bytes") > 5000 for node in nodes))
        assert sum(of(node, "t", "produced_records_total") for node in nodes) == 1
        last, second, controller = sorted(nodes, key=lambda node: node.metric("rivven_cluster_is_leader"))
        until(lambda: last.metric("rivven_metadata_snapshot_bytes"))
        assert last.metric("rivven_metadata_snapshots_total")
        elections = last.metric("rivven_metadata_leader_changes_total")
        controller.kill()
        until(lambda: last.metric("rivven_metadata_leader_changes_total") > elections)
        until(lambda: last.metric("rivven_metadata_sync_lag_seconds") < 2)
        second.kill()
        until(lambda: last.metric("rivven_metadata_sync_lag_seconds") > 3)
        last.kill()
