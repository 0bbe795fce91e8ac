"""The transactions of one partition: which are open, which were aborted, and the last stable offset. Pure.

A transaction goes through three states:

1. *Open*, from its first batch until its marker is appended.
2. *Ending*, until the high watermark has passed the marker. A truncation could still remove that marker, so
   the outcome is not certain yet.
3. *Decided*. A committed transaction is forgotten. An aborted one stays in the index of the segment that has
   its marker (`aborted_transactions`), so that consumers can be told to skip its records.

The last stable offset is the first offset of the oldest transaction that is open or ending. Consumers that
read only committed records stay below it.

`producers.Producers` owns this state and updates it with each append.
"""

from __future__ import annotations

from bisect import bisect_left
from operator import attrgetter, itemgetter
from struct import Struct

from rivven.log.aborted_transactions import SUMMARY_BYTES, Aborted, AbortedIndex

RESIDENT_MAX = 4
"""The most saved indexes of aborted transactions whose entries stay in memory, in addition to the newest
one.
"""

_counts = Struct(">II")
_ending = Struct(">qq")
_last_marker = attrgetter("last_marker")


class PartitionTransactions:
    """The transaction state of a log. It exists only after the first transactional batch or marker."""

    __slots__ = ("_ending", "_resident", "forgotten_end", "held_at", "indexes", "open", "strict_end")

    def __init__(self) -> None:
        self.open: dict[int, int] = {}
        """Maps producer ids to first offsets, the oldest first."""
        self._ending: list[tuple[int, int]] = []
        """(marker offset, first offset) of transactions whose marker may not be committed yet. A transaction
        that ends while an older one is open needs no entry, so none pile up behind a hanging transaction."""
        self.indexes: list[AbortedIndex] = []
        self._resident: list[AbortedIndex] = []
        """The indexes of aborted transactions whose entries are in memory, the least recently used first."""
        self.forgotten_end = 0
        """The indexes of aborted transactions below this offset were dropped, because their records are
        gone.
        """
        self.strict_end = 0
        """The offset after the newest transactional batch. Even a topic that does not sync every append must
        sync up to here before it acknowledges these records.
        """
        self.held_at = 0
        """The offset from which unsynced records are not acknowledged while the log is not durable up to
        `strict_end`.
        """

    def stable_end(self, high_watermark: int) -> int:
        """Returns the last stable offset: the oldest undecided transaction's start, or the high watermark."""
        ending = self._ending
        if ending and ending[0][0] < high_watermark:
            del ending[: bisect_left(ending, (high_watermark, -1))]
        # An entry of `_ending` was the oldest open transaction when it ended, so it precedes all open ones.
        if ending:
            _, oldest_start = ending[0]
        else:
            oldest_start = next(iter(self.open.values()), high_watermark)
        return min(high_watermark, oldest_start)

    def end(self, producer_id: int, marker_offset: int, segment: int, *, commit: bool) -> None:
        """End a producer's open transaction by a marker in the segment with this base offset."""
        oldest = next(iter(self.open)) == producer_id
        first = self.open.pop(producer_id)
        if oldest:
            self._ending.append((marker_offset, first))
        if commit:
            return
        if not self.indexes or self.indexes[-1].base_offset < segment:
            self.indexes.append(AbortedIndex(segment, first, marker_offset, marker_offset))
            if len(self.indexes) > 1:
                self.used(self.indexes[-2])
        self.indexes[-1].add(Aborted(first, marker_offset, producer_id))

    def sort_open(self) -> None:
        self.open = dict(sorted(self.open.items(), key=itemgetter(1)))

    def truncate(self, end: int) -> None:
        """Forget the markers from offset `end` on, whose write failed. Roll `open` back before the call."""
        self.sort_open()
        del self._ending[bisect_left(self._ending, (end, -1)) :]
        self.strict_end = min(self.strict_end, end)
        while self.indexes and (last := self.indexes[-1]).last_marker >= end:
            last.replace([each for each in last.between(0, end) if each.marker_offset < end])
            if not last.size:
                self.indexes.pop()

    def indexes_for(self, start: int, end: int) -> list[AbortedIndex]:
        """The indexes of aborted transactions that may list one that overlaps the offsets `start..end`."""
        later = self.indexes[bisect_left(self.indexes, start, key=_last_marker) :]
        return [index for index in later if index.first_offset < end]

    def used(self, index: AbortedIndex) -> None:
        """Note that an index of aborted transactions was read or saved.

        The least recently used one may then be dropped from memory.
        """
        self._resident = [*(each for each in self._resident if each is not index), index]
        if len(self._resident) > RESIDENT_MAX:
            oldest = self._resident.pop(0)
            if oldest.saved and oldest not in self.indexes[-1:]:
                oldest.entries = None

    def forget_below(self, offset: int) -> list[AbortedIndex]:
        """Drop and return the indexes of aborted transactions that end below an offset."""
        gone = self.indexes[: bisect_left(self.indexes, offset, key=_last_marker)]
        if gone:
            del self.indexes[: len(gone)]
            self._resident = [index for index in self._resident if index.last_marker >= offset]
            self.forgotten_end = gone[-1].last_marker + 1
        return gone

    def encode(self) -> bytes:
        """Returns the transaction part of a producer snapshot. Open transactions go with their producers."""
        parts = [_ending.pack(*pair) for pair in self._ending] + [index.summary for index in self.indexes]
        return _counts.pack(len(self._ending), len(self.indexes)) + b"".join(parts)

    def restore(self, payload: bytes) -> int:
        """Restore the state from a snapshot, and return the bytes used.

        Raises struct.error if the payload is cut.
        """
        endings, indexes = _counts.unpack_from(payload)
        middle = _counts.size + endings * _ending.size
        end = middle + indexes * SUMMARY_BYTES
        self._ending = [_ending.unpack_from(payload, at) for at in range(_counts.size, middle, _ending.size)]
        self.indexes = [AbortedIndex.of_summary(payload, at) for at in range(middle, end, SUMMARY_BYTES)]
        return int(end)
