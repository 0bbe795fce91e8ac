"""All partitions of this node: found by topic name, created and deleted as the committed metadata says.

Effects follow commit: `sync_with` is called with each new committed image and makes the log directory agree.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Protocol
from uuid import UUID

from rivven.cluster.metadata.rows import Row
from rivven.cluster.metadata.topic_settings import running_config
from rivven.cluster.partition import Partition
from rivven.config.topic_settings import TopicConfig
from rivven.core.turns import pausing
from rivven.errors import NotLeaderOrFollower, RivvenError, UnknownTopicOrPartition
from rivven.log.directory import LogDirectory
from rivven.log.sealing import SegmentKeys

_log = logging.getLogger("rivven.replication")


class TopicView(Protocol):
    """The part of a topic's metadata that is needed here."""

    @property
    def name(self) -> str: ...
    @property
    def topic_id(self) -> UUID: ...
    @property
    def partitions(self) -> int: ...
    @property
    def configs(self) -> Mapping[str, str]: ...
    @property
    def internal(self) -> bool: ...
    @property
    def version(self) -> int: ...
    @property
    def rows(self) -> Sequence[Row]: ...


class ImageView(Protocol):
    """The part of the metadata image that is needed here."""

    @property
    def topics_by_id(self) -> Mapping[UUID, TopicView]: ...
    @property
    def topics(self) -> Mapping[str, TopicView]: ...
    @property
    def version(self) -> int: ...


class TopicKeys(SegmentKeys, Protocol):
    """The key operations that are needed here, in addition to those that the log needs."""

    async def forget(self, topic_id: UUID) -> None:
        """Destroy the keys of a deleted topic. Raises RivvenError."""
        ...


class _HostedTopic:
    __slots__ = ("by_index", "internal", "partitions", "topic_id", "version")

    def __init__(self, topic: TopicView) -> None:
        self.topic_id = topic.topic_id
        self.internal = topic.internal
        self.version = -1
        self.partitions: list[Partition] = []
        self.by_index: dict[int, Partition] = {}

    def arrange(self) -> None:
        self.partitions = [self.by_index[index] for index in sorted(self.by_index)]


class Replicas:
    """Belongs to the event loop; creation and deletion of directories are serialised by one lock.

    `keys` are None where nothing was ever encrypted. With a `node_id`, only the partitions whose rows name
    that node are hosted.
    """

    def __init__(
        self,
        directory: LogDirectory,
        topic_defaults: Mapping[str, str],
        keys: TopicKeys | None = None,
        node_id: int | None = None,
    ) -> None:
        self._node_id = node_id
        self._image: ImageView | None = None
        self._directory = directory
        self._keys = keys
        self._defaults = topic_defaults
        self._topics: dict[str, _HostedTopic] = {}
        self._names: dict[UUID, str] = {}
        self._unchecked: set[UUID] = set()
        """Topics for the next `sync_with`: they could not be hosted, or may be deleted since they were."""
        self._lock = asyncio.Lock()
        self.version = 0
        """Rises with every change of what `partition` finds or of a leader epoch: caches key on it."""
        self.on_role: list[Callable[[Partition], None]] = []
        """Called in a cluster after a partition began or ceased to lead, or leads in another epoch."""

    # -- finding ---------------------------------------------------------------------------------------------

    def partition(self, topic: str, index: int) -> Partition | None:
        """The partition, or None when the topic or the index does not exist here."""
        hosted = self._topics.get(topic)
        return None if hosted is None else hosted.by_index.get(index)

    def leader(self, topic: str, index: int) -> Partition:
        """A partition that this node leads. Raises UNKNOWN_TOPIC_OR_PARTITION and NOT_LEADER_OR_FOLLOWER."""
        hosted = self._topics.get(topic)
        partition = None if hosted is None else hosted.by_index.get(index)
        if partition is None:
            raise self._not_here(topic, index)
        if not partition.leads:
            raise NotLeaderOrFollower
        return partition

    def readable(self, topic: str, index: int) -> Partition:
        """Like `leader`, but the copy of a synced follower will do."""
        partition = self.partition(topic, index)
        if partition is None:
            raise self._not_here(topic, index)
        # A copy outside the synced set may hold records that an unclean election has given up.
        if not partition.leads and (partition.row is None or self._node_id not in partition.row.synced):
            raise NotLeaderOrFollower
        return partition

    def _not_here(self, name: str, index: int) -> RivvenError:
        topic = None if self._image is None else self._image.topics.get(name)
        if topic is not None and 0 <= index < len(topic.rows):
            return NotLeaderOrFollower()
        return UnknownTopicOrPartition()

    def partitions_of(self, topic: str) -> list[Partition]:
        """The hosted partitions of a topic in order. The caller must not change the list."""
        hosted = self._topics.get(topic)
        return [] if hosted is None else hosted.partitions

    def is_internal(self, topic: str) -> bool:
        """Whether the broker itself writes this topic."""
        hosted = self._topics.get(topic)
        return hosted is not None and hosted.internal

    def __iter__(self) -> Iterator[Partition]:
        """The caller may pause between partitions, and must then expect deleted ones."""
        for hosted in list(self._topics.values()):
            yield from hosted.partitions

    def __len__(self) -> int:
        return sum(len(hosted.partitions) for hosted in self._topics.values())

    # -- following the metadata ------------------------------------------------------------------------------

    async def ensure(self, topic: TopicView) -> None:
        """Wait until every partition of this committed topic exists on disk and can be found.

        Raises RivvenError (KAFKA_STORAGE_ERROR) when the directory cannot hold it.
        """
        await self._prepare((topic,))
        async with self._lock:
            self._unchecked.add(topic.topic_id)
            await self._host(topic)

    async def sync_with(self, image: ImageView, topic_ids: Iterable[UUID] | None = None) -> None:
        """Create, grow, reconfigure and delete these topics, by default all, as the image has them."""
        self._image = image
        topics = image.topics_by_id
        ids = list(self._unchecked.union(topic_ids) if topic_ids is not None else {**self._names, **topics})
        await self._prepare(
            [
                topic
                async for key in pausing(ids)
                if (topic := topics.get(key)) and not self._up_to_date(topic)
            ]
        )
        async with self._lock:
            async for topic_id in pausing(ids):
                if topic_id in self._names and topic_id not in topics:
                    await self._remove(self._names[topic_id])
            async for topic_id in pausing(ids):
                if (topic := topics.get(topic_id)) and not self._up_to_date(topic):
                    try:
                        await self._host(topic)
                    except RivvenError as error:
                        self._unchecked.add(topic_id)
                        _log.error("cannot host topic %s: %s", topic.name, error)
                        continue
                self._unchecked.discard(topic_id)

    def _up_to_date(self, topic: TopicView) -> bool:
        known = self._topics.get(topic.name)
        return known is not None and (known.topic_id, known.version) == (topic.topic_id, topic.version)

    async def _prepare(self, topics: Iterable[TopicView]) -> None:
        """Load the keys of topics. This runs outside the lock, because a provider may be slow."""
        if self._keys is None:
            return
        wanted: dict[UUID, str | None] = {}
        async for topic in pausing(topics):
            config = running_config(topic.configs, self._defaults)
            wanted[topic.topic_id] = config.encryption_key if config.encryption_enabled else None
        if wanted:
            await self._keys.prepare(wanted)

    async def reconfigure_all(self, defaults: Mapping[str, str], image: ImageView) -> None:
        """Broker-wide topic defaults changed: every log takes its new configuration."""
        self._defaults = defaults
        async for hosted in pausing(list(self._topics.values())):
            if topic := image.topics_by_id.get(hosted.topic_id):
                self._configure(hosted, running_config(topic.configs, defaults))

    async def _host(self, topic: TopicView) -> None:
        hosted = self._topics.get(topic.name)
        if hosted is not None and hosted.version > topic.version:
            return  # A newer image was applied while this call waited for keys outside the lock.
        if hosted is not None and hosted.topic_id != topic.topic_id:
            await self._remove(topic.name)
            hosted = None
        if hosted is None:
            hosted = _HostedTopic(topic)
        config = running_config(topic.configs, self._defaults)
        if hosted.partitions and hosted.version != topic.version:
            self._configure(hosted, config)
        missing = [index for index in self._wanted(topic) if index not in hosted.by_index]
        for index, log in zip(
            missing,
            await self._directory.open_partitions(topic.topic_id, missing, config),
            strict=True,
        ):
            partition = Partition(topic.name, topic.topic_id, index, log)
            partition.offline_listener = self._changed
            hosted.by_index[index] = partition
        hosted.arrange()
        hosted.version = topic.version
        self._topics[topic.name] = hosted
        self._names[topic.topic_id] = topic.name
        self.version += 1

    def _wanted(self, topic: TopicView) -> Sequence[int]:
        if self._node_id is None:
            return range(topic.partitions)
        return [index for index, row in enumerate(topic.rows) if self._node_id in row.replicas]

    def _changed(self) -> None:
        self.version += 1

    @staticmethod
    def _configure(hosted: _HostedTopic, config: TopicConfig) -> None:
        for partition in hosted.partitions:
            partition.log.update_config(config)

    async def _remove(self, name: str) -> None:
        hosted = self._topics.pop(name)
        del self._names[hosted.topic_id]
        self.version += 1
        for partition in hosted.partitions:
            partition.retire()
        gone = True
        for partition in hosted.partitions:
            try:
                await self._directory.delete_partition(hosted.topic_id, partition.index)
            except (RivvenError, OSError) as error:
                # The name is gone; `retain_only` removes what is left at the next start.
                _log.error("cannot delete %s-%d: %s", name, partition.index, error)
                gone = False
        if gone and self._keys is not None:
            try:
                await self._keys.forget(hosted.topic_id)
            except (RivvenError, OSError) as error:
                _log.error("cannot destroy the keys of the deleted topic %s: %s", name, error)
