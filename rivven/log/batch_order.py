"""Finds damage in the two fields of a batch that Kafka's CRC leaves out: base offset and leader epoch.

A flipped bit in either field leaves the checksum valid. So each is compared with what the log expects:
`offset_fault` compares a batch's offsets with those of the batch before it, and `EpochCheck` compares its
epoch with the log's list of leader epochs. Recovery, the background check for damage, `rivven log verify` and
`rivven log repair` share these rules, so that they agree on what is damage. Nothing here does I/O.

A gap is damage unless the partition's notes (the file `partition-notes`) permit it: compaction has removed
those records, or an operator has declared them lost. A sealed batch is stored with a second checksum, which
does cover the epoch.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from rivven.log.epochs import LeaderEpochs
from rivven.log.partition_notes import PartitionNotes
from rivven.log.segment import RELATIVE_OFFSET_MAX
from rivven.records.batch import BatchHeader

NO_LIMIT: Final = 0
"""The value of `limit` in `offset_fault` when it is unknown where a segment's offsets end."""


class BatchFault(NamedTuple):
    """A damaged batch: the base offset of its segment, its position in that file, and what is wrong."""

    base_offset: int
    position: int
    reason: str


class SuspectEpoch(NamedTuple):
    """A leader epoch that the latest checked batch carries, although the log's epoch list names another."""

    epoch: int
    fault: BatchFault | None
    """The damage to report unless the next batch has the same epoch. None if the batch is not to blame."""


def last_segment_limit(durable_end: int | None, log_start: int) -> int:
    """Returns the `limit` that `offset_fault` needs for a segment whose end no later segment shows.

    That is the durable end, because a sync always ends between two batches. But a durable end that is not
    above the log start may only repeat that start, which can lie inside a batch. It is then no limit.
    """
    if durable_end is None or durable_end <= log_start:
        return NO_LIMIT
    return durable_end


def offset_fault(
    notes: PartitionNotes, header: BatchHeader, *, segment_base: int, expected: int, limit: int
) -> str:
    """Returns why a batch's offsets cannot come next in its segment, or "" if they can.

    `expected` is the offset after the previous batch. `limit` is an offset that is known to lie between two
    batches, such as the base offset of the next segment, or `NO_LIMIT`.
    """
    found = header.base_offset
    follows_gap = found > expected
    if found < expected or (follows_gap and not notes.allows_gap(segment_base, expected, found)):
        return f"offset {found} after {expected - 1}"
    # Where gaps are permitted, a base offset that damage has raised looks like one more gap. It still shows
    # if the batch should lie below `limit`, but reaches it.
    if follows_gap and notes.skip_lost(expected) < limit <= header.last_offset:
        return f"reaches offset {header.last_offset}, beyond {limit - 1}"
    if header.last_offset - segment_base > RELATIVE_OFFSET_MAX:
        return f"offset {found} is outside its segment"
    return ""


class EpochCheck:
    """Finds batches whose leader epoch is damaged, by comparing a log's batches with its list of epochs.

    A mismatch has two possible causes. Corruption changes a single batch. But if adjacent batches carry the
    same unexpected epoch, they are intact and the list is wrong: older brokers restarted at epoch 0 after
    losing that list and the checkpoint. So a mismatch is only a *suspect* until the next batch decides.

    Call `check_next` for each batch in offset order. After the last one, `pending_fault` is damage too.
    """

    def __init__(self, epochs: LeaderEpochs, log_start: int, suspect: SuspectEpoch | None = None) -> None:
        self._epoch_for = epochs.epoch_for
        _, first_epoch_start = epochs.entries[0]
        self._listed_from = max(log_start, first_epoch_start)
        """The epoch list may have dropped the epochs below this offset, so it cannot judge batches there."""
        self.suspect = suspect
        """The latest batch's unexpected epoch, if any. A check that continues this one is created with it."""

    @property
    def pending_fault(self) -> BatchFault | None:
        """The damage of the latest batch's leader epoch, which counts if no batch follows to confirm it."""
        return None if self.suspect is None else self.suspect.fault

    def check_next(
        self, segment_base: int, position: int, header: BatchHeader, *, sealed: bool
    ) -> BatchFault | None:
        """Checks the next batch's leader epoch. Returns the damage of the *previous* batch, if that had an
        unexpected epoch which this batch does not confirm.
        """
        previous = self.suspect
        previous_fault = self.pending_fault
        found = header.leader_epoch
        expected = self._epoch_for(header.last_offset)
        if found == expected:
            self.suspect = None
            return previous_fault
        if previous is not None and previous.epoch == found:
            # Two batches agree, so the list is wrong and both are intact.
            self.suspect = SuspectEpoch(found, fault=None)
            return None
        fault = None
        if not sealed and header.last_offset >= self._listed_from:
            fault = BatchFault(segment_base, position, f"leader epoch {found} instead of {expected}")
        self.suspect = SuspectEpoch(found, fault)
        return previous_fault
