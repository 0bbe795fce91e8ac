"""Holds topics' keys in memory, and retries the key provider for keys that it could not unwrap.

It runs on the event loop and calls the provider and the disk on a few threads. A topic's keys change only
under its lock, and are used only once they are durable.

A topic gets its first keys only if it has no sealed segment. A sealed segment without keys means that the
topic was shredded or that the wrong key store was restored. New keys, and the data written under them, would
be lost when the right key store comes back.

A topic that is empty when it gets its first keys is flagged `only_sealed`. The log begins no plain segment
while that flag is set or being written, so the flag must be cleared first.

States of a topic
-----------------
A topic is *settled* when its keys match its settings. `HeldTopics._load_or_create` makes one attempt at that,
and one background task repeats it for all topics that are `waiting`.

| state      | recognised by                     | the next attempt                                    |
|------------|-----------------------------------|-----------------------------------------------------|
| no keys    | `stored` is None                  | creates keys, if the topic is to be encrypted       |
| wrapped    | `stored`, but no `ring`           | has the provider unwrap the keys                    |
| open       | `ring`                            | rewraps them, if `encryption.key` has changed       |
| unreadable | `file_error`                      | reads the file again, and never replaces it         |
| lost       | `keys_lost`                       | looks for the file again; `start_over` gives it up  |
| wiped      | `wiped`, after a deletion or stop | does nothing                                        |
"""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Container, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Final
from uuid import UUID

from rivven.clock import Clock
from rivven.core.tasks import Tasks
from rivven.keys.key_file import KeyFileRefused
from rivven.keys.key_store import FORMER_NAMES_MAX, KeyStore, StoredTopic
from rivven.keys.metered_provider import MeteredProvider
from rivven.keys.topic_keyring import Entropy, TopicKeyring, decode_ring, new_ring
from rivven.log.encryption.sealed_topic_scan import SealedTopicScan
from rivven.workers.threads import Threads, run_on_worker
from rivven_keys.provider import (
    KeyContext,
    KeyGone,
    KeyProviderError,
    KeyRefused,
    ProviderUnavailable,
)
from rivven_shared.file_owners import why_failed

CALLS_MAX: Final = 8
"""Most concurrent calls to the provider.

Ten thousand topics at 10 ms each open in 13 seconds, and a service with rate limits is not flooded.

Pool (Workers): threads that call a key provider. Refusal: the job waits. Share: all, round robin; an extra
thread serves other principals. Kept in: workers.threads, keys.loaded_topic_keys.
"""

RETRY_SECONDS_MIN: Final = 0.5
RETRY_SECONDS_MAX: Final = 30.0
"""Bounds of the pause between attempts to get unavailable keys.

Each pause is shortened by up to half, at random.
"""

Pause = Callable[[float], Awaitable[None]]

TracesOf = Callable[[Collection[UUID]], SealedTopicScan]
"""A function that finds which topics have directories and encrypted segments on the disk. It blocks and
raises OSError.
"""

_log = logging.getLogger("rivven.keys")


class LoadedTopicKeys:
    """The in-memory state of one topic's encryption keys. The unwrapped keys (`ring`) are replaced as a
    whole, so any thread may read them.
    """

    __slots__ = (
        "being_shredded",
        "configured_key",
        "failure",
        "file_error",
        "keys_lost",
        "lock",
        "opened_at",
        "plain_checks",
        "ring",
        "stored",
        "topic_id",
        "wiped",
        "writes_plain",
    )

    def __init__(self, topic_id: UUID, stored: StoredTopic | None = None, file_error: str = "") -> None:
        self.topic_id = topic_id
        self.stored = stored
        """The wrapped keys, as the key store has them. None if it has none that can be read."""
        self.ring: TopicKeyring | None = None
        """The unwrapped keys, or None while they are not in memory."""
        self.opened_at = 0
        """Orders the topics by when the provider has last opened their wrapped keys. 0 is never."""
        self.configured_key: str | None = None
        """The `encryption.key` that must wrap the topic's keys. None if new segments are not encrypted."""
        self.writes_plain = False
        """True if new segments must be written unencrypted."""
        self.plain_checks = 0
        """The number of running checks for unencrypted segments. No such segment may be started during a
        check.
        """
        self.file_error = file_error
        """Why the topic's key file cannot be used; empty if it can."""
        self.failure = ""
        """Why the last attempt to get the topic's keys failed; empty after a success."""
        self.keys_lost = False
        """True if the topic has encrypted segments, but this key store has none of its keys."""
        self.being_shredded = False
        """True while the topic is being shredded.

        A KEK that survives the shredding must not wrap its keys.
        """
        self.wiped = False
        self.lock = asyncio.Lock()

    @property
    def settled(self) -> bool:
        """Whether the topic's keys are loaded and match its settings, so that nothing needs a retry."""
        if self.wiped:
            return True
        if self.file_error:
            return False
        if self.stored is None:
            return self.configured_key is None
        if self.writes_plain and self.stored.only_sealed:
            return False
        return self.ring is not None and self.configured_key in (None, self.stored.key_name)

    @property
    def only_sealed(self) -> bool:
        """Whether the topic is known to have no unencrypted segment."""
        return self.stored is not None and self.stored.only_sealed

    @property
    def may_begin_plain(self) -> bool:
        """Whether the topic may start an unencrypted segment. It may not if it is flagged `only_sealed`
        (fully encrypted), because such a segment would be taken for a forgery. An unreadable key file may
        have that flag, so it forbids this too, as does a running check for unencrypted segments.
        """
        return not (self.only_sealed or self.plain_checks or self.file_error)

    def may_use(self, keys: Container[str] | None) -> bool:
        """Whether any of `keys` (key names or KEK ids; None for all) may wrap this topic's keys."""
        if keys is None or self.file_error:
            return True
        stored = () if self.stored is None else (self.stored.key_name, self.stored.wrapped.key_id)
        return any(key in keys for key in (self.configured_key, *stored) if key is not None)

    @contextmanager
    def block_plain_segments(self) -> Iterator[None]:
        """A context manager that keeps the topic from starting unencrypted segments while its block runs."""
        self.plain_checks += 1
        try:
            yield
        finally:
            self.plain_checks -= 1

    def wipe(self) -> None:
        """Forget the topic's state and overwrite its keys in memory."""
        self.wiped = True
        if self.ring is not None:
            self.ring.wipe()
            self.ring = None


class HeldTopics:
    """The in-memory key state of every topic in the key store, by topic id in `topics`."""

    def __init__(
        self,
        *,
        store: KeyStore,
        provider: MeteredProvider,
        context: KeyContext,
        threads: Threads,
        tasks: Tasks,
        clock: Clock,
        entropy: Entropy,
        pause: Pause,
        traces_of: TracesOf,
    ) -> None:
        self.topics: dict[UUID, LoadedTopicKeys] = {}
        self.abandoned_keks: frozenset[str] = frozenset()
        """The KEKs from which a rewrap has moved all keys, and which may be destroyed next.

        A key wrapped with one of them is refused, in case a provider's server has missed the rotation. A KEK
        leaves this set when a rewrap finds that it is the newest.
        """
        self.before_first_key: Callable[[str], Awaitable[None]] | None = None
        """A hook that is called with a topic's key name just before the topic gets its first keys."""
        self.store = store
        self.provider = provider
        self._context = context
        self._threads = threads
        self._tasks = tasks
        self._clock = clock
        self._entropy = entropy
        self._pause = pause
        self._traces_of = traces_of
        self._worker = threads.worker("keys", CALLS_MAX)
        self._retrying = False
        self._openings = itertools.count(1)

    async def load(self) -> None:
        """Reads the wrapped keys from the key store, without unwrapping them. Raises KeyProviderError."""
        stored, refused = await self.run(self.store.topics)
        for topic_id, topic in stored.items():
            self.topics[topic_id] = LoadedTopicKeys(topic_id, topic)
        for topic_id, reason in refused.items():
            self.topics[topic_id] = LoadedTopicKeys(topic_id, file_error=reason)
            _log.error("topic %s has no keys: %s", topic_id, reason)

    def close(self) -> None:
        """Overwrite every key in memory."""
        for topic in self.topics.values():
            topic.wipe()
        self._worker.close()

    async def run[T](self, job: Callable[[], T]) -> T:
        """Run a blocking job on a thread."""
        return await run_on_worker(self._threads, self._worker, job)

    @property
    def waiting(self) -> list[LoadedTopicKeys]:
        """Topics whose keys are still unavailable."""
        return [topic for topic in self.topics.values() if not topic.settled]

    def held(self, topic_id: UUID) -> LoadedTopicKeys:
        """Returns a topic's key state, creating an empty one on first use."""
        topic = self.topics.get(topic_id)
        if topic is None:
            topic = self.topics[topic_id] = LoadedTopicKeys(topic_id)
        return topic

    # -- one topic, whose lock the caller holds --------------------------------------------------------------

    async def _reread_key_file(self, topic: LoadedTopicKeys) -> None:
        """Re-reads a topic's key file if it was invalid or missing before. Raises KeyProviderError."""
        if (topic.file_error or topic.keys_lost) and topic.ring is None:
            topic.stored = await self.run(lambda: self.store.read_topic(topic.topic_id))
            topic.file_error = ""

    async def mark_only_sealed(self, topic: LoadedTopicKeys, mark: bool) -> None:
        """Record durably whether a topic with keys is known to have no unencrypted segment. Raises
        KeyProviderError and then keeps the previous state.
        """
        stored = topic.stored
        if stored is not None and stored.only_sealed is not mark:
            changed = replace(stored, only_sealed=mark)
            await self.run(partial(self.store.write_topic, changed))
            topic.stored = changed

    async def open_ring(self, topic: LoadedTopicKeys) -> None:
        """Get a topic's keys into memory, if it has any; a file that was refused or missing is read again.

        Raises KeyProviderError.
        """
        if topic.ring is not None or topic.wiped:
            return
        await self._reread_key_file(topic)
        stored = topic.stored
        if stored is None:
            return
        context = self._context.topic(stored.topic_id)
        content = await self.run(lambda: self.provider.unwrap(stored.wrapped, context))
        topic.ring = decode_ring(content, stored.key_ids, stored.remote_ids)
        self.note_opened(topic)

    def note_opened(self, topic: LoadedTopicKeys) -> None:
        topic.opened_at = next(self._openings)

    async def file_is_intact(self, stored: StoredTopic) -> bool:
        """Whether the topic's file still holds `stored`. If not, the caller may replace it.

        Raises KeyRefused if that would lose keys, and ProviderUnavailable if the disk fails.
        """
        try:
            found = await self.run(partial(self.store.read_topic, stored.topic_id))
        except KeyFileRefused:
            return False
        if found is not None and not set(found.key_ids) <= set(stored.key_ids):
            raise KeyRefused(
                f"{self.store.topic_path(stored.topic_id)} was replaced by a file with keys that the running"
                " broker lacks; move that file out of the key store, and rewrap again"
            )
        return found == stored

    async def opens(self, topic: LoadedTopicKeys, stored: StoredTopic, ring: TopicKeyring) -> bool:
        """Whether the present provider unwraps `stored` to `ring`. Raises ProviderUnavailable."""
        context = self._context.topic(topic.topic_id)
        opened = await self.run(partial(self.provider.opens, stored.wrapped, ring.encode(), context))
        if opened:
            self.note_opened(topic)
        return opened

    async def store_ring(
        self,
        topic: LoadedTopicKeys,
        ring: TopicKeyring,
        key_name: str,
        created_ms: tuple[int, ...],
        *,
        only_sealed: bool = False,
    ) -> None:
        """Wraps and stores a topic's keys, and starts using them. `only_sealed` says that the topic has no
        unencrypted segment. It counts only for a topic's first keys; later keys keep the existing flag.
        Raises KeyProviderError.
        """
        rewriting = topic.stored is not None and topic.stored.rewriting
        only_sealed = only_sealed or topic.only_sealed
        context = self._context.topic(topic.topic_id)

        def job() -> StoredTopic:
            former = _former_names(topic, key_name)
            wrapped = self.provider.wrap(key_name, ring.encode(), context)
            if wrapped.key_id in self.abandoned_keks:
                raise ProviderUnavailable(
                    f"the key provider still wraps with {wrapped.key_id}, which a rotation has replaced"
                )
            stored = StoredTopic(
                topic.topic_id, key_name, ring.key_ids, created_ms, wrapped, rewriting, former, only_sealed
            )
            stored = replace(stored, remote_ids=ring.remote_ids)
            self.store.write_topic(stored)
            return stored

        old = topic.ring
        try:
            topic.stored = await self.run(job)
        except KeyProviderError:
            if ring is not old:
                ring.wipe()
            raise
        topic.ring = ring
        self.note_opened(topic)  # `MeteredProvider.wrap` has unwrapped it.
        if old is not None and old is not ring:
            old.wipe()

    async def _load_or_create(self, topic: LoadedTopicKeys, *, unwritten: bool) -> None:
        """Loads or creates a topic's keys. `unwritten` means that the topic has no data, and gets no
        unencrypted segment until this returns.
        """
        async with topic.lock:
            if topic.wiped:
                return
            await self._reread_key_file(topic)
            if topic.writes_plain:  # Clearing the flag needs no provider, so do it first.
                await self.mark_only_sealed(topic, False)
            await self.open_ring(topic)
            key_name, stored, ring = topic.configured_key, topic.stored, topic.ring
            # An encrypted topic either needs its first keys, or may have to move them to another key name.
            if key_name is not None and (stored is None or ring is None):
                if topic.keys_lost:
                    raise KeyGone(
                        "the topic has segments that were encrypted, and the key store has no keys of it:"
                        " restore"
                        " the key store of that time, or give those records up with rivven keys start-over"
                    )
                if self.before_first_key is not None:
                    await self.before_first_key(key_name)
                made = new_ring(self._entropy), key_name, (self._clock.now_ms(),)
                await self.store_ring(topic, *made, only_sealed=unwritten)
            elif (
                key_name is not None
                and stored is not None
                and ring is not None
                and key_name != stored.key_name
            ):
                await self.store_ring(topic, ring, key_name, stored.created_ms)
            topic.failure = ""
            topic.keys_lost = False
            if topic.writes_plain:  # Encryption was turned off during the call to the provider.
                await self.mark_only_sealed(topic, False)

    async def start_over(self, topic: LoadedTopicKeys) -> bool:
        """Gives new keys to a topic whose keys are lost, and returns False if they are not lost.

        The caller holds the topic's lock. Raises KeyProviderError.
        """
        await self.open_ring(topic)
        if not topic.keys_lost or topic.stored is not None or topic.configured_key is None:
            return False
        await self.store_ring(topic, new_ring(self._entropy), topic.configured_key, (self._clock.now_ms(),))
        topic.keys_lost, topic.failure = False, ""
        return True

    # -- many topics -----------------------------------------------------------------------------------------

    async def settle(self, topics: Sequence[LoadedTopicKeys]) -> None:
        """Load or create the keys of these topics, and retry the unavailable ones in the background."""
        await self._try_load_or_create(topics)
        if not self._retrying and not all(topic.settled for topic in topics):
            self._retrying = True
            self._tasks.spawn(self._retry(), "topic keys")

    async def process_concurrently(
        self, topics: Sequence[LoadedTopicKeys], action: Callable[[LoadedTopicKeys], Awaitable[None]]
    ) -> ProviderUnavailable | None:
        """Process topics CALLS_MAX at a time. Stop when the provider is unreachable, because thousands of
        failing requests would keep it from recovering."""
        left = deque(topics)
        outage: ProviderUnavailable | None = None

        async def take() -> None:
            nonlocal outage
            while left and outage is None:
                try:
                    await action(left.popleft())
                except ProviderUnavailable as error:
                    outage = error

        await asyncio.gather(*(take() for _ in range(min(CALLS_MAX, len(left)))))
        return outage

    async def _try_load_or_create(self, topics: Sequence[LoadedTopicKeys]) -> None:
        # Clear `only_sealed` for all plain topics first: a provider outage stops the next step early.
        await self.process_concurrently(
            [topic for topic in topics if topic.writes_plain and topic.only_sealed], self._allow_plain
        )
        try:
            unwritten = await self._find_lost_and_empty(topics)
            with ExitStack() as until_settled:
                for topic in unwritten:
                    until_settled.enter_context(topic.block_plain_segments())
                outage = await self.process_concurrently(
                    topics, lambda topic: self._load_or_record_failure(topic, unwritten=topic in unwritten)
                )
        except ProviderUnavailable as error:  # The data directory could not be read.
            outage = error
        waiting = [topic for topic in topics if not topic.settled]
        if not waiting:
            return
        for topic in waiting:
            if outage is not None:
                topic.failure = topic.failure or str(outage)
        if outage is not None:
            _log.error(
                "no keys for %d topic(s), which cannot be used until there are: %s", len(waiting), outage
            )

    async def _allow_plain(self, topic: LoadedTopicKeys) -> None:
        async with topic.lock:
            if topic.writes_plain and not topic.wiped:
                with suppress(KeyProviderError):  # `_load_or_create` gets the same error, and records it.
                    await self.mark_only_sealed(topic, False)

    async def _find_lost_and_empty(self, topics: Sequence[LoadedTopicKeys]) -> set[LoadedTopicKeys]:
        """Sets `keys_lost` on topics with encrypted segments but no keys. Returns those with no data on disk.

        Raises ProviderUnavailable.
        """
        without = [
            topic
            for topic in topics
            if topic.stored is None
            and topic.configured_key is not None
            and not topic.file_error
            and not topic.wiped
        ]
        if not without:
            return set()

        def job() -> SealedTopicScan:
            try:
                return self._traces_of([topic.topic_id for topic in without])
            except OSError as error:
                raise ProviderUnavailable(f"{error.filename}: {why_failed(error)}") from None

        with ExitStack() as during_scan:  # a segment started during the scan would be missed
            for topic in without:
                during_scan.enter_context(topic.block_plain_segments())
            traces = await self.run(job)
        for topic in without:
            topic.keys_lost = topic.stored is None and topic.topic_id in traces.sealed
        return {topic for topic in without if topic.topic_id not in traces.present}

    async def _load_or_record_failure(self, topic: LoadedTopicKeys, *, unwritten: bool) -> None:
        try:
            await self._load_or_create(topic, unwritten=unwritten)
        except ProviderUnavailable:
            raise
        except KeyProviderError as error:
            if str(error) != topic.failure:
                _log.error("topic %s has no keys: %s", topic.topic_id, error)
            topic.failure = str(error)

    async def _retry(self) -> None:
        delay = RETRY_SECONDS_MIN
        try:
            while self.waiting:
                share = int.from_bytes(self._entropy(2), "big") / 65_536
                await self._pause(delay * (1 - share / 2))
                due = self.waiting
                await self._try_load_or_create(due)
                settled = sum(topic.settled for topic in due)
                if settled:
                    _log.warning("the keys of %d topic(s) are here again", settled)
                delay = RETRY_SECONDS_MIN if settled else min(delay * 2, RETRY_SECONDS_MAX)
        finally:
            self._retrying = False


def _former_names(topic: LoadedTopicKeys, key_name: str) -> tuple[str, ...]:
    """Returns the other key names that have wrapped the topic's keys so far. Raises KeyRefused."""
    if topic.being_shredded:
        raise KeyRefused("the topic is being shredded, so its keys are not wrapped again")
    stored = topic.stored
    if stored is None:
        return ()
    former = tuple(
        name for name in dict.fromkeys((*stored.former_names, stored.key_name)) if name != key_name
    )
    if len(former) > FORMER_NAMES_MAX:
        raise KeyRefused(
            f"the topic's encryption.key has had {len(former)} other values, which is too many: set its"
            " encryption.key back to one of them"
        )
    return former
