"""Reads the newest or oldest records of a topic, for the review and the dry run of data rules.

Records are fetched as the caller, under the data rules in force, so they show only what the caller may read.
"""

from __future__ import annotations

from rivven.api.fetch import READ_COMMITTED
from rivven.api.offsets import EARLIEST, LATEST
from rivven.cluster.metadata.topic_state import Topic
from rivven.errors import ErrorCode, RivvenError
from rivven.http.admin.routes import AdminRequest
from rivven.http.relay.fetch import Fetched, fetch
from rivven.http.relay.in_process_client import InProcessClient, partitions_of
from rivven.http.relay.leaders import UNAVAILABLE
from rivven.records.record import Record
from rivven.workers.pool import WorkerPool

SAMPLE_BYTES_MAX = 1 << 20
"""The size limit of one sample, counting the keys, values and headers of all its records.

Limit (Data rules): stored records sampled for a dry run, in bytes. Refusal: further records are left out.
"""

FETCHES_MAX = 32
"""The most partitions that one sample fetches from."""


class RecordSample:
    """Samples a topic's records as the caller. `notes` collects what had to be left out."""

    def __init__(self, kafka: InProcessClient, workers: WorkerPool, call: AdminRequest, topic: str) -> None:
        self._kafka, self._workers, self._call, self._topic = kafka, workers, call, topic
        self.notes: list[str] = []

    async def newest(self, limit: int, *, spread: bool = False) -> list[tuple[int, Record]]:
        """Returns the newest records of the first non-empty partitions, or with `spread` some of each."""
        return await self._sample(limit, spread=spread, oldest=False)

    async def oldest(self, limit: int) -> list[tuple[int, Record]]:
        """Returns some of the oldest records of each partition."""
        return await self._sample(limit, spread=True, oldest=True)

    async def _sample(self, limit: int, *, spread: bool, oldest: bool) -> list[tuple[int, Record]]:
        kafka, call = self._kafka, self._call
        topic = kafka.topic(call, self._topic)
        partitions = partitions_of(topic)
        ends = await kafka.offsets(call, partitions, LATEST, READ_COMMITTED)
        starts = await kafka.offsets(call, ends, EARLIEST)
        if len(starts) < len(partitions):
            self.notes.append(f"{len(partitions) - len(starts)} partitions do not answer")
        found: list[tuple[int, Record]] = []
        room = SAMPLE_BYTES_MAX
        filled = sorted(partition for partition in starts if starts[partition] < ends[partition])[
            :FETCHES_MAX
        ]
        for done, partition in enumerate(filled):
            if not (wanted := (limit - len(found)) // (len(filled) - done if spread else 1)):
                break
            # Go back twice as far, because transaction markers take offsets too.
            offset = starts[partition] if oldest else max(starts[partition], ends[partition] - 2 * wanted)
            fetched = await self._fetch(topic, partition[1], offset)
            job = fetched.batches, fetched.aborted, wanted, room, oldest
            records, room, skipped = await self._workers.run("sample_records", *job)
            if skipped:
                self.notes.append(f"{skipped} records of partition {partition[1]} are too large for a trial")
            found += [(partition[1], Record(*each)) for each in (records if oldest else reversed(records))]
        return found

    async def _fetch(self, topic: Topic, partition: int, offset: int) -> Fetched:
        found = await fetch(self._kafka, self._call, topic, {partition: offset}, SAMPLE_BYTES_MAX)
        fetched = found[partition]
        if fetched.is_out_of_range or (fetched.error is not None and fetched.error.code in UNAVAILABLE):
            raise RivvenError(
                "the partition's leader or offsets have changed while its records were sampled; try again",
                ErrorCode.BROKER_NOT_AVAILABLE,
            )
        return fetched.checked()
