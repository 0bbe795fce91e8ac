"""Compares the defaults that a backup's topics and groups lived under with those of the restoring node.

The configuration file is not in the backup, and a line that is missing from the new one must not expire what
was just restored: retention would delete it from the bucket too. Both sides are effective values, so a
dynamic setting counts as much as the file, and a topic's own setting makes the default irrelevant.

Backups of 0.6.0 and earlier have no defaults. A cluster's metadata has those of its topics all the same. Of a
single node only the dynamic ones are known. Its old file must go on restoring it, although a busy topic has
records that expire at every start. So an unknown default counts as shorter only if the old node has kept a
record that it would have deleted. That finds a missing line, because of the built-in defaults only the
retention time deletes. Whatever else would delete at once is named with its topics.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from rivven.cluster.metadata.effective_broker_configs import CLUSTER_SCOPE, EffectiveBrokerConfigs
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.topic_names import TRANSACTION_TOPIC
from rivven.cluster.metadata.topic_settings import CLEANUP_POLICY
from rivven.cluster.metadata.topic_state import Topic
from rivven.config.broker_settings import OFFSETS_RETENTION, synonyms_of
from rivven.config.cluster import CLUSTER_DEFAULTS
from rivven.config.models import Config
from rivven.config.topic_settings import TOPIC_DEFAULTS
from rivven.features.tiered_storage.backup.object_format import SnapshotLabel, defaults_in_force
from rivven.features.tiered_storage.backup.restore_preparation import Restoration
from rivven.remote.manifest_reader import ManifestReader
from rivven_shared.effects.retention import (
    DELETING_SETTINGS,
    settings_hastening_compaction,
    settings_reducing_retention,
)
from rivven_shared.listing import first_few

_TOPICS_NAMED: Final = 5
_DELETING: Final = (*DELETING_SETTINGS, OFFSETS_RETENTION)


class ChangedDefault(NamedTuple):
    """A default that differs from the backup's, or that deletes and is unknown to the backup."""

    name: str
    """The broker setting."""
    was: str | None
    now: str
    shorter: bool
    """Whether it would delete what the old cluster kept."""
    topics: list[str]
    """The topics that would keep less. If it is not known to be shorter: those that lose records at once."""

    def describe(self) -> str:
        was = "is not in the backup" if self.was is None else f"was {self.was}"
        text = f"{self.name} {was} and would be {self.now}"
        if not self.topics:
            return text
        return f"{text}, for topic {first_few(self.topics, _TOPICS_NAMED)}"


async def compare_defaults(
    config: Config, snapshot: SnapshotLabel, restoration: Restoration, now_ms: int
) -> list[ChangedDefault]:
    """Returns what the configuration changes for a surveyed backup. Raises BucketError."""
    old, new = _old_defaults(snapshot, restoration.image), _new_defaults(config, restoration.image)
    shortened: dict[str, list[str]] = {}
    expiring: dict[str, list[str]] = {}
    checked_ms = _last_retention_check_ms(config, snapshot, restoration)
    for topic in restoration.topics:
        if topic.name != TRANSACTION_TOPIC:
            names = set(_keeping_less({**new, **old, **topic.configs}, {**new, **topic.configs}))
            unknown = new.keys() - old.keys() - topic.configs.keys()
            at_once = await _expiring_at(restoration, topic, unknown, now_ms)
            for name in at_once:
                expiring.setdefault(name, []).append(topic.name)
            names |= await _expiring_at(restoration, topic, at_once & {"retention.ms"}, checked_ms)
            for name in names:
                shortened.setdefault(name, []).append(topic.name)
    if int(new[OFFSETS_RETENTION]) < int(old.get(OFFSETS_RETENTION, 0)):
        shortened[OFFSETS_RETENTION] = []

    changed = [name for name in new if name in old and old[name] != new[name]]
    changed += [name for name in _DELETING if name not in old]
    topics = expiring | shortened
    return sorted(
        ChangedDefault(
            _broker_name(name), old.get(name), new[name], name in shortened, sorted(topics.get(name, ()))
        )
        for name in changed
    )


def _last_retention_check_ms(config: Config, snapshot: SnapshotLabel, restoration: Restoration) -> int:
    """Returns a time after which the old node has applied its retention, if `config` is its file."""
    labels = (snapshot, *restoration.backup.contents.heartbeats.values())
    interval_ms = config.broker["log.retention.check.interval.ms"]
    assert isinstance(interval_ms, int)
    return max(label.taken_ms for label in labels) - 2 * interval_ms


def _broker_name(name: str) -> str:
    return name if name == OFFSETS_RETENTION else synonyms_of(name)[0]


def _new_defaults(config: Config, image: MetadataImage) -> dict[str, str]:
    dynamic = image.broker_configs
    if config.cluster:  # What a single node had set for its own id does not reach the nodes that join.
        dynamic = {CLUSTER_SCOPE: dynamic.get(CLUSTER_SCOPE, {})}
    broker = dict(config.broker)
    if (config.processes.count or 1) > 1:  # They start as a cluster, also without that section.
        broker |= {
            name: each for name, each in CLUSTER_DEFAULTS.items() if name not in config.broker_explicit
        }
    return defaults_in_force(EffectiveBrokerConfigs(config.node.id, broker).values(dynamic))


def _old_defaults(snapshot: SnapshotLabel, image: MetadataImage) -> dict[str, str]:
    if snapshot.defaults is not None:
        return snapshot.defaults
    found: dict[str, str] = {}
    registered = max(image.nodes.by_id.values(), key=lambda node: node.epoch, default=None)
    if registered is not None and registered.epoch:
        found = {name: registered.defaults.get(name, text) for name, text in TOPIC_DEFAULTS.items()}
    for scope in (CLUSTER_SCOPE, str(snapshot.node)):
        dynamic = image.broker_configs.get(scope, {})
        for name in TOPIC_DEFAULTS:
            if (synonyms := synonyms_of(name)) and synonyms[0] in dynamic:
                found[name] = dynamic[synonyms[0]]
    return found


def _keeping_less(old: Mapping[str, str], new: Mapping[str, str]) -> Iterator[str]:
    """Yields the settings by which a topic with the `new` effective ones loses records sooner."""
    yield from settings_reducing_retention(old, new)
    yield from settings_hastening_compaction(old, new)


async def _expiring_at(restoration: Restoration, topic: Topic, unknown: set[str], at_ms: int) -> set[str]:
    """Returns those of the `unknown` defaults that would delete records of the topic at `at_ms`."""
    config, found = restoration.config_of(topic), set()
    for index in range(topic.partitions):
        archive = restoration.archive_of(topic.topic_id, index)
        if archive is None or archive.start == archive.end:
            continue
        if CLEANUP_POLICY in unknown and config.compacted:
            found.add(CLEANUP_POLICY)
        if not config.deletes:
            continue
        if "retention.bytes" in unknown and 0 <= config.retention_bytes < archive.size_bytes:
            found.add("retention.bytes")
        if "retention.ms" in unknown and config.retention_ms >= 0:
            oldest_ms = await _first_piece_ms(archive)
            if oldest_ms is not None and oldest_ms < at_ms - config.retention_ms:
                found.add("retention.ms")
    return found


async def _first_piece_ms(archive: ManifestReader) -> int | None:
    """Returns the timestamp by which the oldest records of a partition expire, or None if it has none."""
    async for piece in archive.pieces(archive.start):
        if piece.size:
            return piece.max_timestamp if piece.max_timestamp >= 0 else None
    return None
