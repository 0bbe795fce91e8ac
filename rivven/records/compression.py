"""The four codecs of Kafka record batches, each with a bounded inflate. Bytes in, bytes out.

gzip is the standard library's zlib, the other three are cramjam (docs/adr/0004-records-and-codecs.md),
imported on first use so that a broker that opens no batch never loads it. Output is readable by the oldest
Java client: snappy in xerial framing, lz4 as frames of independent 64 KiB blocks. More is accepted as input:
snappy raw or xerial, lz4 frames of any flags, concatenated members and frames. `is_portable` tells which of
that input may be stored as it is.

No decoder can resume in a larger buffer, so the size is read from the compressed data first, and a batch is
inflated once. That size is only a hint, which a client may forge. The end of the buffer enforces the limit,
and a large buffer takes memory only as far as it is filled.
"""

from __future__ import annotations

import zlib
from struct import Struct
from struct import error as struct_error

from rivven.records.decode_errors import CodecUnknown, InflateLimitExceeded, RecordsUnreadable
from rivven.records.uninitialized_buffers import uncleared

type Buffer = bytes | bytearray | memoryview

NONE, GZIP, SNAPPY, LZ4, ZSTD = range(5)

CODECS = {"uncompressed": NONE, "gzip": GZIP, "snappy": SNAPPY, "lz4": LZ4, "zstd": ZSTD}
"""Names of the topic setting `compression.type` (besides `producer`) to codec numbers in batch attributes."""

INFLATE_BYTES_MAX = 64 * 1024 * 1024
"""Most that one batch may inflate to: 64 times the default max.message.bytes, above the 100:1 that text
logs of 16 KiB client batches reach, and small enough to have two in memory at any time.

Limit (Topics and records): a batch when decompressed, in bytes. Refusal: `MESSAGE_TOO_LARGE` (10).
"""

GZIP_MEMBERS_MAX = 16
"""The most concatenated gzip streams (members) in one batch. Clients write one. Each further one copies the
rest of the input, so their number must be bounded.
"""

_XERIAL_MAGIC = b"\x82SNAPPY\x00"
_XERIAL_HEADER = _XERIAL_MAGIC + b"\x00\x00\x00\x01\x00\x00\x00\x01"
_XERIAL_BLOCK_BYTES = 32 * 1024
_LZ4_HEADER = bytes.fromhex("04224d18604082")
"""The header of the lz4 frames that the broker writes: magic, version 1 with independent blocks, 64 KiB
blocks, and the header's checksum. Kafka's Java reader refuses linked blocks.
"""
_LZ4_END = b"\x00\x00\x00\x00"
_LZ4_BLOCK_BYTES = 64 * 1024
_LZ4_BLOCK_BOUND = _LZ4_BLOCK_BYTES + 1024
"""The largest compressed lz4 block, because incompressible data grows by 1 byte in 255."""
_LZ4_STORED = 0x80000000
_LZ4_INDEPENDENT, _LZ4_BLOCK_SUMS, _LZ4_SIZED = 0x20, 0x10, 0x08
_LZ4_CONTENT_SUM, _LZ4_DICTIONARY = 0x04, 0x01
_LZ4_MAGIC = _LZ4_HEADER[:4]
_ZSTD_BLOCK_BYTES = 128 * 1024
_BLOCKS_COUNTED_MAX = 64
"""Blocks inspected to estimate the output size: 4 MiB of lz4 as clients write it, or 8 MiB of zstd."""
_SNAPPY_RATIO_MAX = 22
"""Snappy's largest compression ratio: three bytes can stand for 64."""
_ZSTD_LEVEL = 3
_GZIP_WINDOW_BITS = 31
_GZIP_SIZE_BYTES = 4
_GZIP_RATIO_MAX = 1032
"""Deflate's largest compression ratio: two bits can stand for 258 bytes."""
_HEAP_BYTES_MAX = 3 * 1024 * 1024
"""The largest output buffer that comes from the heap, where reused memory costs no page faults. It is below
the size from which the broker's allocator maps new pages.
"""
_OUTPUT_FULL = "failed to write whole buffer"
"""The message of cramjam for an output buffer that is too small. A test checks this wording."""

_int32 = Struct(">i")
_uint32_little = Struct("<I")
_uint64_little = Struct("<Q")


class _JoinedMembers(bytes):
    """The content of several gzip members. Only inflating shows where one ends, so the result says it."""


def compress(codec: int, data: Buffer, level: int | None = None) -> bytes:
    """Compress a batch body. `level` is honoured by gzip (1-9) and zstd (1-22) and has no meaning
    elsewhere."""
    if codec == NONE:
        return bytes(data)
    if codec == GZIP:
        deflate = zlib.compressobj(
            zlib.Z_DEFAULT_COMPRESSION if level is None else level, zlib.DEFLATED, _GZIP_WINDOW_BITS
        )
        return deflate.compress(data) + deflate.flush()
    if codec == SNAPPY:
        return _compress_snappy(memoryview(data))
    if codec == LZ4:
        return _compress_lz4(memoryview(data))
    if codec == ZSTD:
        import cramjam

        return bytes(cramjam.zstd.compress(data, level=_ZSTD_LEVEL if level is None else level))
    raise CodecUnknown(f"compression codec {codec} is not defined")


def compress_like(codec: int, data: Buffer, stored: Buffer) -> bytes:
    """Compress a changed body so that the readers of `stored` can read it. Some know only raw snappy."""
    if codec == SNAPPY and bytes(stored[: len(_XERIAL_MAGIC)]) != _XERIAL_MAGIC:
        import cramjam

        return bytes(cramjam.snappy.compress_raw(data))
    return compress(codec, data)


def decompress(codec: int, data: Buffer, limit: int = INFLATE_BYTES_MAX) -> bytes:
    """Inflate a batch body to at most `limit` bytes.

    Raises InflateLimitExceeded above the limit, CodecUnknown, and RecordsUnreadable for data the codec
    refuses.
    """
    return bytes(inflate(codec, data, limit))


def inflate(codec: int, data: Buffer, limit: int = INFLATE_BYTES_MAX) -> Buffer:
    """Decompresses a batch body for a caller that only reads the result. It avoids the copy that `decompress`
    makes, which would cost as much as all record checks.
    """
    if codec == NONE:
        return data
    if codec == GZIP:
        return _inflate_gzip(data, limit)
    if codec == SNAPPY:
        blocks, total = _snappy_blocks(memoryview(data), limit)
        return _inflate_snappy(blocks, _new_room(total))
    if codec in (LZ4, ZSTD):
        return _inflate_frames(codec, memoryview(data), limit)
    raise CodecUnknown(f"compression codec {codec} is not defined")


def inflate_into(codec: int, data: memoryview, room: memoryview) -> Buffer | None:
    """Inflate into the reused buffer `room`, because new memory costs as much as inflating. gzip cannot write
    there. The next call overwrites the result.

    Returns None if the result is larger than `room`, and does not try if the data suggests that.
    """
    try:
        if codec == SNAPPY:
            blocks, total = _snappy_blocks(data, len(room))
            return _inflate_snappy(blocks, room[:total])
        if codec in (LZ4, ZSTD):
            likely, _ = _frame_sizes(codec, data)
            return None if likely > len(room) else _inflate_frame(codec, data, room)
        if codec == GZIP and _gzip_size(data) > len(room):
            return None
        return inflate(codec, data, len(room))
    except InflateLimitExceeded:
        return None


def is_portable(codec: int, data: memoryview, inflated: Buffer) -> bool:
    """Whether every client can read a batch body. `inflated` is what `inflate` has returned for it.

    librdkafka stops at a second frame of lz4 or snappy, and silently skips the records of a second gzip
    member. Kafka's Java reader refuses linked lz4 blocks. Both read concatenated zstd frames.
    """
    if codec == GZIP:
        return not isinstance(inflated, _JoinedMembers)
    if codec == SNAPPY:
        return _is_one_snappy_frame(data)
    if codec == LZ4:
        return _is_one_independent_lz4_frame(data, len(inflated))
    return True


def _is_one_snappy_frame(data: memoryview) -> bool:
    if bytes(data[: len(_XERIAL_MAGIC)]) != _XERIAL_MAGIC:
        return True
    if data[: len(_XERIAL_HEADER)] != _XERIAL_HEADER:  # aiokafka takes another version for raw snappy.
        return False
    blocks = _xerial_blocks(data)
    return len(_XERIAL_HEADER) + _int32.size * len(blocks) + sum(map(len, blocks)) == len(data)


def _is_one_independent_lz4_frame(data: memoryview, inflated_bytes: int) -> bool:
    """A frame with far more blocks than its size needs does not count, so that this loop stays short."""
    if data[: len(_LZ4_MAGIC)] != _LZ4_MAGIC:
        return False
    try:
        flags = data[4]
        if not flags & _LZ4_INDEPENDENT or flags & _LZ4_DICTIONARY:
            return False
        position = len(_LZ4_HEADER) + (8 if flags & _LZ4_SIZED else 0)
        for _ in range(_BLOCKS_COUNTED_MAX + 4 * inflated_bytes // _LZ4_BLOCK_BYTES):
            (size,) = _uint32_little.unpack_from(data, position)
            if size == 0:
                return position + 4 + (4 if flags & _LZ4_CONTENT_SUM else 0) == len(data)
            if size == _LZ4_STORED:  # Java's reader takes an empty stored block for the frame's end.
                return False
            position += 4 + (size & (_LZ4_STORED - 1)) + (4 if flags & _LZ4_BLOCK_SUMS else 0)
    except IndexError, struct_error:  # The frame is truncated.
        pass
    return False


def _too_large_error(limit: int) -> InflateLimitExceeded:
    return InflateLimitExceeded(f"the records inflate to more than {limit} bytes")


def _new_room(size: int) -> memoryview:
    """Returns an output buffer whose cost depends on what is written to it, even if its size is forged."""
    if size <= _HEAP_BYTES_MAX:
        return memoryview(uncleared(size))
    import mmap

    return memoryview(mmap.mmap(-1, size, access=mmap.ACCESS_COPY))


def _gzip_size(data: memoryview) -> int:
    """The uncompressed size of the last gzip member, from its trailer. 0 if that must be damaged."""
    size = int.from_bytes(data[-_GZIP_SIZE_BYTES:], "little")
    return size if size <= _GZIP_RATIO_MAX * len(data) else 0


def _inflate_gzip(data: Buffer, limit: int) -> bytes:
    parts: list[bytes] = []
    room = limit
    for _ in range(GZIP_MEMBERS_MAX):
        inflate = zlib.decompressobj(_GZIP_WINDOW_BITS)
        try:
            part = inflate.decompress(data, room + 1)
        except zlib.error as error:
            raise RecordsUnreadable(f"gzip: {error}") from None
        room -= len(part)
        if room < 0:
            raise _too_large_error(limit)
        if not inflate.eof:
            raise RecordsUnreadable("gzip: the compressed records end too early")
        parts.append(part)
        data = inflate.unused_data
        if not data:
            return part if len(parts) == 1 else _JoinedMembers(b"".join(parts))
    raise RecordsUnreadable(f"the batch consists of more than {GZIP_MEMBERS_MAX} concatenated gzip streams")


def _compress_snappy(data: memoryview) -> bytes:
    import cramjam

    out = bytearray(_XERIAL_HEADER)
    for start in range(0, len(data), _XERIAL_BLOCK_BYTES):
        block = bytes(cramjam.snappy.compress_raw(data[start : start + _XERIAL_BLOCK_BYTES]))
        out += _int32.pack(len(block))
        out += block
    return bytes(out)


def _snappy_blocks(data: memoryview, limit: int) -> tuple[list[tuple[int, memoryview]], int]:
    """Returns each xerial block with its output position, and the total size. Raw snappy is one block."""
    import cramjam

    blocks = []
    total = 0
    try:
        for block in _xerial_blocks(data):
            size = cramjam.snappy.decompress_raw_len(block)
            if total + size > limit:
                raise _too_large_error(limit)
            if size > _SNAPPY_RATIO_MAX * len(block):
                raise RecordsUnreadable("snappy: a block is too short for the size that it announces")
            blocks.append((total, block))
            total += size
    except cramjam.DecompressionError as error:
        raise RecordsUnreadable(str(error)) from None
    return blocks, total


def _inflate_snappy(blocks: list[tuple[int, memoryview]], room: memoryview) -> memoryview:
    import cramjam

    try:
        for position, block in blocks:
            cramjam.snappy.decompress_raw_into(block, room[position:] if position else room)
    except cramjam.DecompressionError as error:
        raise RecordsUnreadable(str(error)) from None
    return room


def _xerial_blocks(data: memoryview) -> list[memoryview]:
    if bytes(data[: len(_XERIAL_MAGIC)]) != _XERIAL_MAGIC:
        return [data]
    blocks = []
    position, end = len(_XERIAL_HEADER), len(data)
    while position < end:
        try:
            (length,) = _int32.unpack_from(data, position)
        except struct_error:
            raise RecordsUnreadable("snappy: the compressed records end too early") from None
        if length < 0 and bytes(data[position : position + len(_XERIAL_MAGIC)]) == _XERIAL_MAGIC:
            position += len(_XERIAL_HEADER)
            continue
        position += _int32.size
        if length < 0 or position + length > end:
            raise RecordsUnreadable("snappy: a block's length does not fit the compressed records")
        blocks.append(data[position : position + length])
        position += length
    if position != end:
        raise RecordsUnreadable("snappy: the compressed records end too early")
    return blocks


def _compress_lz4(data: memoryview) -> bytes:
    import cramjam

    parts: list[Buffer] = [_LZ4_HEADER]
    block = memoryview(uncleared(_LZ4_BLOCK_BOUND))
    for start in range(0, len(data), _LZ4_BLOCK_BYTES):
        chunk = data[start : start + _LZ4_BLOCK_BYTES]
        size = cramjam.lz4.compress_block_into(chunk, block, store_size=False)
        if size < len(chunk):
            parts += _uint32_little.pack(size), block[:size].tobytes()
        else:
            parts += _uint32_little.pack(len(chunk) | _LZ4_STORED), chunk
    return b"".join([*parts, _LZ4_END])


def _inflate_frames(codec: int, data: memoryview, limit: int) -> memoryview:
    """Inflate lz4 or zstd into a buffer of the first frame's size. If that is too small, as for concatenated
    frames, a second and last try has `limit` bytes.

    Both decoders add a window of their own (at most 4 MiB and 128 MiB of address space, touched only as
    far as data is decoded), which is why the limit is on the output and not on the address space.
    """
    likely, size = _frame_sizes(codec, data)
    if likely <= _HEAP_BYTES_MAX:  # Some clients declare lz4 blocks of 4 MiB, and never fill one.
        size = min(size, _HEAP_BYTES_MAX)
    inflated = _inflate_frame(codec, data, _new_room(min(size, limit)))
    if inflated is None and size < limit:
        inflated = _inflate_frame(codec, data, _new_room(limit))
    if inflated is None:
        raise _too_large_error(limit)
    return inflated


def _inflate_frame(codec: int, data: memoryview, room: memoryview) -> memoryview | None:
    """Returns the part of `room` that it has filled, or None if `room` is too small. Raises
    RecordsUnreadable.
    """
    import cramjam

    decoder = cramjam.lz4 if codec == LZ4 else cramjam.zstd
    try:
        return room[: decoder.decompress_into(data, room)]
    except cramjam.DecompressionError as error:
        if _OUTPUT_FULL in str(error):
            return None
        raise RecordsUnreadable(f"{'lz4' if codec == LZ4 else 'zstd'}: {error}") from None


def _frame_sizes(codec: int, data: memoryview) -> tuple[int, int]:
    """Returns the size that the first lz4 or zstd frame likely reaches when inflated, and an upper bound.

    Both are exact if its header has the size. Otherwise they differ by its last block, because encoders fill
    all the others.
    """
    try:
        return _lz4_sizes(data) if codec == LZ4 else _zstd_sizes(data)
    except IndexError, struct_error:  # The frame is truncated; the decoder reports that.
        return 0, INFLATE_BYTES_MAX


def _lz4_sizes(data: memoryview) -> tuple[int, int]:
    flags, position = data[4], 7
    if flags & _LZ4_SIZED:
        (size,) = _uint64_little.unpack_from(data, 6)
        return size, size
    block_bytes = 1 << (8 + 2 * (data[5] >> 4 & 7))
    likely = bound = 0
    for _ in range(_BLOCKS_COUNTED_MAX):
        (size,) = _uint32_little.unpack_from(data, position)
        if size == 0:
            return likely, bound
        stored = size & (_LZ4_STORED - 1)
        likely = bound + 1
        bound += stored if size & _LZ4_STORED else block_bytes
        position += 4 + stored + (4 if flags & _LZ4_BLOCK_SUMS else 0)
    return likely, INFLATE_BYTES_MAX


def _zstd_sizes(data: memoryview) -> tuple[int, int]:
    """The layout is that of RFC 8878, 3.1.1."""
    flags = data[4]
    single, size_bytes = flags >> 5 & 1, (flags >> 5 & 1, 2, 4, 8)[flags >> 6]
    position = 5 + (not single) + (0, 1, 2, 4)[flags & 3]
    if size_bytes:
        size = int.from_bytes(data[position : position + size_bytes], "little")
        size += 256 if size_bytes == 2 else 0
        return size, size
    likely = bound = 0
    for _ in range(_BLOCKS_COUNTED_MAX):
        head = data[position] | data[position + 1] << 8 | data[position + 2] << 16
        last, kind, size = head & 1, head >> 1 & 3, head >> 3
        if size:  # A stream may end with an empty block, after one that is not full.
            likely = bound + 1
        bound += _ZSTD_BLOCK_BYTES if kind == 2 else size
        if last:
            return likely, bound
        position += 3 + (1 if kind == 1 else size)
    return likely, INFLATE_BYTES_MAX
