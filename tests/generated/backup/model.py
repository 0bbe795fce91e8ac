"""What was acknowledged and when, and what a restore that is complete up to some time must have of it."""

import time
from dataclasses import dataclass, field
from typing import NamedTuple

UNKNOWN_SCHEMA = "the registry lacks its schema"
"""What a consumer gets in place of such a value."""


def now_ms():
    return time.time() * 1000


class Record(NamedTuple):
    key: bytes
    value: dict | str | None


@dataclass
class Topic:
    """One life of a topic. It has only committed records, by partition and offset.

    Each time is that of an acknowledgement.
    """

    name: str
    id: str
    folder: str
    settings: dict[str, str]
    created_ms: float = field(default_factory=now_ms)
    deleted_ms: float = float("inf")
    records: dict[tuple[int, int], Record] = field(default_factory=dict)
    acknowledged_ms: dict[tuple[int, int], float] = field(default_factory=dict)

    def add(self, records):
        self.records |= records
        self.acknowledged_ms |= dict.fromkeys(records, now_ms())

    def promised(self, complete_ms):
        """The places of the records that were acknowledged before that time."""
        return {place for place, time_ms in self.acknowledged_ms.items() if time_ms < complete_ms}

    def assert_matches(self, read, complete_ms):
        """Compares the records that a consumer has read from a restored copy."""
        promised = self.promised(complete_ms)
        for place, record in read.items():
            assert place in self.records, f"nobody has committed {record} at {place} of {self.name}"
            written = self.records[place]
            allowed = [written] if place in promised else [written, written._replace(value=UNKNOWN_SCHEMA)]
            assert record in allowed, f"{written} at {place} of {self.name} is read as {record}"
        lacking = promised - read.keys()
        if self.settings.get("cleanup.policy") == "compact":
            lacking = {place for place in lacking if not self._may_be_compacted(place, read)}
        assert not lacking, f"{self.name} lacks {sorted(lacking)}, and no status has named that"

    def _may_be_compacted(self, place, read):
        """Whether the copy has a later record of the same key, or has dropped the key after a tombstone."""
        key = self.records[place].key
        kept = [other for other, record in read.items() if record.key == key]
        if kept:
            return max(kept) > place
        return any(other >= place and record == (key, None) for other, record in self.records.items())
