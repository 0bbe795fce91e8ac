"""Asks a partition and its untiered twin the same questions, through the code that answers clients."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

from rivven.api.offsets import EARLIEST, MAX_TIMESTAMP, OffsetHandlers
from rivven.api.topic_log_access import TopicHandle, TopicHandles
from rivven.errors import OffsetOutOfRange, RivvenError
from rivven.log.retention import delete_records_before
from rivven.protocol.messages import ListOffsetsResponse
from rivven.records.batch import iterate_batches
from rivven.records.limits import RecordLimits
from tests.unit.log.transactional import visible

TRIES = 100


class Overtaken(Exception):
    """The partition has changed, or cannot answer for now, so the comparison ends."""


def handle_of(world, copy):
    unmetered = SimpleNamespace(meter_of=lambda _: None)
    replicas = world.up[world.row(copy.index).leader].replicas
    handles = TopicHandles(
        replicas, None, unmetered, None, RecordLimits(), clustered=True, rules_of=lambda *_: None
    )
    return TopicHandle(handles, None, copy.topic_name, 0, None)


class Comparison:
    def __init__(self, world, copy, twin):
        self.world, self.copy, self.twin, self.random = world, copy, twin, world.random
        self.state = self._state()
        self.handle = handle_of(world, copy)
        session = SimpleNamespace(awaits_bucket=self.random.random() < 0.3)
        self.context = SimpleNamespace(session=session, api_version=11, bridged=None)
        self.offsets = OffsetHandlers(SimpleNamespace(get=lambda *_: self.handle))

    def _state(self):
        copy = self.copy
        offsets = copy.log_start_offset, copy.high_watermark, copy.last_stable_offset
        return copy.leads, copy.log, copy.leader_epoch, offsets

    async def patiently(self, question):
        """Ask both. A client asks again after an error, and after an empty answer below the end."""
        for _ in range(TRIES):
            try:
                answer = await question(self.copy)
            except OffsetOutOfRange:
                assert self._state() != self.state, "out of range"
                raise Overtaken from None
            except RivvenError:
                answer = None
            if self._state() != self.state:
                raise Overtaken
            if answer is not None:
                return answer, await question(self.twin)
            await asyncio.sleep(0.02)
        raise Overtaken

    async def fetch(self, offset, size, *, committed):
        """Compare one answer, and return the offset after it."""
        end = self.copy.last_stable_offset if committed else self.copy.high_watermark

        async def ask(partition):
            wanted = size if partition is self.copy else 1 << 24
            buffers, _, aborted = await self.handle.read(
                partition, offset, wanted, committed_only=committed, at_least_one=True, context=self.context
            )
            batches = b"".join(buffers)
            pairs = [(each.first_offset, each.producer_id) for each in aborted or ()]
            return (batches, pairs) if batches or offset >= end else None

        remote = offset < self.copy.local_start_offset
        (batches, aborted), (all_batches, all_aborted) = await self.patiently(ask)
        headers = [header for _, header in iterate_batches(batches)]
        assert all_batches.startswith(batches) and (batches or offset >= end), "the batches differ"
        assert all(header.last_offset < end for header in headers), "the batches differ"
        assert len(headers) < 2 or len(batches) <= size, "the answer is too large"
        if committed:
            shown, expected = list(visible(batches, aborted)), list(visible(batches, all_aborted))
            assert shown == expected, "the committed records differ"
            self.world.seen["remote answers with aborts"] += remote and bool(aborted)
        self.world.seen["remote answers"] += remote
        return headers[-1].last_offset + 1 if headers else end

    async def list_offset(self, timestamp, bound):
        async def ask(partition):
            entry = ListOffsetsResponse.ListOffsetsPartitionResponse()
            await self.offsets._look_up_offset(self.context, partition, timestamp, bound, entry)
            return entry.offset, entry.timestamp, entry.leader_epoch if entry.offset < bound else None

        answer, expected = await self.patiently(ask)
        assert answer == expected, f"the offsets differ for {timestamp} below {bound}: {answer}, {expected}"
        self.world.seen["remote offsets"] += timestamp >= 0 <= answer[0] < self.copy.local_start_offset

    async def run(self, times, questions):
        """Some questions, or with None all records and times."""
        random = self.random
        start, end, stable = self.state[-1]
        await delete_records_before(self.twin.log, start)
        assert min(end, self.twin.last_stable_offset) == stable, "the stable ends differ"
        for committed in (False, True):
            offset = start
            while questions is None and offset < (stable if committed else end):
                offset = await self.fetch(offset, random.choice((1, 3000, 1 << 20)), committed=committed)
            for _ in range(questions or 10):
                size = random.choice((1, 3000, 1 << 20))
                await self.fetch(random.randint(start, end), size, committed=committed)
        asked = [random.choice(times) + random.randint(-1, 1) for _ in range(questions or 30)]
        for timestamp in (EARLIEST, MAX_TIMESTAMP, 0, *asked):
            await self.list_offset(timestamp, random.choice((end, stable)))
