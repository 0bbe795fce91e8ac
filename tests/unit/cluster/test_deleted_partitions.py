"""A deleted partition is freed without the garbage collector, and refuses whoever still holds it."""

import gc

import pytest

from rivven.cluster.partition import Partition
from rivven.errors import StorageFailed
from rivven.log.reader import LogReader
from rivven.log.store import LogStore
from rivven.log.write_queue import WriteQueue
from rivven.log.writer import LogWriter
from tests.unit.cluster.data_plane import DataPlane, Image, append

KINDS = Partition, LogStore, LogWriter, LogReader, WriteQueue


@pytest.fixture
def count():
    """Counts the parts of partitions that the test has made, while the collector is off."""
    was_enabled = gc.isenabled()
    gc.disable()
    # Without a collection, new objects stay in the youngest generation.
    gc.collect(0)
    yield lambda: sum(issubclass(type(each), KINDS) for each in gc.get_objects(0))
    if was_enabled:
        gc.enable()


async def delete_all(plane: DataPlane) -> None:
    await plane.run(plane.replicas.sync_with(Image({})))
    await plane.settle()


@pytest.mark.parametrize("configs", [{}, {"flush_messages": "1000", "flush_ms": "1000"}])
@pytest.mark.parametrize("size", [1, 200_000], ids=["written at once", "on the writer thread"])
async def test_partition_that_is_deleted_during_an_append_is_freed(plane: DataPlane, count, configs, size):
    append(await plane.partition(**configs), bytes(size))
    assert count() == len(KINDS)
    await delete_all(plane)
    assert count() == 0


async def test_deleted_partition_refuses_late_callers_and_acknowledges_nothing(plane: DataPlane):
    partition = await plane.partition()
    append(partition, b"committed")
    await plane.settle()
    answers = []
    partition.when_committed(append(partition, bytes(200_000)), answers.append)
    partition.retire()
    await delete_all(plane)
    assert [answer.code.name for answer in answers] == ["UNKNOWN_TOPIC_OR_PARTITION"]
    assert partition.log.high_watermark() == partition.high_watermark == 1
    with pytest.raises(StorageFailed):
        append(partition, b"late")
    with pytest.raises(StorageFailed):
        await plane.run(partition.read_from(0, 1000))
    with pytest.raises(StorageFailed):
        await plane.run(partition.log.writer.flush())
