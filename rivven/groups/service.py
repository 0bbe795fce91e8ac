"""The group coordinator of this node: one machine, runner and journal per partition of `__consumer_offsets`.

It finds the machine of a group, loads machines at start, and asks them from time to time to expire offsets.
It decides nothing about groups. It raises only errors that clients of a coordinator know:
COORDINATOR_LOAD_IN_PROGRESS (14) while a shard loads, COORDINATOR_NOT_AVAILABLE (15) when it cannot be
served, and NOT_COORDINATOR (16) when this node does not lead its partition.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

from rivven.clock import Clock
from rivven.cluster.partition import Partition
from rivven.core.tasks import Tasks
from rivven.errors import ErrorCode, RivvenError, StorageFailed
from rivven.groups.commands import (
    CommitOffsets,
    DeleteGroup,
    DeleteOffsets,
    ExpireOffsets,
    ForgetTopics,
    GroupListing,
    ListGroups,
    OffsetTable,
)
from rivven.groups.groups import GroupMachine
from rivven.groups.journal import PartitionJournal, PartitionStore
from rivven.groups.settings import GroupSettings
from rivven.groups.sharding import shard_of
from rivven.groups.term import Term
from rivven.machine.runner import Runner

_log = logging.getLogger("rivven.coordinator")

EXPIRE_OFFSETS_PER_TURN = 1_000
"""Offsets checked before the event loop gets a turn (about a millisecond). A group counts as one more."""

FORGET_OFFSETS_PER_TURN = 500
"""Offsets removed by one command when topics are deleted: each is a record to write (about 5 µs)."""


RELOAD_SECONDS = 5.0
"""Interval between attempts to load unreadable shards. An attempt costs one read if nothing has changed."""

WRITE_PAUSE_SECONDS = 1.0
"""How long writing commands are refused at once after the log refused a write (disk full). Each refusal makes
the runner rebuild the deciding machine, which must not happen for every commit of every client."""

_WRITERS = (CommitOffsets, DeleteOffsets, DeleteGroup)


class CoordinatorLoading(RivvenError):
    """This shard is still being read; clients retry."""

    code = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS


class CoordinatorUnavailable(RivvenError):
    """This shard cannot be read or written; clients look for the coordinator again and retry."""

    code = ErrorCode.COORDINATOR_NOT_AVAILABLE


class NotCoordinator(RivvenError):
    """This node does not lead the shard's partition; clients look for the coordinator again."""

    code = ErrorCode.NOT_COORDINATOR


class _Shard:
    __slots__ = ("deleted", "failed", "failure", "loaded", "loading", "runner", "store", "writes_from")

    def __init__(self, store: PartitionStore, runner: Runner[GroupMachine]) -> None:
        self.store = store
        self.runner = runner
        self.loading: asyncio.Task[None] | None = None
        self.loaded = False
        self.failed = False
        self.failure: Exception | None = None
        """Why it could not be loaded."""
        self.deleted: set[str] = set()
        """Topics that were deleted while it loaded. Others may have their names by now."""
        self.writes_from = 0.0
        """Commands that write are refused until this moment (monotonic seconds)."""

    def check(self) -> Runner[GroupMachine]:
        if self.failed:
            raise CoordinatorUnavailable("the group coordinator is not available")
        if not self.loaded:
            if isinstance(self.store, Term) and self.store.overdue:
                raise CoordinatorUnavailable("the group coordinator waits for its followers")
            raise CoordinatorLoading("the group coordinator is loading")
        return self.runner


class GroupCoordinator:
    """Belongs to the event loop.

    `open_store(index)` gives the partition of a shard on a single node. In a cluster it is None, and shards
    come and go with `follow_role`. `topic_exists` is asked once per topic after loading, so that offsets of
    topics deleted just before a crash are removed.
    """

    def __init__(
        self,
        count: int,
        open_store: Callable[[int], PartitionStore] | None,
        settings: GroupSettings,
        clock: Clock,
        tasks: Tasks,
        topic_exists: Callable[[str], bool],
    ) -> None:
        self._settings = settings
        self._count = count
        self._clock = clock
        self._tasks = tasks
        self._topic_exists = topic_exists
        self._loaded: asyncio.Task[None] | None = None
        self._closed = False
        self._shards: dict[int, _Shard] = {}
        if open_store is not None:
            for index, store in enumerate(map(open_store, range(count))):
                self._shards[index] = _Shard(store, self._runner(store))

    def _runner(self, store: PartitionStore) -> Runner[GroupMachine]:
        """A shard with nothing in it yet."""
        journal = PartitionJournal(store, self._clock)
        return Runner(lambda: GroupMachine(self._settings), journal, self._clock, self._tasks)

    # -- life ------------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Begin to load all shards in the background, and to expire offsets."""
        self._loaded = self._tasks.spawn(self._load_all(self._shards.copy()), "load group coordinator")
        self._tasks.spawn(self._expire_forever(), "expire committed offsets")

    async def wait_loaded(self) -> None:
        """Wait until every shard has loaded or failed."""
        if self._loaded is not None:
            await asyncio.shield(self._loaded)

    async def close(self) -> None:
        """Answer waiting requests and make the rest durable. The owner cancels the background tasks."""
        self._closed = True
        for shard in self._shards.values():
            if isinstance(shard.store, Term):
                shard.store.end()  # The followers may be gone already.
            if shard.loaded:
                shard.failed = True
                await shard.runner.close()

    def follow_role(self, partition: Partition) -> None:
        """Stop the shard of a term that is over, and load it from the log if this node leads now."""
        if self._closed:
            return
        index = partition.index
        if (old := self._shards.get(index)) is not None:
            assert isinstance(old.store, Term) and old.loading is not None
            if old.store.current:
                return
            del self._shards[index]
            old.failed = True
            old.loading.cancel()
            old.store.end()
            self._tasks.spawn(old.runner.close(), f"stop group shard {index}")
        if partition.leads:
            term = Term(partition, lambda: self.follow_role(partition))
            shard = self._shards[index] = _Shard(term, self._runner(term))
            shard.loading = self._tasks.spawn(self._load(index, shard), f"load group shard {index}")

    async def _load_all(self, shards: dict[int, _Shard]) -> None:
        for index, shard in shards.items():
            await self._load(index, shard)

    async def _load(self, index: int, shard: _Shard) -> None:
        try:
            await shard.runner.start()
            shard.loaded, shard.failed = True, False
            await self._forget_missing_topics(shard)
        except (RivvenError, OSError, ValueError) as error:
            shard.failed = not shard.loaded
            if str(error) != str(shard.failure):
                _log.error("cannot load groups from __consumer_offsets-%d: %s", index, error)
            shard.failure = error
            if shard.failed and isinstance(error, StorageFailed):
                shard.loading = self._tasks.spawn(self._load_again(index, shard), f"load group shard {index}")

    async def _load_again(self, index: int, shard: _Shard) -> None:
        """Retry a shard that could not be read, because its keys may become available later."""
        await asyncio.sleep(RELOAD_SECONDS)
        shard.runner = self._runner(shard.store)
        await self._load(index, shard)
        if shard.loaded:
            _log.warning("groups of __consumer_offsets-%d are here again", index)

    async def _forget_missing_topics(self, shard: _Shard) -> None:
        runner = shard.runner
        topics = {topic for table in runner.committed.offsets.values() for topic in table}
        missing = frozenset(
            topic for topic in topics if topic in shard.deleted or not self._topic_exists(topic)
        )
        if missing:
            await _forget(runner, missing)

    # -- groups ----------------------------------------------------------------------------------------------

    async def submit(self, command: Any) -> Any:
        """The reply of the machine of `command.group_id`. Raises RivvenError with 14, 15 or 16."""
        try:
            return await self._ask(self._shard(command.group_id), command)
        except CoordinatorUnavailable:
            self._shard(command.group_id)  # This raises if the shard has moved while the command waited.
            raise

    def committed_offsets(self, group_id: str) -> OffsetTable:
        """Durable offsets by topic and partition, empty for an unknown group; not to be changed.

        Raises RivvenError with 14, 15 or 16.
        """
        return self._shard(group_id).check().committed.offsets_of(group_id)

    async def list_groups(self) -> list[GroupListing]:
        """Every group of this node. Raises RivvenError with 14 or 15 when any shard cannot answer."""
        listed: list[GroupListing] = []
        shards = list(self._shards.values())
        for shard in shards:
            shard.check()
        for shard in shards:
            listed += await self._ask(shard, ListGroups())
        return listed

    def topics_deleted(self, topics: frozenset[str]) -> Coroutine[Any, Any, None]:
        """Remove all offsets of topics that are gone. Shards that still load do so themselves afterwards.

        The shards are chosen at the call. One that comes later may have offsets of a new topic of that name.
        """
        for shard in self._shards.values():
            if not shard.loaded:
                shard.deleted |= topics
        return self._forget_in([shard for shard in self._shards.values() if shard.loaded], topics)

    async def _forget_in(self, shards: list[_Shard], topics: frozenset[str]) -> None:
        for shard in shards:
            if not shard.failed:
                try:
                    await _forget(shard.runner, topics)
                except RivvenError as error:
                    _log.error("offsets of deleted topics stay until the next start: %s", error)

    def _shard(self, group_id: str) -> _Shard:
        shard = self._shards.get(shard_of(group_id, self._count))
        if shard is None:
            raise NotCoordinator("another broker coordinates this group")
        return shard

    async def _ask(self, shard: _Shard, command: Any) -> Any:
        runner = shard.check()
        if isinstance(command, _WRITERS) and self._clock.monotonic() < shard.writes_from:
            raise CoordinatorUnavailable("the group coordinator is not available")
        try:
            if isinstance(shard.store, Term) and isinstance(command, _WRITERS):
                shard.store.partition.check_replicas()  # A refusal by the journal would end all rebalances.
            return await runner.submit(command)
        except RivvenError as error:
            if error.code is ErrorCode.KAFKA_STORAGE_ERROR:
                shard.writes_from = self._clock.monotonic() + WRITE_PAUSE_SECONDS
            # Storage codes mean nothing to a client of a coordinator; 15 makes it retry.
            raise CoordinatorUnavailable("the group coordinator is not available") from error

    # -- expiry ----------------------------------------------------------------------------------------------

    async def _expire_forever(self) -> None:
        while True:
            await asyncio.sleep(self._settings.check_interval_ms / 1000)
            await self.expire()

    async def expire(self) -> int:
        """Expire offsets and empty groups once, in all shards; returns the number of offsets removed."""
        count = 0
        for shard in list(self._shards.values()):
            if not shard.loaded or shard.failed:
                continue
            for group_ids in _slices(shard.runner.committed):
                try:
                    count += await shard.runner.submit(ExpireOffsets(group_ids))
                except RivvenError as error:
                    _log.error("offsets could not be expired: %s", error)
                    break
                await asyncio.sleep(0)
        return count


async def _forget(runner: Runner[GroupMachine], topics: frozenset[str]) -> None:
    command = ForgetTopics(topics, FORGET_OFFSETS_PER_TURN)
    while await runner.submit(command) == command.limit:
        pass  # each answer waits for a commit, so others get their turns in between


def _slices(machine: GroupMachine) -> Iterator[tuple[str, ...]]:
    """All groups in portions of bounded work."""
    portion: list[str] = []
    work = 0
    for group_id in list(machine.group_ids()):
        portion.append(group_id)
        work += 1 + sum(map(len, machine.offsets_of(group_id).values()))
        if work >= EXPIRE_OFFSETS_PER_TURN:
            yield tuple(portion)
            portion, work = [], 0
    if portion:
        yield tuple(portion)
