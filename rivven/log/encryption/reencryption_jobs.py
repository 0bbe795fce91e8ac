"""The worker job that copies a segment under a new encryption key, one *part* of a few megabytes at a time.

`reencryption` calls it until the whole *source* segment is copied to the *target* file, and then puts that in
place. The source is never changed. Records stay as they are; only a wrong timestamp in a batch's header is
corrected.

A job keeps no state: its arguments say where to continue. Only built-in values can cross the pipe to a worker
process, so `SourceSegment` and `Target` travel as plain tuples of their fields.
"""

from __future__ import annotations

from rivven.log.files import Files, OsFiles
from rivven.log.segment_rewrite import SegmentWriter, SourceSegment, Target, read_in_order, target_cipher
from rivven.log.segment_rewrite_keys import SourceFields, TargetFields
from rivven.log.worker_files import report_sync_failures
from rivven.records.stored_timestamps import with_true_timestamp


def reencrypt_part(
    source: SourceFields, position: int, target: TargetFields, written: int, size: int
) -> tuple[int, int]:
    """The worker job that copies a part of a segment under a new data key, with `copy_part`."""
    return copy_part(
        report_sync_failures(OsFiles()), SourceSegment(*source), position, Target(*target), written, size
    )


def copy_part(
    files: Files, source: SourceSegment, position: int, target: Target, written: int, size: int
) -> tuple[int, int]:
    """Copy about `size` bytes of batches, at least one, from `position` of a segment to the target's end.

    `written` is how long the target is; 0 creates it. Returns where the next part begins in both files. The
    target is durable up to there, and the copy is done at the source's size. Raises CorruptMessage,
    StorageFailed and OSError.
    """
    file = files.open(target.path, "write" if written else "new")
    writer = SegmentWriter(file, target_cipher(target), written)
    until = position + size
    for batch, header, following in read_in_order(files.open(source.path, "read"), source, position):
        writer.add(with_true_timestamp(batch, header) or batch)
        position = following
        if position >= until:
            break
    else:
        position = source.size_bytes  # This also passes a damaged range at the end, which readers skip.
    return position, writer.finish()
