"""The key map of a compaction: for each record key, the offset of its last record, in bounded memory.

A compaction first `put`s the keys of the uncompacted records, until the map is full. It then drops each
record whose key has a higher `last_offset`.

The map is an open-addressing table of 24-byte entries (16-byte keyed hash, 8-byte offset + 1) in one block of
memory, some eight times denser than a dict. A slot of zeros is free, which is why 1 is added to the offset.

Keys are told apart by their hash alone. It is BLAKE2b under a secret that is drawn for each compaction, so
nobody can prepare two keys of which one would delete the other.
"""

from __future__ import annotations

from hashlib import blake2b
from mmap import ACCESS_COPY, MADV_DONTNEED, mmap
from struct import Struct

try:
    from rivven.records.native import copy_entries
except ImportError:  # The package was installed without a C compiler, or an older native.c was compiled.
    COMPILED = False
else:
    COMPILED = True

_entry = Struct("<16sq")
ENTRY_BYTES = _entry.size
LOAD_MAX = 0.7
"""The share of the hash table's slots that may be used. Up to here, linear probing takes only a few steps."""
SLOTS_FIRST = 1024
"""The initial table size, which is enough for a partition with a few hundred keys."""
SLOTS_MIN = 16
"""The smallest table, so that a pass maps some keys however little memory is configured."""
COPY_BYTES = ENTRY_BYTES << 16
"""A growing map copies so much at a time. It is whole entries, and whole pages of up to 64 KiB."""


class KeyMap:
    """Holds keys in at most `buffer_bytes` (but never in fewer than 16 entries), growing by doubling.

    `record_loops` lets the C code work on `table` directly.
    """

    def __init__(self, buffer_bytes: int, secret: bytes) -> None:
        self._slots_max = max(SLOTS_MIN, buffer_bytes // ENTRY_BYTES)
        self.secret = secret
        self._hasher = blake2b(digest_size=16, key=secret)
        self._set_table(min(SLOTS_FIRST, self._slots_max))
        self.size = 0

    def put(self, key: bytes, offset: int) -> bool:
        """Remember the offset of a later record of `key`; False, and nothing done, when the map is full."""
        digest = self._digest(key)
        position, found = self._find(digest)
        if found < 0:
            if self.size >= self.capacity:
                if not self.grow():
                    return False
                position, _ = self._find(digest)
            self.size += 1
        _entry.pack_into(self.table, position, digest, offset + 1)
        return True

    def last_offset(self, key: bytes) -> int:
        """Returns the offset of the latest mapped record of `key`, or -1 if the key is not in the map."""
        return self._find(self._digest(key))[1]

    def grow(self) -> bool:
        """Enlarges the table. Returns False if it has its full size.

        Slots are in the order of their hashes, so the new table fills from its start while the old one is
        freed from its start. Together they take hardly more memory than the new one alone.
        """
        if self._slots == self._slots_max:
            return False
        old = self.table
        self._set_table(min(self._slots_max, self._slots * 2))
        for start in range(0, len(old), COPY_BYTES):
            entries = old[start : start + COPY_BYTES]
            old.madvise(MADV_DONTNEED, start, len(entries))
            self._copy(entries)
        old.close()
        return True

    def close(self) -> None:
        """Free the table's memory."""
        self.table.close()

    def _digest(self, key: bytes) -> bytes:
        hasher = self._hasher.copy()
        hasher.update(key)
        return hasher.digest()

    def _copy(self, entries: bytes) -> None:
        if COMPILED:
            copy_entries(self.table, entries)
            return
        for digest, offset_plus_1 in _entry.iter_unpack(entries):
            if offset_plus_1:
                position, _ = self._find(digest)
                _entry.pack_into(self.table, position, digest, offset_plus_1)

    def _find(self, digest: bytes) -> tuple[int, int]:
        """Returns the position of the digest's entry and its offset, or the position of a free slot and -1.
        The table always has a free slot."""
        table = self.table
        end = self._slots * ENTRY_BYTES
        position = int.from_bytes(digest[:8], "little") // self._hashes_per_slot * ENTRY_BYTES
        while True:
            stored, offset_plus_1 = _entry.unpack_from(table, position)
            if offset_plus_1 == 0 or stored == digest:
                return position, offset_plus_1 - 1
            position += ENTRY_BYTES
            if position == end:
                position = 0

    def _set_table(self, slots: int) -> None:
        self._slots = slots
        self.capacity = int(slots * LOAD_MAX)
        self._hashes_per_slot = (2**64 - 1) // slots + 1
        # Only a private mapping frees the pages that `grow` gives up.
        self.table = mmap(-1, slots * ENTRY_BYTES, access=ACCESS_COPY)
