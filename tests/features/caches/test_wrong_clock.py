"""The index of a cache forgets nothing because of a clock that was wrong for a while."""

from types import SimpleNamespace

from rivven.config.topic_settings import TopicConfig
from rivven.features.caches import index
from rivven.records.cache_entries import entry_batch
from tests.unit.clock import ManualClock, WanderingClock


async def nothing(*_):
    pass


class OneEntry:
    """A cache's topic handle and its only partition."""

    name, index, last_stable_offset, log_start_offset, leader_epoch = "cache.c", 0, 1, 0, 0
    log, confirm = SimpleNamespace(config=TopicConfig(retention_ms=-1)), nothing

    def __init__(self, batch):
        self.batch = bytes(batch)

    def leader(self, _index):
        return self

    async def read(self, *_, **__):
        return [self.batch], len(self.batch), None


async def test_cache_entry_that_seemed_expired_under_a_wrong_clock_is_found_again(monkeypatch):
    clock = WanderingClock(ManualClock())
    topic = OneEntry(entry_batch(b"key", b"value", clock.now_ms(), 60_000))
    monkeypatch.setattr(index, "TopicHandle", lambda *_: topic)
    monkeypatch.setattr(index, "wait_for_high_watermark", nothing)
    monkeypatch.setattr(index, "CacheQuotas", lambda _: lambda _: None)
    indexes = index.CacheIndexes(SimpleNamespace(workers=None), None, clock, 1 << 20)
    clock.leap(3_600_000)
    assert await indexes.offset(None, topic.name, 0, b"key") == -1
    clock.mend()
    assert await indexes.offset(None, topic.name, 0, b"key") == 0
