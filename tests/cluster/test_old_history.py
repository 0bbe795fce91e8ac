"""Real brokers load their coordinators without reading old history, and say while they are loading."""

import re
import sys

import pytest
from confluent_kafka import OFFSET_INVALID, Consumer, TopicPartition

from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.shards.live_records import INDEX_AFTER_MIN
from rivven.shards.sharding import shard_of
from rivven_shared.cluster_findings.judge import judge_cluster
from tests.conformance.client import Client, batch
from tests.conformance.sharing import ACCEPT, Sharer, configure
from tests.conformance.transactional import Transactional, settled, stable_offset, worst
from tests.conformance.web import web_of
from tests.durability.transacting import PROTOCOL, AnyNode
from tests.golden.released.sites import initialise
from tests.shipped.broker import ADMIN, ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import RIVVEN, execute
from tests.shipped.connection import Account
from tests.shipped.earlier import FIFTH_RELEASE, program_of
from tests.shipped.tenants import admin_of, api_of, make_tenant

pytestmark = pytest.mark.slow

PARTITIONS = 100
ONE_SHARD = {"offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1}
RECORDS_READ = "rivven_coordinator_load_records_total"
LOADING = "rivven_coordinator_partitions_loading"

HOLD_LOADS = """
import asyncio, os
from rivven.shards.loader import Loader

async def held(self, search=Loader._newest_index):
    while os.path.exists({path!r}):
        await asyncio.sleep(0.02)
    return await search(self)

Loader._newest_index = held
"""
"""Makes a broker's loads last as long as a file exists."""


def commit(client, group, rounds):
    """Commit all partitions of `orders` again and again. The last offset is `rounds`."""
    kind = m.OffsetCommitRequest
    for offset in range(1, rounds + 1):
        partitions = [
            kind.OffsetCommitRequestPartition(partition_index=index, committed_offset=offset)
            for index in range(PARTITIONS)
        ]
        topic = kind.OffsetCommitRequestTopic(name="orders", partitions=partitions)
        assert worst(settled(client, 8, kind(group_id=group, topics=[topic]))) == 0


def committed_by_librdkafka(connection, group):
    consumer = Consumer(connection.librdkafka() | {"group.id": group})
    try:
        asked = [TopicPartition("orders", index) for index in range(PARTITIONS)]
        return {each.offset for each in consumer.committed(asked, 60)}
    finally:
        consumer.close()


def client_of(*nodes):
    return AnyNode([node.connection(PROTOCOL) for node in nodes])


@pytest.mark.parametrize("encrypted", [True, False])
@pytest.mark.nightly_variants
def test_coordinator_loads_only_a_short_tail_after_a_kill_beside_an_open_transaction(tmp_path, encrypted):
    extra = {"storage": {"encryption": {"enabled": encrypted}}}
    with ShippedBroker(tmp_path, settings=ONE_SHARD, protocols=(PROTOCOL,), extra=extra) as broker:
        with client_of(broker) as client:
            client.create_topic("orders", PARTITIONS)
            assert configure(client, "jobs", auto_offset_reset="earliest") == 0
            client.create_topic("jobs")
            client.produced("jobs", b"done")
            worker = Sharer(client, "jobs")
            worker.connect(client)
            assert worker.wait() == [(b"done", 1)]
            assert worker.acknowledge((0, 0, ACCEPT)) == 0
            assert client.commit("writer", "orders", 1) == 0
            slow, restarting = Transactional(client, "slow"), Transactional(client, "restarting")
            assert slow.init() == slow.send_offset("writer", "orders", 2) == 0
            for _ in range(INDEX_AFTER_MIN + 100):
                assert restarting.init() == 0
            commit(client, "billing", 100)
        broker.kill()
        broker.start()
        assert committed_by_librdkafka(broker.connection(PROTOCOL), "billing") == {100}
        with client_of(broker) as client:
            slow.client = restarting.client = client
            assert restarting.described().producer_epoch == restarting.epoch
            assert Sharer(client, "jobs").progress() == (1, 0)
            assert client.committed("writer", "orders").committed_offset == 1
            assert slow.end() == 0
            assert stable_offset(client, "writer", "orders") == 2
        assert broker.metric(RECORDS_READ + '{topic="__consumer_offsets"') < 2 * PARTITIONS + INDEX_AFTER_MIN
        assert broker.metric(RECORDS_READ + '{topic="__transaction_state"') < INDEX_AFTER_MIN
        assert re.search(r"loaded groups from __consumer_offsets-0 in \S+ s: \d+ live", broker.logged())


def test_readyz_succeeds_but_syncedz_fails_while_a_single_node_loads_its_coordinators(tmp_path):
    hold = tmp_path / "hold"
    hold.touch()
    broker = ShippedBroker(tmp_path / "node", settings=ONE_SHARD)
    broker.program = tmp_path / "patched"
    code = HOLD_LOADS.format(path=str(hold))
    broker.program.write_text(f"#!{sys.executable}\n{code}\nfrom rivven_cli.entry import main\nmain()")
    broker.program.chmod(0o700)
    with broker:
        web = web_of(broker)
        assert (web.get("/readyz").status, web.get("/syncedz").status) == (200, 503)
        status = api_of(broker).get("/v1/cluster")
        assert not status["whole"]
        assert "node 1 is still loading" in judge_cluster(status)[0].text
        assert broker.metric(LOADING) == 1
        hold.unlink()
        broker.until(lambda: web.get("/syncedz").status == 200)
        assert api_of(broker).get("/v1/cluster")["whole"]
        assert broker.metric(LOADING) == 0


@pytest.mark.cluster
def test_cluster_is_not_reported_healthy_while_another_node_loads_its_coordinators(tmp_path):
    hold = tmp_path / "hold"
    hold.touch()
    cluster = ShippedCluster(tmp_path, settings=ONE_SHARD, protocols=(PROTOCOL,))
    for node_id in cluster.nodes:
        cluster.patch(node_id, HOLD_LOADS.format(path=str(hold)))
    with cluster:
        leader = cluster.leader("__consumer_offsets")
        api, web = api_of(cluster[leader % 3 + 1]), web_of(cluster[leader])

        def loading():
            return {node["id"]: node["loading"] for node in api.get("/v1/cluster")["nodes"]}

        cluster.until(lambda: loading() == dict.fromkeys(cluster.nodes, 0) | {leader: 1}, "the report")
        assert not api.get("/v1/cluster")["whole"]
        assert web.get("/syncedz").status == 503
        hold.unlink()
        cluster.until(lambda: api.get("/v1/cluster")["whole"], "a whole cluster")
        cluster.until(lambda: web.get("/syncedz").status == 200, "a synced node")


@pytest.mark.cluster
@pytest.mark.nightly
@pytest.mark.timeout(480)
def test_upgrade_and_failover_with_a_long_offsets_log_from_a_released_version_fence_no_node(tmp_path):
    shards, rounds = 50, 100
    groups = {shard_of(f"group-{number}", shards): f"group-{number}" for number in range(2_000)}.values()
    cluster = ShippedCluster(
        tmp_path, settings={"offsets.topic.num.partitions": shards}, protocols=(PROTOCOL,)
    )
    released, nodes = program_of(FIFTH_RELEASE, tmp_path), list(cluster.nodes.values())
    execute(["rm", "-rf", *cluster[1].directory.glob("broker-data*")], check=True)
    admin = Account(ADMIN, initialise(cluster[1], released))
    for node in nodes:
        node.program, node.admin = released, admin

    def assert_all_groups_are_served():
        with client_of(*(cluster[node_id] for node_id in cluster.running)) as client:
            assert {client.committed(group, "orders").committed_offset for group in groups} == {rounds}

    def wait_whole(node):
        cluster.until(lambda: api_of(node).get("/v1/cluster")["whole"], "a whole cluster")

    with cluster:
        cluster.create_topic(PARTITIONS, name="orders")
        with client_of(*nodes) as client:
            for group in groups:
                commit(client, group, rounds)
        for node in nodes:
            node.end()
            node.program = RIVVEN
        cluster.start()
        wait_whole(cluster[1])
        leaders = [each.leader_id for each in cluster.partitions("__consumer_offsets")]
        last = max(cluster.nodes, key=leaders.count)
        logged_before = {node_id: len(node.logged()) for node_id, node in cluster.nodes.items()}
        cluster[last].kill()
        assert_all_groups_are_served()
        cluster[last].start()
        wait_whole(cluster[last])

        # Every partition has an index by now, which the node that has never led it finds too.
        victim = last % 3 + 1
        survivors = [node for node_id, node in cluster.nodes.items() if node_id != victim]
        read_before = sum(node.metric(RECORDS_READ, required=False) for node in survivors)
        cluster[victim].kill()
        assert_all_groups_are_served()
        read = sum(node.metric(RECORDS_READ, required=False) for node in survivors) - read_before
        assert 0 < read <= shards * (PARTITIONS + 1)
        assert committed_by_librdkafka(cluster.connection(), next(iter(groups))) == {rounds}
        for node_id, node in cluster.nodes.items():
            logged = node.logged()[logged_before[node_id] :]
            assert set(map(int, re.findall(r"fencing node (\d+)", logged))) <= {last, victim}
            assert "this node was fenced" not in logged


def test_group_offsets_load_correctly_after_compaction_removed_records_that_the_offsets_index_lists(tmp_path):
    settings = ONE_SHARD | {"log.cleaner.backoff.ms": 100}
    with ShippedBroker(tmp_path, settings=settings) as broker:
        connection = broker.connection(account=make_tenant(broker, "acme").account("prod"))
        with Client(connection) as client:
            client.create_topic("orders", PARTITIONS)
            commit(client, "deleted", 1)
            commit(client, "idle", 2)
            commit(client, "billing", 30)
            assert worst(settled(client, 2, m.DeleteGroupsRequest(groups_names=["deleted"]))) == 0
            commit(client, "billing", 1)
        with Client(broker.connection()) as operator:
            forged = operator.produce("__consumer_offsets", batch(b"forged"))
            assert forged.error_code == ErrorCode.INVALID_TOPIC_EXCEPTION
        size = broker.metric("rivven_log_bytes")
        with admin_of(broker) as admin:
            admin.alter_topic("__consumer_offsets", {"max.compaction.lag.ms": "100"})
        broker.until(lambda: broker.metric("rivven_log_bytes") < size / 5)
        broker.restart()
        connection = broker.connection(account=connection.account)
        found = [committed_by_librdkafka(connection, group) for group in ("deleted", "idle", "billing")]
        assert found == [{OFFSET_INVALID}, {2}, {1}]
