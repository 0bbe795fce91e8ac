"""The format of encrypted segments: their header, their frames and the interface to the keys. Pure except for
random nonces.

To *open* is to decrypt and verify what was sealed. A `Sealer` is a cipher with its key, and a `Seal` is a
segment's header together with its `Sealer`.

The *incarnation* is a random id of the file. *Clear* bytes are stored unencrypted.

A sealed segment is a header and one frame for each batch. What recovery, indexes and retention need stays
readable without a key; the records and the batch's CRC do not. A frame is written once and never patched.

    segment header, 128 bytes, big endian
      0 "RVNS" | 4 format version u8 | 5 algorithm u8 | 6 zero u16 | 8 header length u32 | 12 topic id 16 |
      28 partition u32 | 32 incarnation 16 | 48 topic key id 16 | 64 wrapped data key 60 | 124 CRC-32C u32

    frame, 48 bytes longer than its batch
      0 "RVNF" | 4 format version u8 | 5 zero u8 | 6 zero u16 | 8 frame length u32 | 12 CRC-32C u32 |
      16 batch header 61, CRC field zero | 77 nonce 12 | 89 sealed: batch CRC u32, records | tag 16

In the frame of a transaction's marker, the CRC field is not zero: it is twice the coordinator's epoch, plus 1
for a commit. Recovery therefore needs no key to learn the outcome.

The CRC-32C of a frame covers all of it but the CRC itself, as it is stored. Associated data of a frame:
format version u8, topic id, partition u32, incarnation, position u64, clear batch header. The wrapped data
key is nonce 12, sealed key 32, tag 16 under the topic key; its associated data is the first four of those.
Nonces are 96 random bits: they never depend on an offset, which a truncated log uses again (SP 800-38D 8.3).
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from functools import cache
from struct import Struct
from typing import TYPE_CHECKING, NamedTuple, Protocol
from uuid import UUID

from crc32c import crc32c
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305

from rivven.errors import StorageFailed
from rivven.log.files import Buffer
from rivven.records.batch import CONTROL, HEADER_BYTES, BatchHeader, CorruptBatch, parse_header
from rivven.records.control import Marker, read_marker
from rivven.records.uninitialized_buffers import uncleared

if TYPE_CHECKING:
    from rivven_raft import FrameKey

FORMAT_VERSION = 1
SEGMENT_MAGIC = b"RVNS"
FRAME_MAGIC = b"RVNF"
SEGMENT_HEADER_BYTES = 128
FRAME_OVERHEAD_BYTES = 48
"""The bytes that encryption adds to a batch. They are fixed, so file positions are known before anything is
encrypted.
"""
NONCE_BYTES = 12
TAG_BYTES = 16
DATA_KEY_BYTES = 32
WRAPPED_KEY_BYTES = NONCE_BYTES + DATA_KEY_BYTES + TAG_BYTES
INCARNATION_BYTES = 16
KEY_ID_BYTES = 16
SEALS_MAX = 2**32
"""Most random nonces that one key may be used with (NIST SP 800-38D 8.3)."""

ALGORITHMS = {"aes-256-gcm": 1, "chacha20-poly1305": 2}
"""Maps an algorithm's name in the configuration to its number in the segment header."""

_segment = Struct(">4sBBHI16sI16s16s60s")
_frame = Struct(">4sBBHII")
_pack_frame_front = Struct(">4sBBHII61s12s").pack_into
"""Writes `_frame`, the clear batch header and the nonce."""
_around_crc = Struct("17s4s36s4s").unpack_from
"""Splits a batch's header into what precedes its CRC, the CRC, what follows, and the record count."""
_crc = Struct(">I")
_binding = Struct(">B16sI16s")
_pack_associated = Struct(f"{_binding.format}Q61s").pack
_FRAME_HEADER_BYTES = _frame.size
_CRC_AT, _COUNT_AT, _RECORDS_AT = 17, HEADER_BYTES - 4, HEADER_BYTES
"""The positions of the CRC, the record count and the records in a batch."""
_FLAGS_AT = 22
"""The position of the lower byte of a batch's attributes."""
_FRAME_CRC_AT = 12
_NONCE_AT = _FRAME_HEADER_BYTES + HEADER_BYTES
_SEALED_AT = _NONCE_AT + NONCE_BYTES
FRAME_CLEAR_BYTES = _NONCE_AT
"""The unencrypted bytes at the start of a frame: the frame header and the batch header."""
FRAME_BYTES_MIN = HEADER_BYTES + FRAME_OVERHEAD_BYTES
"""The frame of a batch without records."""


class KeyUnavailable(StorageFailed):
    """The key is not available now: its provider is unreachable, refuses, or does not know it."""


class FrameRefused(StorageFailed):
    """Encrypted data is complete but fails to decrypt: the key is wrong, or the data was moved or tampered
    with.
    """


class Sealer(Protocol):
    """An authenticated cipher (AEAD) with its key in memory. Safe to use from several threads."""

    compiled: FrameKey | None
    """The same key in compiled code, which `frame_runs` uses."""

    def seal(self, nonce: bytes, plain: Buffer, associated: bytes, into: memoryview) -> None:
        """Write ciphertext and tag into `into`, which is TAG_BYTES longer than `plain`."""
        ...

    def open(self, nonce: Buffer, sealed: Buffer, associated: bytes) -> bytes:
        """Returns the plaintext. Raises FrameRefused if the authentication tag does not match."""
        ...


class SegmentHeader(NamedTuple):
    """The header at the start of an encrypted segment, with its wrapped data key."""

    algorithm: int
    topic_id: UUID
    partition: int
    incarnation: bytes
    """16 random bytes that distinguish this file from any other of the same name."""
    topic_key_id: bytes
    wrapped_key: bytes

    @property
    def binding(self) -> bytes:
        """The bytes that tie ciphertext to this segment file. They are the associated data of its encrypted
        data key, and begin that of each batch.
        """
        return _binding.pack(FORMAT_VERSION, self.topic_id.bytes, self.partition, self.incarnation)

    def encode(self) -> bytes:
        """The bytes at the beginning of the segment's file."""
        body = _segment.pack(
            SEGMENT_MAGIC,
            FORMAT_VERSION,
            self.algorithm,
            0,
            SEGMENT_HEADER_BYTES,
            self.topic_id.bytes,
            self.partition,
            self.incarnation,
            self.topic_key_id,
            self.wrapped_key,
        )
        return body + _crc.pack(crc32c(body))


class Seal(NamedTuple):
    """A segment's encryption header, and the cipher that encrypts and decrypts its batches."""

    header: SegmentHeader
    sealer: Sealer


class SealedMarks(Protocol):
    """Records, apart from the data, which topics have only encrypted segments. Any thread may call."""

    def only_sealed(self, topic_id: UUID) -> bool:
        """Whether the topic has only encrypted segments, so that an unencrypted one is a forgery."""
        ...

    def may_begin_plain(self, topic_id: UUID) -> bool:
        """Whether the topic may start an unencrypted segment: it is not marked as having only encrypted ones,
        nor about to be.
        """
        ...


class SegmentKeys(SealedMarks, Protocol):
    """The source of a log directory's segment keys. Only `prepare` waits for a key provider; the other
    methods may be called from any thread."""

    async def prepare(self, topics: Mapping[UUID, str | None]) -> None:
        """Load the keys of these topics; called before their partitions are opened or reconfigured.

        Each value is the topic's `encryption.key` ("" for the default); a missing topic key is created. None
        means that the topic encrypts no new data, and removes its only-sealed mark. An unavailable key raises
        nothing here: `create` and `sealer` raise until a background retry has loaded it.
        """
        ...

    def create(self, topic_id: UUID, partition: int) -> tuple[SegmentHeader, Sealer]:
        """Returns the header and cipher for a new encrypted segment, under the topic's newest key. Raises
        KeyUnavailable.
        """
        ...

    def sealer(self, header: SegmentHeader) -> Sealer:
        """Returns the cipher of an existing segment. Raises KeyUnavailable, or FrameRefused if the data key
        in the header cannot be unwrapped."""
        ...

    def newest(self, topic_id: UUID) -> bytes | None:
        """Id of the topic key that `create` uses, None when no key is available."""
        ...


class SealedTooNew(CorruptBatch):
    """An intact segment header with an unknown format version or algorithm. A crash cannot cause this."""


def parse_segment_header(content: Buffer) -> SegmentHeader | None:
    """The header of a sealed segment; None when the file begins like a plain one.

    Raises CorruptBatch, and SealedTooNew for a version or algorithm that is not known here.
    """
    if bytes(content[:4]) != SEGMENT_MAGIC:
        return None
    if len(content) < SEGMENT_HEADER_BYTES:
        raise CorruptBatch("the header of an encrypted segment is cut short")
    _, version, algorithm, _, length, topic_id, partition, incarnation, key_id, wrapped = (
        _segment.unpack_from(content)
    )
    if _crc.unpack_from(content, _segment.size)[0] != crc32c(bytes(content[: _segment.size])):
        raise CorruptBatch("the CRC-32C of the segment's header does not match")
    if version != FORMAT_VERSION or length != SEGMENT_HEADER_BYTES:
        raise SealedTooNew(
            f"the segment is encrypted in format {version}, this version reads {FORMAT_VERSION}"
        )
    if algorithm not in ALGORITHMS.values():
        raise SealedTooNew(
            f"the segment is encrypted with algorithm {algorithm}, which this version does not know"
        )
    return SegmentHeader(algorithm, UUID(bytes=topic_id), partition, incarnation, key_id, wrapped)


def seal_batch(
    sealer: Sealer, header: SegmentHeader, position: int, batch: memoryview, nonce: bytes | None = None
) -> bytearray:
    """Like `seal_into`, but returns a new frame. Without a `nonce` it draws one."""
    frame = uncleared(len(batch) + FRAME_OVERHEAD_BYTES)
    seal_into(sealer, header, position, batch, memoryview(frame), nonce or new_nonces(1)[0])
    return frame


def new_nonces(count: int) -> list[bytes]:
    """Returns random nonces, one for each encryption (SP 800-38D 8.2.2).

    They come from one system call, because every call releases the interpreter lock and must wait to get it
    back.
    """
    found = os.urandom(NONCE_BYTES * count)
    return [found[at : at + NONCE_BYTES] for at in range(0, len(found), NONCE_BYTES)]


def seal_into(
    sealer: Sealer, header: SegmentHeader, position: int, batch: memoryview, frame: memoryview, nonce: bytes
) -> None:
    """Encrypts a batch into all of `frame`, for `position`. Its offsets, epoch and timestamps must be final.

    The cipher needs the batch's CRC right before its records. A writable batch lends the place of its record
    count for that, which saves a copy. So pass it read-only if another thread may look at it meanwhile.
    """
    if batch.readonly:
        batch = memoryview(bytearray(batch))
    before, crc, after, count = _around_crc(batch)
    marker = _unencrypted_marker(batch) if batch[_FLAGS_AT] & CONTROL else b"\0\0\0\0"
    clear = b"".join((before, marker, after, count))
    _pack_frame_front(frame, 0, FRAME_MAGIC, FORMAT_VERSION, 0, 0, len(frame), 0, clear, nonce)
    batch[_COUNT_AT:_RECORDS_AT] = crc
    try:
        sealer.seal(nonce, batch[_COUNT_AT:], _associated_data(header, position, clear), frame[_SEALED_AT:])
    finally:
        batch[_COUNT_AT:_RECORDS_AT] = count
    _crc.pack_into(frame, _FRAME_CRC_AT, _frame_crc(frame))


def _unencrypted_marker(batch: memoryview) -> bytes:
    """Returns the four unencrypted bytes that show a transaction marker's outcome and coordinator epoch in
    its frame.
    """
    header = parse_header(batch)
    if not header.is_transactional:
        return bytes(4)
    marker = read_marker(batch, 0, header)
    return _crc.pack(marker.coordinator_epoch << 1 | marker.commit)


def frame_marker(header: BatchHeader) -> Marker:
    """Reads the transaction marker of an encrypted control batch without a key, from the header that
    `parse_frame` returned.
    """
    return Marker(bool(header.crc & 1), header.crc >> 1)


def parse_frame(content: Buffer, at: int) -> tuple[BatchHeader, int]:
    """Reads the unencrypted start of a stored encrypted batch, and returns the batch's header (without its
    CRC) and the stored size. Needs `FRAME_CLEAR_BYTES`. Raises CorruptBatch.
    """
    if len(content) - at < FRAME_CLEAR_BYTES:
        raise CorruptBatch("an encrypted batch's frame is cut short")
    magic, version, _, _, size, _ = _frame.unpack_from(content, at)
    if magic != FRAME_MAGIC:
        raise CorruptBatch("no frame of an encrypted batch begins at this position")
    if version != FORMAT_VERSION:
        raise CorruptBatch(f"an encrypted batch has format {version}, this version reads {FORMAT_VERSION}")
    header = parse_header(content, at + _FRAME_HEADER_BYTES)
    if header.size_bytes + FRAME_OVERHEAD_BYTES != size:
        raise CorruptBatch(
            f"the frame of an encrypted batch has {size} bytes, which does not fit the {header.size_bytes}"
            " bytes that its batch header states"
        )
    return header, size


def frame_intact(frame: memoryview) -> bool:
    """Whether an encrypted batch, as it is stored, matches its CRC-32C. This needs no key."""
    found: int = _crc.unpack_from(frame, _FRAME_CRC_AT)[0]
    return found == _frame_crc(frame)


def open_frame(sealer: Sealer, header: SegmentHeader, position: int, frame: memoryview) -> list[Buffer]:
    """Decrypt a whole frame; returns its batch's header and records as two buffers. Raises FrameRefused."""
    clear = bytes(frame[_FRAME_HEADER_BYTES:_NONCE_AT])
    associated = _associated_data(header, position, clear)
    plain = memoryview(sealer.open(frame[_NONCE_AT:_SEALED_AT], frame[_SEALED_AT:], associated))
    head = bytearray(clear)
    head[_CRC_AT : _CRC_AT + 4] = plain[:4]
    return [head, plain[4:]]


def _associated_data(header: SegmentHeader, position: int, clear: bytes) -> bytes:
    """Returns `header.binding`, the position and the clear batch header, without a further call."""
    _, topic_id, partition, incarnation, _, _ = header
    return _pack_associated(
        FORMAT_VERSION, topic_id.int.to_bytes(16), partition, incarnation, position, clear
    )


def _frame_crc(frame: memoryview) -> int:
    # Keep the interpreter lock, because a thread switch costs more than a megabyte's CRC (50 us).
    return crc32c(frame[_FRAME_HEADER_BYTES:], crc32c(frame[:_FRAME_CRC_AT]), gil_release_mode=0)


class _Aead(Protocol):
    def encrypt_into(self, nonce: bytes, data: Buffer, associated_data: bytes, buf: memoryview) -> int: ...
    def decrypt(self, nonce: Buffer, data: Buffer, associated_data: bytes) -> bytes: ...


class DataKey:
    """An authenticated cipher (`Sealer`) with a data key in memory. The key is never printed or compared."""

    __slots__ = ("_aead", "compiled")

    def __init__(self, key: bytes, algorithm: int) -> None:
        self._aead: _Aead = AESGCM(key) if algorithm == 1 else ChaCha20Poly1305(key)
        self.compiled: FrameKey | None = None

    def seal(self, nonce: bytes, plain: Buffer, associated: bytes, into: memoryview) -> None:
        self._aead.encrypt_into(nonce, plain, associated, into)

    def open(self, nonce: Buffer, sealed: Buffer, associated: bytes) -> bytes:
        try:
            return self._aead.decrypt(nonce, sealed, associated)
        except InvalidTag:
            raise FrameRefused(
                "encrypted data cannot be decrypted: the key is wrong, or the data was changed or moved"
            ) from None


def segment_sealer(key: bytes, algorithm: int) -> DataKey:
    """Returns the cipher for a segment's data key. Dropping it also erases the compiled code's copy."""
    sealer = DataKey(key, algorithm)
    if (frame_key := _compiled_key_type()) is not None:
        sealer.compiled = frame_key(key, algorithm)
    return sealer


@cache
def _compiled_key_type() -> type[FrameKey] | None:
    """None if the package rivven-raft is missing, cannot be loaded, or is too old to have it."""
    try:
        from rivven_raft import FrameKey
    except ImportError:
        return None
    return FrameKey
