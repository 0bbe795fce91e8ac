"""Reads, encodes and rebuilds the files `<base offset>.txnindex`, each of which lists a segment's aborted
transactions. The calls block.

A file is trusted only if it matches the summary that `AbortedIndex` keeps in memory. Otherwise the entries
are rebuilt from the batches.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress

from crc32c import crc32c

from rivven.log import framed_file
from rivven.log.aborted import Aborted, AbortedIndex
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
    """The path and the content of an index's file."""
    assert index.entries is not None
    content = framed_file.encode(ABORTED_MAGIC, ABORTED_VERSION, index.entries)
    return aborted_path(directory, index.base_offset), content


def note_saved(producers: Producers, indexes: Sequence[AbortedIndex]) -> None:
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
        if found is not None and len(found[1]) >= index.size and crc32c(found[1][: index.size]) == index.crc:
            return bytearray(found[1][: index.size])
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
    producers = Producers(1 << 16)
    ProducerReplay(cache, notes, producers, start, 0).run(segments, end)
    indexes = producers.with_transactions().indexes
    return [each for found in indexes for each in found.between(index.first_marker, end)]
