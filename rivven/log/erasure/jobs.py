"""Erasure as jobs of a worker process: a part of a segment, or of a piece, at a time.

A job keeps no state, and its values are plain (see `workers.jobs`). `wanted` has the arguments of `Erasing`.
Every job raises CorruptMessage, KeyUnavailable and OSError.
"""

from __future__ import annotations

from rivven.log.encryption.sealing import seal_batch
from rivven.log.erasure.batch import Erasing
from rivven.log.files import Files, OsFiles
from rivven.log.job_files import watched
from rivven.log.rewriting import SegmentWriter, SourceSegment, Target, batches_in, read_batches, seal_for
from rivven.log.rewriting_keys import SourceFields, TargetFields
from rivven.records.stored import with_true_timestamp

Wanted = tuple[int, bytes, tuple[int, ...]]


def find_listed(
    source: SourceFields, position: int, size: int, wanted: Wanted, files: Files | None = None
) -> tuple[int, bool, tuple[int, bool, int] | None, list[int]]:
    """Searches about `size` bytes of a segment, from `position`, for records that must be erased.

    Returns the position reached, whether the search is over, the first such record (`Sighting`), and the
    listed offsets that now hold a different record.
    """
    erasing, segment, until = Erasing(*wanted), SourceSegment(*source), position + size
    file = (files or OsFiles()).open(segment.path, "read")
    for batch, header, position in read_batches(file, segment, position):  # noqa: B020
        if found := erasing.first_in(batch, header):
            return position, True, (*found,), erasing.strangers
        if header.last_offset + 1 >= erasing.end:
            break
        if position >= until:
            return position, False, None, erasing.strangers
    return position, True, None, erasing.strangers


def erase_part(
    source: SourceFields,
    position: int,
    target: TargetFields,
    written: int,
    size: int,
    wanted: Wanted,
    files: Files | None = None,
) -> tuple[int, int]:
    """Copies about `size` bytes of a segment from `position`, without the erased records, to the end of the
    target file, which has `written` bytes. Returns where the next part begins in both files. The target is
    durable up to there.
    """
    files = files or watched(OsFiles())
    erasing, segment, copy, until = Erasing(*wanted), SourceSegment(*source), Target(*target), position + size
    writer = SegmentWriter(files.open(copy.path, "write" if position else "new"), seal_for(copy), written)
    for batch, header, following in read_batches(files.open(segment.path, "read"), segment, position):
        if (kept := erasing.kept_of(batch, header)) is not None:
            writer.add((with_true_timestamp(batch, header) or batch) if kept is batch else kept)
        if following >= until:
            return following, writer.finish()
    return segment.size_bytes, writer.finish()


def erase_batches(
    data: bytes, source: TargetFields, position: int, target: TargetFields, written: int, wanted: Wanted
) -> tuple[bytes, bool, list[int]]:
    """Erases records from stored batches. Returns the remaining bytes, whether any record was erased, and the
    listed offsets that now hold a different record. The batches lie at `position` of a segment that is sealed
    as `source` says, and go to `written` of `target`.
    """
    erasing, seal, stays, changed = Erasing(*wanted), seal_for(Target(*target)), bytearray(), False
    for batch, header in batches_in(memoryview(data), position, seal_for(Target(*source))):
        kept = erasing.kept_of(batch, header)
        changed = changed or kept is not batch
        if kept is not None and seal is not None:
            stays += seal_batch(seal.sealer, seal.header, written + len(stays), memoryview(kept))
        elif kept is not None:
            stays += kept
    return bytes(stays), changed, erasing.strangers
