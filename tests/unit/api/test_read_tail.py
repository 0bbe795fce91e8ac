"""`TopicHandle.read_tail` answers as `read` does, and declines whatever needs more than a look at memory."""

import pytest

from rivven.api import topic_log_access
from rivven.cluster.metadata.topic_names import soft_deleted_name
from tests.unit.api.masking import Site
from tests.unit.api.requests import context
from tests.unit.cluster.data_plane import append
from tests.unit.log.harness import NOW
from tests.unit.log.transactional import COMMIT


async def followed(*, masked=False):
    """A consumer has read offset 0. Offsets 1 and 2 are committed, and 3 is only written."""
    site = Site()
    await site.topic("t", b"{}", masked=masked)
    await site.read("t")
    partition = site.plane.replicas.partition("t", 0)
    append(partition, b"[1]")
    append(partition, b"[2]")
    await site.plane.settle()
    append(partition, b"[3]")
    assert len(partition.log.tail_cache) >= 2 and partition.high_watermark == 3
    return site, site.handles.get(context(12, site), "t"), partition


@pytest.mark.parametrize("most", [0, 100, 1 << 20, 1 << 30])
@pytest.mark.parametrize("one", [False, True])
async def test_in_memory_fetch_fast_path_returns_the_same_as_a_read_from_disk(most, one):
    _, handle, partition = await followed()
    found = [handle.read_tail(partition, offset, most, True, one) for offset in (1, 2)]
    assert handle.read_tail(partition, 0, most, False, one) is None
    assert handle.read_tail(partition, 3, most, False, one) in (None, ([], 0))
    partition.log.drop_tail()
    for offset, (buffers, size) in enumerate(found, 1):
        stored = await handle.read(partition, offset, most, committed_only=True, at_least_one=one)
        assert (b"".join(buffers), size) == (b"".join(stored[0]), stored[1])


async def test_in_memory_fetch_fast_path_is_not_used_for_a_masked_topic():
    _, handle, partition = await followed(masked=True)
    assert handle.read_tail(partition, 1, 1000, False, True) is None
    assert handle.read_to_high_watermark(partition, 1, 1000, False) is None
    assert handle.read_tail_from_page_cache(partition, 1, False) is None


async def test_in_memory_fetch_fast_path_is_not_used_for_read_committed_on_a_log_with_transactions():
    site, handle, partition = await followed()
    partition.append_marker(7, 0, COMMIT, NOW)
    await site.plane.settle()
    assert handle.read_tail(partition, 1, 1000, True, True) is None
    assert handle.read_tail(partition, 1, 1000, False, True) is not None


async def test_in_memory_fetch_fast_path_is_not_used_for_a_large_read(monkeypatch):
    _, handle, partition = await followed()
    monkeypatch.setattr(topic_log_access, "TURN_BYTES", 100)
    assert handle.read_tail(partition, 1, 1000, False, True) is None
    assert handle.read_tail(partition, 2, 1000, False, True) is not None


@pytest.mark.parametrize("change", ["soft delete", "delete", "offline", "export withdrawn"])
async def test_in_memory_fetch_fast_path_is_not_used_for_deleted_offline_or_foreign_partitions(change):
    _, handle, partition = await followed()
    if change == "soft delete":
        partition.rename(soft_deleted_name("t", partition.topic_id))
    elif change == "delete":
        partition.retire()
    elif change == "offline":
        partition.log.take_offline("a test")
    else:
        handle._foreign = True
    assert handle.read_tail(partition, 1, 1000, False, True) is None
