"""The state machines of one internal topic on this node, which the group and transaction coordinators share.

In a cluster a shard lasts for one `Term` of leadership. The next leader builds a new one from the log, so
nothing is handed over. All of it runs on the event loop.

The runner keeps the state machine twice: the `deciding` copy includes decisions that are not committed yet,
and the `committed` copy has only durable events. A *lease* is the time for which this node is sure to lead.

| state      | `loaded` | `failed` | clients get                                                     |
|------------|----------|----------|-----------------------------------------------------------------|
| loading    | no       | no       | COORDINATOR_LOAD_IN_PROGRESS (14), or 15 if the term is overdue |
| serving    | yes      | no       | replies, or 15 while the partition cannot be written            |
| unreadable | no       | yes      | COORDINATOR_NOT_AVAILABLE (15); a storage error is retried      |
| unloaded   | either   | yes      | NOT_COORDINATOR (16), because it is no longer among the shards  |

Clients of a coordinator know no storage errors, so those are translated. No reply leaves a node that may have
been replaced: without a lease it first waits for proof that it still leads (`Partition.confirm`).
"""

from __future__ import annotations

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any, ClassVar

from rivven.clock import Clock
from rivven.cluster.partition import Partition
from rivven.core.tasks import Tasks
from rivven.core.time_slices import Scheduler, current_time_slice
from rivven.errors import ErrorCode, RivvenError, StorageFailed
from rivven.machine.command import Command
from rivven.machine.journal import EntryRefused
from rivven.machine.runner import Runner, steady_ms
from rivven.machine.state_machine import StateMachine
from rivven.shards.journal import PartitionJournal
from rivven.shards.leader_term import Term
from rivven.shards.sharding import shard_of
from rivven.shards.store import PartitionStore
from rivven.telemetry import Metrics

_log = logging.getLogger("rivven.coordinator")

RELOAD_SECONDS = 5.0
"""Interval between attempts to load unreadable shards. An attempt costs one read if nothing has changed."""

WRITE_PAUSE_SECONDS = 1.0
"""How long a coordinator refuses writing commands at once after its log has refused a write, as on a full
disk.

Each refused write makes it rebuild its in-memory state, which must not happen for every commit of every
client.
"""

COMMANDS_AT_ONCE = 50
"""How many commands of a bulk operation are decided before their write is awaited."""


class CoordinatorLoading(RivvenError):
    """The coordinator is still reading its partition of the internal topic. Clients retry."""

    code = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS


class CoordinatorUnavailable(RivvenError):
    """The coordinator cannot read or write its partition of the internal topic. Clients look for the
    coordinator again, and retry.
    """

    code = ErrorCode.COORDINATOR_NOT_AVAILABLE


class NotCoordinator(RivvenError):
    """This node does not lead the shard's partition; clients look for the coordinator again."""

    code = ErrorCode.NOT_COORDINATOR


class Shard[M: StateMachine]:
    """One partition of a coordinator's internal topic with its state machine, for as long as this node leads
    it.
    """

    def __init__(self, store: PartitionStore, journal: PartitionJournal, runner: Runner[M]) -> None:
        self.store = store
        self.journal = journal
        self.runner = runner
        self.loading: asyncio.Task[None] | None = None
        self.loaded = False
        self.failed = False
        self.failure: Exception | None = None
        """The error of the last failed attempt to load the shard."""
        self.writes_from = 0.0
        """Commands that write are refused until this moment (monotonic seconds)."""

    @property
    def is_loading(self) -> bool:
        """Whether the shard is loading and will be served soon. False if its load has failed, as for lack of
        keys, or waits too long for followers: a restart must not wait for those.
        """
        if self.loaded or self.failed:
            return False
        return not (isinstance(self.store, Term) and self.store.overdue)

    @property
    def answers_at_once(self) -> bool:
        """Whether the shard is served, and a reply needs no further proof that this node leads."""
        if self.failed or not self.loaded:
            return False
        return not isinstance(self.store, Term) or self.store.partition.leased

    def check(self) -> Runner[M]:
        """Returns the shard's runner, or raises the coordinator error that says why it is not served."""
        if self.failed:
            raise CoordinatorUnavailable("the coordinator is not available")
        if not self.loaded:
            if isinstance(self.store, Term) and self.store.overdue:
                raise CoordinatorUnavailable(
                    "the coordinator cannot load until its followers have copied its log"
                )
            raise CoordinatorLoading("the coordinator is loading")
        return self.runner

    async def confirm(self, since: float | None = None) -> None:
        """Waits for proof that this node still leads the shard's partition (`Partition.confirm`). Raises
        CoordinatorUnavailable."""
        if isinstance(self.store, Term):
            try:
                await self.store.partition.confirm(since)
            except RivvenError as error:
                raise CoordinatorUnavailable("another broker may be the coordinator by now") from error


class Coordinator[M: StateMachine](ABC):
    """Runs the state machines for the partitions of one internal topic, on the event loop.

    `open_store(index)` gives the partition of a shard on a single node. In a cluster it is None, and shards
    come and go with `follow_role`.
    """

    topic: ClassVar[str]
    contents: ClassVar[str]
    """A phrase for log messages that says what the internal topic stores."""
    index_key: ClassVar[bytes]
    """The record key of the indexes that speed up loading the internal topic. Every reader of the topic must
    be able to parse it.
    """
    writers: ClassVar[tuple[type, ...]]
    """The types of commands that write, and so are refused at once while the partition cannot be written."""
    refusals: ClassVar[tuple[type[RivvenError], ...]] = (EntryRefused,)
    """The errors that reach the caller unchanged, instead of as COORDINATOR_NOT_AVAILABLE."""

    def __init__(
        self,
        count: int,
        open_store: Callable[[int], PartitionStore] | None,
        machine: Callable[[], M],
        clock: Clock,
        tasks: Tasks,
    ) -> None:
        self._count = count
        self._machine = machine
        self._clock = clock
        self._tasks = tasks
        self._loaded: asyncio.Task[None] | None = None
        self._closed = False
        self._turns = Scheduler()
        """All shards that load or wake share one time slice in each turn of the loop."""
        self._reported_to: Metrics | None = None
        self.admit: Callable[[str], None] | None = None
        """A check before a group or id is created, set once tenants exist. It raises a RivvenError."""
        self._objects_unloaded = 0
        """The objects of the shards that this node has stopped leading. See `lasting_objects`."""
        self._shards: dict[int, Shard[M]] = {}
        if open_store is not None:
            for index, store in enumerate(map(open_store, range(count))):
                self._shards[index] = self._new_shard(store)

    def _new_shard(self, store: PartitionStore) -> Shard[M]:
        journal = PartitionJournal(store, self._clock, index_key=self.index_key, turns=self._turns)
        runner = Runner(self._machine, journal, self._clock, self._tasks, timed=True, turns=self._turns)
        return Shard(store, journal, runner)

    @abstractmethod
    async def _resume(self, shard: Shard[M]) -> None:
        """Resume the work that the previous coordinator of a newly loaded shard left unfinished."""

    @abstractmethod
    def _made_by(self, command: Any, machine: M) -> str | None:
        """Returns the group or transactional id that the command would create, or None."""

    @abstractmethod
    def _objects_of(self, shard: Shard[M]) -> int:
        """Estimate what a shard costs a full garbage collection, in objects. Any thread may call it."""

    @property
    def lasting_objects(self) -> int:
        """Estimates how many long-lived objects the shards hold. `app.process_tuning.freeze_after_growth`
        acts when it rises.

        Shards that were unloaded still count. Otherwise a shard that leaves and is loaded again between two
        collections would show no growth, although all its objects are new.
        """
        return self._objects_unloaded + sum(map(self._objects_of, list(self._shards.values())))

    def start(self) -> None:
        """Begin to load all shards in the background."""
        self._loaded = self._tasks.spawn(self._load_all(self._shards.copy()), f"load {self.contents}")

    def report_to(self, metrics: Metrics) -> None:
        """Report the loads of shards in the metrics."""
        self._reported_to = metrics
        metrics.watch_loading(self.topic, self.shards_loading)

    def shards_loading(self) -> int:
        """The number of shards that this node is to serve, and is still loading."""
        return sum(shard.is_loading for shard in self._shards.values())

    def shards_settled(self) -> int:
        """The number of shards that are not loading: they are served, or waiting for them would not help."""
        return len(self._shards) - self.shards_loading()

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
        """Reacts to a change of a partition's leadership: stops its old shard, and loads a new one from the
        log if this node leads now.
        """
        if self._closed:
            return
        index = partition.index
        if (old := self._shards.get(index)) is not None:
            assert isinstance(old.store, Term)
            assert old.loading is not None
            if old.store.current:
                return
            del self._shards[index]
            self._objects_unloaded += self._objects_of(old)
            old.failed = True
            old.loading.cancel()
            old.store.end()
            self._tasks.spawn(old.runner.close(), f"stop {self.topic}-{index}")
        if partition.leads:
            term = Term(partition, lambda: self.follow_role(partition))
            shard = self._shards[index] = self._new_shard(term)
            shard.loading = self._tasks.spawn(self._load(index, shard), f"load {self.topic}-{index}")

    async def _load_all(self, shards: dict[int, Shard[M]]) -> None:
        for index, shard in shards.items():
            await self._load(index, shard)

    async def _load(self, index: int, shard: Shard[M]) -> None:
        """Reads a shard from its log and resumes its work. An error is logged, and not raised."""
        began = self._clock.monotonic()
        try:
            await shard.runner.start()
            shard.loaded = True
            shard.failed = False
            self._report_load(index, shard.journal, self._clock.monotonic() - began)
            await self._resume(shard)
        except (RivvenError, OSError, ValueError) as error:
            # If only `_resume` has failed, the shard is served all the same.
            shard.failed = not shard.loaded
            if str(error) != str(shard.failure):
                _log.error("cannot load %s from %s-%d: %s", self.contents, self.topic, index, error)
            shard.failure = error
            if shard.failed and isinstance(error, StorageFailed):
                shard.loading = self._tasks.spawn(
                    self._load_again(index, shard), f"load {self.topic}-{index}"
                )

    def _report_load(self, index: int, journal: PartitionJournal, seconds: float) -> None:
        if not journal.records_read:  # Most partitions of a small cluster are empty.
            return
        _log.info(
            "loaded %s from %s-%d in %.3f s: %d live records, of %d read",
            self.contents,
            self.topic,
            index,
            seconds,
            journal.records_loaded,
            journal.records_read,
        )
        if self._reported_to is not None:
            self._reported_to.shard_loaded(self.topic, seconds, journal.records_read)

    async def _load_again(self, index: int, shard: Shard[M]) -> None:
        """Retry a shard that could not be read, because its keys may become available later."""
        await asyncio.sleep(RELOAD_SECONDS)
        fresh = self._new_shard(shard.store)
        shard.journal = fresh.journal
        shard.runner = fresh.runner
        await self._load(index, shard)
        if shard.loaded:
            _log.warning("%s of %s-%d are here again", self.contents, self.topic, index)

    def deciding(self) -> list[M]:
        """Returns the speculative state machines of all shards, including uncommitted decisions."""
        return [shard.runner.deciding for shard in self._shards.values()]

    def committed(self) -> list[M]:
        """The durable state of the shards that this node serves."""
        return [
            shard.runner.committed for shard in self._shards.values() if shard.loaded and not shard.failed
        ]

    def shard_of(self, key: str) -> int:
        """The index of the internal topic's partition that keeps this group id or transactional id."""
        return shard_of(key, self._count)

    def moment(self) -> float:
        """The present time of the monotonic clock, in seconds, to pass to `confirm` as `since`."""
        return self._clock.monotonic()

    def steady_ms(self) -> int:
        """The present time, as the machines' deadlines count it."""
        return steady_ms(self._clock)

    async def confirm(self, index: int, since: float | None = None) -> None:
        """Waits for proof that this node still leads a shard, before the shard is read without a command.

        Raises CoordinatorLoading, CoordinatorUnavailable or NotCoordinator.
        """
        shard = self._shard(index)
        shard.check()
        try:
            await shard.confirm(since)
        except CoordinatorUnavailable:
            self._shard(index)  # This raises if the shard has moved meanwhile.
            raise

    async def current(self, index: int, since: float) -> M:
        """Waits for proof that this node still leads a shard, and returns its state machine for reading. It
        is the copy that includes uncommitted decisions and in-memory state.
        """
        await self.confirm(index, since)
        return self._shard(index).check().deciding

    async def submit_to[Reply](self, index: int, command: Command[Reply]) -> Reply:
        """Submit a command to one shard and return its reply. It is decided before anything is awaited."""
        shard = self._shard(index)
        if self.admit is not None and (key := self._made_by(command, shard.check().deciding)):
            self.admit(key)
        try:
            return await self._ask(shard, command)
        except CoordinatorUnavailable:
            self._shard(index)  # This raises if the shard has moved while the command waited.
            raise

    async def _submit_all(self, index: int, commands: list[Any]) -> None:
        """Decide many commands, so that several share a write. Raises the first error."""
        for first in range(0, len(commands), COMMANDS_AT_ONCE):
            asked = (self.submit_to(index, each) for each in commands[first : first + COMMANDS_AT_ONCE])
            for reply in await asyncio.gather(*asked, return_exceptions=True):
                if isinstance(reply, BaseException):
                    raise reply

    async def _gather(self, command: Any) -> list[Any]:
        """Submits a command to every shard, and joins the lists that they return. Raises if any cannot
        answer."""
        listed: list[Any] = []
        shards = list(self._shards.values())
        for shard in shards:
            shard.check()
        for shard in shards:
            listed += await self._ask(shard, command)
            if current_time_slice().over():  # A shard answers without yielding.
                await current_time_slice().next()
        return listed

    def _shard(self, index: int) -> Shard[M]:
        shard = self._shards.get(index)
        if shard is None:
            raise NotCoordinator("another broker is the coordinator")
        return shard

    async def _ask[Reply](self, shard: Shard[M], command: Command[Reply]) -> Reply:
        """Submits a command to a shard, and returns the reply once this node is sure that it still leads."""
        runner = shard.check()
        if isinstance(command, self.writers) and self._clock.monotonic() < shard.writes_from:
            raise CoordinatorUnavailable("the coordinator is not available")
        try:
            if isinstance(shard.store, Term) and isinstance(command, self.writers):
                shard.store.partition.check_replicas()  # A refusal by the journal would end all rebalances.
            reply: Reply = await runner.submit(command)
        except self.refusals:
            await shard.confirm()  # A refusal from an old state, such as PRODUCER_FENCED, can be fatal.
            raise
        except RivvenError as error:
            if error.code is ErrorCode.KAFKA_STORAGE_ERROR:
                shard.writes_from = self._clock.monotonic() + WRITE_PAUSE_SECONDS
            # Storage codes mean nothing to a client of a coordinator; 15 makes it retry.
            raise CoordinatorUnavailable("the coordinator is not available") from error
        if isinstance(shard.store, Term) and not shard.store.partition.leased:
            await shard.confirm()
        return reply
