"""What a produced batch costs in decompressions and in trips to a worker process, on both paths."""

import random
import zlib
from functools import cache

import cramjam
import pytest

from rivven.records.batch import HEADER_BYTES, Record, assemble_batch, build_batch, parse_header
from rivven.records.compression import GZIP, LZ4, SNAPPY, ZSTD, compress
from rivven.records.record_checks import has_native_checks
from tests.skips import NO_COMPILER
from tests.unit.server.prepared import AtOnce, produce_frame
from tests.unit.server.prepared import nodes as nodes

VALUE_BYTES = 1000


def zstd_stream(body):
    """As Java and librdkafka write zstd: the frame does not say its size."""
    stream = cramjam.zstd.Compressor()
    stream.compress(body)
    return bytes(stream.finish())


FORMATS = {
    "gzip": (GZIP, lambda body: compress(GZIP, body, 1)),
    "snappy": (SNAPPY, lambda body: compress(SNAPPY, body)),
    "raw snappy": (SNAPPY, lambda body: bytes(cramjam.snappy.compress_raw(body))),
    "lz4": (LZ4, lambda body: compress(LZ4, body)),
    "zstd": (ZSTD, lambda body: compress(ZSTD, body)),
    "zstd stream": (ZSTD, zstd_stream),
}
RECORD_COUNTS = {
    "small": 20,
    "just fits the event loop": 250,
    "small only while compressed": 300,
    "large": 2000,
    "above the heap": 5000,
}


@cache
def plain_batch(count):
    """Its records compress to less than a tenth."""
    chance = random.Random(count)
    values = [chance.randbytes(VALUE_BYTES // 20) * 20 for _ in range(count)]
    return bytes(build_batch([Record(offset, 1, None, value) for offset, value in enumerate(values)]))


@pytest.fixture
def decoded(monkeypatch):
    """The bytes that each call of a decoder has written, or None for a call that has failed."""
    sizes = []

    def counted(decode, size_of=int):
        def call(*arguments):
            sizes.append(None)
            result = decode(*arguments)
            sizes[-1] = size_of(result)
            return result

        return call

    class CountedGzip:
        def __init__(self, window_bits, make=zlib.decompressobj):
            self._stream = make(window_bits)
            self.decompress = counted(self._stream.decompress, len)

        def __getattr__(self, name):
            return getattr(self._stream, name)

    monkeypatch.setattr(zlib, "decompressobj", CountedGzip)
    monkeypatch.setattr(cramjam.snappy, "decompress_raw_into", counted(cramjam.snappy.decompress_raw_into))
    for module in (cramjam.lz4, cramjam.zstd):
        monkeypatch.setattr(module, "decompress_into", counted(module.decompress_into))
    return sizes


@pytest.mark.skipif(not has_native_checks(), reason=NO_COMPILER)
@pytest.mark.parametrize(("codec", "pack"), FORMATS.values(), ids=FORMATS.keys())
async def test_produced_batch_is_decompressed_once_and_in_this_process(
    nodes, decoded, monkeypatch, codec, pack
):
    monkeypatch.setattr(AtOnce, "run", lambda *_: pytest.fail("the batch went to a worker process"))
    monkeypatch.setattr("rivven.api.produce_fast_path.PAUSE_REQUESTS", 0)  # Every frame is offered to it.
    node = await nodes()
    for name, count in RECORD_COUNTS.items():
        plain, end = plain_batch(count), node.partition.log_end_offset
        body = plain[HEADER_BYTES:]
        batch = assemble_batch(parse_header(plain)._replace(attributes=codec), pack(body))
        decoded.clear()
        await node.whole_outcome(produce_frame(9, batch))
        assert node.partition.log_end_offset == end + count, name
        assert None not in decoded, name
        assert sum(decoded) == len(body), name
    assert node.decoded == len(RECORD_COUNTS) - 1, "only the second batch can take the fast path"
