"""Reads, encodes and rebuilds the files `<base offset>.txnindex`, each of which lists a segment's aborted
transactions. The calls block.

Fetches need these lists, to tell consumers which batches to drop. The writer saves one when its segment is
full, and at shutdown. Recovery and the reader load it when they need it.

An `AbortedIndex` always keeps a *summary* in memory: its offsets, and the size and checksum of its *entries*,
one for each transaction. The entries themselves may be only in the file. A file is trusted only if it matches
the summary. Otherwise the entries are rebuilt from the batches, so a lost or outdated file only costs time.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress

from crc32c import crc32c

from rivven.log import framed_file
from rivven.log.aborted_transactions import Aborted, AbortedIndex
from rivven.log.files import FileCache, Files
from rivven.log.framed_file import FramedFileDamaged
from rivven.log.partition_notes import PartitionNotes
from rivven.log.producer_replay import ProducerReplay
from rivven.log.producers import Producers
from rivven.log.segment import Segment, segment_path

ABORTED_SUFFIX = "txnindex"
ABORTED_MAGIC = b"RVTX"
ABORTED_VERSION = 1

_log = logging.getLogger("rivven.log")


def aborted_path(directory: str, base_offset: int) -> str:
    return segment_path(directory, base_offset, ABORTED_SUFFIX)


def unsaved_indexes(producers: Producers, below: int) -> list[AbortedIndex]:
    """Returns the unsaved abort indexes of the segments whose base offset is less than `below`."""
    indexes = producers.transactions.indexes if producers.transactions else ()
    return [index for index in indexes if not index.saved and index.base_offset < below]


def encode_index(directory: str, index: AbortedIndex) -> tuple[str, bytes]:
    """Returns the path and the content of the file that stores an index of aborted transactions."""
    assert index.entries is not None
    content = framed_file.encode(ABORTED_MAGIC, ABORTED_VERSION, index.entries)
    return aborted_path(directory, index.base_offset), content


def mark_indexes_saved(producers: Producers, indexes: Sequence[AbortedIndex]) -> None:
    """Notes that these indexes of aborted transactions are in their files, so that their entries may leave
    memory.
    """
    for index in indexes:
        index.saved = True
        producers.with_transactions().used(index)


def read_entries(files: Files, directory: str, index: AbortedIndex) -> bytearray | None:
    """Reads the entries of an index of aborted transactions, or returns None if its file lacks them. Entries
    newer than the index's in-memory summary are ignored.
    """
    with suppress(FramedFileDamaged):
        path = aborted_path(directory, index.base_offset)
        found = framed_file.read(files, path, ABORTED_MAGIC, ABORTED_VERSION)
        if found is None:
            return None
        _, payload = found
        entries = payload[: index.size]
        if len(entries) == index.size and crc32c(entries) == index.crc:
            return bytearray(entries)
    return None


def rebuild_entries(
    cache: FileCache, notes: PartitionNotes, segments: Sequence[Segment], index: AbortedIndex
) -> list[Aborted]:
    """Rebuild the entries of an index of aborted transactions from the batches. Raises StorageFailed and
    OSError.
    """
    start, end = index.first_offset, index.last_marker + 1
    directory = segments[0].data.path.rpartition("/")[0]
    _log.info("%s is rebuilt from the batches", aborted_path(directory, index.base_offset))
    # Replaying the batches into a fresh producer state notes each aborted transaction, as appending them did.
    producers = Producers(1 << 16)
    ProducerReplay(cache, notes, producers, start, now_ms=0).run(segments, end)
    indexes = producers.with_transactions().indexes
    return [each for found in indexes for each in found.between(index.first_marker, end)]
