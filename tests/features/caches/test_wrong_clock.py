"""The index of a cache forgets nothing because of a clock that was wrong for a while."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

from rivven.config.topic_settings import TopicConfig
from rivven.features.caches import index
from rivven.records.cache_entries import entry_batch
from tests.unit.clock import ManualClock, WanderingClock


async def test_an_entry_that_seemed_expired_is_found_again(monkeypatch):
    clock = WanderingClock(ManualClock())
    batch = bytes(entry_batch(b"key", b"value", clock.now_ms(), 60_000))
    log = SimpleNamespace(config=TopicConfig(retention_ms=-1))
    partition = AsyncMock(log=log, last_stable_offset=1, log_start_offset=0, leader_epoch=0)
    handle = Mock(leader=lambda _: partition, read=AsyncMock(return_value=([batch], len(batch), None)))
    handle.name = "cache.c"
    monkeypatch.setattr(index, "TopicHandle", lambda *_: handle)
    monkeypatch.setattr(index, "wait_for_high_watermark", AsyncMock())
    monkeypatch.setattr(index, "CacheQuotas", lambda _: lambda _: None)
    indexes = index.CacheIndexes(Mock(), Mock(), clock, 1 << 20)
    clock.leap(3_600_000)
    assert await indexes.offset(Mock(), "cache.c", 0, b"key") == -1
    clock.mend()
    assert await indexes.offset(Mock(), "cache.c", 0, b"key") == 0
