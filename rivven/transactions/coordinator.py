"""Runs this node's transaction state machines, and has markers written for every durable result.

`shards.service` loads and unloads the partitions of `__transaction_state` that this node leads. Everything
here runs on the event loop. A transaction ends in three steps:

1. The machine's Prepare state is committed. `_committed` sees it, and starts a task.
2. That task, `_complete_transaction`, delivers the marker to every partition, however long it takes.
3. It submits `MarkersWritten`, which completes the transaction.

The task stops when its shard fails or moves to another node. Whoever loads the shard next finds the Prepare
state, and begins again at step 2 (`_resume`). A partition may thus get a marker twice. Markers carry the
shard's leader epoch as their coordinator epoch, so that a partition can refuse those of a replaced
coordinator.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from msgspec.structs import replace

from rivven.clock import Clock
from rivven.cluster.metadata.topic_names import TRANSACTION_TOPIC
from rivven.core.tasks import Tasks, wait_for_event
from rivven.errors import RivvenError
from rivven.shards.service import RELOAD_SECONDS, Coordinator, CoordinatorLoading, Shard
from rivven.shards.store import PartitionStore
from rivven.shards.transactional_records import ProducerEpoch
from rivven.telemetry import Metrics
from rivven.transactions.machine import (
    MarkersPending,
    NeedsProducerId,
    TransactionMachine,
    TransactionRefused,
    TransactionSettings,
)
from rivven.transactions.markers import Markers
from rivven.transactions.state import (
    AbortTransaction,
    AddPartitions,
    DeleteId,
    EndTransaction,
    InitProducer,
    ListTransactions,
    MarkersWritten,
    State,
    StoredTransaction,
    TransactionCommand,
)
from rivven.transactions.stored_records import INDEX_KEY
from rivven.types import PartitionByName

PATIENCE_SECONDS = 2.0
"""How long a request waits for a transaction's markers to be written. Waiting here is faster than an error,
after which the client would back off and retry.
"""

_Shard = Shard[TransactionMachine]


class TransactionCoordinator(Coordinator[TransactionMachine]):
    topic = TRANSACTION_TOPIC
    contents = "transactions"
    index_key = INDEX_KEY
    writers = (InitProducer, AddPartitions, EndTransaction, AbortTransaction, DeleteId)
    refusals = (TransactionRefused,)

    def __init__(
        self,
        count: int,
        open_store: Callable[[int], PartitionStore] | None,
        settings: TransactionSettings,
        markers: Markers,
        next_producer_id: Callable[[], Awaitable[int]],
        clock: Clock,
        tasks: Tasks,
        metrics: Metrics,
    ) -> None:
        super().__init__(count, open_store, lambda: TransactionMachine(settings, self.deciding), clock, tasks)
        self._markers = markers
        self._next_producer_id = next_producer_id
        self._metrics = metrics
        self.report_to(metrics)
        self._ending: dict[str, asyncio.Event] = {}
        """By transactional id: an event that is set once its markers are written."""

    async def submit[Reply](self, command: TransactionCommand[Reply]) -> Reply:
        """Submits a command to the shard of its transactional id, and returns the reply. Raises RivvenError.

        It waits a short while for pending markers, both before it repeats a command that they held up and
        after it has ended a transaction. The result is durable even if the markers take longer.
        """
        try:
            reply: Reply = await self._submit_reserving_producer_id(command)
        except MarkersPending:
            await self._wait_ended(command.transactional_id)
            reply = await self._submit_reserving_producer_id(command)
        if isinstance(command, EndTransaction | AbortTransaction):
            await self._wait_ended(command.transactional_id)
        return reply

    def epoch_of(self, transactional_id: str) -> int:
        """The coordinator epoch, which rises with every fail-over. Raises NOT_COORDINATOR."""
        return self._shard(self.shard_of(transactional_id)).store.leader_epoch

    def has_added(self, transactional_id: str, producer: ProducerEpoch, partition: PartitionByName) -> bool:
        """Whether this node can tell without waiting that a partition is in the producer's transaction: that
        is durable, and no end has been decided since.
        """
        shard = self._shards.get(self.shard_of(transactional_id))
        return (
            shard is not None
            and shard.answers_at_once
            and shard.runner.committed.has_added(transactional_id, producer, partition)
            and shard.runner.deciding.has_added(transactional_id, producer, partition)
        )

    async def list_transactions(self, prefix: str = "") -> list[StoredTransaction]:
        return await self._gather(ListTransactions(prefix))

    async def clear(self, index: int, prefixes: tuple[str, ...]) -> None:
        """Abort a shard's transactions in namespaces that are being deleted, and delete their ids.

        Raises RivvenError, also while markers are still being written.
        """
        runner = self._shard(index).check()
        while found := [
            known
            for key, known in (runner.committed.by_id | runner.deciding.by_id).items()
            if key.startswith(prefixes)
        ]:
            ongoing = [each.transactional_id for each in found if each.state is State.ONGOING]
            await self._submit_all(index, [AbortTransaction(key) for key in ongoing])
            await self._submit_all(index, [DeleteId(each.transactional_id) for each in found])

    def machines(self) -> Iterator[TransactionMachine]:
        """The durable state of each loaded shard."""
        return (shard.runner.committed for shard in self._shards.values() if shard.loaded)

    def _objects_of(self, shard: _Shard) -> int:
        machine = shard.runner.committed
        # Of an idle id, the collector meets only its timer's entry. An open one has a set of partitions.
        return len(machine.by_id) // 4 + len(machine.open)

    def _made_by(self, command: Any, machine: TransactionMachine) -> str | None:
        makes = isinstance(command, InitProducer) and command.transactional_id not in machine.by_id
        return command.transactional_id if makes else None

    async def _submit_reserving_producer_id(self, command: Any) -> Any:
        """Submits a command, and once more with a newly reserved producer id if the machine asks for one."""
        index = self.shard_of(command.transactional_id)
        with suppress(NeedsProducerId):
            return await self.submit_to(index, command)
        try:
            fresh_id = await self._next_producer_id()
        except RivvenError as error:
            raise CoordinatorLoading(
                "the coordinator cannot reserve a new producer id now; try again"
            ) from error
        return await self.submit_to(index, replace(command, fresh_id=fresh_id))

    async def _wait_ended(self, transactional_id: str) -> None:
        if ended := self._ending.get(transactional_id):
            await wait_for_event(ended, PATIENCE_SECONDS)

    async def _resume(self, shard: _Shard) -> None:
        """Finishes the decided transactions that a newly loaded shard's last coordinator left without
        markers, and watches the shard for further commits and aborts.
        """
        shard.runner.on_commit.append(partial(self._committed, shard))
        self._committed(shard, tuple(shard.runner.committed.open.values()))

    def _committed(self, shard: _Shard, events: tuple[Any, ...]) -> None:
        for event in events:
            if isinstance(event, StoredTransaction) and event.ending and not shard.failed:
                ended = self._ending[event.transactional_id] = asyncio.Event()
                self._tasks.spawn(self._complete_transaction(shard, event, ended), "end a transaction")

    async def _complete_transaction(
        self, shard: _Shard, transaction: StoredTransaction, ended: asyncio.Event
    ) -> None:
        """Delivers a decided transaction's markers, sets `ended`, and completes the transaction."""
        marker = transaction.marker(shard.store.leader_epoch)
        await self._markers.deliver(
            marker, transaction.partitions, transaction.started_ms, lambda: not shard.failed
        )
        # The waiters run after the command below is decided, and can share its write.
        ended.set()
        if self._ending.get(transaction.transactional_id) is ended:
            del self._ending[transaction.transactional_id]
        # `deliver` gives up only if the shard has failed, so here all markers are committed.
        while not shard.failed:
            try:
                await shard.runner.submit(MarkersWritten(transaction))
            except RivvenError:
                await asyncio.sleep(RELOAD_SECONDS)
            else:
                self._metrics.transaction_ended(transaction.commits)
                return
