"""Reads settings and sets quotas over the raw wire."""

from __future__ import annotations

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import QuotaEntity
from tests.conformance.client import Client

TOPIC, BROKER = 2, 4


def described(client: Client, kind: int, name: str, *keys: str) -> dict[str, str | None]:
    resource = m.DescribeConfigsRequest.DescribeConfigsResource(
        resource_type=kind, resource_name=name, configuration_keys=list(keys) or None
    )
    answer = client.call(ApiKey.DESCRIBE_CONFIGS, 4, m.DescribeConfigsRequest(resources=[resource]))
    return {entry.name: entry.value for entry in answer.results[0].configs}


def set_quotas(client: Client, entity: QuotaEntity, **values: float | None) -> None:
    request = m.AlterClientQuotasRequest
    entry = request.EntryData(
        entity=[request.EntityData(entity_type=kind, entity_name=name) for kind, name in entity],
        ops=[
            request.OpData(key=key, value=value or 0.0, remove=value is None) for key, value in values.items()
        ],
    )
    [result] = client.call(ApiKey.ALTER_CLIENT_QUOTAS, 1, request(entries=[entry])).entries
    assert result.error_code == 0, result.error_message
