"""Which leader epoch wrote which part of a log, and the answers OffsetForLeaderEpoch needs (KIP-101,
KIP-320).

Followers and consumers use these answers to find where their view of a log differs from the leader's. An
*entry* (epoch, start offset) says that batches from that offset on carry that epoch, until the next entry.
Nothing here does I/O: `epoch_file` stores the list.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from struct import Struct

EPOCHS_MAGIC = b"RVLE"
EPOCHS_VERSION = 1
UNKNOWN = (-1, -1)

_entry = Struct(">iq")


class LeaderEpochs:
    """The leader epochs of a log, each with the offset at which it begins. Both ascend strictly. The list is
    never empty: a new log has epoch 0 at offset 0.
    """

    __slots__ = ("_epochs", "_starts")

    def __init__(self, entries: Iterable[tuple[int, int]] = ((0, 0),)) -> None:
        self._epochs: list[int] = []
        self._starts: list[int] = []
        for epoch, start in entries:
            self.assign(epoch, start)
        if not self._epochs:
            self.assign(0, 0)

    @property
    def entries(self) -> list[tuple[int, int]]:
        return list(zip(self._epochs, self._starts, strict=True))

    @property
    def current(self) -> int:
        return self._epochs[-1]

    def assign(self, epoch: int, start_offset: int) -> None:
        """Begin `epoch` at `start_offset`. Epochs without batches are dropped; a lower epoch is an error."""
        if self._epochs and epoch <= self._epochs[-1]:
            if epoch == self._epochs[-1]:
                return
            raise ValueError(f"leader epoch {epoch} cannot follow epoch {self._epochs[-1]}")
        while self._starts and self._starts[-1] >= start_offset:
            self._starts.pop()
            self._epochs.pop()
        self._epochs.append(epoch)
        self._starts.append(start_offset)

    def truncate_from_start(self, log_start_offset: int) -> None:
        """Drop the entries below the new log start, and move up the entry that covers it."""
        index = bisect_right(self._starts, log_start_offset) - 1
        if index > 0:
            del self._starts[:index]
            del self._epochs[:index]
        if index >= 0:
            self._starts[0] = log_start_offset

    def truncate_from_end(self, log_end_offset: int) -> None:
        """Drop the epochs that begin at or after the new log end, except for the first epoch."""
        while len(self._starts) > 1 and self._starts[-1] >= log_end_offset:
            self._starts.pop()
            self._epochs.pop()

    def with_new_epoch(self, epoch: int, log_end_offset: int) -> LeaderEpochs:
        """Returns a copy in which `epoch` starts at the log end. Raises ValueError if the epoch is lower."""
        if epoch < 0:
            raise ValueError(f"leader epoch {epoch} is negative")
        written = [(earlier, start) for earlier, start in self.entries if start < log_end_offset]
        return LeaderEpochs([*written, (epoch, log_end_offset)])

    def between(self, start: int, end: int) -> list[tuple[int, int]]:
        """The entries that begin at `start` or later, and before `end`."""
        if self._starts[-1] < start:
            return []
        return [(epoch, offset) for epoch, offset in self.entries if start <= offset < end]

    def epoch_for(self, offset: int) -> int:
        """The epoch a batch at `offset` carries (the first one for offsets before it)."""
        return self._epochs[max(0, bisect_right(self._starts, offset) - 1)]

    def end_offset(self, epoch: int, log_end_offset: int) -> tuple[int, int]:
        """The OffsetForLeaderEpoch answer: (largest epoch <= `epoch`, its end), or (-1, -1) if unknown."""
        if epoch == self._epochs[-1]:
            return epoch, log_end_offset
        if epoch < 0 or epoch > self._epochs[-1]:
            return UNKNOWN
        index = bisect_right(self._epochs, epoch)
        # The epoch is older than all that are still listed, so it ended where the first of those begins.
        if index == 0:
            return epoch, self._starts[0]
        return self._epochs[index - 1], self._starts[index]

    def encode(self) -> bytes:
        """The payload of the epoch file: (epoch i32, start offset i64) ascending."""
        return b"".join(_entry.pack(epoch, start) for epoch, start in self.entries)


def decode_epochs(payload: bytes) -> LeaderEpochs:
    """Decode the payload of an epoch file. Raises ValueError if it is malformed."""
    if len(payload) % _entry.size:
        raise ValueError("the last entry of the leader epochs is cut short")
    return LeaderEpochs(tuple(_entry.iter_unpack(payload)))
