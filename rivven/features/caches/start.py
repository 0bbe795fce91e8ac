"""Connects caches to the broker. The rest of the feature is imported with the first request for a key."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING

from rivven.app.services import Services
from rivven.features.caches.questions import FindCacheKey
from rivven.features.data_rules.start import DataRulesFeature

if TYPE_CHECKING:
    from rivven.features.caches.index import CacheIndexes
    from rivven.features.caches.service import CacheEntry
    from rivven.http.admin.routes import AdminRequest


class CachesFeature:
    def __init__(self, s: Services, data_rules: DataRulesFeature) -> None:
        self._s, self._data_rules = s, data_rules
        s.questions.add(FindCacheKey.answered_by(self._find_key))

    def entry(self, call: AdminRequest, key: bytes) -> CacheEntry:
        from rivven.features.caches.service import CacheEntry

        return CacheEntry(self._s.kafka_relay, self._s.console_workers, call, key, self._data_rules.of)

    async def _find_key(self, asked: FindCacheKey) -> int:
        return await self._indexes.offset(asked.subject, asked.topic, asked.partition, asked.key)

    @cached_property
    def _indexes(self) -> CacheIndexes:
        from rivven.features.caches.index import CacheIndexes

        s = self._s
        return CacheIndexes(s.handles, s.metadata, s.clock, s.config.limits.cache_memory_bytes)
