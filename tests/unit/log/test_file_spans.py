"""Spans of real files keep their bytes whatever becomes of the log, and never stand for other batches."""

import errno
import os
import random
import socket
from collections import deque
from contextlib import closing

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.core.tasks import Tasks
from rivven.errors import StorageFailed
from rivven.log.batch_search import ReadRequest, find_span, read_batches
from rivven.log.context import LogLimits
from rivven.log.file_spans import FileSpan
from rivven.log.files import OsFiles
from rivven.records.batch import patch_offset_and_epoch
from rivven.server.file_span_sender import Loading, SpanSender
from rivven.server.transport import PlainTransport
from rivven.testing.segment_keys import StaticSegmentKeys
from tests.shipped.page_cache import evict, needs_spans
from tests.unit.log import harness
from tests.unit.log.harness import Broker, batch_of

MIB = 1 << 20


@pytest.mark.medium
def test_sendfile_range_covers_the_same_batches_as_a_normal_read_or_falls_back_to_it():
    chance, spans = random.Random(1), 0
    for _ in range(40):
        data, starts = bytearray(), []
        for number in range(20):
            batch = batch_of(b"a", bytes(chance.choice([9, 20_000, 70_000])))
            patch_offset_and_epoch(batch, 3 * number, 0)
            starts.append(len(data))
            data += batch
        end = len(data)
        match chance.randrange(4):
            case 0:
                at = chance.choice(starts) + 8
                data[at : at + 4] = chance.choice([-1, 0, 48, 2**31 - 1]).to_bytes(4, signed=True)
            case 1:
                del data[chance.randrange(end) :]
        view = memoryview(data)

        def read(size, position, view=view):
            return view[position : position + size]

        for _ in range(50):
            first = chance.randrange(20)
            most = chance.choice([chance.randrange(MIB), chance.choice(starts) - starts[first]])
            request = ReadRequest(
                3 * first + chance.randrange(3), most, chance.randrange(99), chance.random() < 0.5
            )
            indexed = chance.choice([-1, 3 * first + 1, 3 * first + 2])
            if found := find_span(read, starts[first], end, request, MIB, indexed, read):
                spans += 1
                # Batches before the wanted one take room in the buffer of a read, so it starts behind them.
                expected = read_batches(read, found.position - found.result.size, end, request, MIB)
                assert (found.position, found.result[:4]) == (expected.position, expected.result[:4])
                scanned = read_batches(read, starts[first], end, request, MIB, indexed)
                assert found.result.first_offset == scanned.result.first_offset
    assert spans > 200


@pytest.fixture
def on_disk(tmp_path, monkeypatch):
    needs_spans(tmp_path)
    monkeypatch.setattr(harness, "ROOT", str(tmp_path / "data"))
    made = []

    def make(**arguments):
        made.append(Broker(OsFiles(), **arguments))
        return made[-1]

    yield make
    for each in made:
        each.run(each.directory.close())
        each.loop.close()


@pytest.fixture
def sockets():
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        theirs.settimeout(20)
        yield ours, theirs


def fill(b, log=None, letter=b"a", count=4, size=20_000):
    """The stored bytes."""
    batches = [batch_of(letter * size) for _ in range(count)]
    for batch in batches:
        b.append(batch, log)
    b.settle()
    return b"".join(batches)


def first_part(log):
    return log.reader.read(0, MIB, log.log_end_offset, at_least_one=True, spans=True).buffers[0]


def received(sock, size):
    with closing(sock.makefile("rb")) as stream:
        return stream.read(size)


def path_of(log):
    return log.usable().active.data.path


@pytest.mark.parametrize(("count", "size"), [(3, 20_000), (200, 1000)], ids=["few bytes", "small batches"])
def test_small_fetches_are_read_into_memory_instead_of_using_sendfile(on_disk, count, size):
    b = on_disk()
    stored = fill(b, count=count, size=size)
    assert first_part(b.log) == stored


def test_encrypted_batches_are_read_into_memory_instead_of_using_sendfile(on_disk):
    b = on_disk(
        config=TopicConfig(encryption_enabled=True),
        keys=StaticSegmentKeys(1),
        limits=LogLimits(hot_tail_bytes=0),
    )
    stored = fill(b)
    assert stored.startswith(first_part(b.log))


@pytest.mark.parametrize("kept", [0, 1])
def test_log_truncation_does_not_change_the_bytes_of_a_pending_sendfile_response(on_disk, sockets, kept):
    b, (ours, theirs) = on_disk(), sockets
    stored = fill(b)
    sent, unsent = first_part(b.log), first_part(b.log)
    assert sent.send(ours.fileno()) == len(stored) and not sent
    b.log.high_watermark = lambda: kept  # as after an unclean election
    assert b.run(b.log.replica_writer.truncate_to(kept)) == kept
    later = fill(b, letter=b"b")
    assert received(theirs, len(stored)) == b.run(unsent.load()) == stored
    assert b"".join(b.read_all()) == stored[: kept * len(stored) // 4] + later


def test_truncation_under_a_pending_sendfile_fails_on_a_full_disk_and_leaves_the_log_intact(
    on_disk, monkeypatch
):
    b = on_disk()
    stored = fill(b)
    unsent = first_part(b.log)
    b.log.high_watermark = lambda: 1
    with monkeypatch.context() as patched:
        patched.setattr(OsFiles, "free_bytes", lambda *_: len(stored) - 1)
        with pytest.raises(StorageFailed, match="room"):
            b.run(b.log.replica_writer.truncate_to(1))
    assert b.log.online and b"".join(b.read_all()) == stored
    assert b.run(b.log.replica_writer.truncate_to(1)) == 1
    assert b.run(unsent.load()) == stored


def test_truncation_beyond_all_pending_sendfile_ranges_keeps_the_segment_file(on_disk, sockets):
    b, (ours, theirs) = on_disk(), sockets
    stored = fill(b)
    first_part(b.log).send(ours.fileno())
    fill(b, letter=b"b")
    before = os.stat(path_of(b.log)).st_ino
    b.log.high_watermark = lambda: 4
    b.run(b.log.replica_writer.truncate_to(4))
    fill(b, letter=b"c")
    assert os.stat(path_of(b.log)).st_ino == before and received(theirs, len(stored)) == stored


def test_files_held_open_for_sendfile_are_bounded_and_survive_cache_eviction_and_unlinking(on_disk, sockets):
    b, (ours, theirs) = on_disk(limits=LogLimits(open_files=4)), sockets
    logs = [b.open(number) for number in range(8)]
    stored = [fill(b, log, bytes([number])) for number, log in enumerate(logs)]
    parts = [first_part(log) for log in logs]
    assert [type(part) is FileSpan for part in parts] == [True] * 2 + [False] * 6
    assert parts[2:] == stored[2:] and len(b.log.context.cache) == 2
    os.unlink(path_of(logs[0]))
    parts[0].send(ours.fileno())
    assert received(theirs, len(stored[0])) == stored[0]
    del parts[0]
    assert type(first_part(logs[7])) is FileSpan


@pytest.mark.parametrize("is_damaged", [False, True])
def test_rest_of_a_sendfile_range_is_checked_when_it_is_read_into_memory(on_disk, sockets, is_damaged):
    b, (ours, _) = on_disk(), sockets
    stored = fill(b, size=200_000)
    span = first_part(b.log)
    sent = span.send(ours.fileno())
    assert 0 < sent < len(stored)
    if not is_damaged:
        assert b.run(span.load()) == stored[sent:]
        return
    with open(path := path_of(b.log), "r+b") as file:
        file.seek(len(stored) - 9)
        file.write(b"!")
    with pytest.raises(StorageFailed):
        b.run(span.load())
    assert f"{path}, position {len(stored) * 3 // 4}" in b.log.offline_reason


def test_segment_file_shorter_than_expected_takes_its_log_offline(on_disk):
    b = on_disk()
    size = len(fill(b, size=70_000))
    os.truncate(path_of(b.log), size - 1)
    assert b.log.reader.read(3, MIB, 4, at_least_one=True, spans=True) is None
    with pytest.raises(StorageFailed):
        b.run(b.log.reader.read_from_disk(3, MIB, 4, at_least_one=True))
    assert b.log.offline_reason


@pytest.mark.parametrize("fault", ["evicted", "no sendfile", "evicted and offline"])
def test_file_range_that_sendfile_cannot_send_is_read_on_a_thread(on_disk, sockets, monkeypatch, fault):
    b, (ours, theirs), failures = on_disk(), sockets, []
    stored = fill(b)
    out = deque([memoryview(b"head"), first_part(b.log), memoryview(b"tail")])

    def refuse(*_):
        assert fault == "no sendfile", "it would wait for the disk"
        raise OSError(errno.EINVAL, "not on this file system")

    monkeypatch.setattr(os, "sendfile", refuse)
    if fault != "no sendfile":
        evict(path_of(b.log))
    if "offline" in fault:
        b.log.take_offline("a sync failed")

    async def send():
        tasks = Tasks()
        sender = SpanSender(PlainTransport(ours), out, tasks, lambda: sender.send(out), failures.append)
        assert sender.send(out) == 4
        with pytest.raises(Loading):
            sender.send(out)
        await tasks.wait_all()

    b.run(send())
    if "offline" in fault:
        assert len(failures) == 1
    else:
        assert not failures and received(theirs, len(stored) + 8) == b"head" + stored + b"tail"
