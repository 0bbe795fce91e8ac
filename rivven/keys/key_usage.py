"""Reports a broker's KEKs and topic keys, and the data encrypted under each, on request and as metrics.

It changes no key. `keys.inventory` computes the totals.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Container, Mapping, Sequence

from rivven.cluster.metadata.bucket_key_holders import RemoteKeyState, storage_before_restore
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topic_state import Topic
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import RivvenError
from rivven.keys.inventory import ENABLED, PREVIOUS, KeyInventory, Stored, TopicKeyUse, take_inventory
from rivven.keys.keks import Keks
from rivven.keys.key_store import StoredTopic
from rivven.keys.shredding.topic_files import TopicErasure
from rivven.keys.topic_keys import TopicKeys
from rivven.telemetry import Metrics

COUNT_SECONDS = 300.0
"""Interval between updates of the metrics. Each calls the provider once for each key name and KEK in use."""

TOPICS_PER_TURN = 256

_log = logging.getLogger("rivven.keys")


class KeyUses:
    """Takes the inventory of this node's keys. Use it only on the event loop."""

    def __init__(
        self,
        keks: Keks,
        topic_keys: TopicKeys,
        topics: TopicErasure,
        metadata: MetadataService,
        metrics: Metrics,
        on_change: Callable[[bool], None],
    ) -> None:
        self._on_change = on_change
        self._failing: dict[str, str] = {}
        """The states of the KEKs that wrap a key and do not open it, as they were last logged."""
        self._keks = keks
        self._topic_keys = topic_keys
        self._topics = topics
        self._metadata = metadata
        self._metrics = metrics

    async def inventory(self) -> KeyInventory:
        """Every KEK and topic key, and how much data is encrypted under each. Raises KeyProviderError.

        It inspects every segment, which opens logs not used since the start, so it runs only on request.
        """
        topics = list(self._metadata.image.topics_by_id.values())
        found = [(topic, *await self._topics.sealed(topic)) async for topic in iterate_with_pauses(topics, 8)]
        return await self._inventory_of(found, await self._keks.needed_by_files())

    async def quick_inventory(self) -> KeyInventory:
        """Like `inventory`, but skips the segments and counts a topic's bytes under its newest key.

        The metrics use this. It is accurate enough for KEKs, because one KEK wraps all keys of a topic.
        """
        topics = list(self._metadata.image.topics_by_id.values())
        stored = self._topic_keys.stored()
        found = await self._inventory_of(
            [
                (topic, {stored[topic.topic_id].key_ids[-1].hex(): self._topics.size(topic)}, False)
                async for topic in iterate_with_pauses(topics, TOPICS_PER_TURN)
                if topic.topic_id in stored
            ],
            None if self._topic_keys.has_unreadable_files else self._keks.kek_ids(),
        )
        self._on_change(not self._failing)
        self._metrics.keys_counted(
            Counter(kek.state for kek in found.keks),
            topic_keys=sum(kek.topic_keys for kek in found.keks),
            older_topic_keys=found.older_keys,
            newest_percent=found.newest_percent,
        )
        return found

    async def _inventory_of(
        self, topics: Sequence[tuple[Topic, Mapping[str | None, Stored], bool]], needed: Container[str] | None
    ) -> KeyInventory:
        keks = await self._keks.list_all()
        in_use = self._keks.kek_ids()
        self._log_failing_keks({kek.key_id: kek.state for kek in keks if kek.key_id in in_use})
        rewriting = set(self._topic_keys.rewriting())
        stored = self._topic_keys.stored()
        uses = [
            self._topic_usage(topic, stored.get(topic.topic_id), sealed, plain, topic.topic_id in rewriting)
            async for topic, sealed, plain in iterate_with_pauses(topics, TOPICS_PER_TURN)
        ]
        return take_inventory(self._keks.provider.name, keks, uses, self._keks.metadata_kek, needed)

    def _log_failing_keks(self, states: Mapping[str, str]) -> None:
        """Logs each KEK in use that has stopped opening its keys."""
        failing = {kek: state for kek, state in states.items() if state not in (ENABLED, PREVIOUS)}
        for kek, state in failing.items():
            if self._failing.get(kek) != state:
                _log.error(
                    "do not restart this broker: the KEK %s does not open the keys that it has wrapped (its"
                    " state is %s); get it back, or make a new one and run `rivven keys rewrap`",
                    kek,
                    state,
                )
        if failing != self._failing:
            self._failing = failing
            self._on_change(not failing)

    def _topic_usage(
        self,
        topic: Topic,
        stored: StoredTopic | None,
        sealed: Mapping[str | None, Stored],
        plain: bool,
        rewriting: bool,
    ) -> TopicKeyUse:
        config = self._metadata.topic_config(topic)
        keks = {} if stored is None else {key_id.hex(): stored.wrapped.key_id for key_id in stored.key_ids}
        bucket = self._metadata.image.remote_keys.get(topic.topic_id) or RemoteKeyState(topic.topic_id)
        return TopicKeyUse(
            topic.name,
            topic.topic_id,
            config.encryption_key if stored is None else stored.key_name,
            config.encryption_enabled,
            None if stored is None else stored.key_ids[-1].hex(),
            keks,
            sealed,
            plain
            or bucket.was_plain
            or storage_before_restore(self._metadata.image, topic.topic_id) in ("plain", "unknown"),
            rewriting or bucket.resealing,
            self._topic_keys.failure(topic.topic_id),
            stored is not None and stored.only_sealed,
            tuple(bucket.holders),
            bucket.plain,
        )

    async def count(self) -> None:
        """Update the metrics. After a failure they keep their values until the next update."""
        try:
            await self.quick_inventory()
        except (RivvenError, OSError) as error:
            _log.warning("the state of the keys is unknown: %s", error)
            self._on_change(False)

    async def update_metrics_forever(self) -> None:
        """Update the metrics periodically until cancelled."""
        while True:
            await self.count()
            await asyncio.sleep(COUNT_SECONDS)
