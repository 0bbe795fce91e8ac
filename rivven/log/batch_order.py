"""Checks the two fields of a batch that Kafka's CRC leaves out: base offset and leader epoch.

Recovery, the background check, verification and repair share these rules, so that they agree on damage.
"""

from __future__ import annotations

from rivven.log.epochs import LeaderEpochs
from rivven.log.partition_notes import PartitionNotes
from rivven.log.segment import RELATIVE_OFFSET_MAX
from rivven.records.batch import BatchHeader

Fault = tuple[int, int, str]
"""Damage in a segment: the segment's base offset, the position in its file, and the reason."""
Stray = tuple[int, Fault | None]
"""A suspect leader epoch: the latest batch has it, but the epoch file names another. It comes with the damage
to report unless the next batch confirms that epoch.
"""


def batch_end(durable_end: int | None, log_start: int) -> int:
    """The offset below which a batch after a gap must end: the durable end, or 0 if there is no such bound.

    A durable end that is not above the log start is no bound, because the start may lie inside a batch.
    """
    return durable_end if durable_end is not None and durable_end > log_start else 0


def offset_fault(notes: PartitionNotes, base: int, expected: int, limit: int, header: BatchHeader) -> str:
    """Returns why this batch's offsets cannot come next in the segment at `base`, or "" if they can.

    A batch that follows an offset gap must end below `limit`.
    """
    found = header.base_offset
    if found != expected and (found < expected or not notes.may_skip(base, expected, found)):
        return f"offset {found} after {expected - 1}"
    if found > expected and header.last_offset >= limit > notes.past_given_up(expected):
        return f"reaches offset {header.last_offset}, beyond {limit - 1}"
    if header.last_offset - base > RELATIVE_OFFSET_MAX:
        return f"offset {found} is outside its segment"
    return ""


class EpochCheck:
    """Compares the batches of a log, in their order, with its leader epochs.

    Corruption changes a single batch. If adjacent batches carry the same unexpected epoch, they are intact
    and the epoch list is wrong: older brokers restarted at epoch 0 after losing that list and the checkpoint.
    """

    def __init__(self, epochs: LeaderEpochs, log_start: int, stray: Stray | None = None) -> None:
        self._epoch_for = epochs.epoch_for
        self._known_from = max(log_start, epochs.entries[0][1])
        self.stray = stray

    def see(self, base: int, position: int, header: BatchHeader, sealed: bool) -> Fault | None:
        """Checks the next batch's leader epoch. Returns the damage of the previous batch if this batch shows
        that the previous one's epoch was corrupt.
        """
        before, self.stray = self.stray, None
        found, expected = header.leader_epoch, self._epoch_for(header.last_offset)
        if found != expected:
            self.stray = found, None
            if before is not None and before[0] == found:
                return None
            # The checksum of a sealed frame covers the epoch.
            if not sealed and header.last_offset >= self._known_from:
                self.stray = found, (base, position, f"leader epoch {found} instead of {expected}")
        return None if before is None else before[1]
