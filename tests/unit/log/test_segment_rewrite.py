"""Segments read and written as a worker does it: plain and sealed, damaged and moved."""

from __future__ import annotations

import random
from dataclasses import replace
from itertools import accumulate
from uuid import UUID

import pytest

from rivven.errors import CorruptMessage, StorageFailed
from rivven.log import segment_rewrite
from rivven.log.encryption.sealing import (
    FRAME_OVERHEAD_BYTES,
    SEGMENT_HEADER_BYTES,
    WRAPPED_KEY_BYTES,
    KeyUnavailable,
    SegmentHeader,
)
from rivven.log.segment_rewrite import (
    SourceSegment,
    Target,
    batches_in,
    read_batches,
    read_in_order,
    target_cipher,
)
from rivven.records.batch import Record, assemble_batch, build_batch, parse_header
from rivven.testing.files import CrashFiles, Fault

KEY = bytes(range(32))
HEADER = SegmentHeader(1, UUID(int=7), 3, b"i" * 16, b"k" * 16, bytes(WRAPPED_KEY_BYTES))
SECRET = b"the marker that no disk shows"
plain_and_sealed = pytest.mark.parametrize("header", [None, HEADER], ids=["plain", "sealed"])


def batches(count: int, seed: int = 1, size_max: int = 300) -> list[bytes]:
    random_ = random.Random(seed)
    return [
        bytes(build_batch([Record(n, n, b"k", SECRET + random_.randbytes(random_.randrange(size_max)), [])]))
        for n in range(count)
    ]


def positions_of(content: list[bytes], header: SegmentHeader | None) -> list[int]:
    """Where each batch begins in its segment, and where the last one ends."""
    first, overhead = (0, 0) if header is None else (SEGMENT_HEADER_BYTES, FRAME_OVERHEAD_BYTES)
    return list(accumulate((len(batch) + overhead for batch in content), initial=first))


def write(files: CrashFiles, content: list[bytes], header: SegmentHeader | None = HEADER) -> SourceSegment:
    """A segment file with these batches, sealed unless `header` is None."""
    target = Target("/d/s") if header is None else Target("/d/s", header.encode(), KEY)
    writer = segment_rewrite.SegmentWriter(files.open("/d/s", "new"), target_cipher(target))
    for batch in content:
        writer.add(memoryview(batch))
    return SourceSegment(0, len(content), "/d/s", writer.finish(), None if header is None else KEY)


def read(files: CrashFiles, source: SourceSegment, position: int = 0) -> list[bytes]:
    return [bytes(found.batch) for found in read_batches(files.open(source.path, "read"), source, position)]


@pytest.mark.parametrize("algorithm", [1, 2])
def test_rewritten_encrypted_segment_is_read_back_and_has_no_plaintext_on_disk(
    files: CrashFiles, algorithm: int
) -> None:
    content = batches(20)
    source = write(files, content, HEADER._replace(algorithm=algorithm))
    assert read(files, source) == content
    stored = files.content("/d/s")
    assert SECRET not in stored
    assert len(stored) == SEGMENT_HEADER_BYTES + sum(len(batch) + FRAME_OVERHEAD_BYTES for batch in content)


def test_rewritten_segment_without_batches_is_an_empty_file(files: CrashFiles) -> None:
    assert read(files, replace(write(files, []), end_offset=5)) == []
    assert files.content("/d/s") == b""


def test_segment_reader_reports_the_position_after_each_batch(files: CrashFiles) -> None:
    for header in (None, HEADER):
        content = batches(9)
        source = write(files, content, header)
        found = list(read_batches(files.open(source.path, "read"), source))
        for number, entry in enumerate(found):
            assert read(files, source, entry.next_position) == content[number + 1 :]
        files.remove("/d/s")


def test_segment_writer_resumes_where_another_one_ended(files: CrashFiles) -> None:
    content = batches(9)
    target = Target("/d/s", HEADER.encode(), KEY)
    position = 0
    for start in range(0, 9, 3):
        file = files.open("/d/s", "new" if position == 0 else "write")
        writer = segment_rewrite.SegmentWriter(file, target_cipher(target), position)
        for batch in content[start : start + 3]:
            writer.add(memoryview(batch))
        position = writer.finish()
    assert read(files, SourceSegment(0, 9, "/d/s", position, KEY)) == content


def test_resumed_segment_gets_no_second_header_when_a_part_is_as_long_as_all_before_it(
    files: CrashFiles,
) -> None:
    sizes = (100, 100 + SEGMENT_HEADER_BYTES, 100)
    content = [bytes(build_batch([Record(n, 0, b"k", bytes(size), [])])) for n, size in enumerate(sizes)]
    source, at = write(files, content[:1]), positions_of(content, HEADER)
    assert at[2] == 2 * at[1]
    seal = target_cipher(Target("/d/s", HEADER.encode(), KEY))
    writer = segment_rewrite.SegmentWriter(files.open("/d/s", "write"), seal, source.size_bytes)
    for batch in content[1:]:
        writer.add(memoryview(batch))
    assert read(files, replace(source, size_bytes=writer.finish())) == content


@plain_and_sealed
def test_segment_reader_returns_the_same_batches_with_small_read_windows(
    files: CrashFiles, monkeypatch: pytest.MonkeyPatch, header: SegmentHeader | None
) -> None:
    content = batches(40)
    source = write(files, content, header)
    positions = positions_of(content, header)
    two_batches = positions[2] - positions[0]
    for size in (77, 100, 333, two_batches - 1, two_batches, two_batches + 60, two_batches + 76):
        monkeypatch.setattr(segment_rewrite, "READ_BYTES", size)
        assert read(files, source) == content


@plain_and_sealed
def test_segment_reader_skips_every_hole_and_what_lies_beyond_the_size_of_the_segment(
    files: CrashFiles, header: SegmentHeader | None
) -> None:
    content = batches(8)
    source, at = write(files, content, header), positions_of(content, header)
    for lost in ((1, 4, 5), (0, 7)):
        holes = tuple((at[number], at[number + 1]) for number in lost)
        kept = [batch for number, batch in enumerate(content) if number not in lost]
        assert read(files, replace(source, holes=holes)) == kept
    assert read(files, replace(source, size_bytes=at[3])) == content[:3]
    assert read(files, replace(source, size_bytes=at[3], holes=((at[2], at[4]),))) == content[:2]
    with pytest.raises(CorruptMessage, match=f"position {at[2]}: .*cut short"):
        read(files, replace(source, size_bytes=at[3] - 1))


def test_segment_reader_skips_a_hole_of_any_size_between_batches_without_records(files: CrashFiles) -> None:
    empty = bytes(assemble_batch(parse_header(batches(1)[0])._replace(record_count=0), b""))
    for size in (1, len(empty), 1000):
        stored, hole = empty + bytes(size) + empty, (len(empty), len(empty) + size)
        files.put("/d/s", stored)
        assert read(files, SourceSegment(0, 2, "/d/s", len(stored), holes=(hole,))) == [empty, empty]


@pytest.mark.parametrize(
    ("offsets", "good", "damaged"),
    [
        ((10, 12, 18), 3, None),
        ((11, 14, 17), 3, None),
        ((9, 12, 18), 0, 0),
        ((10, 11, 18), 0, 1),
        ((10, 17, 18), 1, 2),
        ((10, 12, 19), 1, 2),
        ((10, 12, 90), 1, 2),
    ],
)
def test_plain_batch_is_rewritten_only_if_its_offsets_and_the_next_ones_ascend_within_the_segment(
    files: CrashFiles, offsets: tuple[int, ...], good: int, damaged: int | None
) -> None:
    # Each batch spans two offsets, and has lost its first record to a compaction.
    content = [
        bytes(build_batch([Record(first + 1, 0, b"k", b"v", [])], base_offset=first)) for first in offsets
    ]
    source = replace(write(files, content, None), base_offset=10, end_offset=20)
    found = read_in_order(files.open(source.path, "read"), source)
    assert [next(found).batch for _ in range(good)] == content[:good]
    if damaged is None:
        assert list(found) == []
    else:
        with pytest.raises(CorruptMessage, match=f"position {positions_of(content, None)[damaged]}: "):
            next(found)


@plain_and_sealed
def test_reading_in_order_goes_on_from_a_position(files: CrashFiles, header: SegmentHeader | None) -> None:
    content = batches(4)
    source = write(files, content, header)
    for number, position in enumerate(positions_of(content, header)):
        found = read_in_order(files.open(source.path, "read"), source, position)
        assert [each.batch for each in found] == content[number:]


@plain_and_sealed
def test_stored_batches_in_memory_are_checked_like_those_in_a_file(
    files: CrashFiles, header: SegmentHeader | None
) -> None:
    content = batches(4)
    write(files, content, header)
    at, seal = (
        positions_of(content, header),
        target_cipher(Target("", header.encode(), KEY)) if header else None,
    )
    stored = files.content("/d/s")[at[1] :]
    found = batches_in(memoryview(stored), at[1], seal)
    assert list(found) == [(batch, parse_header(batch)) for batch in content[1:]]
    for damaged in (stored[:-1], stored[:-1] + bytes([stored[-1] ^ 1]), stored[: at[3] - at[1] + 1]):
        with pytest.raises(CorruptMessage, match=f"position {at[3]}: "):
            list(batches_in(memoryview(damaged), at[1], seal))
    if seal is not None:
        with pytest.raises(CorruptMessage, match=f"position {at[2]}: "):
            list(batches_in(memoryview(stored), at[2], seal))


def test_any_changed_byte_of_an_encrypted_segment_is_damage_with_file_and_position(files: CrashFiles) -> None:
    content = batches(3, size_max=20)
    source = write(files, content)
    stored = files.content("/d/s")
    for at in range(4, len(stored)):  # the first four: a file that no longer says it is sealed, below
        changed = bytearray(stored)
        changed[at] ^= 0x10
        files.put("/d/s", bytes(changed))
        with pytest.raises(CorruptMessage, match=r"/d/s at position \d+: "):
            read(files, source)


def test_encrypted_segment_without_its_header_is_damage_and_not_a_plaintext_segment(
    files: CrashFiles,
) -> None:
    source = write(files, batches(3))
    files.put("/d/s", bytes(4) + files.content("/d/s")[4:])
    with pytest.raises(CorruptMessage, match="header of an encrypted segment is gone"):
        read(files, source)


def test_encrypted_frames_that_were_moved_or_use_another_key_are_refused(files: CrashFiles) -> None:
    size = len(build_batch([Record(0, 0, b"k", b"v", [])])) + FRAME_OVERHEAD_BYTES
    content = [bytes(build_batch([Record(n, 0, b"k", b"v", [])])) for n in range(2)]
    source = write(files, content)
    stored = files.content("/d/s")
    head, one, two = stored[:128], stored[128 : 128 + size], stored[128 + size :]
    files.put("/d/s", head + two + one)
    with pytest.raises(CorruptMessage, match="position 128: encrypted data cannot be decrypted"):
        read(files, source)
    files.put("/d/s", HEADER._replace(incarnation=b"j" * 16).encode() + one + two)
    with pytest.raises(CorruptMessage, match="cannot be decrypted"):
        read(files, source)
    files.put("/d/s", stored)
    with pytest.raises(CorruptMessage, match="cannot be decrypted"):
        read(files, replace(source, key=bytes(32)))
    assert read(files, source) == content


def test_encrypted_frame_whose_batch_fails_its_own_checksum_is_damage(files: CrashFiles) -> None:
    broken = bytearray(batches(1)[0])
    broken[-1] ^= 1
    source = write(files, [bytes(broken)])
    with pytest.raises(CorruptMessage, match="position 128: the batch's CRC-32C does not match"):
        read(files, source)


def test_encrypted_segment_is_not_read_without_its_key(files: CrashFiles) -> None:
    source = replace(write(files, batches(1)), key=None)
    with pytest.raises(KeyUnavailable, match="/d/s is encrypted"):
        read(files, source)


def test_segment_reader_reports_a_truncation_at_any_byte_as_damage(files: CrashFiles) -> None:
    source = write(files, batches(2, size_max=20))
    stored = files.content("/d/s")
    boundary = SEGMENT_HEADER_BYTES + parse_header(stored, 128 + 16).size_bytes + FRAME_OVERHEAD_BYTES
    for cut in range(5, len(stored)):
        if cut in (SEGMENT_HEADER_BYTES, boundary):
            continue
        files.put("/d/s", stored[:cut])
        with pytest.raises(CorruptMessage):
            read(files, replace(source, size_bytes=cut))


@plain_and_sealed
def test_segment_writer_refuses_positions_beyond_the_range_of_an_index(
    files: CrashFiles, monkeypatch: pytest.MonkeyPatch, header: SegmentHeader | None
) -> None:
    assert segment_rewrite.POSITION_MAX == 2**31 - 1, "Kafka's index has positions of 32 bits with a sign"
    content = batches(20)
    last = positions_of(content, header)[-2]
    monkeypatch.setattr(segment_rewrite, "WRITE_BYTES", 1000)
    monkeypatch.setattr(segment_rewrite, "POSITION_MAX", last)
    assert read(files, write(files, content, header)) == content
    files.remove("/d/s")
    monkeypatch.setattr(segment_rewrite, "POSITION_MAX", last - 1)
    with pytest.raises(StorageFailed, match="too large"):
        write(files, content, header)


@plain_and_sealed
@pytest.mark.parametrize("write_bytes", [1, 400, 1 << 20])
def test_finished_segment_outlasts_a_power_cut(
    files: CrashFiles, monkeypatch: pytest.MonkeyPatch, header: SegmentHeader | None, write_bytes: int
) -> None:
    monkeypatch.setattr(segment_rewrite, "WRITE_BYTES", write_bytes)
    content = batches(4, size_max=20_000)
    source = write(files, content, header)
    files.sync_directory("/d")
    files.sync_directory("/")
    files.crash(random.Random(1))
    assert read(files, source) == content


def test_target_with_an_invalid_encryption_header_is_refused_and_not_written_in_plaintext() -> None:
    with pytest.raises(StorageFailed, match="header"):
        target_cipher(Target("/d/s", bytes(SEGMENT_HEADER_BYTES), KEY))


def test_segment_writer_continues_short_writes(files: CrashFiles, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(segment_rewrite, "WRITE_BYTES", 250)
    files.faults = [Fault("write", error=0, path="/d/s", written=n, times=1) for n in (0, 5, 200)]
    content = batches(10)
    source = write(files, content)
    assert read(files, source) == content
    assert files.faults == []


def test_repr_of_segment_rewrite_jobs_hides_keys() -> None:
    key = b"DATA-KEY-CANARY-1234567890123456"
    shown = f"{SourceSegment(0, 1, '/d/s', 5, key)!r} {Target('/d/s', b'', key)!r}"
    assert "CANARY" not in shown
