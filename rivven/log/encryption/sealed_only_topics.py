"""Marks the topics that have only sealed segments. A plain segment in such a topic is then a forgery.

A topic that is encrypted from its creation is marked with its first keys. This task marks the others: their
last plain segment was re-encrypted or deleted, or their key store is older than the mark. It runs on the
event loop, uses only the logs' state and the first bytes of files, and needs no key.

The *mark* is stored in the key store, apart from the data, so that somebody who can write to the disk cannot
add unencrypted records to such a topic. A mark that came too early would take a sound partition offline. So
no plain segment may begin between the check and the mark, and the removal of the last one is first made
durable by a commit round.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from functools import partial
from typing import Protocol
from uuid import UUID

from rivven.errors import RivvenError
from rivven.log.encryption_header import PlainRefused, load_header
from rivven.log.files import FileCache
from rivven.log.partition_log import PartitionLog
from rivven.log.segment import UNREAD, Segment
from rivven.log.segment_scan import BatchDamaged
from rivven.workers.threads import run_on_worker

POLL_SECONDS = 60.0
"""The interval at which encrypted topics that may still have unencrypted segments are checked again. With its
segments in memory, a partition takes about 10 µs.
"""

ROUNDS = 2
"""Commit rounds to wait for, so that a removed plain file cannot reappear. The running round may have begun
before the removal, but the next one has not."""

_log = logging.getLogger("rivven.log")


class MarkKeys(Protocol):
    """The methods of `keys.topic_keys.TopicKeys` that mark a topic as having only encrypted segments."""

    def unmarked_topics(self) -> set[UUID]:
        """The topics whose new segments are all encrypted, but which may still have unencrypted ones."""
        ...

    def block_plain_segments(self, topic_id: UUID) -> AbstractContextManager[None]:
        """Returns a context within which the topic begins no unencrypted segment."""
        ...

    async def mark_only_sealed(self, topic_id: UUID) -> bool:
        """Durably records that the topic has only encrypted segments. Returns False if its encryption was
        turned off. Raises RivvenError.
        """
        ...


class SealedSurvey:
    """Periodically marks topics that have only encrypted segments. `logs` includes offline partitions."""

    def __init__(
        self,
        logs: Callable[[], Iterable[PartitionLog]],
        keys: MarkKeys,
        pause: Callable[[float], Awaitable[None]] = asyncio.sleep,
    ) -> None:
        self._logs = logs
        self._keys = keys
        self._pause = pause

    async def run(self) -> None:
        """Check the topics until cancelled."""
        while True:
            await self.mark_topics()
            await self._pause(POLL_SECONDS)

    async def mark_topics(self) -> None:
        """Finds the encrypted topics that have no unencrypted segment left, and records that they must never
        have one again.
        """
        unmarked = self._keys.unmarked_topics()
        topics: dict[UUID, list[PartitionLog]] = {}
        for log in self._logs():
            if log.topic_id in unmarked:
                topics.setdefault(log.topic_id, []).append(log)
        for topic_id, logs in topics.items():
            try:
                await mark_if_only_sealed(self._keys, topic_id, logs)
            except RivvenError as error:
                _log.error("topic %s cannot be marked as only sealed: %s", topic_id, error)
            await asyncio.sleep(0)


async def mark_if_only_sealed(keys: MarkKeys, topic_id: UUID, logs: Sequence[PartitionLog]) -> bool:
    """Records durably that a topic has only encrypted segments, if none of its `logs` has another. Returns
    whether that is recorded.

    Raises RivvenError if the key store cannot be written.
    """
    # No plain segment may begin between the check of a log and the mark.
    with keys.block_plain_segments(topic_id):
        for log in logs:
            if not await _all_sealed(log):
                return False
            await asyncio.sleep(0)
        if not logs or not await keys.mark_only_sealed(topic_id):
            return False
    for log in logs:
        _refuse_plain(log)
    _log.info("topic %s has sealed segments only: plain ones are refused from now on", topic_id)
    return True


async def _all_sealed(log: PartitionLog) -> bool:
    """Whether all files and queued writes of the log are certainly encrypted."""
    if log.deleted or not log.online or not log.config.encryption_enabled:
        return False
    context = log.context
    try:
        loaded = log.usable()
        if loaded.replacing:
            return False
        # A plain file that was removed must not come back after a crash, so its removal is synced first.
        for _ in range(ROUNDS):
            if loaded.directory_dirty:
                context.committer.mark_dirty(log.writer)
            elif not log.writer.syncing:
                break
            await context.committer.round_end()
        held = [segment for segment in loaded.segments if segment.end_position]
        # `sealed` is None for a plain segment, and UNREAD until the file's header has been read.
        if any(segment.sealed is None for segment in held):
            return False
        unread = [segment for segment in held if segment.sealed is UNREAD]
        if not unread:
            return log.online
        sealed = await run_on_worker(
            context.threads, context.readers, partial(_load_and_check_headers, context.cache, unread)
        )
    except (OSError, RivvenError, BatchDamaged) as error:
        _log.debug("%s: its segments cannot be looked at: %s", log.path, error)
        return False
    return sealed and log.online


def _load_and_check_headers(cache: FileCache, segments: Sequence[Segment]) -> bool:
    return all(load_header(cache, segment) is not None for segment in segments if not segment.retired)


def _refuse_plain(log: PartitionLog) -> None:
    """Refuses unencrypted segments from now on. One that appeared after the topic was checked is a
    forgery."""
    if log.loaded is None:
        return
    for segment in log.loaded.segments:
        segment.only_sealed = True
        if segment.sealed is None and segment.end_position:
            log.take_offline(f"{segment.data.path}, {PlainRefused(segment.data.path)}")
