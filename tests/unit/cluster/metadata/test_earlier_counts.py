"""The metadata remembers how many partitions a cache has had, also where it is written anew."""

from uuid import UUID

from rivven.cluster.metadata.topics import PartitionsAdded, TopicCreated, TopicDeleted, Topics

CACHE, OTHER = UUID(int=1), UUID(int=2)


def replay(events):
    topics, codecs = Topics(), {codec.event: codec for codec in Topics.codecs}
    for version, event in enumerate(events, 1):
        codec = codecs[type(event)]
        topics.apply(codec.build(codec.members(event)), version)
    return topics


def test_earlier_partition_counts_of_a_cache_survive_a_snapshot_and_end_with_the_cache():
    created = [TopicCreated("cache.carts", CACHE, 2, {}, False), TopicCreated("carts", OTHER, 2, {}, False)]
    grown = [PartitionsAdded(topic, count) for count in (3, 4) for topic in (CACHE, OTHER)]
    restored = replay(replay([*created, *grown]).events())
    assert (restored.earlier_counts, restored.partition_count) == ({CACHE: (2, 3)}, 8)
    assert replay([*restored.events(), PartitionsAdded(CACHE, 5)]).earlier_counts == {CACHE: (2, 3, 4)}
    assert replay([*restored.events(), TopicDeleted(CACHE)]).earlier_counts == {}
