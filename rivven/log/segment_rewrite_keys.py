"""Prepares, in the broker, the arguments with which a worker process reads and writes segments.

Compaction, re-encryption, erasure and the check of old batches call this module before they start a job. The
job reads *source* segments, and may write a new one, the *target*. The functions that read files block.

A worker never talks to a key store: with each job it gets the keys of its sources and its target, through a
pipe that only the two processes hold.

Terms
-----
- A topic is *only sealed* if the key store says that all its segments are encrypted. A plain segment in it is
  a *forgery*, and is refused here, because a rewrite would encrypt it and so make it look genuine.
- Only built-in values can cross the pipe to a worker process, so named values travel as plain tuples of their
  fields.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol
from uuid import UUID

from rivven.errors import CorruptMessage
from rivven.log.compaction.plan import ClosedSegment
from rivven.log.encryption.sealing import (
    SEGMENT_HEADER_BYTES,
    FrameRefused,
    KeyUnavailable,
    Sealer,
    SegmentHeader,
    parse_segment_header,
)
from rivven.log.encryption_header import PlainRefused
from rivven.log.files import Files
from rivven.log.segment_scan import Hole
from rivven.records.batch import CorruptBatch

SourceFields = tuple[int, int, str, int, bytes | None, tuple[Hole, ...]]
"""A segment for a worker process to read (`segment_rewrite.SourceSegment`): base offset, end offset, path,
size in bytes, data key or None, and the damaged byte ranges to skip.
"""
TargetFields = tuple[str, bytes | None, bytes | None]
"""A segment for a worker process to write (`segment_rewrite.Target`): its path, its encoded encryption header
and its data key. The last two are None if it is not encrypted.
"""


class RewritingKeys(Protocol):
    """The methods of the key store (`keys.topic_keys.TopicKeys`) that rewriting an encrypted segment needs.
    Any thread may call them.
    """

    def create(self, topic_id: UUID, partition: int) -> tuple[SegmentHeader, Sealer]:
        """Returns the header and cipher for a new encrypted segment, under the topic's newest key. Raises
        KeyUnavailable.
        """
        ...

    def export(self, header: SegmentHeader) -> bytes:
        """The data key of a segment, for a worker of our own. Raises KeyUnavailable, FrameRefused."""
        ...

    def only_sealed(self, topic_id: UUID) -> bool:
        """Whether the topic has only encrypted segments, so that an unencrypted one is a forgery."""
        ...


def read_segment_header(
    files: Files, segment: ClosedSegment, topic_id: UUID, partition: int
) -> SegmentHeader | None:
    """Reads a segment's encryption header, or returns None if the segment is not encrypted. Raises
    CorruptMessage (also for a segment of another partition) and OSError.
    """
    try:
        header = parse_segment_header(files.open(segment.path, "read").read(SEGMENT_HEADER_BYTES, 0))
    except CorruptBatch as error:
        raise CorruptMessage(f"{segment.path} at position 0: {error.message}") from None
    if header is not None and (header.topic_id, header.partition) != (topic_id, partition):
        owner = f"{header.topic_id}-{header.partition}"
        raise CorruptMessage(f"{segment.path} at position 0: the segment belongs to partition {owner}")
    return header


def source_job_fields(
    files: Files,
    keys: RewritingKeys | None,
    topic_id: UUID,
    partition: int,
    segments: Sequence[ClosedSegment],
) -> tuple[SourceFields, ...]:
    """The job arguments with which a worker reads these segments.

    Raises CorruptMessage, KeyUnavailable and OSError.
    """
    found = []
    only_sealed = keys is not None and keys.only_sealed(topic_id)
    for segment in segments:
        header = read_segment_header(files, segment, topic_id, partition)
        if header is None and only_sealed and segment.size_bytes:
            raise forged_segment_error(segment)
        found.append(source_arguments(segment, header, keys))
    return tuple(found)


def forged_segment_error(segment: ClosedSegment) -> CorruptMessage:
    """The error for an unencrypted segment in a topic that may have only encrypted ones. A rewrite must not
    make such a forgery look genuine.
    """
    return CorruptMessage(f"{segment.path} at {PlainRefused(segment.path)}")


def source_arguments(
    segment: ClosedSegment, header: SegmentHeader | None, keys: RewritingKeys | None
) -> SourceFields:
    """Returns a worker's arguments for reading a segment. Raises CorruptMessage, KeyUnavailable."""
    try:
        key = None if header is None else _require_keys(keys, segment.path).export(header)
    except FrameRefused:
        reason = "the data key in the header does not open"
        raise CorruptMessage(f"{segment.path} at position 0: {reason}") from None
    return segment.base_offset, segment.end_offset, segment.path, segment.size_bytes, key, segment.holes


def has_key(source: SourceFields) -> bool:
    """Whether the segment that these job arguments describe is encrypted."""
    _, _, _, _, key, _ = source
    return key is not None


def sealed_target(keys: RewritingKeys | None, topic_id: UUID, partition: int, path: str) -> TargetFields:
    """The job arguments for a new encrypted segment file with its own data key. Raises KeyUnavailable."""
    keys = _require_keys(keys, path)
    header, _ = keys.create(topic_id, partition)
    return path, header.encode(), keys.export(header)


def plain_target(path: str) -> TargetFields:
    """The worker job's arguments for writing a new unencrypted segment file."""
    return path, None, None


def _require_keys(keys: RewritingKeys | None, path: str) -> RewritingKeys:
    if keys is None:
        raise KeyUnavailable(
            f"the segment {path} needs an encryption key, but storage.encryption is not configured"
        )
    return keys


def key_ids_on_disk(files: Files, partitions_path: str, topic_id: UUID) -> set[bytes]:
    """Returns the ids of the topic keys that a topic's segment files use, whether their logs are open or not.
    Raises CorruptMessage and OSError.
    """
    found: set[bytes] = set()
    for name in files.list(partitions_path):
        owner, _, partition = name.rpartition("-")
        if owner != str(topic_id) or not partition.isdecimal():
            continue
        directory = f"{partitions_path}/{name}"
        for file in files.list(directory):
            # A `.swap` file is a rewritten segment that has already replaced the old ones.
            if file.endswith((".log", ".swap")):
                segment = ClosedSegment(base_offset=0, end_offset=0, path=f"{directory}/{file}", size_bytes=0)
                header = read_segment_header(files, segment, topic_id, int(partition))
                if header is not None:
                    found.add(header.topic_key_id)
    return found
