"""Repairs a plain or sealed log, and reads what is left."""

from __future__ import annotations

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.log.offline.losses import Loss
from rivven.log.offline.repair import Repair
from rivven.testing.files import CrashFiles
from rivven.testing.segment_keys import StaticSegmentKeys
from tests.unit.log.harness import DIRECTORY, ROOT, Broker

PLAIN = TopicConfig(segment_bytes=600)
SEALED = TopicConfig(segment_bytes=900, encryption_enabled=True)
KINDS = [(PLAIN, None), (SEALED, StaticSegmentKeys())]
kinds = pytest.mark.parametrize(("config", "keys"), KINDS, ids=["plain", "sealed"])


def segments(files: CrashFiles) -> list[str]:
    return [f"{DIRECTORY}/{name}" for name in sorted(files.list(DIRECTORY)) if name.endswith(".log")]


def repaired(files: CrashFiles, path: str = ROOT, position: int | None = None) -> list[Loss]:
    with Repair(files, path) as repair:
        losses = repair.losses(position)
        repair.declare_lost()
    with Repair(files, ROOT) as again:
        assert again.losses(None) == [], "what is given up is not given up again"
    return losses


def offsets_in(b: Broker) -> list[int]:
    """Of every batch that a consumer gets, to where nothing more comes."""
    found, offset, end = [], b.log.log_start_offset, b.log.acknowledgeable_end
    while offset < end:
        result = b.run(b.log.reader.read_from_disk(offset, 1, end, at_least_one=True))
        if result.next_offset == offset:
            break
        found.append(result.first_offset)
        offset = result.next_offset
    return found
