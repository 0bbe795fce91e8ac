"""One broker with tiered topics on SeaweedFS."""

import pytest

from rivven.errors import ErrorCode
from rivven_cli.exits import Exit
from tests.conformance.client import Client
from tests.conformance.settings import BROKER, described
from tests.features.tiered_storage.tiered import (
    EARLIEST,
    EARLIEST_LOCAL,
    QUICK,
    TIERED,
    alter,
    consume,
    delete_records,
    produce,
    segments,
    wait_for_retention,
)
from tests.shipped.broker import ShippedBroker
from tests.shipped.restarts import checked, reasons

pytestmark = pytest.mark.slow

VALUES = [b"%04d" % number * 100 for number in range(300)]
ROWS = list(enumerate(VALUES))


@pytest.fixture(scope="module")
def remote(seaweed):
    return seaweed.settings()


@pytest.fixture(scope="module")
def broker(tmp_path_factory, remote):
    broker = ShippedBroker(
        tmp_path_factory.mktemp("tiered"),
        settings=QUICK,
        protocols=("sasl_plaintext",),
        extra={"storage": {"remote": remote}},
    )
    with broker.unharmed():
        yield broker


def connection(broker):
    return broker.connection("sasl_plaintext")


@pytest.fixture
def client(broker):
    with Client(connection(broker)) as client:
        yield client


def filled(broker, client, **settings):
    """A topic of which only the open segment is on the disk, and the base offset of that."""
    topic = client.create_topic(**TIERED | settings)
    topic_id = client.topic_id(topic)
    produce(connection(broker), topic, VALUES)
    broker.until(lambda: len(segments(broker, topic_id)) == 1)
    [base] = segments(broker, topic_id)
    assert base > 200
    return topic, base


def test_tiered_records_are_served_without_local_segments_only_if_the_bucket_is_configured(
    broker, client, remote
):
    topic, base = filled(broker, client)
    topic_id = client.topic_id(topic)
    assert described(client, BROKER, "1")["remote.log.storage.system.enable"] == "true"
    assert [client.list_offset(topic, at).offset for at in (EARLIEST, EARLIEST_LOCAL)] == [0, base]
    assert consume(connection(broker), topic) == {0: ROWS}
    broker.until(lambda: broker.metric("rivven_remote_bytes") > base * 400)
    assert broker.metric("rivven_remote_uploaded_bytes_total") > base * 400
    assert broker.metric("rivven_remote_waiting_bytes") > 0

    broker.kill()
    broker.change(storage={})
    broker.start()
    broker.logs(f"topic {topic} has remote storage, and this node has no storage.remote")
    produce(connection(broker), topic, VALUES)
    with Client(connection(broker)) as again:
        assert described(again, BROKER, "1")["remote.log.storage.system.enable"] == "false"
        assert again.list_offset(topic, EARLIEST).offset == 0
        assert again.fetch(topic, 0).error_code == ErrorCode.KAFKA_STORAGE_ERROR
        assert delete_records(again, topic, 400).error_code == ErrorCode.KAFKA_STORAGE_ERROR
        assert "no storage.remote" in again.try_create_topic("refused", **TIERED).error_message
        wait_for_retention(broker, again)
    assert segments(broker, topic_id)[0] == base

    broker.change(storage={"remote": remote})
    broker.restart()
    broker.until(lambda: len(segments(broker, topic_id)) == 1)
    assert consume(connection(broker), topic) == {0: list(enumerate(VALUES * 2))}


def test_produce_continues_and_local_segments_are_kept_while_the_bucket_is_down(broker, client, seaweed):
    topic, base = filled(broker, client)
    topic_id = client.topic_id(topic)
    with seaweed.stopped():
        produce(connection(broker), topic, VALUES)
        wait_for_retention(broker, client)
        assert segments(broker, topic_id)[0] == base
        assert broker.metric("rivven_remote_waiting_bytes") > 300 * 400
    broker.until(lambda: len(segments(broker, topic_id)) == 1)
    assert consume(connection(broker), topic) == {0: list(enumerate(VALUES * 2))}


def test_delete_records_and_retention_advance_the_log_start_of_a_tiered_topic(broker, client):
    topic, base = filled(broker, client)
    assert delete_records(client, topic, 30).low_watermark == 30
    assert [client.list_offset(topic, at).offset for at in (EARLIEST, EARLIEST_LOCAL)] == [30, base]
    assert client.fetch(topic, 29).error_code == ErrorCode.OFFSET_OUT_OF_RANGE
    assert alter(client, topic, retention_bytes="60000").error_code == 0
    broker.until(lambda: client.list_offset(topic, EARLIEST).offset > 100)
    assert client.list_offset(topic, EARLIEST).offset < 160
    assert alter(client, topic, retention_ms="1").error_code == 0
    broker.until(lambda: client.list_offset(topic, EARLIEST).offset == 300)


def test_active_segment_of_a_slow_tiered_topic_is_offloaded_by_age(broker, client):
    topic = client.create_topic(remote_storage_enable="true", local_retention_ms="200")
    client.produced(topic, b"only")
    broker.until(lambda: client.list_offset(topic, EARLIEST_LOCAL).offset == 1)
    assert consume(connection(broker), topic) == {0: [(0, b"only")]}


def test_tiering_is_turned_off_and_on_as_in_kafka(broker, client):
    topic, base = filled(broker, client)
    topic_id = client.topic_id(topic)
    assert "remote.log.delete.on.disable" in alter(client, topic, remote_storage_enable="false").error_message
    assert "local.retention.bytes" in alter(client, topic, remote_log_copy_disable="true").error_message
    assert alter(client, topic, remote_log_copy_disable="true", local_retention_bytes="-2").error_code == 0
    produce(connection(broker), topic, VALUES)
    assert consume(connection(broker), topic) == {0: list(enumerate(VALUES * 2))}
    assert client.list_offset(topic, -5).offset == base - 1

    off = alter(client, topic, remote_storage_enable="false", remote_log_delete_on_disable="true")
    assert off.error_code == 0
    broker.until(lambda: client.list_offset(topic, EARLIEST).offset == base)
    assert alter(client, topic, **TIERED, remote_log_copy_disable="false").error_code == 0
    broker.until(lambda: len(segments(broker, topic_id)) == 1)
    assert client.list_offset(topic, EARLIEST).offset == base


def test_restart_check_objects_only_if_records_in_the_bucket_would_be_out_of_reach(tmp_path, seaweed):
    remote = seaweed.settings()
    protocols = ("sasl_ssl", "sasl_plaintext")
    own = ShippedBroker(tmp_path, settings=QUICK, protocols=protocols, extra={"storage": {"remote": remote}})
    with own.unharmed(), Client(connection(own)) as client:
        own.change(storage={})
        assert checked(own)[1]["verdict"] == "would_start"
        filled(own, client)
        assert "no storage.remote" in reasons(checked(own, Exit.CLUSTER)[1])
        own.change(storage={"remote": remote | {"prefix": "elsewhere/"}})
        assert "elsewhere/ does not have them" in reasons(checked(own, Exit.CLUSTER)[1])
        own.change(storage={"remote": remote | {"allow_http": not remote.get("allow_http")}})
        assert checked(own)[1]["verdict"] == "would_start"
