"""Kafka's broker settings that have a fixed value here. Clients look some up with DescribeConfigs.

Only values that are true of this broker are reported. Adjustable ones are in `config.broker_settings`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from rivven.api.fetch_sessions import SESSIONS_MAX
from rivven.api.topic_partitions import PARTITIONS_PER_ANSWER_MAX
from rivven.cluster.metadata.assignment import DEFAULT_COPIES
from rivven.cluster.metadata.config_entries import ConfigEntry, ConfigSource, Synonym
from rivven.config.models import Config
from rivven.config.settings import Kind, Setting, SettingValue
from rivven.server.listener import BACKLOG, Listener

Fact = tuple[str, Kind, SettingValue, str]

ALWAYS: Final[tuple[Fact, ...]] = (
    ("alter.config.policy.class.name", Kind.STRING, None, "There is none."),
    ("client.quota.callback.class", Kind.STRING, None, "There is none."),
    ("compression.gzip.level", Kind.INT, -1, "The level at which the broker recompresses."),
    ("compression.lz4.level", Kind.INT, 9, "The level at which the broker recompresses."),
    ("compression.zstd.level", Kind.INT, 3, "The level at which the broker recompresses."),
    ("cordoned.log.dirs", Kind.LIST, (), "The data directory takes new partitions."),
    ("create.topic.policy.class.name", Kind.STRING, None, "There is none."),
    ("group.coordinator.rebalance.protocols", Kind.LIST, ("classic",), "Protocols of consumer groups."),
    ("log.cleaner.enable", Kind.BOOLEAN, True, "Topics with cleanup.policy=compact are compacted."),
    ("log.index.size.max.bytes", Kind.INT, 10_485_760, "Indexes grow as their segment does."),
    ("log.local.retention.bytes", Kind.LONG, -2, "There is no remote storage: log.retention.bytes counts."),
    ("log.local.retention.ms", Kind.LONG, -2, "There is no remote storage: log.retention.ms counts."),
    ("log.roll.jitter.hours", Kind.INT, 0, "Segments are closed at their age, not earlier by chance."),
    ("log.roll.jitter.ms", Kind.LONG, None, "Not set: log.roll.jitter.hours counts."),
    (
        "max.incremental.fetch.session.cache.slots",
        Kind.INT,
        SESSIONS_MAX,
        "Fetch sessions kept at the same time.",
    ),
    ("max.connections.per.ip.overrides", Kind.STRING, "", "max.connections.per.ip holds for every address."),
    (
        "max.request.partition.size.limit",
        Kind.INT,
        PARTITIONS_PER_ANSWER_MAX,
        "Partitions in one answer to DescribeTopicPartitions.",
    ),
    ("num.io.threads", Kind.INT, 1, "One event loop handles all requests."),
    ("num.network.threads", Kind.INT, 1, "One event loop serves all connections."),
    ("offsets.topic.compression.codec", Kind.INT, 0, "Committed offsets are stored uncompressed."),
    ("process.roles", Kind.LIST, ("broker", "controller"), "This process is both."),
    ("remote.log.storage.system.enable", Kind.BOOLEAN, False, "There is no remote storage."),
    ("socket.listen.backlog.size", Kind.INT, BACKLOG, "Connections that may wait to be accepted."),
    ("transaction.two.phase.commit.enable", Kind.BOOLEAN, False, "Only the broker decides a commit."),
    ("transaction.partition.verification.enable", Kind.BOOLEAN, True, "Partitions are always verified."),
    ("unstable.api.versions.enable", Kind.BOOLEAN, False, "Only stable versions are offered."),
    ("unstable.feature.versions.enable", Kind.BOOLEAN, False, "Only stable features are offered."),
)


def broker_facts(config: Config, node_id: int, listeners: Sequence[Listener]) -> list[ConfigEntry]:
    """The settings that cannot be set by their Kafka name. The broker must already be listening."""
    return [
        *(_entry(fact, ConfigSource.STATIC_BROKER) for fact in _of_this_broker(config, node_id, listeners)),
        *(_entry(fact, ConfigSource.DEFAULT) for fact in (*ALWAYS, *_of_replication(config))),
    ]


def _of_this_broker(config: Config, node_id: int, listeners: Sequence[Listener]) -> Iterator[Fact]:
    data = str(Path(config.data_dir).absolute())
    bound, advertised = [], []
    for listener in listeners:
        info = listener.info
        bound += [f"{info.name}://{_address(*address[:2])}" for address in listener.addresses]
        advertised.append(f"{info.name}://{_address(info.advertised_host, info.advertised_port)}")
    protocols = [f"{listener.name}:{listener.protocol.upper()}" for listener in config.listeners]
    mechanisms = dict.fromkeys(name for listener in config.listeners for name in listener.sasl)
    yield "advertised.listeners", Kind.LIST, tuple(advertised), "Addresses clients are told."
    yield "broker.id", Kind.INT, node_id, "The same as node.id."
    yield "broker.rack", Kind.STRING, config.node.rack, "The same as node.rack."
    yield "listener.security.protocol.map", Kind.STRING, ",".join(protocols), "The protocol of each listener."
    yield "listeners", Kind.LIST, tuple(bound), "Addresses the broker listens on."
    yield "log.dir", Kind.STRING, data, "The data directory."
    yield "log.dirs", Kind.STRING, data, "The data directory."
    yield "metadata.log.dir", Kind.STRING, data, "The data directory."
    yield "node.id", Kind.INT, node_id, "The id clients see."
    yield "sasl.enabled.mechanisms", Kind.LIST, tuple(mechanisms), "Of all listeners together."


def _of_replication(config: Config) -> Iterator[Fact]:
    clustered = config.cluster is not None
    copies = DEFAULT_COPIES if clustered else 1
    selector = "org.apache.kafka.common.replica.RackAwareReplicaSelector" if clustered else None
    yield "auto.leader.rebalance.enable", Kind.BOOLEAN, clustered, "In a cluster, first replicas lead again."
    yield "offsets.topic.replication.factor", Kind.INT, copies, "Reached once there are that many nodes."
    yield "transaction.state.log.replication.factor", Kind.INT, copies, "As for the offsets."
    yield "replica.selector.class", Kind.STRING, selector, "In a cluster, consumers read in their own rack."


def _address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _entry(fact: Fact, source: ConfigSource) -> ConfigEntry:
    name, kind, value, doc = fact
    setting = Setting(name=name, type=kind, default=value, doc=doc, mutable=False)
    text = setting.format(value)
    if text is None:
        return ConfigEntry(setting, None, ConfigSource.DEFAULT, True, ())
    return ConfigEntry(setting, text, source, True, (Synonym(name, text, source),))
