"""Sources for simulated bridges: a model of a partition of Apache Kafka, and a topic of the world itself."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, replace
from uuid import UUID

from rivven.errors import ErrorCode, RivvenError
from rivven.features.bridges.connection import SourceFailed
from rivven.features.bridges.source import LATEST
from rivven.protocol.messages import FetchResponse, MetadataResponse
from rivven.records.batch import CODEC_MASK, Record, assemble_batch, build_batch, parse_header
from rivven.records.control import Marker, build_marker


@dataclass(frozen=True)
class Written:
    """A batch of the model. `commit` is None unless it is a marker."""

    base: int
    last: int
    epoch: int
    time: int
    records: tuple[Record, ...] = ()
    producer: int = -1
    transactional: bool = False
    commit: bool | None = None
    codec: int = 0
    emptied: bool = False

    def encode(self):
        if self.commit is not None:
            built = build_marker(self.producer, 0, Marker(self.commit, 3), self.time)
        else:
            built = build_batch(
                self.records or [Record(self.base, self.time, b"", b"")],
                base_offset=self.base,
                codec=self.codec,
                producer_id=self.producer,
                producer_epoch=min(self.producer, 0),
                base_sequence=min(self.producer, 0),
                transactional=self.transactional,
            )
        header = parse_header(built)._replace(
            base_offset=self.base, leader_epoch=self.epoch, last_offset_delta=self.last - self.base
        )
        if self.emptied:
            return assemble_batch(
                header._replace(record_count=0, attributes=header.attributes & ~CODEC_MASK), b""
            )
        return assemble_batch(header, built[61:])


def committed(written):
    """The records of the model's batches that belong to no transaction, or to one that they commit."""
    found, held = {}, {}
    for batch in written:
        records = {record.offset: (record.key, record.value, record.timestamp) for record in batch.records}
        if batch.commit is not None:
            ended = held.pop(batch.producer, {})
            found |= ended if batch.commit else {}
        elif batch.transactional:
            held.setdefault(batch.producer, {}).update(records)
        else:
            found |= records
    return dict(sorted(found.items()))


class ModelPartition:
    """`history` has each batch as it was written, and `batches` what compaction and retention have left."""

    def __init__(self, world, retention_ms, start=0):
        self.world, self.random, self.retention_ms = world, world.random, retention_ms
        self.topic_id, self.leader, self.epoch = UUID(int=self.random.getrandbits(100)), 0, 0
        self.start = self.end = start
        self.history, self.batches, self.open, self.horizons, self.count = [], [], {}, {}, 0
        self.epochs, self.damaged = {0: start}, {}

    def add(self, size, **fields):
        batch = Written(self.end, self.end + size - 1, self.epoch, self.world.now_ms(), **fields)
        self.history.append(batch)
        self.batches.append(batch)
        self.end += size

    def produce(self, size=None, producer=None, key=None):
        """Producers 0, 1 and 7 are transactional, 2 is idempotent. Only a caller chooses 7."""
        random, records = self.random, []
        producer = random.choice((-1, 0, 1, 2)) if producer is None else producer
        for offset in range(self.end, self.end + (size or random.randint(1, 4))):
            self.count += 1
            value = random.choice((b"%d " % self.count * random.choice((1, 1, 200)),) * 3 + (None,))
            own, value = (key, value or b"kept") if key else (b"%d" % random.randrange(12), value)
            records.append(Record(offset, self.world.now_ms(), own, value))
        if producer in (0, 1, 7):
            self.open.setdefault(producer, self.end)
        fields = {
            "producer": producer,
            "transactional": producer in (0, 1, 7),
            "codec": random.choice((0, 1, 4)),
        }
        self.add(len(records), records=tuple(records), **fields)

    def end_transaction(self, producer):
        if self.open.pop(producer, None) is not None:
            self.add(1, producer=producer, transactional=True, commit=self.random.random() < 0.6)

    def elect(self):
        self.leader, self.epoch = self.random.randrange(2), self.epoch + 1
        self.epochs[self.epoch] = self.end

    def delete_before(self, offset):
        self.start = max(self.start, offset)
        self.batches = [batch for batch in self.batches if batch.last >= self.start]

    def truncate(self, count):
        """Lose the last batches, as an unclean election does."""
        self.end = max(self.start, self.batches[-min(count, len(self.batches))].base)
        self.history = [batch for batch in self.history if batch.last < self.end]
        self.batches = [batch for batch in self.batches if batch.last < self.end]
        self.epochs = {epoch: start for epoch, start in self.epochs.items() if start < self.end}
        self.open = {}
        for batch in self.history:
            if batch.commit is not None:
                del self.open[batch.producer]
            elif batch.transactional:
                self.open.setdefault(batch.producer, batch.base)

    def compact(self):
        """A tombstone, or a marker that no batch needs, goes `retention_ms` after the first pass over it."""
        stable, now = min(self.open.values(), default=self.end), self.world.now_ms()
        visible = {offset: each for offset, each in committed(self.history).items() if offset < stable}
        newest = {key: offset for offset, (key, _, _) in visible.items()}
        last_of = {batch.producer: batch.last for batch in self.batches if batch.producer >= 0}
        left, unmarked = [], set()

        def expired(offset):
            return self.horizons.setdefault(offset, now + self.retention_ms) <= now

        for batch in self.batches:
            kept = batch
            if batch.last < stable and batch.commit is None:
                live = (each for each in batch.records if newest.get(each.key) == each.offset)
                records = tuple(each for each in live if each.value is not None or not expired(each.offset))
                kept = replace(batch, records=records, emptied=not records)
            elif batch.last < stable and batch.producer not in unmarked and expired(batch.base):
                kept = replace(batch, emptied=True)
            if not kept.emptied or batch.last in (last_of.get(batch.producer), self.batches[-1].last):
                left.append(kept)
                if batch.transactional:
                    (unmarked.add if batch.commit is None else unmarked.discard)(batch.producer)
        self.batches = left

    def erase(self, offsets):
        """An emptied batch stays only as the last of its producer, or of the log."""
        last_of = {batch.producer: batch.last for batch in self.batches if batch.producer >= 0}
        needed, left = {*last_of.values(), self.batches[-1].last}, []
        for batch in self.batches:
            records = tuple(each for each in batch.records if each.offset not in offsets)
            if records or not batch.records or batch.last in needed:
                left.append(replace(batch, records=records, emptied=batch.commit is None and not records))
        self.batches = left

    def epoch_end(self, epoch):
        return min((start for later, start in self.epochs.items() if later > epoch), default=self.end)

    async def read(self, offset, size):
        """It cuts the last batch, as Kafka does."""
        wanted = [batch for batch in self.batches if batch.last >= offset][:8]
        batches = [self.damaged.get(batch.last) or batch.encode() for batch in wanted]
        return bytearray().join(batches)[: max(size, len(batches[0]) if batches else 0)]


class OwnPartition:
    """The first partition of a topic of the world, as its leader serves it."""

    def __init__(self, world, name):
        self.world, self.name = world, name

    topic_id = property(lambda self: self.world.image.topics[self.name].topic_id)
    leader = property(lambda self: self.world.row(0, self.name).leader)
    epoch = property(lambda self: self.world.row(0, self.name).leader_epoch)
    start = property(lambda self: self.copy.log_start_offset)
    end = property(lambda self: self.copy.high_watermark)

    @property
    def copy(self):
        copy = self.world.copy(self.leader, 0, self.name)
        if (
            not (copy and copy.leads and copy.leader_epoch == self.epoch)
            or copy.high_watermark < copy.epoch_start
        ):
            raise RivvenError("no leader", ErrorCode.NOT_LEADER_OR_FOLLOWER)
        copy.check_online()
        return copy

    def epoch_end(self, epoch):
        return self.copy.log.epoch_end_offset(epoch)[1]

    async def read(self, offset, size):
        reading = self.world.up[self.leader].request(self.copy.read_from(offset, size))
        await asyncio.wait([reading])
        if reading.cancelled():
            raise RivvenError("its node is gone", ErrorCode.NOT_LEADER_OR_FOLLOWER)
        return bytearray().join(reading.result().buffers)


class SimulatedSource:
    """Stands for `SourceCluster` and its connections. `partitions` has one partition for each topic."""

    def __init__(self, world, partitions, node=None):
        self.world, self.partitions, self.node = world, partitions, node

    async def travel(self):
        await self.world.travel()
        if self.world.source_is_down or self.world.unlucky():
            raise SourceFailed("address", "the source does not answer")

    def close(self):
        pass

    def usable(self, _connection):
        return True

    def version_of(self, _request):
        return self.world.fetch_version

    async def connect(self, node):
        await self.travel()
        return SimulatedSource(self.world, self.partitions, node)

    async def metadata(self, names):
        await self.travel()
        answer = MetadataResponse(cluster_id="source")
        for name in names:
            known = self.partitions[name]
            row = MetadataResponse.MetadataResponsePartition(leader_id=known.leader, leader_epoch=known.epoch)
            answer.topics.append(
                MetadataResponse.MetadataResponseTopic(name=name, topic_id=known.topic_id, partitions=[row])
            )
        return answer

    async def list_broker_offsets(self, node, epochs, timestamp):
        await self.travel()
        found = {}
        for place, epoch in epochs.items():
            known = self.partitions[place[0]]
            try:
                if (known.leader, known.epoch) == (node, epoch):
                    found[place] = known.end if timestamp == LATEST else known.start
            except RivvenError:
                continue
        return found

    async def send(self, request, newest, reserve):
        await self.travel()
        answer, by_id = FetchResponse(), min(newest or 99, self.world.fetch_version) > 12
        for topic in request.topics:
            entry, known = FetchResponse.PartitionData(), self.partitions[topic.topic]
            try:
                if by_id and topic.topic_id != known.topic_id:
                    raise RivvenError("another id", ErrorCode.UNKNOWN_TOPIC_ID)
                await self.fetch(known, topic.partitions[0], entry)
            except RivvenError as error:
                entry = FetchResponse.PartitionData(error_code=error.code)
            named = {"topic_id": topic.topic_id} if by_id else {"topic": topic.topic}
            answer.responses.append(FetchResponse.FetchableTopicResponse(**named, partitions=[entry]))
        await reserve(100)
        await self.travel()
        return answer

    async def fetch(self, known, asked, entry):
        if (known.leader, known.epoch) != (self.node, asked.current_leader_epoch):
            raise RivvenError("another leader", ErrorCode.FENCED_LEADER_EPOCH)
        entry.high_watermark, entry.log_start_offset, offset = known.end, known.start, asked.fetch_offset
        end = known.epoch_end(asked.last_fetched_epoch) if asked.last_fetched_epoch >= 0 else -1
        if 0 <= end < offset and offset >= known.start:
            entry.diverging_epoch = FetchResponse.EpochEndOffset(epoch=0, end_offset=end)
            return
        if not known.start <= offset <= known.end:
            raise RivvenError("not in the log", ErrorCode.OFFSET_OUT_OF_RANGE)
        entry.records = memoryview(await known.read(offset, self.world.random.choice((1, 500, 20_000))))
