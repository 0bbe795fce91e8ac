"""Mirrors between two brokers: what they refuse, what holds them up, and what stops them."""

from __future__ import annotations

import random
import shutil

import pytest
from confluent_kafka import KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource

from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.records.batch import LOCAL_PRODUCER_IDS, parse_header
from rivven_cli.exits import Exit
from tests.cli.in_process import Terminal
from tests.conformance.client import Client, batch
from tests.features.bridges.following import until_told
from tests.features.bridges.sites import SECONDS, Site
from tests.features.tiered_storage.conftest import seaweed as seaweed
from tests.shipped.broker import ShippedBroker
from tests.shipped.ports import free_port
from tests.shipped.tenants import admin_of, make_tenant, rivven_as

pytestmark = pytest.mark.slow

EARLIEST, EARLIEST_LOCAL = -2, -4


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("source")) as broker:
        yield Site(broker)


@pytest.fixture(scope="module")
def target(tmp_path_factory):
    extra = {"storage": {"encryption": {"enabled": True}}}
    with ShippedBroker(tmp_path_factory.mktemp("target"), extra=extra) as broker:
        yield Site(broker)


def noise(count, size):
    return [random.Random(number).randbytes(size // 2).hex() for number in range(count)]


def test_mirror_topic_refuses_changes_from_anyone_but_its_bridge(source, target):
    source.create("closed")
    large = noise(40, 10_000)  # Such batches are checked off the loop.
    assert not source.produce("closed", large, compression_type="zstd", linger_ms=100)
    target.bridge("closed", source, ["closed"])
    target.caught_up("closed")
    assert target.read("closed", 40) == list(enumerate(large))
    assert target.node.metric('rivven_topic_produced_records_total{topic="closed"') == 40

    assert [error.code() for error in target.produce("closed", ["no"])] == [KafkaError.POLICY_VIOLATION]
    producer = Producer(target.settings(transactional_id="refused"))
    producer.init_transactions(SECONDS)
    producer.begin_transaction()
    producer.produce("closed", "no")
    with pytest.raises(KafkaException, match="POLICY_VIOLATION"):
        producer.commit_transaction(SECONDS)
    admin = AdminClient(target.settings())
    [deleting] = admin.delete_records([TopicPartition("closed", 0, 1)]).values()
    with pytest.raises(KafkaException, match="POLICY_VIOLATION"):
        deleting.result(SECONDS)
    with Client(target.served.connection()) as client:
        copied = parse_header(client.fetch("closed", 0).records).producer_id
        assert copied >= LOCAL_PRODUCER_IDS
        topic = m.WriteTxnMarkersRequest.WritableTxnMarkerTopic(name="closed", partition_indexes=[0])
        marker = m.WriteTxnMarkersRequest.WritableTxnMarker(producer_id=copied, topics=[topic])
        answer = client.call(ApiKey.WRITE_TXN_MARKERS, 1, m.WriteTxnMarkersRequest(markers=[marker]))
        assert answer.markers[0].topics[0].partitions[0].error_code == ErrorCode.POLICY_VIOLATION

        target.rivven("bridge", "promote", "closed", "--force")
        forged = batch(b"no", producer_id=copied, producer_epoch=0, base_sequence=40)
        assert client.produce("closed", forged).error_code == ErrorCode.INVALID_RECORD
        assert client.produced("closed", b"yes") == 40


@pytest.mark.nightly
def test_chained_bridge_sees_the_correct_log_start_offset_of_an_intermediate_mirror(source, target):
    source.create("late")
    assert not source.produce("late", "abcdefgh")
    admin = AdminClient(source.settings())
    [deleting] = admin.delete_records([TopicPartition("late", 0, 5)]).values()
    deleting.result(SECONDS)
    with Client(target.allow("onward", ["late"])) as client:
        target.bridge("late", source, ["late"])
        answers = iter(lambda: client.list_offset("late", EARLIEST), None)
        assert next(each for each in answers if not each.error_code).offset == 5
    assert target.read("late", 3) == [(5, "f"), (6, "g"), (7, "h")]


@pytest.mark.nightly
def test_storage_quota_pauses_a_mirror_without_losing_records(source, target):
    namespace = Site(
        target.served, make_tenant(target.served, "small", {"prod": {"storage": 50_000}}).account()
    )
    values = noise(200, 1000)
    source.create("limited")
    assert not source.produce("limited", values[:100])
    target.bridge("limited", source, ["limited"], into="small/prod")
    until_told(target, "limited", "storage=50000", stopped=False)
    namespace.read("limited", 50)
    assert not source.produce("limited", values[100:])
    target.until_status("limited", lambda status: status["lag"])
    with admin_of(target.node) as admin:
        admin.alter_namespace("small/prod", quotas={"storage": "1GB"})
    assert namespace.read("limited", 200) == list(enumerate(values))


@pytest.mark.nightly
@pytest.mark.parametrize("grown", [0, 5, 20])
def test_mirror_stops_when_its_source_is_restored_from_an_older_disk_copy(target, tmp_path, grown):
    name = f"lost-{grown}"
    listener = {"name": "sasl_ssl", "bind": f"127.0.0.1:{free_port()}", "protocol": "sasl_ssl"}
    with ShippedBroker(tmp_path / "source", extra={"listeners": [listener]}) as broker:
        source = Site(broker)
        source.create(name)
        assert not source.produce(name, "abcde")
        target.bridge(name, source, [name])
        broker.stop()
        shutil.copytree(broker.data, tmp_path / "older")
        broker.start()
        assert not source.produce(name, "fghij")
        source.commit(name, name, 7)
        target.until(lambda: target.committed(name) == {(name, 0): 7})
        target.read(name, 10)
        target.rivven("bridge", "pause", name)
        broker.stop()
        shutil.rmtree(broker.data)
        shutil.copytree(tmp_path / "older", broker.data)
        broker.start()
        assert not source.produce(name, "x" * grown)
        source.commit(name, name, 5 + grown)
        assert "promoted the bridge" not in rivven_as(target.node, None, "bridge", "promote", name).stdout
        until_told(target, name, "truncated", stopped=True)
        target.until(lambda: "truncated" in target.node.logged())
        assert target.status(name)["lag"] != 0
        target.rivven("bridge", "promote", name, "--force")
        assert target.read(name, 10) == list(enumerate("abcdefghij"))
        assert target.committed(name) == {(name, 0): 7}


@pytest.mark.nightly
def test_bridge_lag_is_unknown_while_a_topic_cannot_become_a_mirror(source, target):
    make_tenant(target.served, "narrow", {"prod": {"partitions": 1}})
    source.create("wide", 2)
    target.bridge("wide", source, ["wide"], into="narrow/prod")
    status = target.until_status("wide", lambda status: "cannot follow" in str(status["topic_problems"]))
    assert status["lag"] is None
    said = target.rivven("bridge", "promote", "wide", code=Exit.REFUSED)
    assert "leave it out of the patterns" in said and "--force" in said


@pytest.mark.nightly
def test_mirror_with_tiered_storage_serves_all_records_and_follows_source_trimming(source, seaweed, tmp_path):
    settings, remote = {"log.retention.check.interval.ms": 500}, seaweed.settings()
    values = noise(4000, 1000)
    source.create("tiered", segment_bytes=1 << 20)
    assert not source.produce("tiered", values[:3000], batch_size=50_000)
    with ShippedBroker(tmp_path, settings=settings, extra={"storage": {"remote": remote}}) as broker:
        target = Site(broker)
        target.bridge("tiered", source, ["tiered"])
        target.caught_up("tiered")
        tiering = {"remote.storage.enable": "true", "local.retention.bytes": "1"}
        entries = [
            ConfigEntry(*pair, incremental_operation=AlterConfigOpType.SET) for pair in tiering.items()
        ]
        target.admin_call(
            "incremental_alter_configs", [ConfigResource("topic", "tiered", incremental_configs=entries)]
        )
        target.until(lambda: _offset(broker, EARLIEST_LOCAL) > 1000)
        broker.kill()
        broker.start()
        assert not source.produce("tiered", values[3000:])
        assert target.read("tiered", 4000) == list(enumerate(values))
        admin = AdminClient(source.settings())
        [deleting] = admin.delete_records([TopicPartition("tiered", 0, 500)]).values()
        deleting.result(SECONDS)
        target.until(lambda: _offset(broker, EARLIEST) == 500)


def _offset(broker, timestamp):
    with Client(broker.connection()) as client:
        return client.list_offset("tiered", timestamp).offset


def test_no_mirror_is_made_of_a_topic_that_the_bridges_author_is_denied(source, target, tmp_path):
    rivven = Terminal(target.node)
    author = rivven.as_user("mover", rivven.json("user create mover --generate --group movers")["password"])
    rivven("acl add --principal user:mover --resource cluster --action ALTER --allow")
    rivven("acl add --principal group:movers --resource topic:judged-no* --action create --deny")
    source.create("judged-no")
    source.create("judged-yes")
    login = source.allow("judged", ["judged-*"]).librdkafka_file(tmp_path / "source.properties")
    with admin_of(target.node, author.account) as admin:
        assert "judged-no" in str(admin.create_bridge("judged", login, topics=["judged-*"]))
    source.create("judged-nor")
    status = target.until_status("judged", lambda status: "judged-nor" in status["topic_problems"])
    assert status["mirrors"] == ["judged-yes"]
    with admin_of(target.node) as admin:
        admin.update_bridge("judged", topics=["judged-*"])
    target.until_status("judged", lambda status: len(status["mirrors"]) == 3)
