"""Consuming with asyncio: records one by one or in batches, as a member of a group or without one.

async with Consumer("orders", group="billing") as consumer:
    async for record in consumer:
        ...
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable, Iterable
from datetime import datetime
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar, Unpack, overload

from rivven_client.arguments import check
from rivven_client.client_thread import ClientWorker
from rivven_client.consumer.core import BatchReading
from rivven_client.consumer.options import ConsumerOptions, Hook, check_batch_size
from rivven_client.failures import FailureKind, Refused
from rivven_client.formats import BYTES, Format
from rivven_client.inputs import Place
from rivven_client.record_values import loader, record_of
from rivven_client.records import Record

if TYPE_CHECKING:
    from confluent_kafka import TopicPartition

Value = TypeVar("Value")
Result = TypeVar("Result")
AsyncHook = Callable[[list[Place]], object]

WAIT_S = 0.25
"""How long the consumer's worker thread waits for records at a time.

Closing the consumer may take this long.
"""


class Consumer(Generic[Value]):
    """An asyncio consumer of topics, bound to one event loop.

    A record counts as processed when the next is requested, and the last one when `async with` exits without
    an exception. `on_assigned` and `on_revoked` get the partitions that were assigned or are about to be
    revoked; they may be coroutines and may use the consumer.
    """

    @overload
    def __init__(
        self: Consumer[bytes],
        *topics: str,
        group: str | None = None,
        on_assigned: AsyncHook | None = None,
        on_revoked: AsyncHook | None = None,
        **options: Unpack[ConsumerOptions],
    ) -> None: ...

    @overload
    def __init__(
        self,
        *topics: str,
        values: Format[Value],
        group: str | None = None,
        on_assigned: AsyncHook | None = None,
        on_revoked: AsyncHook | None = None,
        **options: Unpack[ConsumerOptions],
    ) -> None: ...

    def __init__(
        self,
        *topics: str,
        values: Format[Any] = BYTES,
        group: str | None = None,
        on_assigned: AsyncHook | None = None,
        on_revoked: AsyncHook | None = None,
        **options: Unpack[ConsumerOptions],
    ) -> None:
        self._load = loader(values)
        check("on_assigned", on_assigned, Hook | None)
        check("on_revoked", on_revoked, Hook | None)
        self._reading = BatchReading(
            topics, group, options, self._hook(on_assigned), self._hook(on_revoked), values
        )
        self._worker: ClientWorker | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._fetching: asyncio.Future[None] | None = None
        """The fetch that the consumer's worker thread is running.

        It goes on if the caller is cancelled, and owns the batch of records until it is done.
        """
        self._closed = False
        self.input = self._reading.input
        """The uncommitted records and offsets, which transactions track."""

    async def __aenter__(self) -> Self:
        try:
            await self._fetch(0)  # This joins the group and reports errors at once.
        except BaseException:
            await self._close(quietly=True)
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is not None and self._fetching is None:
            self._reading.give_back()
        await self._close(quietly=error is not None)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Record[Value]:
        while not self._closed:
            if self._fetching is None and (message := self._reading.take()) is not None:
                if self._load is None:  # saves a call for each record
                    content: Any = message.value()
                    return Record(message, content)
                return record_of(message, self._load)
            await self._fetch(WAIT_S)
        raise StopAsyncIteration

    async def _fetch(self, wait_s: float) -> None:
        self._reading.check_process()
        fetching = self._fetching = self._fetching or self._run(partial(self._reading.fetch, wait_s))
        await asyncio.wait([fetching])
        if self._fetching is fetching:
            self._fetching = None
        fetching.result()

    async def batches(self, max_records: int = 500) -> AsyncIterator[list[Record[Value]]]:
        """Yields the available records in batches of up to `max_records`. A batch counts as processed when
        the next is requested."""
        check_batch_size(max_records)
        async for first in self:
            yield self._reading.batch(first, max_records, self._load)

    async def commit(self) -> None:
        """Commits the offsets of all records that the application has received, including the newest."""
        await self._run(self._reading.commit)

    async def seek(self, topic: str, partition: int, offset: int) -> None:
        """Continues reading a partition at this offset."""
        await self._run(partial(self._reading.seek, topic, partition, offset))

    async def seek_time(self, when: datetime) -> None:
        """Seeks each assigned partition to its first record with a timestamp at or after `when`."""
        await self._run(partial(self._reading.seek_time, when))

    async def pause(self, places: Iterable[Place] | None = None) -> None:
        """Pauses these partitions, by default all that are assigned now, until `resume`."""
        await self._run(partial(self._reading.pause, places))

    async def resume(self, places: Iterable[Place] | None = None) -> None:
        """Resumes these partitions, by default all that are paused."""
        await self._run(partial(self._reading.resume, places))

    async def assignment(self) -> list[Place]:
        """The partitions that are read now."""
        return await self._run(self._reading.assignment)

    async def lag(self) -> dict[Place, int]:
        """Returns for each partition how many records the application has not received yet."""
        return await self._run(self._reading.lag)

    async def close(self) -> None:
        """Commit what was processed and leave the group. Loops over the consumer end."""
        await self._close(quietly=False)

    async def _close(self, *, quietly: bool) -> None:
        closed, self._closed = self._closed, True
        if closed or self._worker is None or self._reading.forked:
            return
        worker = self._worker
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def leave(fetching: asyncio.Future[None] | None = None) -> None:
            if fetching is not None:
                fetching.exception()  # No caller is left to receive the error.
            worker.run(partial(self._reading.close, quietly=quietly)).add_done_callback(left)

        def left(closing: asyncio.Future[None]) -> None:
            worker.stop()
            self._worker, error = None, closing.exception()
            if not done.done():
                done.set_result(None) if error is None else done.set_exception(error)

        # Callbacks survive the caller's cancellation; an unclosed consumer would keep its partitions.
        if self._fetching is None:
            leave()
        else:  # The fetch may be inside a hook, where librdkafka cannot be closed.
            self._fetching.add_done_callback(leave)
        await done

    def places(self) -> tuple[list[TopicPartition], Any]:
        """Returns the offsets to commit and the group metadata, for a transaction."""
        worker = self._worker
        try:
            asyncio.get_running_loop()  # The loop must not wait for the thread, which may wait for a hook.
        except RuntimeError:
            if worker is not None:
                return worker.call(self._reading.places)
        return self._reading.places()

    def _run(self, function: Callable[[], Result]) -> asyncio.Future[Result]:
        self._reading.check_process()
        if self._worker is None:
            if self._closed:
                raise Refused("the consumer is closed", FailureKind.INVALID)
            self._worker = ClientWorker("rivven-consumer")
            self._loop = asyncio.get_running_loop()
        return self._worker.run(function)

    def _hook(self, hook: AsyncHook | None) -> Hook | None:
        """Wraps a rebalance callback so that the worker thread can call it.

        The thread waits while the event loop runs the callback.
        """
        if hook is None:
            return None

        async def run(places: list[Place]) -> None:
            done = hook(places)
            if inspect.isawaitable(done):
                await done

        def call(places: list[Place]) -> None:
            if self._worker is not None and self._loop is not None:
                self._worker.wait_for(run(places), self._loop)

        return call
