"""Finds which topics have directories and encrypted segments on disk, to detect a topic whose keys are lost.

If the key store has no key for an encrypted topic, the topic may be new, or its keys may be lost. Only the
disk can tell: a segment that is already sealed proves that a key has existed.

The calls block, and read only the first bytes of files. They must not ask for keys, nor change anything.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from uuid import UUID

from rivven.log.encryption.sealing import SEGMENT_MAGIC
from rivven.log.files import Files
from rivven.log.segment import base_offset_of


@dataclass(frozen=True, slots=True)
class SealedTopicScan:
    """The topics that have a partition directory on this disk, and those of them that have an encrypted
    segment.
    """

    present: set[UUID] = field(default_factory=set)
    sealed: set[UUID] = field(default_factory=set)


def scan_topics(files: Files, partitions_path: str, topic_ids: Collection[UUID]) -> SealedTopicScan:
    """Returns which of these topics have partition directories, and encrypted segments. Raises OSError."""
    asked = {str(topic_id): topic_id for topic_id in topic_ids}
    found = SealedTopicScan()
    for name in files.list(partitions_path):
        text, _, number = name.rpartition("-")
        topic_id = asked.get(text)
        if topic_id is None or topic_id in found.sealed or not number.isdecimal():
            continue
        found.present.add(topic_id)
        if _has_sealed_segment(files, f"{partitions_path}/{name}"):
            found.sealed.add(topic_id)
    return found


def _has_sealed_segment(files: Files, directory: str) -> bool:
    try:
        names = files.list(directory)
    except FileNotFoundError:
        return False  # deleted meanwhile
    return any(
        base_offset_of(name) is not None and _has_sealed_header(files, f"{directory}/{name}")
        for name in names
    )


def _has_sealed_header(files: Files, path: str) -> bool:
    try:
        return files.open(path, "read").read(len(SEGMENT_MAGIC), 0) == SEGMENT_MAGIC
    except FileNotFoundError:
        return False
