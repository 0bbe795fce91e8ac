"""Batches that claim a wrong time, and the check that finds them."""

from __future__ import annotations

from typing import Any

from rivven.log.segment_rewrite import SourceSegment
from rivven.log.upgrade_check_jobs import check_batches_decode
from rivven.records.batch import patch_max_timestamp
from tests.unit.log.harness import Broker, batch_of


class Inline:
    """The worker's job, on the test's own disk."""

    def __init__(self, made: Broker) -> None:
        self._files = made.files
        self.read = 0

    async def run(self, name: str, *args: Any) -> Any:
        assert name == "examine_segment"
        self.read += 1
        source, interval, keep = args
        return check_batches_decode(self._files, SourceSegment(*source), interval, keep=keep)


def claiming(claimed: int, *values: bytes, **arguments: Any) -> memoryview:
    """A batch as an old client sends it and an old broker takes it."""
    batch = batch_of(*values, **arguments)
    patch_max_timestamp(batch, claimed)
    return batch
