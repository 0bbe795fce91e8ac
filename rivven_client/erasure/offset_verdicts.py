"""Decides whether the record at a certificate's offset is the one that was erased. It does no I/O.

A restored log equals the old one up to the end of the backup. From there on, its offsets are given out
*anew*, perhaps to other people's records. Nothing stores where that point is, and a certificate holds nothing
of a record's content. A wrong guess would destroy somebody else's record, so whatever is not proved stays.

Evidence against
----------------
A *sign* is a record that cannot be from the backup: it is dated after the certificate, or it lies at a listed
offset with another timestamp. A log only grows at its end, so all offsets after a sign were given out anew
too, even those whose timestamps match.

Evidence for
------------
A record before all signs, whose timestamp does not contradict the certificate, is the same if one of these
holds:

1. The broker has set its timestamp. Then it was written before the certificate, and so before the restore.
2. Its partition was restored from the bucket, and its leader epoch is older than any such restore, each of
   which raises the epoch by `RESTORE_EPOCHS`. A record from between two restores does not count, because the
   certificate may be older than both. A copy of a disk leaves no such mark.
3. The caller states that nothing was written since the restore, and the partition has no sign at all.
4. Its timestamp is the certificate's, and is *distinctive*: no unlisted record of the partition has it, and
   it is not a whole second. This does not count for a record written after a restore from the bucket.

Rule 4 is strict because producers may set timestamps, and the records of a batch often share one. A producer
that sends its events again may then put another record at a listed offset. The rule is still misled if that
record has the listed millisecond to itself. For the same reason, a later match proves no earlier offset.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

RESTORE_EPOCHS = 1_000_000
"""How far a restore from the bucket, or the recovery of a cluster, raises each leader epoch."""


class OffsetVerdict(StrEnum):
    """What has become of one offset of a certificate. `DOUBTS` explains those that are not proved."""

    SAME = "same"
    """The erased record is back."""
    EXPIRED = "expired"
    """It is below the log start, where a file may still hold it. Any order for the partition removes it."""
    GONE = "gone"
    ORDERED = "ordered"
    """Another order removes it."""

    OTHER_RECORD = "other_record"
    WRITTEN_ANEW = "written_anew"
    AFTER_BUCKET_RESTORE = "after_bucket_restore"
    COMMON_TIMESTAMP = "common_timestamp"
    NO_TIMESTAMP = "no_timestamp"
    OLDER_VALUE = "older_value"
    TOPIC_NOT_FOUND = "topic_not_found"

    UNPROVED_LETTER = "unproved_letter"
    """This and the next are about a dead letter that names a certificate's offset (`restored_dead_letters`).
    """
    LEFT_LETTER = "left_letter"


DOUBTS = {
    OffsetVerdict.OTHER_RECORD: "the offset holds a record with another timestamp",
    OffsetVerdict.WRITTEN_ANEW: "this or an earlier record of the partition was written after the restore",
    OffsetVerdict.AFTER_BUCKET_RESTORE: "the record was written after a restore from the bucket",
    OffsetVerdict.COMMON_TIMESTAMP: "the timestamp matches, but is a whole second or shared by other records",
    OffsetVerdict.NO_TIMESTAMP: "the certificate has no timestamps",
    OffsetVerdict.OLDER_VALUE: "the backup lacks the record, but may have an older value of its key",
    OffsetVerdict.TOPIC_NOT_FOUND: "no topic that you may describe has the certificate's topic id",
    OffsetVerdict.UNPROVED_LETTER: "the dead letter names an erased offset, but is no proved copy of it",
    OffsetVerdict.LEFT_LETTER: "the dead letter is about an erased record, but letters were to be left",
}
LETTER_DOUBTS = OffsetVerdict.UNPROVED_LETTER, OffsetVerdict.LEFT_LETTER


class RecordStamp(NamedTuple):
    """All that is used of a stored record."""

    offset: int
    timestamp: int
    by_broker: bool = False
    """Whether the broker has set the timestamp (`LogAppendTime`)."""
    leader_epoch: int = 0
    """Negative if it is unknown."""


class ListedOffsets(NamedTuple):
    """What one certificate says about one partition."""

    timestamps: dict[int, int | None]
    """The timestamp of each listed offset, or None if the certificate has none."""
    requested_ms: int
    finished_ms: int
    compacted: bool = False


@dataclass(slots=True)
class PartitionEvidence:
    """What a partition says about the offsets that certificates list in it.

    Give all its records to `read`, and then ask `verdicts`. Memory grows only with the listed offsets.
    """

    start: int
    end: int
    leader_epoch: int
    listings: Sequence[ListedOffsets]
    stamps: dict[int, RecordStamp] = field(default_factory=dict)
    """The records at the listed offsets."""
    _sharers: Counter[int] = field(default_factory=Counter)
    """How many records of the partition have each listed timestamp."""
    _first_after: dict[int, int] = field(default_factory=dict)
    """For the time of each certificate, the first offset whose record is dated later."""
    _listed: set[int] = field(init=False)
    _times: list[int] = field(init=False)
    """The certificates' times that no record has passed yet, latest first."""

    def __post_init__(self) -> None:
        self._listed = {offset for each in self.listings for offset in each.timestamps}
        self._times = sorted({each.finished_ms for each in self.listings}, reverse=True)
        for listing in self.listings:
            self._sharers.update({each: 0 for each in listing.timestamps.values() if each is not None})

    @property
    def needs_reading(self) -> bool:
        return any(self.start <= offset < self.end for offset in self._listed)

    @property
    def has_newer_records(self) -> bool:
        """Whether a record was seen that is newer than one of the certificates."""
        return bool(self._first_after) or any(
            self._first_mismatch(each) is not None for each in self.listings
        )

    def read(self, stamp: RecordStamp) -> None:
        """Notes the partition's next record."""
        if stamp.offset in self._listed:
            self.stamps[stamp.offset] = stamp
        if stamp.timestamp in self._sharers:
            self._sharers[stamp.timestamp] += 1
        while self._times and stamp.timestamp > self._times[-1]:
            self._first_after[self._times.pop()] = stamp.offset

    def verdicts(self, *, no_writes_since_restore: bool = False) -> list[dict[int, OffsetVerdict]]:
        """Returns the verdict on each offset of each of `listings`."""
        mismatches = [
            (each, offset) for each in self.listings if (offset := self._first_mismatch(each)) is not None
        ]
        verdicts = []
        for listing in self.listings:
            # A certificate that ended before this one was requested may be from before an earlier restore.
            # Its mismatched records are then ordinary records of this one's log.
            signs = [offset for other, offset in mismatches if other.finished_ms >= listing.requested_ms]
            if listing.finished_ms in self._first_after:
                signs.append(self._first_after[listing.finished_ms])
            anew_from = min(signs, default=self.end)
            vouched = no_writes_since_restore and not signs
            distinctive = self._distinctive_timestamps(listing)
            verdicts.append(
                {
                    offset: self._judge_record(
                        self.stamps[offset], timestamp, anew_from, vouched, distinctive
                    )
                    if offset in self.stamps
                    else self._judge_absent(offset, listing)
                    for offset, timestamp in listing.timestamps.items()
                }
            )
        return verdicts

    def _listed_records(self, listing: ListedOffsets) -> Iterable[tuple[RecordStamp, int]]:
        """Yields each record at a listed offset, with the timestamp that the certificate expects there."""
        for offset, timestamp in listing.timestamps.items():
            if timestamp is not None and offset in self.stamps:
                yield self.stamps[offset], timestamp

    def _first_mismatch(self, listing: ListedOffsets) -> int | None:
        """Returns the first listed offset that holds another timestamp."""
        others = (
            stamp.offset for stamp, expected in self._listed_records(listing) if stamp.timestamp != expected
        )
        return min(others, default=None)

    def _distinctive_timestamps(self, listing: ListedOffsets) -> set[int]:
        """Returns the timestamps that only this certificate's records have, and that look like a clock's."""
        own = Counter(
            expected for stamp, expected in self._listed_records(listing) if stamp.timestamp == expected
        )
        alone = (timestamp for timestamp, count in own.items() if count == self._sharers[timestamp])
        return {timestamp for timestamp in alone if timestamp > 0 and timestamp % 1000}

    def _judge_absent(self, offset: int, listing: ListedOffsets) -> OffsetVerdict:
        if offset < self.start:
            return OffsetVerdict.EXPIRED
        # The certificate also covered the values that this record had replaced, which it does not list.
        if listing.compacted and self.start < self.end <= offset:
            return OffsetVerdict.OLDER_VALUE
        return OffsetVerdict.GONE

    def _judge_record(
        self, stamp: RecordStamp, expected: int | None, anew_from: int, vouched: bool, distinctive: set[int]
    ) -> OffsetVerdict:
        if expected is not None and stamp.timestamp != expected:
            return OffsetVerdict.OTHER_RECORD
        if stamp.offset >= anew_from:
            return OffsetVerdict.WRITTEN_ANEW
        if stamp.by_broker or vouched:
            return OffsetVerdict.SAME
        if max(self.leader_epoch, stamp.leader_epoch) >= RESTORE_EPOCHS:
            if 0 <= stamp.leader_epoch < RESTORE_EPOCHS:
                return OffsetVerdict.SAME
            return OffsetVerdict.AFTER_BUCKET_RESTORE
        if expected is None:
            return OffsetVerdict.NO_TIMESTAMP
        if expected not in distinctive:
            return OffsetVerdict.COMMON_TIMESTAMP
        return OffsetVerdict.SAME
