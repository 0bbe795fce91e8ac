"""A log on a process without a descriptor: nothing goes offline, nothing is half done."""

from __future__ import annotations

import errno
from dataclasses import replace

import pytest

from rivven.errors import StorageFailed
from rivven.log.retention import delete_records_before
from rivven.testing.files import Fault
from tests.unit.log.compaction.cleaned import CONFIG, _filled, _prepare
from tests.unit.log.harness import DIRECTORY, LIMITS, ROOT, TOPIC, batch_of, broker

MORE_THAN_IS_TRIED_AT_ONCE = 100
"""Closing what is cached does not help then: somebody has to wait."""


def test_log_that_found_no_file_descriptor_is_opened_on_its_next_use() -> None:
    with broker() as b:
        b.commit(batch_of(b"a"))
        files = b.stop()
    with broker(files=files) as b:
        log = b.log
        assert log.loaded is None
        for operation in ("open", "list"):
            files.faults.append(Fault(operation, errno.EMFILE, path=DIRECTORY, times=100))
            with pytest.raises(StorageFailed, match="descriptors"):
                log.usable()
            assert log.online
            files.faults.clear()
        assert len(b.read_all()) == 1
        b.commit(batch_of(b"b"))
        assert log.durable_end == 2


def test_disk_error_on_opening_a_log_takes_it_offline_unlike_a_descriptor_shortage() -> None:
    with broker() as b:
        b.commit(batch_of(b"a"))
        files = b.stop()
    with broker(files=files) as b:
        files.faults.append(Fault("list", errno.EIO, path=DIRECTORY))
        with pytest.raises(StorageFailed):
            b.log.usable()
        assert not b.log.online


@pytest.mark.parametrize(
    ("operation", "skip"),
    [("open", 0), ("list", 0), ("sync_directory", 0), ("sync_directory", 1), ("sync_directory", 2)],
)
def test_segment_swap_waits_out_a_descriptor_shortage_and_finishes(operation: str, skip: int) -> None:
    """A swap left behind would, at the next start, replace what came after it."""
    with broker(config=CONFIG) as b:
        _filled(b)
        batches = b.read_all()
        old, prepared = _prepare(b, keep=[1, 3])
        fault = Fault(operation, errno.ENFILE, path=DIRECTORY, skip=skip, times=MORE_THAN_IS_TRIED_AT_ONCE)
        b.files.faults.append(fault)
        assert b.run(b.log.replace_segments(old, prepared))
        assert b.files.faults == [], "it did not find one for a while"
        assert b.log.online
        assert b.read_all() == [batches[1], batches[3], *batches[4:]]
        assert not [name for name in b.files.list(DIRECTORY) if name.endswith((".swap", ".cleaned"))]


@pytest.mark.medium
def test_log_checkpoint_waits_out_a_descriptor_shortage_and_nothing_goes_offline() -> None:
    with broker() as b:
        b.commit(batch_of(b"a"))
        b.files.faults.append(Fault("open", errno.EMFILE, path=".tmp", times=MORE_THAN_IS_TRIED_AT_ONCE))
        assert b.run(delete_records_before(b.log, 1)) == 1
        assert b.files.faults == [], "it did not find one for a while"
        assert b.log.online and b.directory.online


@pytest.mark.medium
def test_sync_that_must_open_its_file_waits_out_a_descriptor_shortage() -> None:
    """As more were dirty than may be kept open."""
    with broker(limits=replace(LIMITS, open_files=0)) as b:
        b.append(batch_of(b"a"))
        b.log.context.cache.clear()
        b.files.faults.append(Fault("open", errno.EMFILE, path=".log", times=MORE_THAN_IS_TRIED_AT_ONCE))
        b.settle()
        assert b.files.faults == [], "it did not find one for a while"
        assert b.log.online and b.log.durable_end == 1


@pytest.mark.medium
def test_partition_deletion_waits_out_a_descriptor_shortage() -> None:
    """Given up half-way, the next start would not know of whose keys to destroy."""
    with broker() as b:
        b.commit(batch_of(b"a"))
        times = MORE_THAN_IS_TRIED_AT_ONCE
        b.files.faults.append(Fault("sync_directory", errno.EMFILE, path=f"{ROOT}/partitions", times=times))
        b.run(b.directory.delete_partition(TOPIC, 0))
        assert b.files.faults == [], "it did not find one for a while"
        b.settle()
        assert b.files.list(f"{ROOT}/partitions") == []
