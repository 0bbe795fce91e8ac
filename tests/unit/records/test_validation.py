"""Produce validation by header, and what opening adds."""

from __future__ import annotations

import random

import cramjam
import lz4.frame
import pytest
from crc32c import crc32c

from rivven.config.topic_settings import TopicConfig
from rivven.errors import CorruptMessage, ErrorCode, InvalidRecord, RivvenError
from rivven.records import record_checks
from rivven.records.batch import Record, assemble_batch, build_batch, crc_matches, parse_header, read_records
from rivven.records.compression import CODECS, GZIP, LZ4, NONE, SNAPPY, ZSTD, compress, is_portable
from rivven.records.limits import RECORD_ERRORS_MAX, RecordLimits
from rivven.records.record_checks import RecordRules, TimestampOutOfRange, has_native_checks
from rivven.records.validation import (
    FAST_RECORDS_MAX,
    INLINE_INFLATED_MAX,
    NeedsPython,
    check_inline,
    open_and_validate,
    rules_for,
    target_codec,
    validate_produce,
)
from tests.skips import NO_COMPILER

NOW = 1_700_000_000_000
KEYED = tuple(RecordRules(keyed=True))
ANY = tuple(RecordRules())
ROOM = memoryview(bytearray(INLINE_INFLATED_MAX))
NOISE = random.Random(3).randbytes(5000)


@pytest.fixture(params=["compiled", "python"])
def checks(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """What holds with and without a compiler."""
    if request.param == "python":
        monkeypatch.setattr(record_checks, "_native", None)
    elif not has_native_checks():
        pytest.skip(NO_COMPILER)
    return str(request.param)


def batch(
    *,
    count: int = 3,
    codec: int = NONE,
    timestamp: int = NOW,
    producer_id: int = -1,
    producer_epoch: int = -1,
    base_sequence: int = -1,
) -> bytearray:
    return build_batch(
        [Record(i, timestamp + i, b"k%d" % i, b"value" * 20) for i in range(count)],
        codec=codec,
        producer_id=producer_id,
        producer_epoch=producer_epoch,
        base_sequence=base_sequence,
    )


def patched(position: int, value: bytes, source: bytearray | None = None) -> bytearray:
    """A batch with bytes replaced and the CRC made right again."""
    data = batch() if source is None else source
    data[position : position + len(value)] = value
    data[17:21] = crc32c(memoryview(data)[21:]).to_bytes(4, "big")
    return data


def refusal(data: bytearray, config: TopicConfig = TopicConfig(), version: int = 9) -> ErrorCode:  # noqa: B008
    with pytest.raises(RivvenError) as caught:
        validate_produce(memoryview(data), api_version=version, config=config)
    return caught.value.code


def accept(data: bytearray, config: TopicConfig = TopicConfig(), version: int = 9) -> None:  # noqa: B008
    header = validate_produce(memoryview(data), api_version=version, config=config)
    assert header == parse_header(data)


@pytest.mark.parametrize("codec", CODECS.values(), ids=CODECS.keys())
def test_ordinary_batches_pass_produce_validation(codec: int) -> None:
    accept(batch(codec=codec))
    accept(batch(codec=codec, producer_id=3, producer_epoch=0, base_sequence=0))


def test_produced_batch_with_a_wrong_crc_is_refused_as_corrupt() -> None:
    for position in (17, 21, 61, -1):
        data = batch()
        data[position] ^= 1
        assert refusal(data) is ErrorCode.CORRUPT_MESSAGE


def test_produce_requires_exactly_one_complete_batch() -> None:
    assert refusal(bytearray()) is ErrorCode.INVALID_RECORD
    assert refusal(batch()[:40]) is ErrorCode.INVALID_RECORD
    assert refusal(batch()[:-1]) is ErrorCode.INVALID_RECORD
    assert refusal(batch() + b"\x00") is ErrorCode.INVALID_RECORD
    assert refusal(batch() + batch()) is ErrorCode.INVALID_RECORD
    assert refusal(patched(8, (48).to_bytes(4, "big"))) is ErrorCode.CORRUPT_MESSAGE


@pytest.mark.parametrize("magic", [0, 1, 3, 255])
def test_produced_batch_of_another_message_format_is_refused_as_invalid(magic: int) -> None:
    assert refusal(patched(16, bytes([magic]))) is ErrorCode.INVALID_RECORD
    assert refusal(patched(16, bytes([magic]))[:30]) is ErrorCode.INVALID_RECORD


def test_produced_batch_size_is_checked_before_anything_expensive() -> None:
    data = batch(count=50)
    data[17] ^= 1
    limit = TopicConfig(max_message_bytes=len(data) - 1)
    assert refusal(data, limit) is ErrorCode.MESSAGE_TOO_LARGE
    accept(batch(count=50), TopicConfig(max_message_bytes=len(data)))


def test_zstd_batches_need_produce_version_7() -> None:
    assert refusal(batch(codec=ZSTD), version=6) is ErrorCode.UNSUPPORTED_COMPRESSION_TYPE
    accept(batch(codec=ZSTD), version=7)
    accept(batch(codec=LZ4), version=3)


@pytest.mark.parametrize("codec", [5, 6, 7])
def test_produced_batch_with_an_undefined_codec_is_refused(codec: int) -> None:
    assert refusal(patched(21, bytes([0, codec]))) is ErrorCode.UNSUPPORTED_COMPRESSION_TYPE


@pytest.mark.parametrize(
    ("bits", "code"),
    [
        (0x10, ErrorCode.INVALID_RECORD),
        (0x20, ErrorCode.INVALID_RECORD),
        (0x30, ErrorCode.INVALID_RECORD),
        (0x40, ErrorCode.INVALID_RECORD),
        (0x80, ErrorCode.INVALID_RECORD),
        (0x8000, ErrorCode.INVALID_RECORD),
        (0x08, ErrorCode.INVALID_TIMESTAMP),
    ],
)
def test_produced_batch_with_attribute_bits_reserved_for_the_broker_is_refused(
    bits: int, code: ErrorCode
) -> None:
    assert refusal(patched(21, bits.to_bytes(2, "big"))) is code


def test_record_count_and_last_offset_delta_of_a_produced_batch_must_agree() -> None:
    assert refusal(patched(57, (2).to_bytes(4, "big"))) is ErrorCode.INVALID_RECORD
    assert refusal(patched(23, (3).to_bytes(4, "big"))) is ErrorCode.INVALID_RECORD
    empty = patched(23, (-1).to_bytes(4, "big", signed=True))
    assert refusal(patched(57, bytes(4), empty)) is ErrorCode.INVALID_RECORD
    empty[-1] ^= 1
    assert refusal(empty) is ErrorCode.CORRUPT_MESSAGE, "damaged on its way: the client may try again"
    assert refusal(patched(57, bytes(4), patched(23, bytes(4)))) is ErrorCode.INVALID_RECORD


def test_offsets_of_a_produced_batch_start_at_zero() -> None:
    assert refusal(patched(0, (5).to_bytes(8, "big"))) is ErrorCode.INVALID_RECORD


@pytest.mark.parametrize(
    ("producer_id", "epoch", "sequence"), [(5, -1, 0), (5, 0, -1), (5, -1, -1), (-2, 0, 0)]
)
def test_produced_batch_with_a_producer_id_needs_epoch_and_sequence(
    producer_id: int, epoch: int, sequence: int
) -> None:
    data = batch(producer_id=producer_id, producer_epoch=epoch, base_sequence=sequence)
    assert refusal(data) is ErrorCode.INVALID_RECORD


def test_sequence_of_a_batch_without_producer_id_is_ignored() -> None:
    """What sarama (epoch -1) and kafkajs (epoch 0) send without idempotence."""
    accept(batch(producer_id=-1, producer_epoch=-1, base_sequence=0))
    accept(batch(producer_id=-1, producer_epoch=0, base_sequence=0))


def look(data: bytearray, config: TopicConfig = TopicConfig()) -> int | None:  # noqa: B008
    """What the loop finds out of a batch that is fine as far as its header goes."""
    accept(data, config)
    return check_inline(memoryview(data), parse_header(data), rules_for(config, None, NOW), ROOM)


@pytest.mark.usefixtures("checks")
def test_produced_timestamps_outside_the_allowed_window_are_refused() -> None:
    window = TopicConfig(message_timestamp_before_max_ms=1000, message_timestamp_after_max_ms=500)
    assert look(batch(timestamp=NOW - 1000), window) == NOW - 998
    assert look(batch(timestamp=NOW + 498), window) == NOW + 500
    for refused, indexes in (
        (batch(timestamp=NOW - 1001), [0]),
        (batch(timestamp=NOW + 499), [2]),
        (build_batch([Record(0, NOW + 501, b"", b""), Record(1, NOW, b"", b"")]), [0]),
    ):
        with pytest.raises(TimestampOutOfRange) as caught:
            look(refused, window)
        assert caught.value.code is ErrorCode.INVALID_TIMESTAMP
        assert [index for index, _ in caught.value.record_errors] == indexes


@pytest.mark.usefixtures("checks")
def test_produce_accepts_a_missing_timestamp_and_by_default_up_to_an_hour_ahead() -> None:
    assert look(build_batch([Record(0, -1, b"", b"")]), TopicConfig(message_timestamp_before_max_ms=1)) == -1
    assert look(batch(timestamp=1)) == 3
    with pytest.raises(TimestampOutOfRange):
        look(batch(timestamp=NOW + 3_600_001))


@pytest.mark.usefixtures("checks")
def test_log_append_time_ignores_the_clients_times() -> None:
    stamped = TopicConfig(message_timestamp_before_max_ms=1, message_timestamp_type="LogAppendTime")
    assert look(batch(timestamp=NOW * 2), stamped) == NOW * 2 + 2


@pytest.mark.usefixtures("checks")
@pytest.mark.parametrize("codec", CODECS.values(), ids=CODECS.keys())
def test_max_timestamp_of_a_produced_batch_is_taken_from_its_records(codec: int) -> None:
    """Old sarama leaves it at -1; Kafka writes the true one into the header."""
    times = (NOW, NOW + 7, NOW - 5)
    data = build_batch([Record(i, at, b"k", b"v") for i, at in enumerate(times)], codec=codec)
    for claimed in (-1, NOW, NOW + 10**9):
        patched(35, claimed.to_bytes(8, "big", signed=True), data)
        assert look(data) == NOW + 7
        stored = open_and_validate(data, ANY, None, 1 << 20)
        assert stored is not None
        header = parse_header(stored)
        assert header.max_timestamp == NOW + 7
        assert crc_matches(stored, 0, header)


@pytest.mark.usefixtures("checks")
@pytest.mark.parametrize("codec", [NONE, GZIP, ZSTD])
def test_out_of_sequence_offsets_in_a_produced_batch_are_corrected(codec: int) -> None:
    """As Kafka does: clients that number records wrongly are not refused, and consumers see right offsets."""
    records = [Record(0, NOW, b"a", b"1", [("h", b"x")]), Record(2, NOW + 1, b"b", None, [])]
    data = patched(23, (1).to_bytes(4, "big"), build_batch(records, codec=codec))
    assert look(data) is None
    stored = open_and_validate(data, ANY, None, 1 << 20)
    assert stored is not None
    assert list(read_records(stored, 0, parse_header(stored))) == [records[0], records[1]._replace(offset=1)]


@pytest.mark.usefixtures("checks")
def test_lz4_that_java_clients_refuse_is_rewritten_in_a_form_they_accept() -> None:
    """Some libraries link the blocks of a frame unless told otherwise; no Java consumer would get past it."""
    plain = batch()
    linked = cramjam.lz4.compress(bytes(plain[61:]))
    data = assemble_batch(parse_header(plain)._replace(attributes=LZ4), bytes(linked))
    assert look(data) is None
    stored = open_and_validate(data, ANY, None, 1 << 20)
    assert stored is not None
    assert stored[61 + 4] & 0x20, "independent blocks"
    assert list(read_records(stored, 0, parse_header(stored))) == list(
        read_records(plain, 0, parse_header(plain))
    )


_SKIPPABLE_LZ4_FRAME = bytes.fromhex("502a4d1804000000") + b"\x20" * 4
_CONCATENATED = {
    "two halves": lambda codec, body: compress(codec, body[:100]) + compress(codec, body[100:]),
    "an empty one first": lambda codec, body: compress(codec, b"") + compress(codec, body),
    "an empty one last": lambda codec, body: compress(codec, body) + compress(codec, b""),
}


def _with_body(codec: int, compressed: bytes) -> bytearray:
    return assemble_batch(parse_header(batch())._replace(attributes=codec), compressed)


@pytest.mark.usefixtures("checks")
@pytest.mark.parametrize("codec", [GZIP, SNAPPY, LZ4])
@pytest.mark.parametrize("frames", _CONCATENATED)
def test_batch_of_several_compressed_frames_is_stored_as_one(codec: int, frames: str) -> None:
    data = _with_body(codec, _CONCATENATED[frames](codec, bytes(batch()[61:])))
    assert look(data) is None
    assert open_and_validate(data, ANY, None, 1 << 20) == batch(codec=codec)


def test_lz4_with_a_skippable_frame_or_very_many_blocks_is_stored_as_one_plain_frame() -> None:
    body = bytes(batch()[61:])
    frame = compress(LZ4, body)
    a_block_for_each_byte = frame[:7] + b"".join(b"\x01\x00\x00\x80%c" % byte for byte in body) + bytes(4)
    for compressed in (_SKIPPABLE_LZ4_FRAME + frame, frame + _SKIPPABLE_LZ4_FRAME, a_block_for_each_byte):
        assert open_and_validate(_with_body(LZ4, compressed), ANY, None, 1 << 20) == batch(codec=LZ4)


def test_frames_with_fields_that_some_consumers_misread_are_stored_without_them() -> None:
    body = bytes(batch()[61:])
    lz4_frame, snappy_frame = compress(LZ4, body), compress(SNAPPY, body)
    empty_stored_block = lz4_frame[:7] + b"\x00\x00\x00\x80" + lz4_frame[7:]
    other_version = snappy_frame[:8] + bytes(8) + snappy_frame[16:]
    for codec, compressed in ((LZ4, empty_stored_block), (SNAPPY, other_version)):
        assert open_and_validate(_with_body(codec, compressed), ANY, None, 1 << 20) == batch(codec=codec)
    with_dictionary = lz4_frame[:4] + bytes([lz4_frame[4] | 1]) + lz4_frame[5:]
    assert not is_portable(LZ4, memoryview(with_dictionary), body)


@pytest.mark.parametrize("option", ["store_size", "content_checksum", "block_checksum"])
def test_one_lz4_frame_with_optional_fields_is_stored_as_it_is(option: str) -> None:
    options = {"block_linked": False, "store_size": False, option: True}
    data = _with_body(LZ4, lz4.frame.compress(bytes(batch()[61:]), **options))
    assert look(data) == NOW + 2
    assert open_and_validate(data, ANY, None, 1 << 20) is None


def test_batch_is_recompressed_only_if_the_topic_demands_another_codec() -> None:
    plain, squeezed = parse_header(batch()), parse_header(batch(codec=GZIP))
    assert target_codec(plain, TopicConfig()) is None
    assert target_codec(squeezed, TopicConfig()) is None
    assert target_codec(plain, TopicConfig(compression_type="gzip")) == GZIP
    assert target_codec(squeezed, TopicConfig(compression_type="gzip")) is None
    assert target_codec(squeezed, TopicConfig(compression_type="uncompressed")) == NONE
    assert target_codec(plain, TopicConfig(compression_type="uncompressed")) is None


def test_event_loop_validates_only_batches_that_are_small_or_fast_to_check(checks: str) -> None:
    many, large = batch(count=33), build_batch([Record(0, NOW, b"k", bytes(70_000))])
    fast = checks == "compiled"
    assert look(large) == NOW
    assert look(many) == (NOW + 32 if fast else None)
    assert look(batch(count=33, codec=SNAPPY)) == (NOW + 32 if fast else None)
    swarm = build_batch([Record(i, NOW, b"k", b"") for i in range(FAST_RECORDS_MAX + 1)])
    assert look(swarm) is None
    assert open_and_validate(swarm, KEYED, None, 1 << 30) is None
    noise = build_batch([Record(0, NOW, b"k", random.Random(4).randbytes(70_000))], codec=GZIP)
    assert len(noise) > 64 << 10
    assert look(noise) is None, "large compressed ones are inflated elsewhere"
    assert look(build_batch([Record(0, NOW, b"k", bytes(INLINE_INFLATED_MAX))], codec=ZSTD)) is None
    with_limits = rules_for(TopicConfig(), RecordLimits(headers_max=1), NOW)
    assert check_inline(memoryview(many), parse_header(many), with_limits, ROOM) is None


def test_validation_on_a_thread_never_loops_over_records_in_python(monkeypatch: pytest.MonkeyPatch) -> None:
    wrong = build_batch([Record(i, NOW, None, b"v") for i in range(40)])
    with pytest.raises(NeedsPython):
        open_and_validate(wrong, KEYED, None, 1 << 20, on_thread=True)


@pytest.mark.parametrize("codec", CODECS.values(), ids=CODECS.keys())
def test_validation_lists_the_records_that_lack_a_required_key(codec: int) -> None:
    data = build_batch([Record(i, NOW, None if i in (1, 4) else b"k", b"v") for i in range(6)], codec=codec)
    with pytest.raises(InvalidRecord) as caught:
        open_and_validate(data, KEYED, None, 1 << 20)
    assert [index for index, _ in caught.value.record_errors] == [1, 4]
    assert open_and_validate(batch(codec=codec), KEYED, None, 1 << 20) is None


def test_the_list_of_record_errors_is_bounded() -> None:
    data = build_batch([Record(i, NOW, None, b"") for i in range(1000)])
    with pytest.raises(InvalidRecord) as caught:
        open_and_validate(data, KEYED, None, 1 << 20)
    assert len(caught.value.record_errors) == RECORD_ERRORS_MAX


def test_empty_key_satisfies_a_topic_that_requires_keys() -> None:
    assert open_and_validate(build_batch([Record(0, NOW, b"", b"v")]), KEYED, None, 1 << 20) is None


@pytest.mark.usefixtures("checks")
def test_produced_records_that_do_not_parse_are_refused() -> None:
    broken = patched(len(batch()) - 1, b"\x7f")
    with pytest.raises(InvalidRecord, match="cannot be read"):
        look(broken)
    with pytest.raises(InvalidRecord, match="cannot be read"):
        open_and_validate(broken, KEYED, None, 1 << 20)
    undecodable = patched(61, b"\x00\x00\x00", batch(codec=GZIP))
    with pytest.raises(InvalidRecord, match="gzip"):
        open_and_validate(undecodable, ANY, NONE, 1 << 20)


@pytest.mark.parametrize("source", CODECS.values(), ids=CODECS.keys())
@pytest.mark.parametrize("target", CODECS.values(), ids=CODECS.keys())
def test_recompression_keeps_everything_but_the_codec(source: int, target: int) -> None:
    data = batch(codec=source, producer_id=9, producer_epoch=3, base_sequence=11)
    rewritten = open_and_validate(data, ANY, target, 1 << 20)
    assert rewritten is not None
    before, after = parse_header(data), parse_header(rewritten)
    assert crc_matches(rewritten, 0, after)
    assert after.codec == target
    assert after._replace(attributes=0, crc=0, batch_length=0) == before._replace(
        attributes=0, crc=0, batch_length=0
    )
    assert list(read_records(rewritten, 0, after)) == list(read_records(data, 0, before))
    accept(rewritten)


def test_recompressed_batch_must_also_fit_max_message_bytes() -> None:
    data = build_batch([Record(0, NOW, b"k", bytes(100_000))], codec=ZSTD)
    with pytest.raises(RivvenError) as caught:
        open_and_validate(data, ANY, NONE, 50_000)
    assert caught.value.code is ErrorCode.MESSAGE_TOO_LARGE


def test_produced_compression_bomb_is_refused_as_too_large() -> None:
    data = build_batch([Record(0, NOW, b"k", bytes(1 << 20))], codec=ZSTD)
    with pytest.raises(RivvenError) as caught:
        open_and_validate(data, KEYED, None, 1 << 20, inflate_limit=1 << 16)
    assert caught.value.code is ErrorCode.MESSAGE_TOO_LARGE


def test_validation_does_not_modify_the_produced_batch() -> None:
    data = batch(codec=LZ4)
    copy = bytes(data)
    accept(data)
    open_and_validate(data, KEYED, GZIP, 1 << 20)
    assert data == copy


@pytest.mark.usefixtures("checks")
def test_produced_batch_whose_payload_does_not_match_its_codec_is_refused() -> None:
    """What nobody could open is never acknowledged: consumers would stop there for ever."""
    body = bytes(batch(count=1)[61:])
    twice = compress(GZIP, compress(GZIP, body))
    for codec, payload in (
        (GZIP, body),
        (GZIP, twice),
        (GZIP, compress(GZIP, b"")),
        (GZIP, compress(GZIP, body)[:-9]),
        (GZIP, b""),
        (SNAPPY, compress(LZ4, body)),
        (LZ4, NOISE[:20]),
        (ZSTD, b""),
        (NONE, compress(ZSTD, body)),
        (NONE, body[:-1]),
        (NONE, b""),
    ):
        data = assemble_batch(parse_header(batch(count=1))._replace(attributes=codec), payload)
        try:
            assert look(data) is None
        except InvalidRecord as error:
            assert "cannot be read" in error.message
        with pytest.raises(InvalidRecord, match="cannot be read"):
            open_and_validate(data, ANY, None, 1 << 20)
    with pytest.raises(CorruptMessage):
        open_and_validate(batch()[:60], ANY, None, 1 << 20)
