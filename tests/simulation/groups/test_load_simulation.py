"""Seeded histories of one offsets partition: a load through an index finds what a replay of everything finds.

The journal is real. Leaders come and go, lose the uncommitted end of their log, and meet a full disk. Some
write no index, like version 0.5.0. A model of compaction removes whatever Kafka's rules allow, at any time.
The judge applies every record that was ever committed to a group machine.
"""

import asyncio
import random
from contextlib import suppress

import pytest

from rivven.errors import StorageFailed
from rivven.groups import stored_records
from rivven.groups.events import CommittedOffset, OffsetRemoved, OffsetStaged, OffsetStored
from rivven.groups.groups import GroupMachine
from rivven.groups.settings import GroupSettings
from rivven.log.compaction.batch import filter_records, without_records
from rivven.machine.state_machine import JournalRecord
from rivven.records.batch import batch_body, parse_header, read_records
from rivven.records.control import Marker, read_marker
from rivven.shards import live_records
from rivven.shards.journal import PartitionJournal
from rivven.shards.live_records import LiveIndex, LiveRecords
from rivven.shards.transactional_records import ProducerEpoch, TransactionalRecord, TransactionEnded
from tests.seeds import seeds
from tests.simulation.shard_loads import frequent_indexes
from tests.unit.clock import ManualClock
from tests.unit.groups.store import MemoryStore

USUAL_SEEDS = 12
SEEDS = seeds(USUAL_SEEDS)
TERMS = 10
PRODUCERS = [ProducerEpoch(number, 0) for number in range(3)]


def state_of(records):
    machine = GroupMachine(GroupSettings())
    for record in records:
        machine.apply(machine.decode(record))
    return machine.offsets, machine.pending.by_group


def records_of(batch):
    header = parse_header(batch)
    producer = ProducerEpoch(header.producer_id, header.producer_epoch)
    if header.is_control:
        return [TransactionalRecord.of(TransactionEnded(producer, read_marker(batch, 0, header)), None, None)]
    stored = read_records(batch, 0, header)
    if header.is_transactional:
        return [TransactionalRecord.of(producer, record.key, record.value) for record in stored]
    return [JournalRecord(record.key, record.value) for record in stored]


class World:
    def __init__(self, seed):
        self.seed, self.random = seed, random.Random(seed)
        self.store = MemoryStore(manual=True)
        self.history = []
        """Every record that has survived its term, whatever compaction has done since."""
        self.commits = 0
        self.records_skipped = 0

    def events(self):
        partitions = self.random.sample(range(12), self.random.randint(1, 3))
        producer, kind = self.random.choice(PRODUCERS), self.random.random()
        self.commits += 1
        offsets = [
            OffsetStored("g", "t", each, CommittedOffset(self.commits, -1, "", 0)) for each in partitions
        ]
        if kind < 0.35:
            return offsets
        if kind < 0.45:
            return [OffsetRemoved("g", "t", each) for each in partitions]
        if kind < 0.8:
            return [OffsetStaged(producer, each) for each in offsets]
        return [TransactionEnded(producer, Marker(self.random.random() < 0.6, 0))]

    async def term(self):
        store = self.store
        key = stored_records.INDEX_KEY if self.random.random() < 0.8 else None
        journal = PartitionJournal(store, ManualClock(), index_key=key)
        first = len(store.batches)
        loaded = [record async for record in journal.load()]
        assert state_of(loaded) == state_of(self.history), f"seed {self.seed}: the load differs"
        self.records_skipped += len(self.history) - journal.records_read
        appends = []
        for _ in range(self.random.randint(0, 40)):
            store.full = self.random.random() < 0.05
            # With half of the seeds, appends gather while earlier ones are synced.
            store.syncing = self.seed % 4 >= 2 and store.high_watermark < store.log_end_offset
            with suppress(StorageFailed):
                appends.append(journal.append([stored_records.encode(each) for each in self.events()]))
            if self.random.random() < 0.7:
                await asyncio.sleep(0)
            if self.random.random() < 0.4:
                store.commit()
        await journal.close()
        store.break_down()
        await asyncio.gather(*appends, return_exceptions=True)
        self.fail_over(first)

    def fail_over(self, first):
        """The successor has all that was committed, and any part of the rest."""
        store = self.store
        while store.batches and parse_header(store.batches[-1]).base_offset >= store.high_watermark:
            if self.random.random() < 0.3:
                break
            store.log_end_offset = parse_header(store.batches.pop()).base_offset
        store.full = False
        store.commit()
        self.history += [record for batch in store.batches[first:] for record in records_of(batch)]

    def compact(self):
        """Compact a prefix of the stable log. Markers and tombstones go as early as they may."""
        batches = self.store.batches
        outcomes, committed = {}, {}
        for batch in reversed(batches):
            header = parse_header(batch)
            if header.is_control:
                outcomes[header.producer_id] = read_marker(batch, 0, header).commit
            committed[header.base_offset] = (
                outcomes.get(header.producer_id) if header.is_transactional else True
            )
        stable = [committed[parse_header(batch).base_offset] for batch in batches] + [None]
        count = self.random.randint(0, stable.index(None))
        prefix = [(batch, parse_header(batch)) for batch in batches[:count]]
        newest = {
            record.key: record
            for batch, header in prefix
            if not header.is_control and committed[header.base_offset]
            for record in read_records(batch, 0, header)
        }
        keeps_tombstones = self.random.random() < 0.5
        staying = {each.offset for each in newest.values() if each.value is not None or keeps_tombstones}
        kept, unmarked = [], set()
        for batch, header in prefix:
            if header.is_control:
                if header.producer_id in unmarked or keeps_tombstones:
                    kept.append(batch)
                unmarked.discard(header.producer_id)
            elif cleaned := self.cleaned(batch, header, staying):
                kept.append(cleaned)
                unmarked.add(header.producer_id)
        batches[:count] = kept

    def cleaned(self, batch, header, staying):
        if staying.isdisjoint(range(header.base_offset, header.last_offset + 1)):
            return without_records(header) if self.random.random() < 0.1 else None
        body = batch_body(batch, 0, header)
        return filter_records(
            memoryview(batch), header, body, lambda span: header.base_offset + span.offset_delta in staying
        )

    async def run(self):
        with frequent_indexes(self.seed):
            for _ in range(TERMS):
                await self.term()
                if self.seed % 2 and self.random.random() < 0.5:
                    self.compact()
        return self


@pytest.mark.parametrize("seed", SEEDS)
async def test_loading_group_offsets_through_the_index_equals_replaying_the_entire_log(seed, monkeypatch):
    monkeypatch.setattr(live_records, "OFFSETS_PER_STEP", 3)  # So commits go on while an index is encoded.
    world = await World(seed).run()
    if seed < USUAL_SEEDS:  # Among the soak's many seeds, a rare history never gets an index.
        assert world.records_skipped > 0


def index_without_open_records(self, end, index=LiveRecords.index):
    return index(self, end)._replace(open=[])


def index_with_open_records_as_settled(self, end, index=LiveRecords.index):
    found = index(self, end)
    return LiveIndex(end, found.settled + found.open, [])


def index_with_later_end(self, end, index=LiveRecords.index):
    return index(self, end + 2)


def settle_without_overtaking(self, key, offset):
    self._drop_settled(key)
    self._settled[key] = offset


WITHOUT = {
    "open records are listed": ("index", index_without_open_records),
    "open records stay open": ("index", index_with_open_records_as_settled),
    "the tail begins where the index ends": ("index", index_with_later_end),
    "the later write counts": ("_commit_record", settle_without_overtaking),
    "a write overtakes open records": ("remove", LiveRecords._drop_settled),
}


@pytest.mark.medium
@pytest.mark.parametrize("rule", WITHOUT)
async def test_offsets_load_simulation_detects_each_disabled_safety_rule(rule, monkeypatch):
    monkeypatch.setattr(LiveRecords, *WITHOUT[rule])
    with pytest.raises(AssertionError, match="the load differs"):
        for seed in range(50):
            await World(seed).run()
