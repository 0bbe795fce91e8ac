"""The file operations that truncate a log to an offset, as a follower must where it differs from its leader.

`ReplicaWriter.truncate_to` calls them on a thread, while nothing else uses the log. They block. The *tail*
is the segment that has the offset, together with all later ones. The removed bytes are kept beside the log,
in files that the broker never reads (`truncated_data`).

Segments are removed from the newest to the oldest, each durably, so a crash at any moment leaves a prefix of
the old log. Recovery then corrects epochs, producers, indexes and `partition-notes`, with or without a crash
in between.

A fetch can send a file's cached pages without copying them. Pages that an unsent response or a socket still
refers to are *shared*. Truncating and rewriting those would change the bytes that the consumer gets.
"""

from __future__ import annotations

import errno
from typing import NamedTuple

from rivven.log import resume_point
from rivven.log.encryption_header import headers_from
from rivven.log.files import FileCache, Files
from rivven.log.partition_files import OpenedPartition, OpenPlan
from rivven.log.recovery import recover
from rivven.log.segment import Segment
from rivven.log.segment_index import companion_files
from rivven.log.truncated_data import (
    preserve_mtime,
    remove_oldest,
    save_truncated_tail,
    set_segment_aside,
    truncate_by_copy,
)


class TruncationPoint(NamedTuple):
    """The size of a segment's file after a truncation, and the offset at which the log then ends."""

    position: int
    end_offset: int


def find_truncation_point(cache: FileCache, segment: Segment, offset: int) -> TruncationPoint:
    """Find the end of the last batch that lies wholly below `offset`. Raises BatchDamaged and OSError."""
    point = TruncationPoint(0, segment.base_offset)
    for position, header in headers_from(cache, segment):
        if header.last_offset >= offset:
            break
        point = TruncationPoint(position + header.size_bytes + segment.overhead, header.last_offset + 1)
    return point


def check_room_for_copy(files: Files, directory: str, segment: Segment) -> None:
    """Checks that the disk has room for a copy of the segment, which a truncation needs while responses still
    refer to the file. Raises OSError before the log changes, so that the follower can retry later and the
    copy does not fill other partitions' disk.
    """
    if files.free_bytes(directory) < segment.end_position:
        raise OSError(errno.ENOSPC, f"truncating the log needs room for {segment.end_position} bytes")


def truncate_and_reopen(
    files: Files,
    cache: FileCache,
    plan: OpenPlan,
    tail: list[Segment],
    point: TruncationPoint,
    *,
    shared: bool,
) -> OpenedPartition:
    """Truncates a log: shortens the first segment of `tail`, takes the others out, and opens the log again.
    The removed bytes are kept beside the log.

    After an unclean election, the truncation may reach pages that are `shared` with unsent responses or with
    sockets. These must keep their bytes, so a copy replaces the file. Raises OSError and PartitionDamaged.
    """
    directory, first = plan.directory, tail[0]
    # A crash may keep the zeros after a file's new end, but not its new size. A start must not skip them.
    resume_point.discard_beyond(files, directory, point.end_offset)
    names = files.list(directory)
    remove_oldest(files, directory, names)
    for segment in reversed(tail):
        # The index files go first, or after a crash they could describe batches that are gone.
        for path in filter(files.exists, companion_files(segment)):
            files.remove(path)
        if segment is not first and files.exists(segment.data.path):
            if segment.written_position:
                set_segment_aside(files, directory, names, segment.data.path, segment.base_offset)
            else:
                files.remove(segment.data.path)
        files.sync_directory(directory)
    # The file stays even when it becomes empty, because its name then says where the log ends.
    file = files.open(first.data.path, "write")
    header_bytes = first.start if point.position else 0
    save_truncated_tail(files, directory, names, file, first.base_offset, point.position, header_bytes)
    with preserve_mtime(files, first.data.path):
        if shared:
            truncate_by_copy(files, directory, first.data.path, file, point.position)
        else:
            file.truncate(point.position)
            file.sync()
    return recover(files, cache, plan)
