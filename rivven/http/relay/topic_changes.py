"""Changes topics for the console and the Admin API, through Kafka's requests. Each raises RivvenError."""

from __future__ import annotations

from collections.abc import Mapping

from rivven.api.configs import ConfigResource
from rivven.config.units import to_plain_number
from rivven.http.admin.routes import AdminRequest
from rivven.http.relay.in_process_client import InProcessClient, raise_on_error
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey

TIMEOUT_MS = 30_000

_SET, _DELETE = 0, 1


class TopicChanges:
    """Changes one topic with one caller's rights. The topic is named as in the caller's namespace."""

    def __init__(self, kafka: InProcessClient, call: AdminRequest, name: str) -> None:
        self._kafka, self._call, self._name = kafka, call, name

    async def create(
        self,
        partitions: int | None,
        factor: int | None,
        settings: Mapping[str, str],
        *,
        dry_run: bool = False,
    ) -> m.CreateTopicsResponse.CreatableTopicResult:
        """Create a topic. An argument of None stands for the broker's default."""
        kind = m.CreateTopicsRequest
        configs = [
            kind.CreatableTopicConfig(name=name, value=to_plain_number(name, value))
            for name, value in settings.items()
        ]
        topic = kind.CreatableTopic(
            name=self._name, num_partitions=partitions or -1, replication_factor=factor or -1, configs=configs
        )
        request = kind(topics=[topic], timeout_ms=TIMEOUT_MS, validate_only=dry_run)
        response: m.CreateTopicsResponse = await self._kafka.send(self._call, ApiKey.CREATE_TOPICS, request)
        raise_on_error(response.topics[0])
        return response.topics[0]

    async def grow(self, partitions: int, *, dry_run: bool = False) -> None:
        kind = m.CreatePartitionsRequest
        topic = kind.CreatePartitionsTopic(name=self._name, count=partitions, assignments=None)
        request = kind(topics=[topic], timeout_ms=TIMEOUT_MS, validate_only=dry_run)
        raise_on_error((await self._kafka.send(self._call, ApiKey.CREATE_PARTITIONS, request)).results[0])

    async def configure(self, settings: Mapping[str, str | None], *, dry_run: bool = False) -> None:
        """Change a topic's settings. A setting without a value returns to its default."""
        kind = m.IncrementalAlterConfigsRequest
        configs = [
            kind.AlterableConfig(
                name=name,
                config_operation=_DELETE if value is None else _SET,
                value=value and to_plain_number(name, value),
            )
            for name, value in settings.items()
        ]
        resource = kind.AlterConfigsResource(
            resource_type=ConfigResource.TOPIC, resource_name=self._name, configs=configs
        )
        request = kind(resources=[resource], validate_only=dry_run)
        raise_on_error(
            (await self._kafka.send(self._call, ApiKey.INCREMENTAL_ALTER_CONFIGS, request)).responses[0]
        )

    async def delete(self) -> None:
        request = m.DeleteTopicsRequest(topic_names=[self._name], timeout_ms=TIMEOUT_MS)
        raise_on_error((await self._kafka.send(self._call, ApiKey.DELETE_TOPICS, request)).responses[0])
