"""The sealed format of a journal's file (format 2). Pure but for random keys and nonces.

    header, 88 bytes, big endian
      0 "RVNJ" | 4 format version u8 = 2 | 5 algorithm u8 | 6 zero u16 | 8 incarnation 16 |
      24 wrapped file key 60 | 84 CRC-32C u32 of all before

    payload as stored: nonce 12 | sealed payload | tag 16

The wrapped file key is nonce, sealed key and tag under the journal's key, which is made from the cluster's
metadata key; its associated data is format version u8 and incarnation. Associated data of a payload: the same
two, position of the frame u64, durable end u64. So a frame that was moved, or that comes from another file,
is refused. Each file has a key and an incarnation of its own; nonces are random. As with a segment, an older
copy of the whole file, or a file cut short at a frame, is not recognised.

`local_journal` uses this module if it has a key. To *wrap* a key is to encrypt it. The *incarnation* is a
random id of the file.

Random nonces allow a key only `SEALS_MAX` encryptions. After half of them the file needs a new key,
and is rewritten. Shortly before the limit it is *exhausted*, and takes no appends.
"""

from __future__ import annotations

import os
from struct import Struct

from crc32c import crc32c

from rivven.log.encryption.sealing import (
    ALGORITHMS,
    DATA_KEY_BYTES,
    INCARNATION_BYTES,
    NONCE_BYTES,
    SEALS_MAX,
    TAG_BYTES,
    WRAPPED_KEY_BYTES,
    DataKey,
    Sealer,
)
from rivven.log.files import Files
from rivven.machine.journal_frames import MAGIC

SEALED_VERSION = 2
SEALED_HEADER_BYTES = 88
SEALS_KEPT = 1 << 24
"""A key stops taking new appends this many encryptions before its limit, so that the appends which were
already accepted can still be written.
"""

_header = Struct(">4sBBH16s60s")
_crc = Struct(">I")
_binding = Struct(">B16s")
_location = Struct(">QQ")


class SealedHeaderRefused(ValueError):
    """The header of an encrypted journal is damaged, of an unknown version, or cannot be decrypted. The
    message says which.
    """


def is_sealed(files: Files, path: str) -> bool:
    """Whether an encrypted journal file exists at the path. It blocks. Raises OSError."""
    if not files.exists(path):
        return False
    head = files.open(path, "read").read(len(MAGIC) + 1, 0)
    return head == MAGIC + bytes((SEALED_VERSION,))


class JournalKey:
    """The key that wraps the keys of a journal's files. It is never printed or compared."""

    __slots__ = ("_algorithm", "_sealer")

    def __init__(self, key: bytes, algorithm: str) -> None:
        self._algorithm = ALGORITHMS[algorithm]
        self._sealer: Sealer = DataKey(key, ALGORITHMS["aes-256-gcm"])

    def new_form(self) -> SealedForm:
        """Returns the header and cipher for a new encrypted journal file, with its own key and random id."""
        key, incarnation, nonce = (
            os.urandom(size) for size in (DATA_KEY_BYTES, INCARNATION_BYTES, NONCE_BYTES)
        )
        sealed = bytearray(DATA_KEY_BYTES + TAG_BYTES)
        binding = _binding.pack(SEALED_VERSION, incarnation)
        self._sealer.seal(nonce, key, binding, memoryview(sealed))
        wrapped = nonce + bytes(sealed)
        body = _header.pack(MAGIC, SEALED_VERSION, self._algorithm, 0, incarnation, wrapped)
        return SealedForm(body + _crc.pack(crc32c(body)), binding, DataKey(key, self._algorithm))

    def form_of(self, content: bytes) -> SealedForm:
        """Returns the header and cipher of the encrypted journal file that begins with `content`. Raises
        SealedHeaderRefused and FrameRefused.
        """
        if len(content) < SEALED_HEADER_BYTES:
            raise SealedHeaderRefused("the encrypted journal's header is cut short")
        _, version, algorithm, _, incarnation, wrapped = _header.unpack_from(content)
        if crc32c(content[: _header.size]) != _crc.unpack_from(content, _header.size)[0]:
            raise SealedHeaderRefused("the CRC-32C of the journal's header does not match")
        if algorithm not in ALGORITHMS.values():
            raise SealedHeaderRefused(
                f"the journal is encrypted with algorithm {algorithm}, which this version does not know"
            )
        binding = _binding.pack(version, incarnation)
        key = self._sealer.open(wrapped[:NONCE_BYTES], wrapped[NONCE_BYTES:WRAPPED_KEY_BYTES], binding)
        return SealedForm(content[:SEALED_HEADER_BYTES], binding, DataKey(key, algorithm))


class SealedForm:
    """The encrypted format of a journal file. It implements `journal_frames.Form`."""

    __slots__ = ("_binding", "_sealer", "_seals", "header")

    def __init__(self, header: bytes, binding: bytes, sealer: Sealer) -> None:
        self.header = header
        self._binding = binding
        self._sealer = sealer
        self._seals = 0

    @property
    def needs_new_key(self) -> bool:
        return self._seals > SEALS_MAX // 2

    @property
    def exhausted(self) -> bool:
        return self._seals > SEALS_MAX - SEALS_KEPT

    def store(self, payload: bytes, position: int, durable_end: int) -> bytes:
        self._seals += 1
        nonce = os.urandom(NONCE_BYTES)
        stored = bytearray(NONCE_BYTES + len(payload) + TAG_BYTES)
        stored[:NONCE_BYTES] = nonce
        associated = self._binding + _location.pack(position, durable_end)
        self._sealer.seal(nonce, payload, associated, memoryview(stored)[NONCE_BYTES:])
        return bytes(stored)

    def read(self, stored: bytes, position: int, durable_end: int) -> bytes:
        """Decrypts a frame's payload. Each frame that is read counts as one earlier use of the key, towards
        its usage limit.
        """
        self._seals += 1
        associated = self._binding + _location.pack(position, durable_end)
        return self._sealer.open(stored[:NONCE_BYTES], stored[NONCE_BYTES:], associated)
