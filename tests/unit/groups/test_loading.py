"""A load reads the live records and a bounded tail, in time slices."""

import asyncio
import gc
import itertools
from types import SimpleNamespace

import pytest

from rivven.core import time_slices
from rivven.core.time_slices import Scheduler
from rivven.groups import stored_records as group_records
from rivven.groups.events import OffsetRemoved
from rivven.machine.state_machine import JournalRecord
from rivven.records.batch import build_batch, parse_header, read_records
from rivven.records.control import Marker
from rivven.records.record import Record
from rivven.shards import index_writer
from rivven.shards.journal import PartitionJournal
from rivven.shards.live_records import INDEX_HEADER, LiveRecords
from rivven.shards.memory_pools import principal_of, topic_id_of, with_principal
from rivven.shards.transactional_records import ProducerEpoch, TransactionalRecord, TransactionEnded
from rivven.transactions import stored_records as transaction_records
from rivven.transactions.state import IdExpired
from tests.unit.clock import ManualClock
from tests.unit.groups.store import MemoryStore

KEY = b"index"
TAIL = 50
PRODUCER = ProducerEpoch(7, 0)


@pytest.fixture(autouse=True)
def short_tail(monkeypatch):
    monkeypatch.setattr(index_writer, "INDEX_AFTER_MIN", TAIL)
    thresholds = gc.get_threshold()
    yield
    gc.set_threshold(*thresholds)  # A test's loop ends before its scheduler restores them.


async def opened(store, *, index_key=KEY, scheduler=None):
    journal = PartitionJournal(store, ManualClock(), index_key=index_key, turns=scheduler)
    records = [record async for record in journal.load()]
    await asyncio.sleep(0)
    return SimpleNamespace(journal=journal, records=records, read=journal.records_read)


async def commit(journal, keys, rounds):
    for number in range(rounds):
        await journal.append([JournalRecord(b"%d" % key, b"%d" % number) for key in keys])


def indexes(store):
    return [batch for batch in store.batches if next(read_records(batch, 0, parse_header(batch))).key == KEY]


async def test_loading_group_offsets_after_many_commits_reads_only_live_records_and_a_short_log_tail():
    store = MemoryStore()
    journal = (await opened(store)).journal
    await journal.append([with_principal(JournalRecord(b"old", b"value"), "User:ann", bytes(16))])
    await commit(journal, range(10), 100)
    load = await opened(store)
    assert load.records == [(b"old", b"value"), *((b"%d" % key, b"99") for key in range(10))]
    assert (principal_of(load.records[0]), topic_id_of(load.records[0])) == ("User:ann", bytes(16))
    assert load.read <= 11 + TAIL


async def test_group_offsets_log_without_an_index_is_read_fully_only_on_the_first_load():
    store = MemoryStore()
    await commit((await opened(store, index_key=None)).journal, range(10), 100)
    first, second = await opened(store), await opened(store)
    assert (first.read, second.read) == (1_000, 11)
    assert first.records == second.records
    assert len(indexes(store)) == 1


async def test_open_transaction_does_not_prevent_indexing_the_group_offsets_log():
    store = MemoryStore()
    journal = (await opened(store)).journal
    await journal.append([JournalRecord(b"held", b"before")])
    await journal.append([TransactionalRecord.of(PRODUCER, b"held", b"staged")])
    await commit(journal, range(10), 100)
    load = await opened(store)
    assert load.read <= 12 + TAIL
    assert load.records[:2] == [(b"held", b"before"), (b"held", b"staged")]
    assert load.records[1].part == PRODUCER


async def test_loading_group_offsets_skips_transaction_markers_and_tombstones_before_the_index():
    store = MemoryStore()
    journal = (await opened(store)).journal
    for number in range(200):
        await journal.append([TransactionalRecord.of(PRODUCER, b"kept", b"%d" % number)])
        await journal.append(
            [TransactionalRecord.of(TransactionEnded(PRODUCER, Marker(True, 0)), None, None)]
        )
        await journal.append([JournalRecord(b"%d" % number, b"value"), JournalRecord(b"%d" % number, None)])
    load = await opened(store)
    assert load.read <= 1 + TAIL
    assert [type(record) for record in load.records] == [JournalRecord]
    assert load.records == [(b"kept", b"199")]


async def test_index_of_the_group_offsets_log_is_written_sooner_when_records_are_large():
    store = MemoryStore()
    journal = (await opened(store)).journal
    for _ in range(20):
        await journal.append([JournalRecord(b"group", bytes(20_000))])
    assert (await opened(store)).read <= 3


@pytest.mark.medium
async def test_index_of_a_large_group_offsets_log_is_rewritten_rarely_and_copies_no_records():
    store = MemoryStore()
    journal = (await opened(store)).journal
    await commit(journal, range(2_000), 1)
    await commit(journal, range(10), 300)
    assert 2 <= len(indexes(store)) <= 3
    assert store.log_end_offset == 5_000 + len(indexes(store))
    assert max(map(len, indexes(store))) < 2_000


async def test_group_offsets_index_refused_by_a_full_disk_is_written_after_the_next_commit():
    store = MemoryStore()
    await commit((await opened(store, index_key=None)).journal, range(10), 10)
    store.full = True
    journal = (await opened(store)).journal
    store.full = False
    assert not indexes(store)
    await commit(journal, range(1), 2)
    assert len(indexes(store)) == 1


async def test_committed_value_that_imitates_the_group_offsets_index_hides_no_record_at_load():
    store = MemoryStore()
    journal = (await opened(store)).journal
    await commit(journal, range(10), 10)
    await journal.append([JournalRecord(b"imitation", bytes(indexes(store)[0]))])
    load = await opened(store)
    assert len(load.records) == 11
    assert load.read <= 11 + TAIL


@pytest.mark.parametrize("stored", [b"\x01", b"\x02" + bytes(12), b"\x01" + bytes(12) + b"not zlib"])
async def test_unreadable_group_offsets_index_is_ignored_with_a_warning(stored, caplog):
    store = MemoryStore()
    await commit((await opened(store)).journal, range(10), 10)
    store.append_internal(build_batch([Record(0, 0, KEY, None, ((INDEX_HEADER, stored),))]), 0)
    assert len((await opened(store)).records) == 10
    assert "an index of live records is ignored" in caplog.text


async def test_loading_group_offsets_falls_back_to_the_previous_value_if_log_repair_dropped_the_latest():
    store = MemoryStore()
    journal = (await opened(store)).journal
    await journal.append([JournalRecord(b"damaged", b"older")])
    await journal.append([JournalRecord(b"damaged", b"lost")])
    await commit(journal, range(10), 10)
    del store.batches[1]
    store.has_lost_records = True
    assert (await opened(store)).records[0] == (b"damaged", b"older")


async def test_unexpected_record_in_the_group_offsets_log_stops_indexing_and_is_still_loaded(caplog):
    store = MemoryStore()
    journal = (await opened(store)).journal
    store.append_internal(build_batch([Record(0, 0, b"foreign", b"value")]), 0)
    await commit(journal, range(10), 10)
    assert (await opened(store)).records[0] == (b"foreign", b"value")
    assert "indexing stops" in caplog.text


async def test_fifty_concurrent_group_offset_loads_share_one_time_slice_per_event_loop_turn(monkeypatch):
    stores = [MemoryStore() for _ in range(50)]
    for store in stores:
        await commit((await opened(store, index_key=None)).journal, range(100), 1)
    # The clock counts work: each record takes a twentieth of a slice.
    work, put = [0], LiveRecords.put

    def counted(*arguments):
        work[0] += 1
        put(*arguments)

    async def read_later(offset, max_bytes, store):
        await asyncio.sleep(0)
        return await MemoryStore.read_from(store, offset, max_bytes)

    for store in stores:
        store.read_from = lambda *arguments, store=store: read_later(*arguments, store)
    monkeypatch.setattr(LiveRecords, "put", counted)
    monkeypatch.setattr(time_slices, "time", SimpleNamespace(perf_counter=lambda: work[0]))
    scheduler, seen = Scheduler(20), []
    loads = asyncio.gather(*(opened(store, scheduler=scheduler) for store in stores))
    while not loads.done():
        seen.append(work[0])
        await asyncio.sleep(0)
    assert [len(load.records) for load in loads.result()] == [100] * 50
    assert max(after - before for before, after in itertools.pairwise(seen)) <= 2 * 20


def test_group_offsets_index_record_looks_like_a_harmless_tombstone_to_older_versions():
    assert group_records.decode(JournalRecord(group_records.INDEX_KEY, None)) == OffsetRemoved("", "", -1)
    assert transaction_records.decode(JournalRecord(transaction_records.INDEX_KEY, None)) == IdExpired("")
