"""What DescribeConfigs tells of a broker beside its settings: true, under Kafka's names, never twice."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

from rivven.api.connection_session import ListenerFacts
from rivven.app.fixed_kafka_settings import fixed_broker_settings
from rivven.cluster.metadata.config_entries import ConfigEntry, ConfigSource
from rivven.config.broker_settings import BROKER_SETTINGS
from rivven.config.listeners import ListenerConfig
from rivven.config.models import Config


def facts() -> dict[str, ConfigEntry]:
    inside = ListenerConfig(name="inside", bind="[::1]:0", protocol="sasl_plaintext", sasl=["SCRAM-SHA-256"])
    config = Config(listeners=[inside], data_dir=Path("/var/lib/rivven"))
    info = ListenerFacts(
        "inside", tls=False, sasl=True, advertised_host="kafka.example", advertised_port=9092
    )
    listener: Any = SimpleNamespace(info=info, addresses=[("::1", 41234)])
    return {entry.setting.name: entry for entry in fixed_broker_settings(config, 7, [listener])}


def test_describe_configs_reports_broker_addresses_that_clients_can_use() -> None:
    found = facts()
    assert found["listeners"].value == "inside://[::1]:41234"
    assert found["advertised.listeners"].value == "inside://kafka.example:9092"
    assert found["listener.security.protocol.map"].value == "inside:SASL_PLAINTEXT"
    assert found["sasl.enabled.mechanisms"].value == "SCRAM-SHA-256"
    assert found["node.id"].value == found["broker.id"].value == "7"
    assert found["log.dirs"].value == "/var/lib/rivven"
    assert found["listeners"].source is ConfigSource.STATIC_BROKER


def test_read_only_broker_configs_never_share_a_name_with_changeable_settings() -> None:
    found = facts()
    assert not found.keys() & BROKER_SETTINGS.keys()
    assert all(entry.read_only and entry.setting.doc for entry in found.values())
