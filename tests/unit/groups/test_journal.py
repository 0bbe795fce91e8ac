"""The promises of `machine.journal.Journal`, kept over a partition log."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from rivven.clock import SystemClock
from rivven.errors import StorageFailed
from rivven.machine.journal import Entry, JournalCorrupt
from rivven.machine.state_machine import JournalRecord
from rivven.records.batch import build_batch, parse_header
from rivven.records.record import Record
from rivven.shards import journal as journal_module
from rivven.shards import loader as loading_module
from rivven.shards.journal import PartitionJournal
from rivven.shards.memory_pools import charged_record
from rivven.shards.transactional_records import ProducerEpoch, TransactionalRecord
from tests.unit.clock import ManualClock
from tests.unit.groups.store import MemoryStore

A, B, C = (JournalRecord(name, b"value of " + name) for name in (b"a", b"b", b"c"))
GONE = JournalRecord(b"a", None)


async def loaded(store: MemoryStore) -> list[JournalRecord]:
    return [record async for record in PartitionJournal(store, SystemClock()).load()]


async def settled() -> None:
    for _ in range(4):
        await asyncio.sleep(0)


async def test_group_journal_loads_live_records_in_order() -> None:
    store = MemoryStore()
    journal = PartitionJournal(store, SystemClock())
    await journal.append([A, B])
    await journal.append([C])
    assert await loaded(store) == [A, B, C]
    await journal.append([GONE, B])
    assert await loaded(store) == [C, B]


async def test_group_journal_appends_of_one_event_loop_turn_share_a_batch() -> None:
    store = MemoryStore()
    journal = PartitionJournal(store, SystemClock())
    entries: list[Entry] = []
    journal.on_entry = entries.append
    assert await asyncio.gather(journal.append([A]), journal.append([B, C])) == [1, 2]
    assert entries == [Entry(1, [A]), Entry(2, [B, C])]
    assert [parse_header(batch).record_count for batch in store.batches] == [3]
    assert await loaded(store) == [A, B, C]


async def test_group_journal_batch_ends_at_the_size_limit_but_never_inside_an_append(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(journal_module, "BATCH_BYTES_MAX", 120)
    store = MemoryStore()
    journal = PartitionJournal(store, SystemClock())
    await asyncio.gather(journal.append([A]), journal.append([A, B, C]), journal.append([B]))
    assert [parse_header(batch).record_count for batch in store.batches] == [1, 3, 1]


@pytest.mark.parametrize("producer", [None, ProducerEpoch(7, 2)])
async def test_group_journal_writes_the_same_bytes_as_the_general_builder_of_batches(producer) -> None:
    store, clock, topic_id = MemoryStore(), ManualClock(), bytes(range(16))
    fields = [(b"a", bytes(300), "User:änn", topic_id), (b"b", None, "", topic_id), (b"c", b"", "", b"")]
    make = charged_record if producer is None else partial(TransactionalRecord.of, producer)
    await PartitionJournal(store, clock).append([make(*each) for each in fields])
    headers = [[("principal", "User:änn".encode()), ("topic_id", topic_id)], [("topic_id", topic_id)], []]
    records = [Record(at, clock.now_ms(), *fields[at][:2], headers[at]) for at in range(3)]
    options = {"producer_id": 7, "producer_epoch": 2, "transactional": True} if producer else {}
    assert store.batches == [build_batch(records, leader_epoch=0, **options)]


async def test_group_journal_appends_complete_in_order_and_only_when_committed() -> None:
    store = MemoryStore(manual=True)
    journal = PartitionJournal(store, SystemClock())
    done: list[int] = []
    for index, record in enumerate((A, B)):
        journal.append([record]).add_done_callback(lambda _, index=index: done.append(index))
        await settled()
    assert done == [] and len(store.batches) == 2
    store.commit()
    await settled()
    assert done == [0, 1]


async def test_full_disk_fails_later_group_journal_appends_but_not_earlier_ones() -> None:
    store = MemoryStore(manual=True)
    journal = PartitionJournal(store, SystemClock())
    before = journal.append([A])
    await settled()
    store.full = True
    refused = journal.append([B])
    await settled()
    assert not refused.done(), "the earlier append must be settled first"
    store.full = False
    after = journal.append([C])
    store.commit()
    await before
    for future in (refused, after):
        with pytest.raises(StorageFailed):
            await future
    await settled()
    again = journal.append([C])
    await settled()
    store.commit()
    await again
    assert await loaded(store) == [A, C]


async def test_group_journal_append_made_while_a_failure_is_reported_fails_too() -> None:
    store = MemoryStore()
    journal = PartitionJournal(store, SystemClock())
    store.full = True
    refused = journal.append([A])
    late: list[asyncio.Future[None]] = []
    refused.add_done_callback(lambda _: late.append(journal.append([B])))
    with pytest.raises(StorageFailed):
        await refused
    store.full = False
    with pytest.raises(StorageFailed):
        await late[0]
    await settled()
    await journal.append([C])
    assert await loaded(store) == [C]


async def test_group_journal_accepts_nothing_after_a_lost_commit() -> None:
    store = MemoryStore(manual=True)
    journal = PartitionJournal(store, SystemClock())
    first = journal.append([A])
    await settled()
    second = journal.append([B])
    await settled()
    store.break_down()
    for future in (first, second):
        with pytest.raises(StorageFailed):
            await future
    with pytest.raises(StorageFailed):
        journal.append([C])


async def test_group_journal_does_not_write_the_appends_that_gathered_behind_a_lost_commit() -> None:
    store = MemoryStore(manual=True)
    journal = PartitionJournal(store, SystemClock())
    lost = journal.append([A])
    await settled()
    store.syncing = True
    gathered = journal.append([B])
    store.break_down()
    store.commit()
    assert [type(future.exception()) for future in (lost, gathered)] == [StorageFailed] * 2
    assert len(store.batches) == 1


async def test_group_journal_load_waits_until_the_recovered_tail_is_committed() -> None:
    store = MemoryStore()
    await PartitionJournal(store, SystemClock()).append([A])
    store.manual, store.high_watermark = True, 0
    loading = asyncio.create_task(loaded(store))
    await settled()
    assert not loading.done()
    store.commit()
    assert await loading == [A]


async def test_group_journal_load_reads_in_portions_and_across_offset_gaps(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(loading_module, "LOAD_BYTES", 1)
    store = MemoryStore()
    journal = PartitionJournal(store, SystemClock())
    for record in (A, B, C):
        await journal.append([record])
    del store.batches[1]  # compaction left a hole
    assert await loaded(store) == [A, C]
    del store.batches[1]  # and everything up to the end
    assert await loaded(store) == [A]


async def test_group_journal_load_skips_control_batches() -> None:
    store = MemoryStore()
    store.append_internal(build_batch([Record(0, 1, b"\0\0\0\1", b"\0\0\0\0\0\0")], control=True), 1)
    await PartitionJournal(store, SystemClock()).append([A])
    assert await loaded(store) == [A]


async def test_bad_checksum_stops_the_group_journal_load_and_is_reported() -> None:
    store = MemoryStore()
    await PartitionJournal(store, SystemClock()).append([A])
    store.batches[0][-1] ^= 1
    with pytest.raises(JournalCorrupt, match=r"^the coordinator's log has a bad checksum at offset 0$"):
        await loaded(store)


async def test_closing_the_group_journal_writes_appends_that_nobody_waited_for() -> None:
    store = MemoryStore()
    journal = PartitionJournal(store, SystemClock())
    future = journal.append([A])
    await journal.close()
    assert len(store.batches) == 1
    await future
    await journal.compact([], 0)  # the log's own compactor does it
    assert not journal.compaction_due and await loaded(store) == [A]
