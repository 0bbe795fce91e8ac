"""Opening a partition's directory as a clean shutdown left it: sizes are compared, nothing is scanned.

What a crash left is `recovery`'s. Blocking, and short enough for the event loop.
"""

from __future__ import annotations

from rivven.log import plain_history
from rivven.log.cut_files import kept_bytes
from rivven.log.epoch_file import load_epochs
from rivven.log.files import FileCache, Files
from rivven.log.partition_files import (
    Opened,
    OpenPlan,
    PartitionDamaged,
    add_active_segment,
    find_segments,
    finish_pending,
    load_active,
    notes_of,
)
from rivven.log.producer_snapshots import restore_producers
from rivven.log.segment import base_offset_of


def open_clean(files: Files, cache: FileCache, plan: OpenPlan) -> Opened:
    """Raises PartitionDamaged when the files are not what was left, and OSError."""
    saved, directory = plan.saved, plan.directory
    names = finish_pending(files, directory)
    notes, noted = notes_of(files, plan, names)
    size = sum(files.size(f"{directory}/{name}") for name in names if base_offset_of(name) is not None)
    segments = find_segments(files, plan, names, saved.log_start_offset, notes)
    # What an operator gave up since is still in the files, and counted then.
    if saved.size_bytes not in (size, sum(segment.written_position for segment in segments)):
        reason = f"holds {size} bytes, {saved.size_bytes} at the last shutdown"
        raise PartitionDamaged(directory, 0, reason)
    log_end = notes.past_given_up(saved.log_end_offset)
    epochs = load_epochs(files, cache, directory, segments, saved.leader_epoch)
    add_active_segment(segments, plan, notes, log_end)
    load_active(files, cache, segments[-1], plan)
    producers = restore_producers(files, cache, plan, segments, names, log_end, clean=True)
    return Opened(
        segments,
        producers,
        epochs,
        saved.log_start_offset,
        log_end,
        notes,
        kept_bytes=kept_bytes(files, directory, names),
        never_plain=plain_history.MARK_NAME in names,
        noted=noted,
    )
