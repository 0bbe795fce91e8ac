"""Closed segments whose files are gone answer every read of a client from a source in memory."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.errors import StorageFailed
from rivven.testing.segment_keys import StaticSegmentKeys
from tests.unit.log.harness import DIRECTORY, NOW, Broker, batch_of, broker
from tests.unit.log.transactional import ABORT, COMMIT, data, ending, read_committed

pytestmark = pytest.mark.parametrize("sealed", [False, True], ids=["plain", "sealed"])
CLOSED_END = 16


class MemorySource:
    def __init__(self, content: bytes) -> None:
        self.content = content
        self.away = False

    def read_at(self, position: int, size: int) -> bytes:
        if self.away:
            raise TimeoutError
        return self.content[position : position + size]


@contextmanager
def without_files(sealed: bool, *, indexes: bool = True) -> Iterator[tuple[Broker, list[bytes]]]:
    """A restarted broker whose three closed segments are only in memory, and the batches that it stored."""
    config, keys = TopicConfig(encryption_enabled=sealed, index_interval_bytes=100), StaticSegmentKeys(5)
    with broker(config=config, keys=keys) as b:
        b.commit(data(7, b"aborted"), ending(7, ABORT), data(7, b"committed"), ending(7, COMMIT))
        for first in (4, 10):
            b.log.writer.roll(NOW)
            b.commit(*(batch_of(b"v" * 200, timestamp=NOW + offset) for offset in range(first, first + 6)))
        b.log.writer.roll(NOW)
        b.commit(batch_of(b"active"))
        stored, files = b.read_all(), b.stop()
    with broker(files, config, keys=keys) as b:
        *closed, _ = b.log.usable().segments
        assert len(closed) == 3
        for segment in closed:
            path = segment.data.path
            segment.source = MemorySource(files.open(path, "read").read(files.size(path), 0))
            b.log.context.cache.drop(segment.data)
            files.remove(path)
        for name in files.list(DIRECTORY):
            if not indexes and name.endswith("index"):
                files.remove(f"{DIRECTORY}/{name}")
        yield b, stored


with_and_without_indexes = pytest.mark.parametrize("indexes", [True, False], ids=["indexed", "rebuilt"])


@with_and_without_indexes
def test_segments_without_local_files_serve_a_fetch_from_any_offset(sealed: bool, indexes: bool) -> None:
    with without_files(sealed, indexes=indexes) as (b, stored):
        for offset in reversed(range(CLOSED_END)):
            assert b.log.reader.read(offset, 1, CLOSED_END, at_least_one=True) is None, "a source may block"
            found = b.run(b.log.reader.read_from_disk(offset, 1, CLOSED_END, at_least_one=True))
            assert b"".join(found.buffers) == stored[offset]
        assert b.read_all() == stored


@with_and_without_indexes
def test_segments_without_local_files_answer_lookups_by_timestamp(sealed: bool, indexes: bool) -> None:
    with without_files(sealed, indexes=indexes) as (b, _):
        for offset in range(4, CLOSED_END):
            found = b.run(b.log.reader.offset_for_timestamp(NOW + offset, CLOSED_END))
            assert found[:2] == (offset, NOW + offset)
        assert b.run(b.log.reader.max_timestamp(CLOSED_END + 1))[:2] == (15, NOW + 15)
        assert b.run(b.log.reader.max_timestamp(8))[:2] == (7, NOW + 7)


@with_and_without_indexes
def test_segments_without_local_files_keep_aborted_records_hidden(sealed: bool, indexes: bool) -> None:
    with without_files(sealed, indexes=indexes) as (b, _):
        visible = b.run(read_committed(b.log))
        assert list(visible) == [2, *range(4, CLOSED_END + 1)]
        assert visible[2] == b"committed"


def test_unavailable_storage_of_a_non_local_segment_fails_only_the_read(sealed: bool) -> None:
    with without_files(sealed) as (b, stored):
        source = b.log.usable().segments[1].source
        source.away = True
        with pytest.raises(StorageFailed):
            b.read_all()
        with pytest.raises(StorageFailed):
            b.run(b.log.reader.offset_for_timestamp(NOW + 5, CLOSED_END))
        source.away = False
        assert b.read_all() == stored


def test_truncated_non_local_segment_takes_the_partition_offline(sealed: bool) -> None:
    with without_files(sealed) as (b, _):
        source = b.log.usable().segments[1].source
        source.content = source.content[:-1]
        with pytest.raises(StorageFailed):
            b.read_all()
        assert not b.log.online
