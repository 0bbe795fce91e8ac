"""Stores the Raft log of the cluster's metadata in a `LocalJournal`, in atomic writes of any size.

`raft_member.RaftMember` calls this module. Each *write* has the records that the Raft engine wants to be
durable together. It may contain a snapshot, and so be larger than one append to the journal may be. It is
therefore encoded as one payload and split into *pieces*.

Each piece is a record of the journal, whose key is one byte of flags: FIRST and LAST. A write without its
last piece was interrupted and never acknowledged, so it is skipped.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import cast

from rivven.machine.journal import Journal, JournalCorrupt
from rivven.machine.journal_frames import payload_of, records_of
from rivven.machine.state_machine import JournalRecord

PIECE_BYTES = 4 * 1024 * 1024
FIRST, LAST = 1, 2

Records = list[tuple[bytes, bytes]]


def split_write(records: Records) -> Iterator[JournalRecord]:
    """Splits one write of Raft records into pieces, each of which needs its own journal append."""
    payload = payload_of(cast("list[JournalRecord]", records))
    for start in range(0, len(payload), PIECE_BYTES):
        end = start + PIECE_BYTES
        flags = (FIRST if start == 0 else 0) | (LAST if end >= len(payload) else 0)
        yield JournalRecord(bytes((flags,)), payload[start:end])


async def load(journal: Journal) -> Records:
    """Open the journal and return the records of all complete writes. Raises JournalCorrupt and OSError."""
    records: list[JournalRecord] = []
    parts: list[bytes] = []
    async for key, value in journal.load():
        if key is None or value is None or len(key) != 1 or key[0] > FIRST | LAST:
            raise corruption_error("a journal record is of a kind that this version does not know")
        flags = key[0]
        if flags & FIRST:
            parts = []  # This also drops the pieces of an interrupted write.
        parts.append(value)
        if flags & LAST:
            try:
                records += records_of(b"".join(parts))
            except struct.error as error:
                raise corruption_error(error) from error
    return cast("Records", records)


def corruption_error(reason: object) -> JournalCorrupt:
    """The error for a journal whose frames are intact, but whose content cannot be used."""
    return JournalCorrupt(f"the quorum's journal cannot be used: {reason}")
