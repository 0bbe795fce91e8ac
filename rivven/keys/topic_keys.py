"""Provides topic keys to the log, and carries out the operators' actions on them.

It runs on the event loop, but any thread may call `create`, `sealer` and `export`, which never wait. The
provider opens a topic's keys once and they stay in memory, so an outage does not affect open topics. A change
takes effect only once it is durable, and a key is dropped only after its successor is durable.
`keys.key_store` explains KEKs, topic keys and data keys. A *remote* key encrypts the topic's objects in the
bucket.

| operation | changes                                  | stored segments                             |
|-----------|------------------------------------------|---------------------------------------------|
| `renew`   | adds a topic key, which new segments use | keep their old key until they are rewritten |
| `retire`  | drops old topic keys                     | must not use those keys any more            |
| `rewrap`  | wraps each ring under its newest KEK     | are not touched                             |
| `forget`  | removes a deleted topic's ring           | cannot be opened with this key store        |

Each change holds the topic's lock, and replaces or removes the topic's one file in the key store. A crash
therefore leaves the old ring or the new one, and no segment uses a key that only the new ring has before that
ring is durable. `keys.loaded_topic_keys` has the state of each topic, and retries the provider.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Container, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, NamedTuple
from uuid import UUID

from rivven.clock import Clock
from rivven.core.tasks import Tasks
from rivven.errors import StorageFailed
from rivven.keys.bootstrap import MetadataKey
from rivven.keys.data_keys import DataKeys
from rivven.keys.key_store import KeyStore, StoredTopic
from rivven.keys.loaded_topic_keys import HeldTopics, LoadedTopicKeys, Pause, TracesOf
from rivven.keys.metered_provider import MeteredProvider
from rivven.keys.topic_keyring import Entropy, TopicKey, TopicKeyring, new_ring
from rivven.log.encryption.sealing import (
    ALGORITHMS,
    DataKey,
    KeyUnavailable,
    Sealer,
    SegmentHeader,
    segment_sealer,
)
from rivven.workers.threads import Threads
from rivven_keys.provider import (
    KeyContext,
    KeyProviderError,
    ProviderUnavailable,
    WrappedKey,
)

FAILURES_LISTED_MAX: Final = 20
"""The most failure reasons in a `RewrapReport`. Topics usually fail for the same reason."""

SWEEPS_PER_LIFETIME: Final = 4
"""Sweeps of the data key cache per lifetime, so an unused key is dropped at most a quarter late."""


class WrappedTopicKey(NamedTuple):
    """One topic key as it is stored. All keys of a topic share one `wrapped`."""

    topic_id: UUID
    key_id: bytes
    wrapped: WrappedKey
    created_ms: int
    newest: bool


@dataclass(frozen=True, slots=True)
class RewrapReport:
    """The result of `rewrap`. The counts include topics and the metadata key."""

    moved: int
    unchanged: int
    """The number of keys whose files were seen to open with the newest KEK."""
    failed: tuple[str, ...]
    """Why keys were not rewrapped, at most FAILURES_LISTED_MAX reasons. Empty if all keys were."""
    retirable: tuple[str, ...]
    """KEKs that wrapped something before and wrap nothing here now; backups may still need them."""


@dataclass(frozen=True, slots=True)
class KeySettings:
    """The algorithm of new segments, and the limits of the cache of data keys."""

    algorithm: str = "aes-256-gcm"
    data_keys_max: int = 4_096
    data_key_lifetime_s: float = 3_600.0


class TopicKeys:
    """Manages the encryption keys of all topics on this node. Implements
    `log.encryption.sealing.SegmentKeys`. Call `open` before anything else and `close` last.
    """

    def __init__(
        self,
        *,
        store: KeyStore,
        provider: MeteredProvider,
        metadata_key: MetadataKey,
        context: KeyContext,
        settings: KeySettings,
        threads: Threads,
        tasks: Tasks,
        clock: Clock,
        entropy: Entropy,
        traces_of: TracesOf,
        pause: Pause = asyncio.sleep,
    ) -> None:
        self._held = HeldTopics(
            store=store,
            provider=provider,
            context=context,
            threads=threads,
            tasks=tasks,
            clock=clock,
            entropy=entropy,
            pause=pause,
            traces_of=traces_of,
        )
        self._provider = provider
        self._metadata_key = metadata_key
        self._algorithm = ALGORITHMS[settings.algorithm]
        self._lifetime_s = settings.data_key_lifetime_s
        self._tasks = tasks
        self._clock = clock
        self._entropy = entropy
        self._pause = pause
        self._data_keys = DataKeys(settings.data_keys_max, settings.data_key_lifetime_s, clock.monotonic)

    async def open(self) -> None:
        """Reads the wrapped keys from the key store, without unwrapping them. Raises KeyProviderError."""
        await self._held.load()
        self._tasks.spawn(self._evict_idle_keys(), "data keys")

    def call_before_first_key(self, call: Callable[[str], Awaitable[None]]) -> None:
        """Sets a hook that gets a topic's key name before its first keys. It may raise KeyProviderError."""
        self._held.before_first_key = call

    def close(self) -> None:
        """Overwrite every key in memory."""
        self._held.close()
        self._data_keys.clear()

    # -- calls from the log ----------------------------------------------------------------------------------

    async def prepare(self, topics: Mapping[UUID, str | None]) -> None:
        """Load the keys of these topics, as far as the provider allows. See `SegmentKeys`."""
        due = []
        for topic_id, key_name in topics.items():
            topic = self._held.held(topic_id)
            topic.configured_key = key_name
            topic.writes_plain = key_name is None
            if not topic.settled:
                due.append(topic)
        await self._held.settle(due)

    async def open_all(self, topic_ids: Iterable[UUID]) -> None:
        """Loads the keys of topics that have no replica on this node, as far as the provider allows."""
        await self._held.settle(
            [topic for topic_id in topic_ids if not (topic := self._held.held(topic_id)).settled]
        )

    def create(self, topic_id: UUID, partition: int) -> tuple[SegmentHeader, Sealer]:
        """Make the header and the cipher of a new segment, with a new data key that the topic's newest key
        wraps. Raises KeyUnavailable.
        """
        header, sealer = self._require_keyring(topic_id).create(
            topic_id, partition, self._algorithm, self._entropy
        )
        self._data_keys.put(header, sealer)
        return header, sealer

    def sealer(self, header: SegmentHeader) -> Sealer:
        """Returns the cipher that encrypts and decrypts an existing segment. Raises KeyUnavailable,
        FrameRefused.
        """
        return self._data_keys.get(header, self._unwrap_sealer)

    def export(self, header: SegmentHeader) -> bytes:
        """A segment's raw data key, for a broker's worker process. Raises KeyUnavailable, FrameRefused."""
        secret = self._require_keyring(header.topic_id).data_key(header)
        key = bytes(secret)
        secret[:] = bytes(len(secret))
        return key

    def newest(self, topic_id: UUID) -> bytes | None:
        """Id of the key that new segments use; None while the topic has none."""
        topic = self._held.topics.get(topic_id)
        return topic.stored.key_ids[-1] if topic is not None and topic.stored is not None else None

    def only_sealed(self, topic_id: UUID) -> bool:
        """Whether the topic is known to have no unencrypted segment, so that any such segment is forged."""
        topic = self._held.topics.get(topic_id)
        return topic is not None and topic.only_sealed

    def may_begin_plain(self, topic_id: UUID) -> bool:
        """Whether the topic may start an unencrypted segment: it is not flagged as fully encrypted, nor about
        to be.
        """
        topic = self._held.topics.get(topic_id)
        return topic is None or topic.may_begin_plain

    def older_key_ids(self, topic_id: UUID) -> set[bytes]:
        """Returns the ids of the topic's superseded keys: all but the newest and those for objects in the
        bucket.
        """
        topic = self._held.topics.get(topic_id)
        if topic is None or topic.stored is None:
            return set()
        return set(topic.stored.key_ids[:-1]).difference(topic.stored.remote_ids)

    def remote_ids(self, topic_id: UUID) -> tuple[bytes, ...] | None:
        """Ids of the topic's remote keys in the key store, or None while its file cannot be read."""
        topic = self._held.topics.get(topic_id)
        if topic is None or topic.stored is None:
            return None if topic is not None and topic.file_error else ()
        return topic.stored.remote_ids

    def remote_key(self, topic_id: UUID, key_id: bytes) -> TopicKey:
        """Returns one of the keys that encrypt the topic's objects in the bucket. It is valid only until the
        next `await`, during which it may be wiped. Raises KeyUnavailable.
        """
        key = self._require_keyring(topic_id).remote(key_id)
        if key is None:
            raise KeyUnavailable(f"this node has no remote key {key_id.hex()} of the topic")
        return key

    def rewrapped(self, header: SegmentHeader, key_id: bytes) -> SegmentHeader:
        """Rewraps a header's data key under the remote key `key_id`. Raises KeyUnavailable, FrameRefused."""
        key = self.remote_key(header.topic_id, key_id)
        return key.rewrapped(header, self._require_keyring(header.topic_id).data_key(header), self._entropy)

    def failure(self, topic_id: UUID) -> str:
        """Why a topic's keys are unavailable, for operators; empty if they are loaded."""
        topic = self._held.topics.get(topic_id)
        return "" if topic is None else topic.file_error or topic.failure

    def _require_keyring(self, topic_id: UUID) -> TopicKeyring:
        topic = self._held.topics.get(topic_id)
        ring = None if topic is None else topic.ring
        if ring is None:
            raise KeyUnavailable("the keys of the topic are not available")
        return ring

    def _unwrap_sealer(self, header: SegmentHeader) -> DataKey:
        secret = self._require_keyring(header.topic_id).data_key(header)
        sealer = segment_sealer(bytes(secret), header.algorithm)
        secret[:] = bytes(len(secret))
        return sealer

    async def _evict_idle_keys(self) -> None:
        while True:
            await self._pause(self._lifetime_s / SWEEPS_PER_LIFETIME)
            self._data_keys.sweep()

    # -- changes to a topic's keys ---------------------------------------------------------------------------

    async def renew(self, topic_id: UUID) -> bytes:
        """Give a topic a new key for future segments and return its id. Raises StorageFailed."""
        topic = self._require_topic(topic_id)
        async with topic.lock:
            stored, ring = await self._loaded_keys(topic)
            made = ring.renewed(self._entropy)
            created_ms = (*stored.created_ms, self._clock.now_ms())
            await self._held.store_ring(topic, made, stored.key_name, created_ms)
            return made.newest.key_id

    async def add_remote(self, topic_id: UUID, key_name: str, key: TopicKey) -> None:
        """Stores a remote key durably, under this node's KEK. Raises StorageFailed.

        `key_name` is used only for a topic that encrypts no local segments, and so has no keys yet.
        """
        topic = self._require_topic(topic_id)
        async with topic.lock:
            now_ms = self._clock.now_ms()
            if topic.stored is None and topic.writes_plain and not (topic.wiped or topic.file_error):
                if self._held.before_first_key is not None:
                    await self._held.before_first_key(key_name)
                await self._held.store_ring(topic, new_ring(self._entropy), key_name, (now_ms,))
            stored, ring = await self._loaded_keys(topic)
            if key.key_id not in ring.key_ids:
                created_ms = (now_ms, *stored.created_ms)
                await self._held.store_ring(topic, ring.with_remote(key), stored.key_name, created_ms)

    async def start_over(self, topic_id: UUID) -> bool:
        """Give new keys for future writes to a topic whose keys are lost; False if they are not lost. Raises
        StorageFailed, also if the topic may have keys that are only unavailable."""
        topic = self._require_topic(topic_id)
        async with topic.lock:
            made = await self._held.start_over(topic)
            await self._loaded_keys(topic)
            return made

    async def retire(self, topic_id: UUID, key_ids: set[bytes]) -> None:
        """Drop old keys that nothing uses any more; the newest stays. Raises StorageFailed."""
        topic = self._require_topic(topic_id)
        async with topic.lock:
            stored, ring = await self._loaded_keys(topic)
            left = ring.without(key_ids)
            if left.key_ids == ring.key_ids:
                left.wipe()
                return
            created = dict(zip(stored.key_ids, stored.created_ms, strict=True))
            created_ms = tuple(created[key_id] for key_id in left.key_ids)
            await self._held.store_ring(topic, left, stored.key_name, created_ms)
            self._data_keys.forget(topic_id)

    async def forget(self, topic_id: UUID) -> None:
        """Destroy the keys of a deleted topic, in memory and in the key store. Raises KeyProviderError."""
        topic = self._held.held(topic_id)
        async with topic.lock:
            await self._held.run(partial(self._held.store.remove_topic, topic_id))
            topic.wipe()
            self._data_keys.forget(topic_id)
            if self._held.topics.get(topic_id) is topic:
                del self._held.topics[topic_id]

    async def freeze(self, topic_id: UUID) -> None:
        """Stop wrapping the keys of a topic that is being shredded, and wait for running work to finish."""
        topic = self._held.topics.get(topic_id)
        if topic is not None:
            async with topic.lock:
                topic.being_shredded = True

    def thaw(self, topic_id: UUID) -> None:
        """Undo `freeze` for a topic that will not be shredded."""
        topic = self._held.topics.get(topic_id)
        if topic is not None:
            topic.being_shredded = False

    def rewriting(self) -> list[UUID]:
        """Topics whose re-encryption was asked for and is not complete; survives a restart."""
        return [
            topic.topic_id for topic in self._held.topics.values() if topic.stored and topic.stored.rewriting
        ]

    async def set_rewriting(self, topic_id: UUID, asked: bool) -> None:
        """Remember durably that re-encryption was asked for, or is complete. Raises StorageFailed."""
        topic = self._require_topic(topic_id)
        async with topic.lock:
            stored, _ = await self._loaded_keys(topic)
            if stored.rewriting is not asked:
                changed = replace(stored, rewriting=asked)
                await self._held.run(partial(self._held.store.write_topic, changed))
                topic.stored = changed

    def unmarked_topics(self) -> set[UUID]:
        """Returns the topics that encrypt new segments, but may still have older unencrypted segments."""
        return {
            topic.topic_id
            for topic in self._held.topics.values()
            if topic.configured_key is not None and topic.stored is not None and not topic.stored.only_sealed
        }

    def block_plain_segments(self, topic_id: UUID) -> AbstractContextManager[None]:
        """A context manager that keeps the topic from starting unencrypted segments while the caller checks
        whether it has any.
        """
        return self._held.held(topic_id).block_plain_segments()

    async def mark_only_sealed(self, topic_id: UUID) -> bool:
        """Durably records that the topic has no unencrypted segment, as checked under `block_plain_segments`.
        Returns False if the topic is no longer meant to be encrypted. Raises StorageFailed.
        """
        topic = self._require_topic(topic_id)
        async with topic.lock:
            if topic.configured_key is None or topic.stored is None or topic.wiped or topic.being_shredded:
                return False
            await self._held.mark_only_sealed(topic, True)
        if topic.writes_plain:  # Encryption was turned off while the flag was being written.
            await self._held.settle([topic])
        return not topic.writes_plain

    def _require_topic(self, topic_id: UUID) -> LoadedTopicKeys:
        topic = self._held.topics.get(topic_id)
        if topic is None:
            raise KeyUnavailable("the topic has no keys")
        return topic

    async def _loaded_keys(self, topic: LoadedTopicKeys) -> tuple[StoredTopic, TopicKeyring]:
        """Returns a topic's loaded keys. The caller must hold the topic's lock. Raises StorageFailed."""
        await self._held.open_ring(topic)
        if topic.stored is None or topic.ring is None:
            raise KeyUnavailable("the topic has no keys")
        return topic.stored, topic.ring

    # -- calls for operators ---------------------------------------------------------------------------------

    def stored(self) -> dict[UUID, StoredTopic]:
        """The keys of every topic as they are stored."""
        return {topic.topic_id: topic.stored for topic in self._held.topics.values() if topic.stored}

    def in_memory(self) -> set[UUID]:
        """The topics whose keys are unwrapped, so that this broker can read their records."""
        return {topic.topic_id for topic in self._held.topics.values() if topic.ring is not None}

    def wrapped(self) -> Iterator[WrappedTopicKey]:
        """Every topic key in the key store."""
        for stored in self.stored().values():
            for key_id, created_ms in zip(stored.key_ids, stored.created_ms, strict=True):
                newest = key_id == stored.key_ids[-1]
                yield WrappedTopicKey(stored.topic_id, key_id, stored.wrapped, created_ms, newest)

    def kek_ids(self, besides: UUID | None = None) -> set[str]:
        """The KEKs that wrap the metadata key or a topic's keys, optionally ignoring one topic."""
        stored = (topic for topic in self.stored().values() if topic.topic_id != besides)
        return {self._metadata_key.kek_id, *(topic.wrapped.key_id for topic in stored)}

    def wrapped_keys(self) -> list[WrappedKey]:
        """The wrapped metadata key, and the wrapped keys of each topic."""
        return [self._metadata_key.wrapped, *(topic.wrapped for topic in self.stored().values())]

    def least_recently_opened(self) -> list[StoredTopic]:
        """The stored keys, beginning with those that the provider has not opened for the longest time.

        If a KEK was replaced by another of the same id, the keys that it has wrapped come before those of
        its successor. Keys that have never opened come last, since their failure says nothing new.
        """
        topics = sorted(self._held.topics.values(), key=lambda topic: (not topic.opened_at, topic.opened_at))
        return [topic.stored for topic in topics if topic.stored is not None]

    def note_opened(self, topic_id: UUID) -> None:
        """Records that the provider has just opened the topic's stored keys."""
        topic = self._held.topics.get(topic_id)
        if topic is not None and topic.ring is not None:
            self._held.note_opened(topic)

    def allow_keks(self, kek_ids: Iterable[str] | None = None) -> None:
        """Lets these KEKs, or all, wrap keys again although a rewrap has left them: their ids have passed to
        other keys.
        """
        barred = self._held.abandoned_keks
        self._held.abandoned_keks = frozenset() if kek_ids is None else barred.difference(kek_ids)

    @property
    def has_unreadable_files(self) -> bool:
        return any(topic.file_error for topic in self._held.topics.values())

    @property
    def waiting_topics(self) -> int:
        """The number of topics whose keys are still unavailable."""
        return len(self._held.waiting)

    def waiting(self, only: Container[str] | None = None) -> dict[UUID, str]:
        """The topics whose keys are unavailable, and why. For `only`, see `LoadedTopicKeys.may_use`."""
        waiting = (topic for topic in self._held.waiting if topic.may_use(only))
        return {topic.topic_id: topic.file_error or topic.failure for topic in waiting}

    def topics_wrapped_by(self, name: str) -> list[UUID]:
        """Returns the topics whose keys are, or will be, wrapped under the key name `name`."""
        return [
            topic.topic_id
            for topic in self._held.topics.values()
            if name == (topic.configured_key if topic.stored is None else topic.stored.key_name)
        ]

    @property
    def data_keys(self) -> int:
        """The number of segments' data keys in the cache."""
        return len(self._data_keys)

    async def rewrap(
        self,
        on_progress: Callable[[int, int], None] = lambda _done, _all: None,
        only: Container[str] | None = None,
    ) -> RewrapReport:
        """Wrap every topic key and the metadata key under the newest KEK of its name.

        A key is skipped only if its file opens with that KEK. Any other is written from memory, which saves
        it after the loss of its KEK or its file. `on_progress` gets how many are done and how many there
        are. Raises KeyProviderError when the provider fails at the start."""
        before = self.kek_ids()
        # Include all topics. One whose first key is being wrapped holds its lock until the key is stored.
        topics = [topic for topic in self._held.topics.values() if topic.may_use(only)]
        others = [topic.stored for topic in self._held.topics.values() if topic.stored]
        newest = await self._newest_keks({topic.stored.key_name for topic in topics if topic.stored})
        # These KEKs' key names were not selected or are unavailable now, so they may be used again.
        staying = {stored.wrapped.key_id for stored in others if stored.key_name not in newest}
        moved = int(await self._held.run(partial(self._metadata_key.rewrap, self._provider)))
        unchanged = 1 - moved
        failed: list[str] = []
        # An operator may have gone back to a KEK that an earlier rewrap left.
        self._held.abandoned_keks -= set(newest.values())

        async def each(topic: LoadedTopicKeys) -> None:
            nonlocal moved, unchanged
            try:
                if await self._rewrap_topic(topic, newest):
                    moved += 1
                elif topic.stored is not None:
                    unchanged += 1
            except ProviderUnavailable:
                raise
            except StorageFailed as error:
                failed.append(f"topic {topic.topic_id}: {error}")
            on_progress(moved + unchanged + len(failed), len(topics) + 1)

        outage = await self._held.process_concurrently(topics, each)
        # First bar the old KEKs from new wraps, then wait for the wraps under way. Only after both is it
        # certain that a KEK which wraps nothing stays unused.
        self._held.abandoned_keks |= before - staying - set(newest.values()) - {self._metadata_key.kek_id}
        await self._wait_for_running_wraps()
        if outage is not None:
            failed.insert(0, str(outage))
        retirable = tuple(sorted(before - self.kek_ids()))
        return RewrapReport(moved, unchanged, tuple(failed[:FAILURES_LISTED_MAX]), retirable)

    async def _newest_keks(self, names: set[str]) -> dict[str, str]:
        """The newest KEK of each name. A name without one is omitted, and its topics report the error."""
        found = {}
        for name in sorted(names):
            try:
                found[name] = await self._held.run(partial(self._provider.current_id, name))
            except ProviderUnavailable:
                raise
            except KeyProviderError:
                continue
        return found

    async def _wait_for_running_wraps(self) -> None:
        """Wait until all keys that the provider has wrapped so far are stored, so that their KEKs count as
        used."""
        for topic in list(self._held.topics.values()):
            async with topic.lock:
                continue

    async def _rewrap_topic(self, topic: LoadedTopicKeys, newest: Mapping[str, str]) -> bool:
        """Wrap one topic's keys under the `newest` KEK of their key name. Returns False if there was nothing
        to do.
        """
        async with topic.lock:
            if topic.wiped or (topic.stored is None and not topic.file_error):
                return False
            stored, ring = await self._loaded_keys(topic)
            is_intact = await self._held.file_is_intact(stored)
            is_newest = stored.wrapped.key_id == newest.get(stored.key_name)
            if is_intact and is_newest and await self._held.opens(topic, stored, ring):
                return False
            await self._held.store_ring(topic, ring, stored.key_name, stored.created_ms)
            return True
