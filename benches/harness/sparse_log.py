"""A very large partition that needs almost no disk: the values of its records are holes in the files."""

from __future__ import annotations

from pathlib import Path
from uuid import UUID

from rivven.log.checkpoint import CHECKPOINT_NAME, CheckpointEntry, CheckpointTable
from rivven.log.index import SegmentIndex
from rivven.log.producer_snapshots import encode_snapshot
from rivven.log.producers import Producers
from rivven.records.batch import Record, build_batch, patch_offset_and_epoch

VALUE_BYTES, BATCHES_OF_A_SEGMENT = 10_000_000, 100


def write_sparse_log(data: Path, topic_id: UUID, gigabytes: int, now_ms: int) -> int:
    """Replace the only partition with records of a stopped broker, and return its end offset."""
    folder = data / "partitions" / f"{topic_id}-0"
    whole = build_batch([Record(0, now_ms, None, bytes(VALUE_BYTES))])
    head, end = whole.rstrip(b"\0"), gigabytes * BATCHES_OF_A_SEGMENT
    for base in range(0, end, BATCHES_OF_A_SEGMENT):
        path, index = folder / f"{base:020d}.log", SegmentIndex()
        with path.open("wb") as file:
            for relative in range(BATCHES_OF_A_SEGMENT):
                patch_offset_and_epoch(head, base + relative, 0)
                index.add(relative, file.seek(relative * len(whole)))
                file.write(head)
            file.truncate(BATCHES_OF_A_SEGMENT * len(whole))
        index.add_time(now_ms, 0)
        path.with_suffix(".index").write_bytes(index.encode_offsets())
        path.with_suffix(".timeindex").write_bytes(index.encode_times())
    (folder / f"{end:020d}.log").touch()
    (folder / f"{end:020d}.snapshot").write_bytes(encode_snapshot(Producers(1)))
    checkpoint = CheckpointTable()
    checkpoint.put((topic_id, 0), CheckpointEntry(0, 0, end, end, end * len(whole), now_ms))
    [path] = data.rglob(CHECKPOINT_NAME)
    path.write_bytes(checkpoint.image(clean=False))
    return end
