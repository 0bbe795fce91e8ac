"""Frames and headers of sealed segments."""

from __future__ import annotations

import os
from uuid import UUID, uuid4

import pytest
from crc32c import crc32c

from rivven.log.encryption.sealing import (
    FRAME_CLEAR_BYTES,
    FRAME_OVERHEAD_BYTES,
    SEALS_MAX,
    SEGMENT_HEADER_BYTES,
    DataKey,
    FrameRefused,
    SealedTooNew,
    SegmentHeader,
    frame_intact,
    frame_marker,
    new_nonces,
    open_frame,
    parse_frame,
    parse_segment_header,
    seal_batch,
)
from rivven.records.batch import CorruptBatch, Record, build_batch, crc_matches, parse_header
from rivven.records.control import Marker, build_marker
from rivven.testing.segment_keys import StaticSegmentKeys
from tests.unit.log.harness import batch_of

ALGORITHMS = [1, 2]


def header_of(algorithm: int = 1, *, topic: UUID | None = None, partition: int = 3) -> SegmentHeader:
    return SegmentHeader(
        algorithm, topic or uuid4(), partition, os.urandom(16), os.urandom(16), os.urandom(60)
    )


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_encrypted_batch_decrypts_to_the_original(algorithm: int) -> None:
    batch, header, key = batch_of(b"one", b"two"), header_of(algorithm), DataKey(os.urandom(32), algorithm)
    before = bytes(batch)
    frame = memoryview(seal_batch(key, header, 4711, batch))
    assert bytes(batch) == before
    assert len(frame) == len(batch) + FRAME_OVERHEAD_BYTES
    assert frame_intact(frame)
    clear, size = parse_frame(frame, 0)
    assert size == len(frame)
    assert clear == parse_header(batch)._replace(crc=0)
    plain = b"".join(open_frame(key, header, 4711, frame))
    assert plain == before
    assert crc_matches(plain, 0, parse_header(plain))


def test_encrypted_frame_reveals_neither_the_records_nor_the_batch_crc() -> None:
    batch = batch_of(b"marker-of-a-value")
    frame = bytes(seal_batch(DataKey(bytes(32), 1), header_of(), 128, batch))
    assert b"marker" not in frame
    assert bytes(batch[17:21]) not in frame


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_encrypted_frame_opens_only_at_its_position_in_its_segment_with_its_key(algorithm: int) -> None:
    secret = os.urandom(32)
    batch, header, key = batch_of(b"one"), header_of(algorithm), DataKey(secret, algorithm)
    frame = memoryview(seal_batch(key, header, 128, batch))
    others = [
        (key, header, 129),
        (key, header._replace(topic_id=uuid4()), 128),
        (key, header._replace(partition=4), 128),
        (key, header._replace(incarnation=os.urandom(16)), 128),
        (DataKey(os.urandom(32), algorithm), header, 128),
        (DataKey(secret, 3 - algorithm), header, 128),
    ]
    for other_key, other_header, position in others:
        with pytest.raises(FrameRefused):
            open_frame(other_key, other_header, position, frame)


def test_every_flipped_bit_of_an_encrypted_frame_fails_its_crc_and_its_authentication() -> None:
    header, key = header_of(), DataKey(os.urandom(32), 1)
    frame = bytes(seal_batch(key, header, 128, batch_of(b"x")))
    for at in range(len(frame)):
        changed = bytearray(frame)
        changed[at] ^= 0x10
        assert not frame_intact(memoryview(changed))
        if at >= 16:
            with pytest.raises(FrameRefused):
                open_frame(key, header, 128, memoryview(changed))


def test_encryption_leaves_its_batch_unchanged_even_if_the_cipher_fails() -> None:
    header, key, batch = header_of(), DataKey(bytes(32), 1), batch_of(b"one", b"two")
    before = bytes(batch)
    frame = seal_batch(key, header, 128, batch, bytes(12))
    assert frame == seal_batch(key, header, 128, memoryview(before), bytes(12)), "a read-only one is copied"
    with pytest.raises(ValueError, match="Nonce"):
        seal_batch(key, header, 128, batch, b"short")
    assert bytes(batch) == before


def test_nonces_of_encrypted_frames_do_not_repeat() -> None:
    header, key, batch = header_of(), DataKey(bytes(32), 1), batch_of(b"x")
    nonces = {bytes(seal_batch(key, header, 128, batch)[77:89]) for _ in range(2000)}
    assert len(nonces) == 2000
    assert SEALS_MAX == 1 << 32, "NIST SP 800-38D 8.3 allows a key that many random nonces"


def test_nonces_that_are_drawn_together_share_no_random_byte(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "urandom", lambda count: bytes(range(count)))
    assert new_nonces(3) == [bytes(range(start, start + 12)) for start in (0, 12, 24)]


@pytest.mark.parametrize(
    "marker", [Marker(commit, epoch) for commit in (True, False) for epoch in (0, 5, 2**31 - 1)]
)
def test_encrypted_transaction_marker_shows_its_outcome_and_epoch_without_a_key(marker: Marker) -> None:
    header, key, batch = header_of(), DataKey(bytes(32), 1), build_marker(9, 1, marker, 1000)
    frame = memoryview(seal_batch(key, header, 128, memoryview(batch)))
    assert frame_marker(parse_frame(frame, 0)[0]) == marker
    assert b"".join(open_frame(key, header, 128, frame)) == batch


@pytest.mark.parametrize("kind", ["transactional", "control"])
def test_encrypted_batch_that_only_resembles_a_marker_shows_nothing_of_its_record(kind: str) -> None:
    commit = Record(0, 1000, b"\0\0\0\1", b"\0\0\0\0\0\5", ())
    batch = memoryview(build_batch([commit], producer_id=9, producer_epoch=1, **{kind: True}))
    frame = seal_batch(DataKey(bytes(32), 1), header_of(), 128, batch)
    assert parse_frame(frame, 0)[0] == parse_header(batch)._replace(crc=0)


def test_malformed_encrypted_frame_is_refused() -> None:
    frame = bytes(seal_batch(DataKey(bytes(32), 1), header_of(), 128, batch_of(b"x")))
    for damaged, reason in (
        (b"xxxx" + frame[4:], "no frame of an encrypted batch begins"),
        (frame[:4] + b"\x09" + frame[5:], "format 9"),
        (frame[:8] + b"\x00\x00\x10\x00" + frame[12:], "4096 bytes, which does not fit the"),
        (frame[:4] + b"\x00" + frame[5:], "format 0"),
        (frame[:8] + (len(frame) - 1).to_bytes(4) + frame[12:], "does not fit the"),
        (frame[: FRAME_CLEAR_BYTES - 1], "cut short"),
        (frame[:5], "cut short"),
    ):
        for before in (b"", frame):
            with pytest.raises(CorruptBatch, match=reason):
                parse_frame(before + damaged, len(before))
    assert parse_frame(frame + frame[:FRAME_CLEAR_BYTES], len(frame)) == parse_frame(frame, 0)


def test_encrypted_segment_header_round_trips_and_is_refused_when_changed_or_truncated() -> None:
    header = StaticSegmentKeys(algorithm=2).create(uuid4(), 3)[0]
    content = header.encode()
    assert len(content) == SEGMENT_HEADER_BYTES
    assert parse_segment_header(content + b"more") == header
    assert parse_segment_header(bytes(batch_of(b"x"))) is None
    for at in range(4, len(content)):
        changed = bytearray(content)
        changed[at] ^= 1
        with pytest.raises(CorruptBatch) as refused:
            parse_segment_header(changed)
        assert not isinstance(refused.value, SealedTooNew), "damage is no newer format"
    for size in (4, SEGMENT_HEADER_BYTES - 1):
        with pytest.raises(CorruptBatch, match="cut short"):
            parse_segment_header(content[:size])


def test_intact_segment_header_of_an_unknown_version_algorithm_or_length_is_too_new() -> None:
    for at, value in ((4, 0), (4, 2), (5, 0), (5, 3), (11, 127), (11, 129)):
        body = bytearray(header_of().encode()[:-4])
        body[at] = value
        with pytest.raises(SealedTooNew):
            parse_segment_header(body + crc32c(body).to_bytes(4))
