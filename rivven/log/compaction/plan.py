"""Decides whether a partition is due for compaction, and which of its segments to rewrite together.

`compactor` calls these functions. They read no file and know no record: `batch` decides about records, and
`cleaning_pass` does the work.

To *clean* is to compact, as in Kafka. Only closed segments are cleaned.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from rivven.config.settings import LONG_MAX
from rivven.config.topic_settings import TopicConfig
from rivven.log.retention_bound import timestamp_limit

OFFSET_RANGE_MAX = 2**31 - 1
"""Most offsets that a segment can span, because its index stores them relative to the base in 4 bytes."""

EARLY_ROLL_BYTES_MIN = 4 << 20
"""The size below which an active segment is not closed early for compaction. A start reads so much in a
fraction of a second.
"""


@dataclass(frozen=True, slots=True)
class ClosedSegment:
    """Describes a segment that is no longer written, for a task that reads or rewrites it. `end_offset` is
    the base offset of the next segment.

    `first_timestamp` is the largest timestamp of its first batch, and `max_timestamp` of all; -1 where
    unknown. `holes` are the damaged byte ranges that readers skip.
    """

    base_offset: int
    end_offset: int
    path: str
    size_bytes: int
    first_timestamp: int = -1
    max_timestamp: int = -1
    holes: tuple[tuple[int, int], ...] = ()


@dataclass(frozen=True, slots=True)
class CleanableView:
    """A partition as the compactor sees it.

    `segments` are contiguous from the first segment of the log, all below the last stable offset, durable
    and never the active one. `producer_last_offsets` gives the last offset of the last batch of each
    unexpired producer, or of its marker if it has no batch in its epoch. If the segments reach the log's
    end, it has that last offset under `NO_PRODUCER_ID`.
    """

    directory: str
    segments: tuple[ClosedSegment, ...]
    config: TopicConfig
    producer_last_offsets: Mapping[int, int]


@dataclass(frozen=True, slots=True)
class CleaningPlan:
    """The plan of one compaction pass: collect the keys in `first_dirty_offset..end_offset`, then rewrite
    every segment below the end.

    `urgent` says that max.compaction.lag.ms is exceeded. `dirty_ratio` is the uncompacted share of the bytes,
    between 0 and 1.
    """

    segments: tuple[ClosedSegment, ...]
    first_dirty_offset: int
    end_offset: int
    dirty_ratio: float
    urgent: bool


def plan_cleaning(
    view: CleanableView, first_dirty_offset: int, now_ms: int, *, forced: bool = False
) -> CleaningPlan | None:
    """Returns the plan for the partition's next compaction pass, or None if no pass is due.

    A pass is due if some dirty segments are older than min.compaction.lag.ms, and either their share of the
    log reaches min.cleanable.dirty.ratio or their oldest record is older than max.compaction.lag.ms. A
    `forced` pass needs only a segment that is old enough.
    """
    config = view.config
    segments = _segments_past_min_lag(view.segments, now_ms, config.min_compaction_lag_ms)
    dirty = [segment for segment in segments if segment.end_offset > first_dirty_offset]
    dirty_bytes = sum(segment.size_bytes for segment in dirty)
    if not (segments if forced else dirty_bytes):
        return None
    ratio = dirty_bytes / max(1, sum(segment.size_bytes for segment in segments))
    urgent = forced or _is_urgent(dirty, now_ms, config.max_compaction_lag_ms)
    if ratio < config.min_cleanable_dirty_ratio and not urgent:
        return None
    return CleaningPlan(
        segments=segments,
        first_dirty_offset=max(first_dirty_offset, segments[0].base_offset),
        end_offset=segments[-1].end_offset,
        dirty_ratio=ratio,
        urgent=urgent,
    )


def is_early_roll_due(active_bytes: int, closed_bytes: int) -> bool:
    """Whether to close the active segment before it is full, so that compaction can reach it. This is for
    internal logs that are read from their beginning to load their state.

    Waiting until the segment is as large as all before it keeps the log within a small multiple of its live
    records, and rewrites those only once for as many new bytes.
    """
    return active_bytes >= max(EARLY_ROLL_BYTES_MIN, closed_bytes)


def _segments_past_min_lag(
    segments: tuple[ClosedSegment, ...], now_ms: int, lag_ms: int
) -> tuple[ClosedSegment, ...]:
    """The segments before the first one that holds a record younger than the lag."""
    if lag_ms <= 0:
        return segments
    for index, segment in enumerate(segments):
        if segment.max_timestamp > now_ms - lag_ms:
            return segments[:index]
    return segments


def _is_urgent(dirty: Sequence[ClosedSegment], now_ms: int, lag_ms: int) -> bool:
    if lag_ms >= LONG_MAX:
        return False
    known = [segment.first_timestamp for segment in dirty if segment.first_timestamp >= 0]
    return bool(known) and min(known) <= now_ms - lag_ms


def group_segments(
    segments: Sequence[ClosedSegment], segment_bytes: int, below: int, config: TopicConfig, now_ms: int
) -> list[tuple[ClosedSegment, ...]]:
    """Group the segments that begin before `below`, in offset order. Each group becomes one new segment.

    A group holds at most `segment_bytes` (a larger single segment stays alone), spans at most 2^31-1 offsets,
    and has only records that may expire together.
    """
    groups: list[tuple[ClosedSegment, ...]] = []
    group: list[ClosedSegment] = []
    size = 0
    oldest: ClosedSegment | None = None  # The group's first segment that is not empty.
    for segment in segments:
        if segment.base_offset >= below:
            break
        if group and (
            size + segment.size_bytes > segment_bytes
            or segment.end_offset - group[0].base_offset > OFFSET_RANGE_MAX
            or not _may_expire_together(oldest, segment, config, now_ms)
        ):
            groups.append(tuple(group))
            group, size, oldest = [], 0, None
        group.append(segment)
        size += segment.size_bytes
        if oldest is None and segment.size_bytes:
            oldest = segment
    if group:
        groups.append(tuple(group))
    return groups


def _may_expire_together(
    oldest: ClosedSegment | None, later: ClosedSegment, config: TopicConfig, now_ms: int
) -> bool:
    if oldest is None or not later.size_bytes or not config.expires_by_time:
        return True
    if oldest.max_timestamp < 0 or later.max_timestamp < 0:
        return False  # A segment without timestamps is dated by its own file.
    return later.max_timestamp <= timestamp_limit(config, oldest.first_timestamp, now_ms)
