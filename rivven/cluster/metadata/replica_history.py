"""Tracks the cluster members that ever had a replica of each topic. An erasure must reach or list all of
them.

No command changes this family. It follows the events of other families, and its own appear only in snapshots.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, ClassVar
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from rivven.cluster.metadata.bucket_key_holders import RemoteKeyState
from rivven.cluster.metadata.interfaces import Decided, EventCodec, Image, struct_codec
from rivven.cluster.metadata.nodes import ENCRYPTED, NodeChanged, Nodes
from rivven.cluster.metadata.partition_state import PartitionRow
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.metadata.topics import Placed, TopicConfigsChanged, TopicDeleted, Topics

KEY_SETTING = "encryption.key"


class TopicHolders(Struct, frozen=True, gc=False):
    """The cluster members that ever had a replica of a topic. Those in `plain` had one while the topic was
    unencrypted.

    `key_names` are all past values of `encryption.key`, or None if an older snapshot lacks them.
    """

    topic_id: UUID
    members: tuple[int, ...] = ()
    plain: tuple[int, ...] = ()
    key_names: tuple[str, ...] | None = None


class Holders:
    """The nodes that have held each topic. It is empty on a single node."""

    codecs: ClassVar[tuple[EventCodec, ...]] = (struct_codec(TopicHolders, "topic-holders", "topic_id"),)
    commands: ClassVar[tuple[type, ...]] = ()

    def __init__(self) -> None:
        self.version = 0
        self.by_topic: dict[UUID, TopicHolders] = {}
        self._seen: dict[int, tuple[int, bool]] = {}

    def watch(self, event: Any, topics: Topics, nodes: Nodes) -> None:
        """Updates which members have held each topic, from an already applied event of another kind of
        metadata.
        """
        match event:
            case Placed(topic_id, rows) if topics.replicas_version == topics.version:
                self._record_holders(topics.by_id[topic_id], (row for _, row in rows), nodes)
            case TopicConfigsChanged(topic_id):
                self._record_holders(topics.by_id[topic_id], topics.by_id[topic_id].rows, nodes)
            case RemoteKeyState(topic_id, holders) if old := self.by_topic.get(topic_id):
                # After a restore, a node may have a remote key without ever having had a replica.
                members = set(old.members).union(*holders.values()) - {0}
                self.by_topic[topic_id] = replace(old, members=tuple(sorted(members)))
            case TopicDeleted(topic_id):
                self.by_topic.pop(topic_id, None)
            case NodeChanged(node) if self._seen.get(node.node_id) != (node.member, node.encrypts):
                self._seen[node.node_id] = node.member, node.encrypts
                if topics.replica_counts[node.node_id]:  # A new node must not cost every node a full pass.
                    for topic in topics.by_id.values():
                        self._record_holders(topic, topic.rows, nodes)

    def _record_holders(self, topic: Topic, rows: Iterable[PartitionRow], nodes: Nodes) -> None:
        old = self.by_topic.get(topic.topic_id) or TopicHolders(topic.topic_id, key_names=())
        members, plain, own = set(old.members), set(old.plain), topic.configs.get(ENCRYPTED)
        for node_id in {node_id for row in rows for node_id in row.replicas}:
            if (node := nodes.by_id.get(node_id)) and node.member:
                members.add(node.member)
                if not (node.encrypts if own is None else own == "true"):
                    plain.add(node.member)
        names, name = old.key_names, topic.configs.get(KEY_SETTING, "")
        if names is not None and name not in names:
            names = (*names, name)
        self.by_topic[topic.topic_id] = TopicHolders(
            old.topic_id, tuple(sorted(members)), tuple(sorted(plain)), names
        )

    def decide(self, command: Any, image: Image, now_ms: int) -> Decided:
        raise TypeError("`Holders` is a part of the metadata that accepts no commands")

    def apply(self, event: TopicHolders, version: int) -> None:
        self.version = version
        self.by_topic[event.topic_id] = event

    def events(self) -> Iterator[TopicHolders]:
        return iter(list(self.by_topic.values()))
