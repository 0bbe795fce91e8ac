"""Requests that create topics and change settings."""

from __future__ import annotations

from typing import Any

from rivven.protocol import messages as m

TOPIC, BROKER, LOGGER, METRICS, GROUP = 2, 4, 8, 16, 32
SET, DELETE, APPEND, SUBTRACT = range(4)


def replacing(name: str, kind: int = TOPIC, validate_only: bool = False, **settings: str | None) -> Any:
    request = m.AlterConfigsRequest
    configs = [
        request.AlterableConfig(name=key.replace("_", "."), value=value) for key, value in settings.items()
    ]
    resource = request.AlterConfigsResource(resource_type=kind, resource_name=name, configs=configs)
    return m.AlterConfigsRequest(resources=[resource], validate_only=validate_only)


def changing(
    name: str, *changes: tuple[str, int, str | None], kind: int = TOPIC, validate_only: bool = False
) -> Any:
    request = m.IncrementalAlterConfigsRequest
    configs = [
        request.AlterableConfig(name=key, config_operation=operation, value=value)
        for key, operation, value in changes
    ]
    resource = request.AlterConfigsResource(resource_type=kind, resource_name=name, configs=configs)
    return m.IncrementalAlterConfigsRequest(resources=[resource], validate_only=validate_only)


def new(name: str, partitions: int = 1, factor: int = 1, **settings: str | None) -> Any:
    request = m.CreateTopicsRequest
    return request.CreatableTopic(
        name=name,
        num_partitions=partitions,
        replication_factor=factor,
        configs=[
            request.CreatableTopicConfig(name=key.replace("_", "."), value=value)
            for key, value in settings.items()
        ],
    )


def creation(*topics: Any, validate_only: bool = False) -> Any:
    return m.CreateTopicsRequest(topics=list(topics), validate_only=validate_only)


def codes(results: list[Any]) -> dict[str, int]:
    return {result.name: result.error_code for result in results}
