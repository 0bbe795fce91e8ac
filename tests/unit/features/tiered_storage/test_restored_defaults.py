"""Which defaults of a restoring node would delete what the backup has kept."""

from types import SimpleNamespace
from uuid import uuid4

import pytest

from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.nodes import Node, NodeChanged
from rivven.cluster.metadata.topic_settings import running_config
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.metadata.topics import BrokerConfigsChanged
from rivven.config.broker_settings import broker_defaults, parse_broker_settings, topic_defaults
from rivven.features.tiered_storage.backup.object_format import defaults_in_force
from rivven.features.tiered_storage.backup.restored_defaults import compare_defaults
from rivven_cli.commands.remote import _warn_of_defaults

DAY_MS, NOW_MS = 86_400_000, 1_800_000_000_000
FOR_EVER, COMPACT = {"log.retention.ms": "-1"}, {"log.cleanup.policy": "compact"}


def broker(texts):
    return broker_defaults() | parse_broker_settings(texts)


async def compared(old, new, *, own=None, events=(), node=1, cluster=False, age_days=1, down_days=0):
    """For a backup by node 1 of one topic with 1000 bytes. `old` is None if the backup has no defaults."""

    async def pieces(_offset):
        yield SimpleNamespace(size=1000, max_timestamp=NOW_MS - age_days * DAY_MS)

    last_heartbeat = SimpleNamespace(taken_ms=NOW_MS - down_days * DAY_MS)
    image = MetadataImage()
    for event in events:
        image.apply(event)
    restoration = SimpleNamespace(
        image=image,
        backup=SimpleNamespace(contents=SimpleNamespace(heartbeats={1: last_heartbeat})),
        topics=[Topic("ledger", uuid4(), 1, own or {}, False, 0)],
        config_of=lambda topic: running_config(topic.configs, topic_defaults(broker(new))),
        archive_of=lambda *_: SimpleNamespace(start=0, end=1, size_bytes=1000, pieces=pieces),
    )
    config = SimpleNamespace(
        node=SimpleNamespace(id=node),
        broker=broker(new),
        cluster=cluster,
        processes=SimpleNamespace(count=None),
    )
    snapshot = SimpleNamespace(
        node=1, taken_ms=0, defaults=None if old is None else defaults_in_force(broker(old))
    )
    return await compare_defaults(config, snapshot, restoration, NOW_MS)


async def shorter(*arguments, **options):
    return [each.name for each in await compared(*arguments, **options) if each.shorter]


@pytest.mark.parametrize(
    ("old", "new", "name"),
    [
        (FOR_EVER, {}, "log.retention.ms"),
        ({"log.retention.hours": "169"}, {}, "log.retention.ms"),
        ({}, {"log.retention.bytes": "5000"}, "log.retention.bytes"),
        (COMPACT, {}, "log.cleanup.policy"),
        ({}, COMPACT, "log.cleanup.policy"),
        (COMPACT, COMPACT | {"log.cleaner.delete.retention.ms": "1"}, "log.cleaner.delete.retention.ms"),
        (COMPACT | {"log.cleaner.min.compaction.lag.ms": "9"}, COMPACT, "log.cleaner.min.compaction.lag.ms"),
        (COMPACT, COMPACT | {"log.cleaner.max.compaction.lag.ms": "9"}, "log.cleaner.max.compaction.lag.ms"),
        ({"offsets.retention.minutes": "10081"}, {}, "offsets.retention.minutes"),
    ],
)
async def test_each_default_that_deletes_sooner_is_found(old, new, name):
    assert await shorter(old, new) == [name]
    assert await compared(old, old) == []


@pytest.mark.parametrize(
    ("old", "new", "own"),
    [
        ({}, FOR_EVER, {}),
        (FOR_EVER, {}, {"retention.ms": "5"}),
        (FOR_EVER, {}, {"cleanup.policy": "compact"}),
        ({}, {"log.cleaner.delete.retention.ms": "1"}, {}),
        ({"min.insync.replicas": "2"}, {}, {}),
    ],
)
async def test_difference_by_which_no_topic_keeps_less_is_only_named(old, new, own):
    [changed] = await compared(old, new, own=own)
    assert not changed.shorter and changed.was != changed.now


async def test_dynamic_default_counts_only_where_it_reaches_every_restored_node():
    assert await compared(FOR_EVER, {}, events=[BrokerConfigsChanged("", FOR_EVER)]) == []
    of_node = [BrokerConfigsChanged("1", FOR_EVER)]
    assert await compared(FOR_EVER, {}, events=of_node) == []
    assert await shorter(FOR_EVER, {}, events=of_node, node=2) == ["log.retention.ms"]
    assert await shorter(FOR_EVER, {}, events=of_node, cluster=True) == ["log.retention.ms"]


async def test_older_backup_of_a_cluster_has_the_defaults_that_its_nodes_registered():
    registered = [NodeChanged(Node(1, 1, "key", "a:1", epoch=1, defaults={"retention.ms": "-1"}))]
    assert await shorter(None, {}, events=registered) == ["log.retention.ms"]
    [unknown] = await compared(None, FOR_EVER, events=registered)
    assert (unknown.name, unknown.was, unknown.shorter) == ("offsets.retention.minutes", None, False)


async def test_older_backup_of_a_single_node_is_judged_by_its_records():
    assert await shorter(None, {}) == []
    assert await shorter(None, {}, age_days=8) == ["log.retention.ms"]
    assert await shorter(None, {}, age_days=8, own={"retention.ms": "5"}) == []
    assert await shorter(None, {}, events=[BrokerConfigsChanged("1", FOR_EVER)], node=2) == [
        "log.retention.ms"
    ]


@pytest.mark.parametrize(
    ("old_file", "options", "name"),
    [
        ({}, {"age_days": 8, "down_days": 2}, "log.retention.ms"),
        ({}, {"age_days": 7.001}, "log.retention.ms"),
        ({"log.retention.bytes": "999"}, {}, "log.retention.bytes"),
        (COMPACT, {}, "log.cleanup.policy"),
    ],
)
async def test_old_file_restores_an_older_backup_and_what_it_deletes_at_once_is_named(
    old_file, options, name, capsys
):
    changed = await compared(None, old_file, **options)
    assert [(each.name, each.shorter, each.topics) for each in changed if each.topics] == [
        (name, False, ["ledger"])
    ]
    _warn_of_defaults([each._asdict() for each in changed])
    assert "deletes records at the start, as in topic ledger" in capsys.readouterr().err
