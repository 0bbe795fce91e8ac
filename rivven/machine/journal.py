"""The journal interface: a durable, ordered store for the events of a state machine.

A journal stores records and does not know what they mean. `LocalJournal` keeps the metadata of a single node
in a file, and the coordinator's journal keeps groups in an internal partition.

A runner appends the events of each command as one entry, and applies an entry once the journal hands it out
as committed.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Iterable, Sequence

from msgspec import Struct

from rivven.errors import ErrorCode, RivvenError
from rivven.machine.state_machine import JournalRecord


class Entry(Struct, frozen=True):
    """The records of one committed append. Its index is one higher than that of the entry before it."""

    index: int
    records: Sequence[JournalRecord]


class Journal(ABC):
    """One node's access to an ordered, durable sequence of entries. Every journal promises the following.

    * An entry is atomic: all of its records are committed, or none.
    * Every committed entry goes to `on_entry` once and in order, whichever node appended it.
    * After a failed append, neither it nor any append made before the failure was reported is ever
      committed, or else the journal refuses all appends until it is opened again. A caller that falls back
      to the committed state therefore agrees with what a restart will find.
    * When another node's entry is committed, the appends that this node has in flight fail, because they
      were decided without that entry.
    """

    def __init__(self) -> None:
        self.committed_index = 0
        """The index of the newest committed entry. A single node's journal does not store indexes, because no
        other node compares them, so the index is 0 after loading."""
        self.on_entry: Callable[[Entry], None] = lambda entry: None
        """Receives each committed entry on the event loop. It must not raise or call the journal."""

    @abstractmethod
    def load(self) -> AsyncIterator[JournalRecord]:
        """Yield records that recreate the state at `committed_index`. Called once, before any append."""

    @abstractmethod
    def append(self, records: Sequence[JournalRecord]) -> asyncio.Future[int]:
        """Propose an entry. The future gets its index once it is committed; futures complete in order.

        May raise RivvenError at once, which does not affect earlier appends.
        """

    @property
    @abstractmethod
    def compaction_due(self) -> bool:
        """Whether a snapshot would now save enough space. Always False if the store compacts itself."""

    @abstractmethod
    async def compact(self, records: Iterable[JournalRecord], index: int) -> None:
        """Replace the entries up to `index` by a snapshot of the state that they led to.

        A snapshot older than `committed_index` is dropped. The caller has no append in flight when it calls;
        entries that are appended while this runs are kept after the snapshot.
        """

    @abstractmethod
    async def close(self) -> None:
        """Make everything durable and release the store."""

    def _hand_out(self, records: Sequence[JournalRecord], appended: asyncio.Future[int] | None) -> None:
        """Announce the next committed entry. `appended` is its future if this node proposed it."""
        self.committed_index += 1
        if appended is not None and not appended.done():
            appended.set_result(self.committed_index)
        self.on_entry(Entry(self.committed_index, records))


class EntryRefused(RivvenError):
    """`append` refused one entry as invalid. Nothing was written, and the journal stays usable."""


class JournalFailed(RivvenError):
    """The journal could not make a change durable; the client cannot know whether it ever will be."""

    code = ErrorCode.KAFKA_STORAGE_ERROR


class JournalCorrupt(RivvenError):
    """Durable bytes cannot be read back. The message names file, position and reason."""

    code = ErrorCode.KAFKA_STORAGE_ERROR
