"""A broker's administration without sockets or disk: real metadata, authorizer, dispatch and codec; hosted
partitions that only count."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Iterator
from typing import Any
from uuid import UUID

from rivven.api import (
    acls,
    cluster_admin,
    configs,
    producers,
    quorum,
    replica_placement,
    scram_credentials,
    topic_partitions,
    topics,
)
from rivven.api.advertised_topology import Topology
from rivven.api.dispatch import Dispatch
from rivven.api.encryption_check import EncryptionRule, KeyNames
from rivven.api.mutation_quota import MutationQuota
from rivven.api.partition_fair_shares import PartitionFairShares
from rivven.api.throttling import Throttling
from rivven.clock import SystemClock
from rivven.cluster.metadata.commands import CreateAcls, CreateTopic
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.metadata.users import DynamicUsers
from rivven.config.broker_settings import broker_defaults
from rivven.config.topic_settings import TopicConfig
from rivven.core.tasks import Tasks
from rivven.errors import OffsetOutOfRange, RivvenError, StorageFailed, UnknownTopicOrPartition
from rivven.identity.users import Users
from rivven.log.producers import ProducerEntry, SentBatch
from rivven.protocol.api import ApiKey
from rivven.rights.acl import AclAuthorizer
from rivven.rights.quotas import Quotas, RequestRates
from rivven.telemetry import Metrics
from rivven.testing.authorizers import DenyAll
from rivven.testing.journal import MemoryJournal
from rivven.types import AclBinding, Operation, PatternType, Permission, ResourceType
from tests.unit.api.calling import answer_of, dispatch_to

NODE = 1


class CountingLog:
    """A log that holds offsets and no bytes."""

    def __init__(self, config: TopicConfig) -> None:
        self.config = config
        self.disk_bytes = 0
        self.start = 0
        self.producers: list[tuple[int, ProducerEntry]] = []

    def active_producers(self) -> list[tuple[int, ProducerEntry]]:
        return self.producers


class CountingPartition:
    leads, soft_deleted = True, False

    def __init__(self, topic: Topic, index: int, config: TopicConfig) -> None:
        self.topic_name, self.topic_id = topic.name, topic.topic_id
        self.index = index
        self.log = CountingLog(config)
        self.high_watermark = 0
        self.leader_epoch = self.epoch_start = 0
        self.row = self.remote = None
        self.online = True

    async def delete_records(self, offset: int) -> int:
        if offset < 0:
            raise OffsetOutOfRange
        self.log.start = max(self.log.start, offset)
        return self.log.start

    @property
    def log_start_offset(self) -> int:
        return self.log.start

    async def confirm(self) -> None:
        """A single node has no successor."""

    def check_online(self) -> None:
        if not self.online:
            raise StorageFailed("the log of this partition is offline")


class CountingReplicas:
    """Hosts what it is asked to `ensure`."""

    def __init__(self, metadata: MetadataService) -> None:
        self._metadata = metadata
        self.hosted: dict[str, tuple[UUID, bool, list[CountingPartition]]] = {}
        self.disk_error: RivvenError | None = None
        self.while_hosting: Callable[[Topic], Awaitable[Any]] | None = None

    def partition(self, topic: str, index: int) -> CountingPartition | None:
        partitions = self.hosted.get(topic, (None, False, []))[2]
        return partitions[index] if 0 <= index < len(partitions) else None

    def leader(self, topic: str, index: int) -> CountingPartition:
        if (partition := self.partition(topic, index)) is None:
            raise UnknownTopicOrPartition("there is no such partition")
        return partition

    readable = leader

    async def wait_to_open(self, topic: str, index: int) -> None:
        """These logs have no files to open."""

    def partitions_of(self, topic: str) -> list[CountingPartition]:
        return self.hosted.get(topic, (None, False, []))[2]

    async def sync_with(self, image: MetadataImage, topic_ids=None) -> None:
        self.hosted = {name: entry for name, entry in self.hosted.items() if name in image.topics}

    def is_mirror(self, _topic: str) -> bool:
        return False

    def is_internal(self, topic: str) -> bool:
        return topic in self.hosted and self.hosted[topic][1]

    def __iter__(self) -> Iterator[CountingPartition]:
        for _, _, partitions in self.hosted.values():
            yield from partitions

    async def ensure(self, topic: Topic) -> None:
        if self.disk_error is not None:
            raise self.disk_error
        if self.while_hosting is not None:
            await self.while_hosting(topic)
        config = self._metadata.topic_config(topic)
        _, _, partitions = self.hosted.setdefault(topic.name, (topic.topic_id, topic.internal, []))
        for partition in partitions:
            partition.log.config = config
        while len(partitions) < topic.partitions:
            partitions.append(CountingPartition(topic, len(partitions), config))


class Disk:
    log_dir = "/var/lib/rivven"
    online = True

    async def space(self) -> tuple[int, int]:
        return 1000, 400


async def _no_warnings(_context, _command):
    return []


class World:
    """Everything the administrative APIs touch. ``User:admin`` is a super user; others need rules."""

    def __init__(self, tasks: Tasks, **broker: Any) -> None:
        self.metadata = MetadataService(
            MemoryJournal(),
            SystemClock(),
            tasks,
            node_id=NODE,
            broker={**broker_defaults(), **broker},
            entropy=random.Random(5).randbytes,
        )
        self.explicit = frozenset(broker)
        self.replicas: Any = CountingReplicas(self.metadata)
        self.membership: Any = None
        self.unclean_elections: Any = None
        self.disk = Disk()
        self.acl_enabled = True
        self.key_names: KeyNames | None = None
        self._dispatch: dict[bool, Dispatch] = {}

    async def start(self) -> World:
        await self.metadata.start()
        metadata, replicas = self.metadata, self.replicas
        rule = EncryptionRule(self.key_names)
        config = configs.ConfigHandlers(metadata, replicas, self.explicit, rule)
        config.review_settings = _no_warnings
        topology = Topology(NODE, lambda: metadata.image, self.membership)
        self.users = Users(DynamicUsers(lambda: metadata.image))
        self.quorum = quorum.QuorumHandlers(metadata, self.membership)
        unlimited = Throttling(Quotas(lambda: (1, {}), RequestRates()), SystemClock(), Metrics())
        handlers = {
            "configs": config,
            "topics": topics.TopicHandlers(
                metadata,
                replicas,
                config.entries_of,
                rule,
                PartitionFairShares(metadata),
                MutationQuota(unlimited, metadata),
                readers=None,
            ),
            "acls": acls.AclHandlers(metadata, self.acl_enabled),
            "credentials": scram_credentials.CredentialHandlers(metadata, self.users, min_iterations=4096),
            "cluster": cluster_admin.ClusterHandlers(
                topology, metadata.image.cluster_id, replicas, self.disk
            ),
            "producers": producers.ProducerHandlers(metadata, replicas, None, lambda _id: False),
            "topic_partitions": topic_partitions.TopicPartitionsHandler(topology, replicas),
            "placement": replica_placement.PlacementHandlers(metadata, self.unclean_elections),
            "quorum": self.quorum,
        }
        self._dispatch[False] = dispatch_to(
            AclAuthorizer(lambda: metadata.image.acls), ["User:admin"], lambda: metadata.image, **handlers
        )
        self._dispatch[True] = dispatch_to(DenyAll(), (), lambda: metadata.image, **handlers)
        return self

    async def call(
        self, key: ApiKey, version: int, request: Any, user: str = "admin", deny_all: bool = False
    ) -> Any:
        """One request through codec and dispatch; the decoded answer."""
        return await answer_of(self._dispatch[deny_all], key, version, request, user, "test")

    async def allow(
        self,
        user: str,
        operation: Operation,
        resource_type: ResourceType = ResourceType.CLUSTER,
        name: str = "kafka-cluster",
        pattern: PatternType = PatternType.LITERAL,
    ) -> None:
        """Store an ALLOW rule."""
        rule = AclBinding(resource_type, name, pattern, f"User:{user}", "*", operation, Permission.ALLOW)
        assert await self.metadata.submit(CreateAcls((rule,))) == [None]

    async def topic(self, name: str, partitions: int = 1, **settings: str) -> Topic:
        """A hosted topic; settings with underscores for dots."""
        configs = tuple((key.replace("_", "."), value) for key, value in settings.items())
        command = CreateTopic(name, self.metadata.new_topic_id(), partitions, configs=configs)
        await self.metadata.submit(command)
        await self.replicas.ensure(self.metadata.image.topics[name])
        return self.metadata.image.topics[name]


def producer(epoch: int, last_sequence: int) -> ProducerEntry:
    """A producer's state after one batch."""
    return ProducerEntry(epoch, 2_000, (SentBatch(0, last_sequence, 0, last_sequence, -1),), timestamp=1_000)
