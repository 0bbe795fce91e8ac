"""The worker jobs that find and remove the records of an erasure, in local segments and in uploaded batches.

`erasure.segments` runs `find_listed` and `erase_part` on a segment, in *parts* of a few megabytes, so that it
can limit the rate. `erase_batches` works on bytes that the caller has read from the object store.
`keys_of_listed` and `earlier_values` read parts too: they serve a compacted log that lacks the tombstones.

A job keeps no state, and never changes its source: it writes a copy, which the caller puts in place. So a job
that is interrupted does no harm. Every job raises CorruptMessage, KeyUnavailable and OSError.

Terms
-----
- `source` and `target` describe a segment's file and its encryption key (`SourceSegment`, `Target`).
- Only built-in values can cross the pipe to a worker process, so named values travel as plain tuples of their
  fields.
"""

from __future__ import annotations

from collections.abc import Iterator

from rivven.log.aborted_transactions import AbortedBatches, decode_entries
from rivven.log.encryption.sealing import seal_batch
from rivven.log.erasure import record_list
from rivven.log.erasure.batch import Erasing, records_before
from rivven.log.files import Files, OsFiles
from rivven.log.segment_rewrite import (
    SegmentWriter,
    SourceSegment,
    Target,
    batches_in,
    read_in_order,
    target_cipher,
)
from rivven.log.segment_rewrite_keys import SourceFields, TargetFields
from rivven.log.worker_files import report_sync_failures
from rivven.records.batch import BatchHeader
from rivven.records.stored_timestamps import with_true_timestamp

Wanted = tuple[int, bytes, tuple[int, ...]]
"""What an erasure removes, as the arguments of `Erasing`: the offset below which all records go, the encoded
list of other records, and the last offsets of the batches that must stay even if they become empty.
"""


def find_listed(
    source: SourceFields, position: int, size: int, wanted: Wanted, files: Files | None = None
) -> tuple[int, bool, tuple[int, bool, int] | None, list[int]]:
    """Searches about `size` bytes of a segment, from `position`, for records that must be erased.

    Returns the position reached, whether the search is over, the first such record (`Sighting`), and the
    listed offsets that now hold a different record.
    """
    erasing = Erasing(*wanted)
    segment = SourceSegment(*source)
    until = position + size
    file = (files or OsFiles()).open(segment.path, "read")
    found = None
    over = True
    for batch, header, next_position in read_in_order(file, segment, position):
        position = next_position
        found = erasing.first_to_erase(batch, header)
        if found is not None or header.last_offset + 1 >= erasing.end:
            break
        if position >= until:
            over = False
            break
    return position, over, None if found is None else (*found,), erasing.mismatched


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
    files = files or report_sync_failures(OsFiles())
    erasing = Erasing(*wanted)
    segment = SourceSegment(*source)
    copy = Target(*target)
    until = position + size
    writer = SegmentWriter(
        files.open(copy.path, "write" if position else "new"), target_cipher(copy), written
    )
    for batch, header, following in read_in_order(files.open(segment.path, "read"), segment, position):
        kept = erasing.without_erased(batch, header)
        if kept is batch:
            # The copy loses the file that corrects wrong timestamps, so its headers must be right.
            writer.add(with_true_timestamp(batch, header) or batch)
        elif kept is not None:
            writer.add(kept)
        if following >= until:
            return following, writer.finish()
    return segment.size_bytes, writer.finish()


def keys_of_listed(
    source: SourceFields, position: int, size: int, records: bytes, aborted: bytes, files: Files | None = None
) -> tuple[int, list[tuple[bytes, int]]]:
    """Reads about `size` bytes of a segment. Returns the position reached, and the key's digest and the
    offset of each listed record. Those of `aborted` transactions are left out, as they replace no value.
    """
    erasing, undone = Erasing(0, records), AbortedBatches(decode_entries(aborted))
    found: list[tuple[bytes, int]] = []
    reached = SourceSegment(*source).size_bytes
    for batch, header, following in _batches_from(source, position, files):
        if not (header.is_transactional and undone.find(header.producer_id, header.base_offset)):
            found += erasing.listed_keys(batch, header)
        if following >= position + size:
            reached = following
            break
    return reached, found


def earlier_values(
    source: SourceFields, position: int, size: int, ends: dict[bytes, int], files: Files | None = None
) -> tuple[int, bytes]:
    """Reads about `size` bytes of a segment. Returns the position reached, and the encoded list of the
    records that lie below the offset which `ends` has for their key's digest.
    """
    found: list[tuple[int, int]] = []
    reached = SourceSegment(*source).size_bytes
    for batch, header, following in _batches_from(source, position, files):
        found += records_before(batch, header, ends)
        if following >= position + size:
            reached = following
            break
    return reached, record_list.encode_pairs(found)


def _batches_from(
    source: SourceFields, position: int, files: Files | None
) -> Iterator[tuple[memoryview, BatchHeader, int]]:
    segment = SourceSegment(*source)
    return read_in_order((files or OsFiles()).open(segment.path, "read"), segment, position)


def erase_batches(
    data: bytes, source: TargetFields, position: int, target: TargetFields, written: int, wanted: Wanted
) -> tuple[bytes, bool, list[int]]:
    """Erases records from stored batches that are given as bytes. Returns the remaining bytes, whether any
    record was erased, and the listed offsets that now hold a different record.

    Encryption binds a batch to its position in its segment. So `data` is decrypted for `position` with the
    key of `source`, and the result is encrypted for position `written` with the key of `target`.
    """
    erasing = Erasing(*wanted)
    seal = target_cipher(Target(*target))
    stays = bytearray()
    changed = False
    for batch, header in batches_in(memoryview(data), position, target_cipher(Target(*source))):
        kept = erasing.without_erased(batch, header)
        changed = changed or kept is not batch
        if kept is None:
            continue
        if seal is None:
            stays += kept
        else:
            stays += seal_batch(seal.sealer, seal.header, written + len(stays), memoryview(kept))
    return bytes(stays), changed, erasing.mismatched
