"""The four codecs: what is written, what else is read, and that inflating is bounded."""

from __future__ import annotations

import gzip
import random
import zlib

import cramjam
import pytest

from rivven.errors import ErrorCode
from rivven.records.compression import (
    CODECS,
    GZIP,
    GZIP_MEMBERS_MAX,
    LZ4,
    NONE,
    SNAPPY,
    ZSTD,
    compress,
    compress_like,
    decompress,
    inflate_into,
)
from rivven.records.decode_errors import CodecUnknown, InflateLimitExceeded, RecordsUnreadable

COMPRESSED = [GZIP, SNAPPY, LZ4, ZSTD]
TEXT = b"the quick brown fox jumps over the lazy dog " * 5000
NOISE = random.Random(7).randbytes(200_000)


@pytest.mark.parametrize("codec", CODECS.values(), ids=CODECS.keys())
@pytest.mark.parametrize("data", [b"", b"x", TEXT, NOISE, NOISE[:65536], NOISE[:32768]], ids=len)
def test_every_codec_decompresses_what_it_compressed(codec: int, data: bytes) -> None:
    packed = compress(codec, data)
    assert decompress(codec, packed, len(data)) == data
    assert decompress(codec, memoryview(bytearray(packed)), 1 << 22) == data


@pytest.mark.parametrize("codec", COMPRESSED)
def test_every_codec_makes_text_smaller(codec: int) -> None:
    assert len(compress(codec, TEXT)) < len(TEXT) / 4


@pytest.mark.parametrize("codec", COMPRESSED)
@pytest.mark.parametrize("limit", [0, 1, 65536, len(TEXT) - 1])
def test_decompression_stops_at_the_size_limit(codec: int, limit: int) -> None:
    with pytest.raises(InflateLimitExceeded) as caught:
        decompress(codec, compress(codec, TEXT), limit)
    assert caught.value.code is ErrorCode.MESSAGE_TOO_LARGE


@pytest.mark.medium
@pytest.mark.parametrize("codec", [GZIP, LZ4, ZSTD])
def test_compression_bomb_is_refused_without_allocating_its_size(codec: int) -> None:
    import tracemalloc

    bomb = compress(codec, bytes(64 << 20))
    tracemalloc.start()
    try:
        with pytest.raises(InflateLimitExceeded):
            decompress(codec, bomb, 1 << 20)
        assert tracemalloc.get_traced_memory()[1] < 5 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("codec", COMPRESSED)
def test_truncated_or_garbled_compressed_data_raises_typed_errors(codec: int) -> None:
    packed = compress(codec, TEXT)
    for cut in (1, 3, len(packed) // 2, len(packed) - 1):
        with pytest.raises(RecordsUnreadable) as caught:
            decompress(codec, packed[:-cut], 1 << 20)
        assert caught.value.code is ErrorCode.INVALID_RECORD
    with pytest.raises(RecordsUnreadable):
        decompress(codec, b"\x01\x02\x03\x04" * 100, 1 << 20)


def test_undefined_compression_codec_raises_a_typed_error() -> None:
    for codec in (5, 6, 7):
        with pytest.raises(CodecUnknown):
            decompress(codec, b"", 1)
        with pytest.raises(CodecUnknown):
            compress(codec, b"")


def test_snappy_is_written_framed_as_java_does_and_read_raw_too() -> None:
    packed = compress(SNAPPY, TEXT)
    assert packed[:16] == b"\x82SNAPPY\x00" + b"\x00\x00\x00\x01" * 2
    raw = bytes(cramjam.snappy.compress_raw(TEXT))
    assert decompress(SNAPPY, raw, len(TEXT)) == TEXT
    with pytest.raises(InflateLimitExceeded):
        decompress(SNAPPY, raw, len(TEXT) - 1)


def test_concatenated_snappy_frames_are_read() -> None:
    packed = compress(SNAPPY, TEXT)
    assert decompress(SNAPPY, packed + packed, 2 * len(TEXT)) == TEXT + TEXT
    with pytest.raises(InflateLimitExceeded, match=str(2 * len(TEXT) - 1)):
        decompress(SNAPPY, packed + packed, 2 * len(TEXT) - 1)


def test_raw_snappy_length_above_the_limit_is_refused() -> None:
    claims_4_gib = b"\xff\xff\xff\xff\x0f" + b"\x00a"
    with pytest.raises(InflateLimitExceeded):
        decompress(SNAPPY, claims_4_gib, 1 << 20)


def test_lz4_is_written_with_independent_blocks_as_java_demands() -> None:
    for data in (TEXT, NOISE):
        packed = compress(LZ4, data)
        assert packed[:4].hex() == "04224d18"
        assert packed[4] == 0x60  # version 1, independent blocks, no checksums
        assert packed[-4:] == bytes(4)
        assert bytes(cramjam.lz4.decompress(packed)) == data


def test_lz4_is_read_with_linked_blocks() -> None:
    packed = bytes(cramjam.lz4.compress(TEXT))
    assert packed[4] & 0x20 == 0
    assert decompress(LZ4, packed, len(TEXT)) == TEXT


def test_concatenated_gzip_members_are_read_up_to_a_limit() -> None:
    member = gzip.compress(b"abc")
    assert decompress(GZIP, member * GZIP_MEMBERS_MAX, 1000) == b"abc" * GZIP_MEMBERS_MAX
    with pytest.raises(RecordsUnreadable, match="concatenated gzip streams"):
        decompress(GZIP, member * (GZIP_MEMBERS_MAX + 1), 1000)


def test_gzip_codec_refuses_plain_zlib_data() -> None:
    with pytest.raises(RecordsUnreadable):
        decompress(GZIP, zlib.compress(TEXT), 1 << 20)


def test_gzip_and_zstd_round_trip_at_low_and_high_levels() -> None:
    for codec in (GZIP, ZSTD):
        fast, small = compress(codec, TEXT, 1), compress(codec, TEXT, 9)
        assert decompress(codec, fast, len(TEXT)) == decompress(codec, small, len(TEXT)) == TEXT


def test_codec_none_returns_a_copy_of_its_input() -> None:
    data = bytearray(b"abc")
    packed = compress(NONE, data)
    data[0] = 0
    assert packed == b"abc"


def test_decompression_grows_its_output_far_beyond_the_first_size_guess() -> None:
    """Growing the output must reach sizes many times the input."""
    data = bytes(8 << 20)
    for codec in (LZ4, ZSTD):
        assert decompress(codec, compress(codec, data), len(data)) == data


@pytest.mark.parametrize("data", [b"x", TEXT, NOISE], ids=len)
def test_compression_codecs_interoperate_with_those_of_aiokafka(data: bytes) -> None:
    """aiokafka's, which know nothing of ours; and ours read what aiokafka writes."""
    from aiokafka import codec as other

    pairs = [
        (GZIP, other.gzip_encode, other.gzip_decode),
        (SNAPPY, other.snappy_encode, other.snappy_decode),
        (LZ4, other.lz4_encode, other.lz4_decode),
        (ZSTD, other.zstd_encode, other.zstd_decode),
    ]
    for number, encode, decode in pairs:
        assert bytes(decode(compress(number, data))) == data
        assert decompress(number, bytes(encode(data)), len(data)) == data


def test_rewritten_snappy_batch_keeps_its_framed_or_raw_format() -> None:
    raw, framed = bytes(cramjam.snappy.compress_raw(b"old")), compress(SNAPPY, b"old")
    assert bytes(cramjam.snappy.decompress_raw(compress_like(SNAPPY, b"new", raw))) == b"new"
    assert compress_like(SNAPPY, b"new", framed) == compress(SNAPPY, b"new")


def zstd_announcing(size: int, data: bytes) -> bytes:
    """A frame with a window of 1 MiB and one stored block."""
    header = b"\x28\xb5\x2f\xfd\xc0\x50" + size.to_bytes(8, "little")
    return header + (len(data) << 3 | 1).to_bytes(3, "little") + data


def test_forged_size_of_a_frame_is_refused_without_clearing_a_buffer_of_that_size(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def cleared(size: int) -> bytearray:
        assert size < 4 << 20
        return bytearray(size)

    monkeypatch.setattr("rivven.records.compression.uncleared", cleared)
    assert decompress(ZSTD, zstd_announcing(3, b"abc")) == b"abc"
    for size in (2, 4, 60 << 20, 2**63):
        with pytest.raises(RecordsUnreadable) as caught:
            decompress(ZSTD, zstd_announcing(size, b"abc"))
        assert caught.value.code is ErrorCode.INVALID_RECORD


def test_concatenated_zstd_frames_are_read_although_the_first_announces_less() -> None:
    packed = compress(ZSTD, b"x") + compress(ZSTD, TEXT)
    assert decompress(ZSTD, packed) == b"x" + TEXT
    with pytest.raises(InflateLimitExceeded):
        decompress(ZSTD, packed, len(TEXT))
    assert inflate_into(ZSTD, memoryview(packed), memoryview(bytearray(len(TEXT)))) is None


def test_gzip_with_a_small_last_member_does_not_get_past_the_size_of_a_reused_buffer() -> None:
    packed = memoryview(gzip.compress(TEXT) + gzip.compress(b"x"))
    assert inflate_into(GZIP, packed, memoryview(bytearray(len(TEXT)))) is None


def test_gzip_without_its_trailer_is_refused_at_once_instead_of_taken_for_large() -> None:
    with pytest.raises(RecordsUnreadable):
        inflate_into(GZIP, memoryview(compress(GZIP, b"abcdefgh")[:-9]), memoryview(bytearray(1000)))


def test_snappy_block_that_leaves_part_of_its_uncleared_buffer_unwritten_is_refused() -> None:
    assert decompress(SNAPPY, b"\x01\x00a") == b"a"
    with pytest.raises(RecordsUnreadable):
        decompress(SNAPPY, b"\x20\x00a")


def test_small_lz4_frame_that_declares_large_blocks_is_inflated_into_a_reused_buffer() -> None:
    """Go's clients declare blocks of 4 MiB."""
    packed = bytes.fromhex("04224d18607073") + compress(LZ4, TEXT[:1000])[7:]
    assert inflate_into(LZ4, memoryview(packed), memoryview(bytearray(1000))) == TEXT[:1000]
    assert decompress(LZ4, packed) == TEXT[:1000]
