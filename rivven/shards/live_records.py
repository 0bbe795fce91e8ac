"""Which records of a coordinator's log still count, and the index that lists them. Pure.

A machine's state depends only on the newest record of each key, which is why its topic can be compacted. But
compaction does not bound a load. It never touches the active segment, waits for open transactions, followers
and uploads, and keeps markers and tombstones for a day. So the leader writes down which records count.

A load reads the records that the newest index lists, and then the tail. A new index is due when the tail is
as long as the live state (`INDEX_AFTER_MIN`). It takes a byte or two for each live record, and copies none.

The index is itself a record of the log. So it is replicated, encrypted, uploaded and cut off with the log,
and a follower that takes over has it already.

Why it is safe
--------------
* An index describes only committed records that lie before it. Whoever has the index has the same records at
  those offsets, so it cannot become outdated, whichever version or node has written since.
* It holds offsets, and no values. Whatever is deleted from the log cannot come back through it.
* Compaction keeps offsets. It removes a listed record only if a newer one of its key, or an abort, is in the
  tail. The load reads that instead. The marker of a listed open record is in the tail too, and compaction
  keeps a marker as long as any record of its transaction.
* Losing an index costs only time: the load uses an earlier one, or reads the whole log.
* To other readers, it is a tombstone for a key that never had a value.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Callable, Generator
from itertools import accumulate
from operator import sub
from typing import NamedTuple

INDEX_HEADER = "rivven-live-records"
"""The record header that holds an index of live records, because that record's value must be null. Clients
cannot set headers in these topics.
"""

INDEX_AFTER_MIN = 1_000
"""The least length of log after the last index, as `tail_length` counts it, at which a new index is
written."""

BYTES_PER_RECORD = 256
"""In estimating how long a load takes, this many bytes of the log count as one more record."""

OFFSETS_PER_STEP = 8_192
"""Offsets that are encoded or decoded without a pause, in a millisecond or two."""

_VERSION = 1
_HEAD = struct.Struct(">BqI")
"""The header of an encoded index: its version, its `end` offset, and the number of records in open
transactions. One zlib stream of int64 follows: for those and then for the other live records, each offset
minus the one before it.
"""


def tail_length(records: int, size_bytes: int) -> int:
    """What a batch adds to the length of the log after the last index. Its bytes count besides its records,
    because one record may hold a large group."""
    return records + size_bytes // BYTES_PER_RECORD


class LiveIndex(NamedTuple):
    """The offsets of the records that a load needs, as of log end `end`: each key's newest committed value
    (`settled`), and newer values in transactions that have not ended (`open`).
    """

    end: int
    settled: list[int]
    open: list[int]


class LiveRecords:
    """Follows a log in offset order, and knows the offsets of its live records.

    Of two committed values the one that was written later counts, whichever marker comes first. Compaction
    and `groups.pending_offsets` have the same rule.
    """

    def __init__(self) -> None:
        self._settled: dict[bytes, int] = {}
        self._open: dict[bytes, dict[int, int]] = {}
        """The offsets of records in open transactions, by key and producer id, the oldest first."""
        self._open_keys: dict[int, dict[bytes, None]] = {}
        """By producer id: the keys that its open transaction has written. A key stays until the transaction's
        marker, even if a later record has replaced its value."""
        self._open_count = 0
        self.on_history: Callable[[int], object] | None = None
        """A callback that gets the offset of each record that is replaced, deleted or aborted."""

    def __len__(self) -> int:
        return len(self._settled) + self._open_count

    def is_settled(self, key: bytes, offset: int) -> bool:
        return self._settled.get(key) == offset

    def put(self, key: bytes, offset: int) -> None:
        """Records that a key got a new value at `offset`, outside a transaction."""
        self.remove(key)
        self._settled[key] = offset  # Inserted anew, so that an index is nearly sorted and compresses well.

    def remove(self, key: bytes) -> None:
        """Records a tombstone: the key's earlier values, even those in open transactions, no longer count."""
        self._drop_settled(key)
        if key in self._open:
            for producer_id in list(self._open[key]):
                self._mark_obsolete(self._pop_open(key, producer_id))

    def stage(self, key: bytes, offset: int, producer_id: int) -> None:
        """Records that a key got a value at `offset` in a producer's open transaction."""
        if producer_id in self._open.get(key, ()):
            self._mark_obsolete(self._pop_open(key, producer_id))
        self._open.setdefault(key, {})[producer_id] = offset
        self._open_keys.setdefault(producer_id, {})[key] = None
        self._open_count += 1

    def end_transaction(self, producer_id: int, *, commit: bool) -> None:
        """Notes the marker that commits or aborts a producer's open records."""
        for key in self._open_keys.pop(producer_id, ()):
            if producer_id not in self._open.get(key, ()):
                continue
            offset = self._pop_open(key, producer_id)
            if commit:
                self._commit_record(key, offset)
            else:
                self._mark_obsolete(offset)

    def index(self, end: int) -> LiveIndex:
        """The index for a log that was followed up to `end`. Later changes do not affect it."""
        open_offsets = [offset for by_producer in self._open.values() for offset in by_producer.values()]
        return LiveIndex(end, list(self._settled.values()), open_offsets)

    def _commit_record(self, key: bytes, offset: int) -> None:
        """Makes a committed transactional record the value of its key, which replaces all older values, open
        or not.
        """
        self._drop_settled(key)
        for producer_id, other in list(self._open.get(key, {}).items()):
            if other < offset:
                self._mark_obsolete(self._pop_open(key, producer_id))
        self._settled[key] = offset

    def _drop_settled(self, key: bytes) -> None:
        offset = self._settled.pop(key, None)
        if offset is not None:
            self._mark_obsolete(offset)

    def _pop_open(self, key: bytes, producer_id: int) -> int:
        by_producer = self._open[key]
        offset = by_producer.pop(producer_id)
        if not by_producer:
            del self._open[key]
        self._open_count -= 1
        return offset

    def _mark_obsolete(self, offset: int) -> None:
        if self.on_history is not None:
            self.on_history(offset)


def encode_index(index: LiveIndex) -> Generator[None, None, bytes]:
    """Encodes an index of live records as the value of its record header. The generator yields where other
    work may run.
    """
    parts = [_HEAD.pack(_VERSION, index.end, len(index.open))]
    compressor = zlib.compressobj(1)
    offsets = index.open + index.settled
    previous = 0
    for start in range(0, len(offsets), OFFSETS_PER_STEP):
        if start:
            yield
        some = offsets[start : start + OFFSETS_PER_STEP]
        differences = map(sub, some, [previous, *some])
        parts.append(compressor.compress(struct.pack(f">{len(some)}q", *differences)))
        previous = some[-1]
    parts.append(compressor.flush())
    return b"".join(parts)


def decode_index(data: bytes) -> Generator[None, None, LiveIndex]:
    """Decodes an index of live records. The generator yields where other work may run. Raises ValueError for
    an unknown version or unreadable bytes.
    """
    try:
        version, end, open_count = _HEAD.unpack_from(data)
        if version != _VERSION:
            raise ValueError(f"the index of live records has the unknown version {version}")
        packed = zlib.decompress(data[_HEAD.size :])
        offsets: list[int] = []
        previous = 0
        for start in range(0, len(packed), 8 * OFFSETS_PER_STEP):
            yield
            part = packed[start : start + 8 * OFFSETS_PER_STEP]
            some = list(accumulate(struct.unpack(f">{len(part) // 8}q", part), initial=previous))[1:]
            if min(some) < 0 or max(some) >= end:
                raise ValueError(
                    "the index of live records lists an offset outside the log that it describes"
                )
            offsets += some
            previous = some[-1]
    except (struct.error, zlib.error) as error:
        raise ValueError(f"the index of live records does not parse: {error}") from error
    return LiveIndex(end, offsets[open_count:], offsets[:open_count])
