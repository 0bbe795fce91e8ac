"""Frames found and opened: limits in plain bytes, and no frame that is not what it says."""

from __future__ import annotations

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.errors import ErrorCode, RivvenError
from rivven.log.batch_search import JOINED_BYTES_MAX, IndexWrong, ReadRequest, SegmentRead
from rivven.log.encryption.frame_search import read_frames
from rivven.log.encryption.sealing import (
    FRAME_OVERHEAD_BYTES,
    SEGMENT_HEADER_BYTES,
    Seal,
    parse_segment_header,
    seal_batch,
)
from rivven.log.files import Buffer
from rivven.log.segment_scan import BatchDamaged
from rivven.records.batch import patch_offset_and_epoch
from rivven.testing.segment_keys import StaticSegmentKeys
from tests.unit.log.harness import DIRECTORY, TOPIC, batch_of, broker

SEALED = TopicConfig(encryption_enabled=True)
START = SEGMENT_HEADER_BYTES
KEYS = StaticSegmentKeys(5)
SEAL = Seal(*KEYS.create(TOPIC, 0))
BATCHES: list[bytes] = []


def _content() -> bytes:
    content = bytearray(SEAL.header.encode())
    offset = 0
    for size in (10, 200, 5000, 30, 5000):
        batch = batch_of(b"%d" % offset * size, b"second")
        patch_offset_and_epoch(batch, offset, 0)
        offset += 2
        BATCHES.append(bytes(batch))
        content += seal_batch(SEAL.sealer, SEAL.header, len(content), batch)
    return bytes(content)


CONTENT = _content()
SIZES = [len(batch) for batch in BATCHES]


@pytest.fixture(autouse=True, params=["as installed", "Python alone"])
def decryption(request, monkeypatch):
    if request.param == "Python alone":
        monkeypatch.setattr(SEAL.sealer, "compiled", None)


def find(
    offset: int,
    max_bytes: int,
    upper_bound: int = 10,
    *,
    at_least_one: bool = True,
    content: bytes = CONTENT,
    limit: int = 1 << 20,
    frames_max: int = 100,
    position: int = START,
    indexed: int = -1,
    chunk: int = 1 << 20,
    passed_max: int = 100,
) -> SegmentRead | None:
    def read(size: int, at: int) -> Buffer:
        return memoryview(content)[at : at + min(size, max(chunk, 200))]

    wanted = ReadRequest(offset, max_bytes, upper_bound, at_least_one)
    return read_frames(
        read, position, len(content), wanted, limit, frames_max, SEAL, indexed, passed_max=passed_max
    )


def batches(found: SegmentRead | None) -> bytes:
    assert found is not None and found.result is not None
    data = b"".join(found.result.buffers)
    assert len(data) == found.result.size
    return data


def test_encrypted_read_returns_all_batches_that_fit_the_limit_in_plaintext_bytes() -> None:
    for count in range(1, 6):
        total = sum(SIZES[:count])
        assert batches(find(0, total)) == b"".join(BATCHES[:count])
        if count > 1:
            assert batches(find(0, total - 1)) == b"".join(BATCHES[: count - 1])


def test_encrypted_read_returns_a_batch_over_the_byte_limit_only_if_at_least_one_is_required() -> None:
    size = SIZES[2]
    assert batches(find(4, size, at_least_one=False)) == BATCHES[2]
    found = find(4, size - 1, at_least_one=False)
    assert found is not None and found.result is not None and found.result.size == 0
    assert batches(find(4, 1)) == BATCHES[2], "at least one, however small the limit"
    assert batches(find(5, 1)) == BATCHES[2], "an offset inside a batch"


def test_encrypted_read_returns_nothing_at_or_above_the_offset_bound() -> None:
    for bound in range(2, 10):
        expected = b"".join(BATCHES[: bound // 2])
        assert batches(find(0, 1 << 20, bound)) == expected
    found = find(4, 1 << 20, 5)
    assert found is not None and found.result is not None and found.result.size == 0


@pytest.mark.cluster
@pytest.mark.parametrize(("size", "taken"), [(10, 6 * 20), (1000, 38), (8000, 10)])
def test_compiled_read_stops_at_its_bound_of_frames_or_bytes(size, taken, monkeypatch):
    monkeypatch.setattr(SEAL.sealer, "compiled", KEYS.sealer(SEAL.header).compiled)
    content = bytearray(SEAL.header.encode())
    for offset in range(200):
        batch = batch_of(bytes(size))
        patch_offset_and_epoch(batch, offset, 0)
        content += seal_batch(SEAL.sealer, SEAL.header, len(content), batch)
    found = find(0, 1 << 20, 200, content=bytes(content), frames_max=20)
    assert taken // 2 < found.result.next_offset <= taken


def test_read_in_python_stops_at_the_maximum_number_of_frames(monkeypatch) -> None:
    monkeypatch.setattr(SEAL.sealer, "compiled", None)
    found = find(0, 1 << 20, frames_max=2)
    assert batches(found) == b"".join(BATCHES[:2])
    assert found is not None and found.result is not None
    assert found.result.next_offset == 4
    assert batches(find(4, 1 << 20, position=found.position)) == b"".join(BATCHES[2:])


def test_oversized_encrypted_batch_is_read_on_a_thread_instead_of_the_event_loop() -> None:
    assert find(4, 1 << 20, limit=4000, position=START + sum(SIZES[:2]) + 2 * FRAME_OVERHEAD_BYTES) is None


def test_read_in_python_returns_large_batches_as_separate_buffers_and_joins_small_ones(monkeypatch) -> None:
    monkeypatch.setattr(SEAL.sealer, "compiled", None)
    found = find(4, 1)
    assert found is not None and found.result is not None
    assert SIZES[2] >= JOINED_BYTES_MAX and len(found.result.buffers) == 2
    found = find(0, SIZES[0] + SIZES[1])
    assert found is not None and found.result is not None and len(found.result.buffers) == 1


def test_encrypted_read_past_the_end_of_a_segment_returns_nothing() -> None:
    assert find(10, 100) == SegmentRead(None, len(CONTENT))


def test_encrypted_read_detects_a_wrong_index_entry() -> None:
    second = START + SIZES[0] + FRAME_OVERHEAD_BYTES
    assert batches(find(2, 1, position=second, indexed=3)) == BATCHES[1]
    with pytest.raises(IndexWrong):
        find(2, 1, position=second, indexed=5)
    with pytest.raises(IndexWrong):
        find(2, 1, position=second + 1, indexed=3)


def test_encrypted_read_never_returns_data_with_a_flipped_bit() -> None:
    second = START + SIZES[0] + FRAME_OVERHEAD_BYTES
    for at in range(second, second + SIZES[1] + FRAME_OVERHEAD_BYTES):
        content = bytearray(CONTENT)
        content[at] ^= 0x40
        try:
            found = find(2, 1, content=bytes(content), position=second)
        except BatchDamaged as damage:
            assert damage.position == second
            continue
        # The checksum is for those without a key: here the tag counts. An offset that became another one is
        # not the one that was asked for; `rivven log verify` and recovery name it.
        assert found is not None and found.result is not None
        place = at - second
        if place < 16:
            assert place in (5, 6, 7, 12, 13, 14, 15)
            assert batches(found) == BATCHES[1]
        else:
            assert 16 <= place < 24 or 39 <= place < 43, "base offset, last offset delta"
            assert batches(found) in (b"", BATCHES[2])


def test_encrypted_frame_moved_within_its_segment_is_refused() -> None:
    size = SIZES[2] + FRAME_OVERHEAD_BYTES
    third = START + sum(SIZES[:2]) + 2 * FRAME_OVERHEAD_BYTES
    last = len(CONTENT) - SIZES[4] - FRAME_OVERHEAD_BYTES
    assert SIZES[2] == SIZES[4]
    content = CONTENT[:third] + CONTENT[last : last + size] + CONTENT[third + size :]
    with pytest.raises(BatchDamaged, match="does not open"):
        find(8, 1, content=content, position=third)


def test_damaged_encrypted_frame_takes_the_partition_offline_with_file_and_position() -> None:
    for where, reason in ((-1, "CRC-32C does not match"), (START, "no frame of an encrypted batch begins")):
        keys = StaticSegmentKeys()
        with broker(config=SEALED, keys=keys) as b:
            b.commit(batch_of(b"1"))
            path = b.log.usable().active.data.path
            files = b.stop()
        content = bytearray(files.content(path))
        content[where] ^= 1
        files.put(path, bytes(content))
        with broker(files, config=SEALED, keys=keys) as b:
            with pytest.raises(RivvenError) as caught:
                b.log.reader.read(0, 100, 1, at_least_one=True)
            assert caught.value.code == ErrorCode.KAFKA_STORAGE_ERROR
            assert not b.log.online
            assert f"{path}, position {START}: {reason}" in str(b.log.offline_reason)
            assert b.open(1).online


def test_frames_encrypted_with_another_key_take_the_partition_offline() -> None:
    """A frame put there by somebody who can compute checksums but has no key."""
    keys = StaticSegmentKeys()
    with broker(config=SEALED, keys=keys) as b:
        b.commit(batch_of(b"1"))
        segment = b.log.usable().active
        files = b.stop()
    other = StaticSegmentKeys(99).create(TOPIC, 0)[1]
    frame = seal_batch(other, SEAL.header, START, batch_of(b"1"))
    files.put(segment.data.path, files.content(segment.data.path)[:START] + frame)
    with broker(files, config=SEALED, keys=keys) as b:
        with pytest.raises(RivvenError):
            b.read_all()
        assert "does not open with its key" in str(b.log.offline_reason)


def test_data_key_that_cannot_be_decrypted_takes_the_partition_offline() -> None:
    keys = StaticSegmentKeys()
    with broker(config=SEALED, keys=keys) as b:
        b.commit(batch_of(b"1"))
        files = b.stop()
    path = f"{DIRECTORY}/00000000000000000000.log"
    content = files.content(path)
    header = parse_segment_header(content)
    assert header is not None
    files.put(path, header._replace(wrapped_key=bytes(60)).encode() + content[START:])
    with broker(files, config=SEALED, keys=keys) as b:
        with pytest.raises(RivvenError):
            b.read_all()
        assert not b.log.online


def test_encrypted_read_authenticates_the_frames_that_it_skips() -> None:
    """Else changed offsets, which are readable, would hide records from who begins to read right there."""
    second = START + SIZES[0] + FRAME_OVERHEAD_BYTES
    content = bytearray(CONTENT)
    content[second + 16 : second + 24] = bytes(8)
    assert batches(find(0, SIZES[0], content=bytes(content))) == BATCHES[0]
    with pytest.raises(BatchDamaged, match="CRC-32C") as raised:
        find(2, 1, content=bytes(content))
    assert raised.value.position == second


def test_encrypted_read_gives_up_when_it_would_skip_more_frames_than_allowed() -> None:
    assert find(6, 1, passed_max=2) is None
    assert batches(find(6, 1, passed_max=3)) == BATCHES[3]


@pytest.mark.parametrize("max_bytes", [2000, 1 << 20])
@pytest.mark.parametrize(
    "sizes",
    [[200] * 900, [16_000] * 30, [600_000] * 3, [100, 40_000] * 9, ([70_000] + [1] * 600) * 2],
    ids=["small", "usual", "large", "alternating", "large-then-tiny"],
)
def test_encrypted_backlog_is_read_about_once(sizes, max_bytes):
    content, expected = bytearray(SEAL.header.encode()), bytearray()
    for offset, size in enumerate(sizes):
        batch = batch_of(bytes(size))
        patch_offset_and_epoch(batch, offset, 0)
        expected += batch
        content += seal_batch(SEAL.sealer, SEAL.header, len(content), batch)
    reads = []

    def read(size, at):
        reads.append(size)
        return memoryview(content)[at : at + size]

    delivered, offset, position = bytearray(), 0, START
    while offset < len(sizes):
        wanted = ReadRequest(offset, max_bytes, len(sizes), True)
        found = read_frames(read, position, len(content), wanted, 1 << 20, 512, SEAL, passed_max=0)
        delivered += batches(found)
        offset, position = found.result.next_offset, found.position
    assert delivered == expected
    assert sum(reads) < 1.2 * len(content)


def test_encrypted_read_returns_what_it_has_when_the_rest_is_not_in_the_page_cache():
    cached = memoryview(CONTENT)[: START + sum(SIZES[:2]) + 1000]

    def read(size, at):
        return cached[at : at + size] or None

    found = read_frames(
        read, START, len(CONTENT), ReadRequest(0, 1 << 20, 10, True), 1 << 20, 99, SEAL, passed_max=0
    )
    assert batches(found) == b"".join(BATCHES[:2])
    rest = ReadRequest(4, 1 << 20, 10, True)
    assert read_frames(read, found.position, len(CONTENT), rest, 1 << 20, 99, SEAL, passed_max=0) is None
