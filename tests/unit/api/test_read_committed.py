"""Markers in a partition, and what Fetch and ListOffsets show of transactions."""

import asyncio
import errno

import pytest

from rivven.api.offsets import LATEST, MAX_TIMESTAMP, OffsetHandlers
from rivven.errors import ErrorCode as E
from rivven.errors import RivvenError
from rivven.protocol import messages as m
from rivven.records.batch import iterate_batches, parse_header
from rivven.records.control import Marker
from rivven.testing.files import Fault
from tests.unit.api.fetching import Fetched
from tests.unit.api.requests import context, fetch, handles_of
from tests.unit.cluster.markers import write_marker
from tests.unit.log.harness import NOW, batch_of
from tests.unit.log.transactional import ABORT, COMMIT, data, ending


@pytest.fixture
def fetched():
    return Fetched()


@pytest.fixture
async def partition(fetched):
    return await fetched.plane.partition(flush_messages="1000")


def append(partition, *batches):
    for batch in batches:
        partition.append(batch, parse_header(batch), NOW)


def refusal(call, *args, **more):
    with pytest.raises(RivvenError) as caught:
        call(*args, **more)
    return caught.value.code


def shown(entry):
    """The batches' offsets, the last stable offset and the aborted transactions."""
    aborted = entry.aborted_transactions
    offsets = [header.base_offset for _, header in iterate_batches(b"".join(entry.records))]
    return (
        offsets,
        entry.last_stable_offset,
        aborted and [(each.producer_id, each.first_offset) for each in aborted],
    )


async def test_read_committed_fetch_stops_at_the_open_transaction_and_lists_aborted_ones(fetched, partition):
    append(
        partition,
        data(7, b"a"),
        data(8, b"b"),
        ending(8, ABORT),
        data(7, b"c"),
        data(9, b"d"),
        ending(7, ABORT),
    )
    await fetched.plane.settle()
    assert shown(await fetched.fetch(fetch("t", 0))) == ([0, 1, 2, 3, 4, 5], 4, None)
    for offset, size, offsets, aborted in (
        (0, 1000, [0, 1, 2, 3], [(7, 0), (8, 1)]),
        (0, 1, [0], [(7, 0)]),
        (3, 1000, [3], [(7, 0)]),
        (5, 1000, [], []),
    ):
        entry = await fetched.fetch(fetch("t", offset, isolation_level=1, partition_max_bytes=size))
        assert (entry.error_code, entry.high_watermark, *shown(entry)) == (0, 6, offsets, 4, aborted)


async def test_read_committed_session_fetch_waits_until_the_marker_is_synced(fetched, partition):
    first = await fetched.begin(fetch("t", 0, isolation_level=1, session_epoch=0))
    session = {"session_id": first.session_id, "session_epoch": 1}
    parked = fetched.begin(m.FetchRequest(isolation_level=1, max_wait_ms=60_000, min_bytes=1, **session))
    append(partition, data(7, b"a"))
    await fetched.plane.settle()
    partition.append_marker(7, 0, COMMIT, NOW)
    await asyncio.sleep(0)
    assert (parked.done(), partition.high_watermark, partition.last_stable_offset) == (False, 1, 0)
    await fetched.plane.settle()
    assert shown((await parked).responses[0].partitions[0]) == ([0, 1], 2, [])


async def test_fetch_returns_no_records_while_aborted_transactions_cannot_be_read(fetched, partition):
    append(partition, data(7, b"a"), ending(7, ABORT))
    partition.log.writer.roll(NOW)
    await fetched.plane.settle()
    partition.log.transactions.indexes[0].entries = None
    fetched.plane.files.faults.append(Fault("open", errno.EIO, ".txnindex"))
    entry = await fetched.fetch(fetch("t", 0, isolation_level=1))
    assert (entry.error_code, entry.records) == (E.KAFKA_STORAGE_ERROR, b"")
    assert shown(await fetched.fetch(fetch("t", 0, isolation_level=1))) == ([0, 1], 2, [(7, 0)])


@pytest.mark.parametrize(
    ("timestamp", "offsets"), [(LATEST, [2, 1]), (NOW, [1, -1]), (MAX_TIMESTAMP, [1, 0])]
)
async def test_list_offsets_respects_the_isolation_level(fetched, partition, timestamp, offsets):
    append(partition, batch_of(b"old", timestamp=NOW - 5), data(7, b"a"))
    await fetched.plane.settle()
    asked = m.ListOffsetsRequest.ListOffsetsPartition(timestamp=timestamp)
    topics = [m.ListOffsetsRequest.ListOffsetsTopic(name="t", partitions=[asked])]
    for level, offset in enumerate(offsets):
        request = m.ListOffsetsRequest(isolation_level=level, topics=topics)
        answer = await fetched.plane.run(
            OffsetHandlers(handles_of(fetched.plane.replicas)).list_offsets(context(), request)
        )
        assert answer.topics[0].partitions[0].offset == offset


async def test_transaction_markers_fence_older_epochs_and_are_fenced_by_newer_ones(partition):
    mark = partition.append_marker
    append(partition, data(7, b"a", epoch=1, sequence=0))
    assert (
        refusal(append, partition, batch_of(b"v", producer_id=7, epoch=1, sequence=1)) == E.INVALID_TXN_STATE
    )
    assert refusal(mark, 7, 0, COMMIT, NOW) == E.INVALID_PRODUCER_EPOCH
    assert refusal(mark, 7, 1, COMMIT, NOW, transaction_version=2) == E.INVALID_PRODUCER_EPOCH
    assert mark(7, 1, COMMIT, NOW) == 1
    append(partition, data(7, b"b", epoch=1, sequence=1))
    assert refusal(mark, 7, 2, Marker(True, 2), NOW) == E.TRANSACTION_COORDINATOR_FENCED
    assert [mark(7, 2, ABORT, NOW, transaction_version=2) for _ in range(2)] == [3, 4]
    for epoch, sequence, code in (
        (1, 2, E.INVALID_PRODUCER_EPOCH),
        (1, -1, E.INVALID_PRODUCER_EPOCH),
        (2, 2, E.OUT_OF_ORDER_SEQUENCE_NUMBER),
    ):
        assert refusal(append, partition, data(7, b"c", epoch=epoch, sequence=sequence)) == code
    append(partition, data(7, b"c", epoch=2, sequence=0))
    assert [partition.has_open_transaction(7, epoch) for epoch in (1, 2)] == [False, True]


async def test_transaction_marker_is_written_at_once_and_invalidates_pending_produce_verifications(
    fetched, partition
):
    guard = partition.transaction_guard()
    partition.reserve_slot("another user")
    append(partition, data(7, b"a"))
    assert partition.guard_holds(guard, 7)
    writing = asyncio.ensure_future(write_marker(partition, 7, 0, ABORT, NOW))
    await fetched.plane.settle()
    assert not partition.guard_holds(guard, 7) and partition.guard_holds(guard, 8)
    await fetched.plane.settle()
    assert await writing == 1 and partition.log.durable_end == 2
    assert partition.guard_holds(partition.transaction_guard(), 7)
