"""What one recovery does with its partition's resume point (`resume_point`): it skips what the point covers,
and moves the point on while it reads, so that an interrupted start keeps its progress. The calls block.

A recovery reads the last segment twice: it checks the batches, and then replays them for the producers.
"""

from __future__ import annotations

import logging
from functools import partial

from rivven.log import resume_point
from rivven.log.files import File, Files
from rivven.log.partition_files import OpenPlan
from rivven.log.producer_snapshots import ReplayProgress
from rivven.log.producers import Producers
from rivven.log.resume_point import ProducersAt, ResumePoint, SegmentPrefix
from rivven.log.segment import Segment

STEP_BYTES = 32 << 20
"""A recovery reports and saves its progress after so many bytes: about a second's work for small batches."""
WORTH_SAVING_BYTES = 256 << 10
"""A recovery that has read less leaves the resume point to `resume_saver`, as a sync would delay it more."""

_log = logging.getLogger("rivven.log")


class RecoveryProgress:
    def __init__(self, files: Files, plan: OpenPlan) -> None:
        self._files = files
        self._plan = plan
        self._resumed: Segment | None = None
        self.producers: ProducersAt | None = None
        """The producers in the resume point, if its segment was resumed."""

    def resume(self, segment: Segment, file: File, size: int) -> SegmentPrefix | None:
        """Skips the batches that the resume point covers, if it is this segment's, and returns them."""
        plan = self._plan
        # After the loss of the checkpoint, nothing that was saved beside it is trusted.
        if self._resumed is not None or plan.saved.log_start_offset < 0:
            return None
        if (found := resume_point.load(self._files, plan.directory, plan.producers_max)) is None:
            return None
        point, fingerprint = found
        prefix = point.prefix
        if prefix.base_offset != segment.base_offset or prefix.position > size:
            return None
        if fingerprint != resume_point.fingerprint(file, prefix.position, segment.holes):
            return None
        resume_point.skip_prefix(segment, point)
        segment.resume_position = prefix.position
        self._resumed, self.producers = segment, point.producers
        return prefix

    def settle(self, kept: list[Segment], log_end: int) -> None:
        """Removes a resume point whose batches the log no longer has, before their offsets are used again."""
        if self._resumed not in kept:
            self.producers = None
            resume_point.discard_beyond(self._files, self._plan.directory, log_end)

    def checked(self, segment: Segment, size: int, prefix: SegmentPrefix | None) -> None:
        """Reports how far a segment is checked, and saves `prefix` as the resume point."""
        _log.info(
            "%s: recovery has checked %d of %d MiB", segment.data.path, segment.end_position >> 20, size >> 20
        )
        if prefix is not None:
            if self._resumed is None:  # A crash could bring back a point from before a truncation.
                resume_point.discard_beyond(self._files, self._plan.directory, prefix.next_offset)
            self._save(segment, prefix, self.producers)

    def replaying(self, segment: Segment, prefix: SegmentPrefix) -> ReplayProgress:
        """Returns what reports and saves the progress of the replay of the last segment, which is checked."""

        def reached(producers: Producers, offset: int) -> None:
            _log.info(
                "%s: recovery has replayed the producers up to offset %d of %d",
                segment.data.path,
                offset,
                prefix.next_offset,
            )
            self._save(segment, prefix, ProducersAt.of(producers, offset))

        return ReplayProgress(partial(_stops, segment), reached)

    def finish(self, segment: Segment, prefix: SegmentPrefix, producers: Producers) -> None:
        """Saves the resume point at the log's end, if the recovery had much to read."""
        start = segment.base_offset if self.producers is None else self.producers.offset
        unsaved = prefix.position - _position_before(segment, start)
        if start == prefix.next_offset or unsaved < WORTH_SAVING_BYTES:
            return
        if self._save(segment, prefix, ProducersAt.of(producers, prefix.next_offset)):
            segment.resume_position = prefix.position

    def _save(self, segment: Segment, prefix: SegmentPrefix, producers: ProducersAt | None) -> bool:
        assert segment.index is not None
        point = ResumePoint(prefix, segment.index, producers)
        return resume_point.save(self._files, self._plan.directory, segment, point) > 0


def _position_before(segment: Segment, offset: int) -> int:
    return segment.index.entry_before(offset - segment.base_offset)[0] if segment.index else 0


def _stops(segment: Segment, start: int) -> list[int]:
    """The offsets after `start` that end a batch of the segment, about STEP_BYTES apart."""
    stops: list[int] = []
    due = _position_before(segment, start) + STEP_BYTES
    if segment.index is not None and due < segment.end_position:
        for relative, position in segment.index.entries:
            if position >= due:
                stops.append(segment.base_offset + relative + 1)
                due = position + STEP_BYTES
    return stops
