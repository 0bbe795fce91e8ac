"""No copy in the write-ahead log outlives its segment, and waiting for that holds up nothing else."""

from __future__ import annotations

import asyncio
import errno

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.errors import StorageFailed
from rivven.log.retention import delete_records_before
from rivven.testing.files import CrashFiles, Fault
from tests.simulation.log.life import Life
from tests.simulation.log.logged import in_wal, with_wal_everywhere
from tests.unit.log.encryption.reencryption_keys import ReencryptionTestKeys
from tests.unit.log.harness import DIRECTORY, TOPIC, batch_of

CANARY = b"canary"
SEALED = TopicConfig(encryption_enabled=True)


@pytest.fixture
def life(monkeypatch):
    """A plain partition whose records are in the write-ahead log. Its thread stands still from then on."""
    with_wal_everywhere(monkeypatch)
    life = Life(CrashFiles(), ReencryptionTestKeys(), TopicConfig(file_delete_delay_ms=0))
    for value in b"first", CANARY:
        life.broker.commit(batch_of(value))
    assert in_wal(life.broker.files, CANARY)
    life.broker.threads._workers.remove(life.broker.log.context.wal._worker)
    yield life
    life.broker.kill()


def go_on(broker) -> None:
    broker.threads._workers.append(broker.log.context.wal._worker)
    broker.settle()
    broker.threads.advance(0)


def begin(broker, coroutine):
    """Run it as far as it gets."""
    task = broker.loop.create_task(coroutine)
    for _ in range(50):
        broker.loop.run_until_complete(asyncio.sleep(0))
        broker.settle()
    return task


async def _result(task):
    return await task


def test_deleted_segment_stays_on_disk_until_its_wal_frames_are_gone(life):
    broker, path = life.broker, f"{DIRECTORY}/{0:020}.log.deleted"
    broker.run(delete_records_before(broker.log, 2))
    broker.settle()
    broker.threads.advance(0)
    assert broker.files.exists(path)
    go_on(broker)
    assert not broker.files.exists(path) and not in_wal(broker.files, CANARY)


def test_retried_partition_deletion_keeps_its_files_until_their_wal_frames_are_removed(life):
    broker = life.broker
    broker.files.faults.append(Fault("rename", errno.EACCES, str(TOPIC)))
    with pytest.raises(StorageFailed):
        broker.run(broker.directory.delete_partition(TOPIC, 0))
    broker.run(broker.directory.delete_partition(TOPIC, 0))
    broker.settle()
    assert broker.files.exists(f"{DIRECTORY}.deleted")
    go_on(broker)
    assert not broker.files.exists(f"{DIRECTORY}.deleted") and not in_wal(broker.files, CANARY)


def test_reencryption_finishes_only_once_the_wal_frames_of_deleted_segments_are_removed(life):
    broker = life.broker
    broker.log.update_config(SEALED)
    broker.run(delete_records_before(broker.log, 2))
    broker.run(life.task.request(TOPIC))
    task = begin(broker, life.task.run_round())
    assert not life.task.progress(TOPIC).finished
    go_on(broker)
    broker.run(_result(task))
    assert life.task.progress(TOPIC).finished and not in_wal(broker.files, CANARY)


def test_records_can_be_deleted_while_a_rewritten_segment_waits_for_the_wal(life):
    broker = life.broker
    broker.log.update_config(SEALED)
    broker.run(life.task.request(TOPIC))
    task = begin(broker, life.task.run_round())
    assert not task.done()
    broker.run(delete_records_before(broker.log, 2))
    assert broker.log.size_bytes == 0
    go_on(broker)
    broker.run(_result(task))
    assert not [name for name in broker.files.list(DIRECTORY) if name.endswith((".cleaned", ".swap"))]
    assert broker.log.size_bytes == 0 and not in_wal(broker.files, CANARY)
