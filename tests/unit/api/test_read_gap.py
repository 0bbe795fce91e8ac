"""`TopicHandle.read` moves a reader past a gap that reaches its bound, and never past a record."""

import pytest

from rivven.records.batch import gap_batch, iterate_batches, patch_offset_and_epoch
from tests.unit.api.masking import Site
from tests.unit.api.requests import context
from tests.unit.cluster.data_plane import NOW_MS, batch_of


async def gapped(*, masked=False):
    """Offset 0 has a record, 1 to 4 are a gap, and one batch has 5 and 6."""
    site = Site()
    await site.topic("t", b"{}", masked=masked)
    partition = site.plane.replicas.partition("t", 0)
    later = bytearray(batch_of(b"[5]", b"[6]"))
    patch_offset_and_epoch(later, 5, 0)
    await site.plane.run(partition.log.replica_writer.append_replica(memoryview(later), 1, NOW_MS))
    await site.plane.run(partition.log.writer.flush())
    return site, partition


async def read(site, partition, offset, *, at_least_one=True):
    request = context(12, site)
    reading = site.handles.get(request, "t").read(
        partition, offset, 1000, committed_only=True, at_least_one=at_least_one, context=request
    )
    buffers, _, _ = await site.plane.run(reading)
    return b"".join(buffers)


@pytest.mark.parametrize("masked", [False, True])
@pytest.mark.parametrize("bound", [3, 5])
async def test_fetch_in_an_offset_gap_up_to_the_high_watermark_returns_an_empty_batch_at_the_gaps_end(
    masked, bound
):
    site, partition = await gapped(masked=masked)
    partition.high_watermark = bound
    assert await read(site, partition, 1) == gap_batch(bound - 1, 0)
    assert await read(site, partition, 1, at_least_one=False) == b""
    assert await read(site, partition, bound) == b""


async def test_fetch_in_an_offset_gap_does_not_skip_a_batch_that_spans_the_high_watermark():
    site, partition = await gapped()
    partition.high_watermark = 6
    assert await read(site, partition, 1) == b""


async def test_fetch_in_an_offset_gap_returns_the_following_records_without_a_filler_batch():
    site, partition = await gapped()
    partition.high_watermark = 7
    [(_, header)] = iterate_batches(await read(site, partition, 1))
    assert (header.base_offset, header.record_count) == (5, 2)
