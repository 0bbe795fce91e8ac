"""Re-encryption as jobs of a worker process: one part of a segment after another under a new data key.

A job keeps no state. Its arguments say where to continue, so a lost worker costs one part. Records stay as
they are; only a wrong timestamp in a header is corrected. Values are plain (see `workers.jobs`).
"""

from __future__ import annotations

from rivven.log.files import Files, OsFiles
from rivven.log.job_files import watched
from rivven.log.rewriting import SegmentWriter, SourceSegment, Target, read_batches, seal_for
from rivven.log.rewriting_keys import SourceFields, TargetFields
from rivven.records.stored import with_true_timestamp


def reencrypt_part(
    source: SourceFields, position: int, target: TargetFields, written: int, size: int
) -> tuple[int, int]:
    """The worker job that copies a part of a segment under a new data key, with `copy_part`."""
    return copy_part(watched(OsFiles()), SourceSegment(*source), position, Target(*target), written, size)


def copy_part(
    files: Files, source: SourceSegment, position: int, target: Target, written: int, size: int
) -> tuple[int, int]:
    """Copy about `size` bytes of batches, at least one, from `position` of a segment to the target's end.

    `written` is how long the target is; 0 creates it. Returns where the next part begins in both files. The
    target is durable up to there, and the copy is done at the source's size. Raises CorruptMessage,
    StorageFailed and OSError.
    """
    file = files.open(target.path, "write" if written else "new")
    writer = SegmentWriter(file, seal_for(target), written)
    until = position + size
    for batch, header, following in read_batches(files.open(source.path, "read"), source, position):
        writer.add(with_true_timestamp(batch, header) or batch)
        position = following
        if position >= until:
            break
    else:
        position = source.size_bytes
    return position, writer.finish()
