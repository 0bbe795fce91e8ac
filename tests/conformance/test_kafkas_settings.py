"""Settings as other tools send and read them: Kafka's names and defaults, what a broker says of itself."""

from __future__ import annotations

import pytest

from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.conformance.client import Client
from tests.conformance.settings import BROKER, TOPIC, described
from tests.shipped.broker import ShippedBroker
from tests.shipped.waiting import until

SHARES_BROKER = True

SET, DELETE = 0, 1


def altered(client: Client, topic: str, *changes: tuple[str, int, str | None], kind: int = TOPIC) -> int:
    request = m.IncrementalAlterConfigsRequest
    configs = [
        request.AlterableConfig(name=name, config_operation=operation, value=value)
        for name, operation, value in changes
    ]
    resource = request.AlterConfigsResource(resource_type=kind, resource_name=topic, configs=configs)
    answer = client.call(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, request(resources=[resource]))
    return int(answer.responses[0].error_code)


def test_topic_accepts_its_own_described_configs_as_settings(admin: Client) -> None:
    """Tools that copy topics send everything they read, Kafka's defaults for what there is not included."""
    read = described(admin, TOPIC, admin.create_topic())
    assert read["remote.storage.enable"] == "false"
    copy = admin.create_topic(**{name.replace(".", "_"): value or "" for name, value in read.items()})
    assert described(admin, TOPIC, copy) == read


def test_deleting_an_unset_or_unknown_topic_config_succeeds(admin: Client) -> None:
    topic = admin.create_topic()
    gone = [(name, DELETE, None) for name in ("segment.jitter.ms", "retention.bytes", "made.up")]
    assert altered(admin, topic, *gone, ("retention.ms", SET, "7200000")) == 0
    assert described(admin, TOPIC, topic, "retention.ms") == {"retention.ms": "7200000"}


@pytest.mark.parametrize("value", ["true", "maybe"])
def test_invalid_remote_storage_setting_is_refused_with_its_name(admin: Client, value: str) -> None:
    entry = admin.try_create_topic("tiered", remote_storage_enable=value)
    assert entry.error_code == E.INVALID_CONFIG
    assert "remote.storage.enable" in entry.error_message


def test_records_of_a_topic_without_cleanup_policy_can_still_be_deleted(admin: Client) -> None:
    topic = admin.create_topic(cleanup_policy="")
    admin.produced(topic, b"a")
    admin.produced(topic, b"b")
    part = m.DeleteRecordsRequest.DeleteRecordsPartition(partition_index=0, offset=1)
    asked = m.DeleteRecordsRequest.DeleteRecordsTopic(name=topic, partitions=[part])
    answer = admin.call(ApiKey.DELETE_RECORDS, 2, m.DeleteRecordsRequest(topics=[asked], timeout_ms=5000))
    assert answer.topics[0].partitions[0].low_watermark == 1
    assert described(admin, TOPIC, topic, "cleanup.policy") == {"cleanup.policy": ""}


def test_broker_configs_describe_its_listeners(admin: Client) -> None:
    (node,) = admin.metadata().brokers
    found = described(admin, BROKER, str(node.node_id))
    assert f"://{node.host}:{node.port}" in (found["advertised.listeners"] or "")
    assert found["node.id"] == str(node.node_id)


@pytest.mark.parametrize("version", [3, 4])
def test_api_versions_reports_the_feature_levels_that_kafka_ui_tools_expect(
    admin: Client, version: int
) -> None:
    asked = m.ApiVersionsRequest(client_software_name="console", client_software_version="1")
    answer = admin.call(ApiKey.API_VERSIONS, version, asked)
    assert [feature.name for feature in answer.supported_features] == [
        "metadata.version",
        "transaction.version",
        "group.version",
        "share.version",
        "streams.version",
    ]
    feature, *others = answer.finalized_features
    assert [each.max_version_level for each in others] == [2, 1, 2, 1]
    assert feature.name == "metadata.version" and feature.max_version_level >= 7  # 3.3, the first with one


@pytest.mark.slow
def test_changed_log_cleaner_backoff_takes_effect_at_once(own_directory) -> None:
    name = "log.cleaner.backoff.ms"
    with (
        ShippedBroker(own_directory, settings={name: 2**63 - 1}) as broker,
        Client(broker.connection()) as admin,
    ):
        topic = admin.create_topic(cleanup_policy="compact", segment_bytes=str(1 << 20))
        for _ in range(3):
            admin.produced(topic, bytes(600_000))
        assert not broker.metric("rivven_compaction_passes_total")
        assert altered(admin, "", (name, SET, "10"), kind=BROKER) == 0
        until(lambda: broker.metric("rivven_compaction_passes_total"))
