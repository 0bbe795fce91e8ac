"""Kafka's broker settings that have a fixed value here. Clients look some up with DescribeConfigs.

Only values that are true of this broker are reported. Adjustable ones are in `config.broker_settings`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from rivven.api.fetch_sessions import SESSIONS_MAX
from rivven.api.topic_partitions import PARTITIONS_PER_ANSWER_MAX
from rivven.cluster.metadata.config_entries import ConfigEntry, ConfigSource, Synonym
from rivven.config.models import Config
from rivven.config.settings import Setting, SettingKind, SettingValue
from rivven.server.listener import BACKLOG, Listener

Fact = tuple[str, SettingKind, SettingValue, str]

ALWAYS: Final[tuple[Fact, ...]] = (
    ("alter.config.policy.class.name", SettingKind.STRING, None, "There is none."),
    ("client.quota.callback.class", SettingKind.STRING, None, "There is none."),
    ("compression.gzip.level", SettingKind.INT, -1, "The level at which the broker recompresses."),
    ("compression.lz4.level", SettingKind.INT, 9, "The level at which the broker recompresses."),
    ("compression.zstd.level", SettingKind.INT, 3, "The level at which the broker recompresses."),
    ("cordoned.log.dirs", SettingKind.LIST, (), "The data directory takes new partitions."),
    ("create.topic.policy.class.name", SettingKind.STRING, None, "There is none."),
    (
        "group.coordinator.rebalance.protocols",
        SettingKind.LIST,
        ("classic",),
        "Protocols of consumer groups.",
    ),
    ("log.cleaner.enable", SettingKind.BOOLEAN, True, "Topics with cleanup.policy=compact are compacted."),
    ("log.index.size.max.bytes", SettingKind.INT, 10_485_760, "Indexes grow as their segment does."),
    ("log.local.retention.bytes", SettingKind.LONG, -2, "Each topic sets its own local.retention.bytes."),
    ("log.local.retention.ms", SettingKind.LONG, -2, "Each topic sets its own local.retention.ms."),
    ("log.roll.jitter.hours", SettingKind.INT, 0, "Segments are closed at their age, not earlier by chance."),
    ("log.roll.jitter.ms", SettingKind.LONG, None, "Not set: log.roll.jitter.hours counts."),
    (
        "max.incremental.fetch.session.cache.slots",
        SettingKind.INT,
        SESSIONS_MAX,
        "Fetch sessions kept at the same time.",
    ),
    (
        "max.connections.per.ip.overrides",
        SettingKind.STRING,
        "",
        "max.connections.per.ip holds for every address.",
    ),
    (
        "max.request.partition.size.limit",
        SettingKind.INT,
        PARTITIONS_PER_ANSWER_MAX,
        "Partitions in one answer to DescribeTopicPartitions.",
    ),
    ("num.io.threads", SettingKind.INT, 1, "One event loop handles all requests."),
    ("num.network.threads", SettingKind.INT, 1, "One event loop serves all connections."),
    ("offsets.topic.compression.codec", SettingKind.INT, 0, "Committed offsets are stored uncompressed."),
    ("process.roles", SettingKind.LIST, ("broker", "controller"), "This process is both."),
    ("socket.listen.backlog.size", SettingKind.INT, BACKLOG, "Connections that may wait to be accepted."),
    ("transaction.two.phase.commit.enable", SettingKind.BOOLEAN, False, "Only the broker decides a commit."),
    (
        "transaction.partition.verification.enable",
        SettingKind.BOOLEAN,
        True,
        "Partitions are always verified.",
    ),
    ("unstable.api.versions.enable", SettingKind.BOOLEAN, False, "Only stable versions are offered."),
    ("unstable.feature.versions.enable", SettingKind.BOOLEAN, False, "Only stable features are offered."),
)


def fixed_broker_settings(config: Config, node_id: int, listeners: Sequence[Listener]) -> list[ConfigEntry]:
    """The settings that cannot be set by their Kafka name. The broker must already be listening."""
    return [
        *(
            _config_entry(fact, ConfigSource.STATIC_BROKER)
            for fact in _broker_settings(config, node_id, listeners)
        ),
        *(_config_entry(fact, ConfigSource.DEFAULT) for fact in (*ALWAYS, *_replication_settings(config))),
    ]


def _broker_settings(config: Config, node_id: int, listeners: Sequence[Listener]) -> Iterator[Fact]:
    data = str(Path(config.data_dir).absolute())
    bound, advertised = [], []
    for listener in listeners:
        info = listener.info
        bound += [f"{info.name}://{_address(*address[:2])}" for address in listener.addresses]
        advertised.append(f"{info.name}://{_address(info.advertised_host, info.advertised_port)}")
    protocols = [f"{listener.name}:{listener.protocol.upper()}" for listener in config.listeners]
    mechanisms = dict.fromkeys(name for listener in config.listeners for name in listener.sasl)
    yield "advertised.listeners", SettingKind.LIST, tuple(advertised), "Addresses clients are told."
    yield "broker.id", SettingKind.INT, node_id, "The same as node.id."
    yield "broker.rack", SettingKind.STRING, config.node.rack, "The same as node.rack."
    yield (
        "listener.security.protocol.map",
        SettingKind.STRING,
        ",".join(protocols),
        "The protocol of each listener.",
    )
    yield "listeners", SettingKind.LIST, tuple(bound), "Addresses the broker listens on."
    yield "log.dir", SettingKind.STRING, data, "The data directory."
    yield "log.dirs", SettingKind.STRING, data, "The data directory."
    yield "metadata.log.dir", SettingKind.STRING, data, "The data directory."
    yield "node.id", SettingKind.INT, node_id, "The id clients see."
    yield "sasl.enabled.mechanisms", SettingKind.LIST, tuple(mechanisms), "Of all listeners together."


def _replication_settings(config: Config) -> Iterator[Fact]:
    clustered = config.cluster is not None
    copies = 1 if config.cluster is None else config.cluster.voters
    selector = "org.apache.kafka.common.replica.RackAwareReplicaSelector" if clustered else None
    yield (
        "auto.leader.rebalance.enable",
        SettingKind.BOOLEAN,
        clustered,
        "In a cluster, first replicas lead again.",
    )
    yield (
        "offsets.topic.replication.factor",
        SettingKind.INT,
        copies,
        "Reached once there are that many nodes.",
    )
    yield "transaction.state.log.replication.factor", SettingKind.INT, copies, "As for the offsets."
    yield (
        "replica.selector.class",
        SettingKind.STRING,
        selector,
        "In a cluster, consumers read in their own rack.",
    )


def _address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _config_entry(fact: Fact, source: ConfigSource) -> ConfigEntry:
    name, kind, value, doc = fact
    setting = Setting(name=name, type=kind, default=value, doc=doc, mutable=False)
    text = setting.format(value)
    if text is None:
        return ConfigEntry(setting, None, ConfigSource.DEFAULT, True, ())
    return ConfigEntry(setting, text, source, True, (Synonym(name, text, source),))
