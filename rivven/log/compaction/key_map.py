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
from mmap import mmap
from struct import Struct

_entry = Struct("<16sq")
ENTRY_BYTES = _entry.size
LOAD_MAX = 0.7
"""The share of the hash table's slots that may be used. Up to here, linear probing takes only a few steps."""
SLOTS_FIRST = 1024
"""The initial table size, which is enough for a partition with a few hundred keys."""
SLOTS_MIN = 16
"""The smallest table, so that a pass maps some keys however little memory is configured."""


class KeyMap:
    """Holds keys in at most `buffer_bytes` (but never in fewer than 16 entries), growing by doubling.

    While it grows, the old table (half as large) is there too.
    """

    def __init__(self, buffer_bytes: int, secret: bytes) -> None:
        self._slots_max = max(SLOTS_MIN, buffer_bytes // ENTRY_BYTES)
        self._secret = secret
        self._set_table(min(SLOTS_FIRST, self._slots_max))
        self.size = 0

    def put(self, key: bytes, offset: int) -> bool:
        """Remember the offset of a later record of `key`; False, and nothing done, when the map is full."""
        digest = blake2b(key, digest_size=16, key=self._secret).digest()
        position, found = self._find(digest)
        if found < 0:
            if self.size >= self._capacity:
                if self._slots == self._slots_max:
                    return False
                self._grow()
                position, _ = self._find(digest)
            self.size += 1
        _entry.pack_into(self._table, position, digest, offset + 1)
        return True

    def last_offset(self, key: bytes) -> int:
        """Returns the offset of the latest mapped record of `key`, or -1 if the key is not in the map."""
        return self._find(blake2b(key, digest_size=16, key=self._secret).digest())[1]

    def close(self) -> None:
        """Free the table's memory."""
        self._table.close()

    def _find(self, digest: bytes) -> tuple[int, int]:
        """Returns the position of the digest's entry and its offset, or the position of a free slot and -1.
        The table always has a free slot."""
        table = self._table
        end = self._slots * ENTRY_BYTES
        position = int.from_bytes(digest[:8], "little") % self._slots * ENTRY_BYTES
        while True:
            stored, offset_plus_1 = _entry.unpack_from(table, position)
            if offset_plus_1 == 0 or stored == digest:
                return position, offset_plus_1 - 1
            position += ENTRY_BYTES
            if position == end:
                position = 0

    def _set_table(self, slots: int) -> None:
        self._slots = slots
        self._capacity = int(slots * LOAD_MAX)
        self._table = mmap(-1, slots * ENTRY_BYTES)

    def _grow(self) -> None:
        old = self._table
        self._set_table(min(self._slots_max, self._slots * 2))
        for digest, offset_plus_1 in _entry.iter_unpack(old):
            if offset_plus_1:
                position, _ = self._find(digest)
                _entry.pack_into(self._table, position, digest, offset_plus_1)
        old.close()
