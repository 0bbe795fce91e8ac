"""Finds the stored settings of brokers, groups and subscriptions to metrics. Raises ClientFailed."""

from __future__ import annotations

from typing import Any

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.protocol.exceptions import ProtocolError
from rivven_cli.kafka_sockets import SocketDialler
from rivven_client.admin.security import allowed_on_cluster
from rivven_client.admin.topics import cluster_info
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind

SUBSCRIPTIONS, GROUPS = 16, 32
"""Kafka's numbers for these types of resources with settings."""


def list_configured(connection: Connection, resource_type: int) -> list[str]:
    """Returns the names that have settings, also of groups that nobody has joined. librdkafka cannot ask."""
    _require_describe_configs(connection)
    request = m.ListConfigResourcesRequest(resource_types=[resource_type])
    try:
        dialler = SocketDialler(connection.profile.settings, connection.program, connection.timeout_s)
        link = dialler.bootstrap()
        with link.socket:
            answer = link.call(ApiKey.LIST_CONFIG_RESOURCES, 1, request)
    except (OSError, ProtocolError) as error:
        raise ClientFailed(f"the broker did not answer: {error}", FailureKind.OTHER) from None
    except ClientFailed as failure:
        if failure.kind is not FailureKind.SETTINGS:
            raise
        raise ClientFailed("that needs a login by password or certificate", failure.kind) from None
    if answer.error_code:
        raise ClientFailed(f"the broker answered with the error {answer.error_code}", FailureKind.OTHER)
    return sorted(each.resource_name for each in answer.config_resources)


def list_broker_settings(connection: Connection) -> list[tuple[str, str]]:
    """Returns each broker setting that was changed at run time: `NAME=VALUE`, and for which nodes."""
    from confluent_kafka.admin import ConfigSource

    _require_describe_configs(connection)
    found = set()
    for number, _ in cluster_info(connection).nodes:
        scopes = {
            ConfigSource.DYNAMIC_BROKER_CONFIG.value: f"node {number}",
            ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG.value: "all nodes",
        }
        for name, entry in _describe_node(connection, number).items():
            if entry.source in scopes:
                found.add((name if entry.value is None else f"{name}={entry.value}", scopes[entry.source]))
    return sorted(found)


def _describe_node(connection: Connection, number: int) -> Any:
    from confluent_kafka.admin import ConfigResource

    node = ConfigResource(ConfigResource.Type.BROKER, str(number))
    return connection.read(lambda admin: admin.describe_configs([node])[node], "the broker")


def _require_describe_configs(connection: Connection) -> None:
    """Asks first, so that the audit trail gets no denial."""
    if "DESCRIBE_CONFIGS" not in {each.name for each in allowed_on_cluster(connection)}:
        raise ClientFailed("it needs DESCRIBE_CONFIGS on the cluster", FailureKind.DENIED)
