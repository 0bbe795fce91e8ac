"""The plan of a pass: what is due, and which segments are merged."""

from __future__ import annotations

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.log.compaction.plan import (
    EARLY_ROLL_BYTES_MIN,
    OFFSET_RANGE_MAX,
    CleanableView,
    ClosedSegment,
    group_segments,
    is_early_roll_due,
    plan_cleaning,
)

NOW = 1_000_000


def segment(base: int, end: int, size: int = 100, first: int = -1, newest: int = -1) -> ClosedSegment:
    return ClosedSegment(base, end, f"/{base}.log", size, first, newest)


def view(*segments: ClosedSegment, config: TopicConfig | None = None) -> CleanableView:
    return CleanableView("/d", segments, config or TopicConfig(), {})


FOUR = [segment(i * 10, i * 10 + 10) for i in range(4)]


def test_no_compaction_is_planned_without_segments_or_dirty_records() -> None:
    assert plan_cleaning(view(), 0, NOW) is None
    assert plan_cleaning(view(*FOUR), 40, NOW) is None
    assert plan_cleaning(view(segment(0, 10, size=0)), 0, NOW) is None


def test_log_that_was_never_compacted_counts_as_fully_dirty() -> None:
    plan = plan_cleaning(view(*FOUR), 0, NOW)
    assert plan is not None
    assert (plan.first_dirty_offset, plan.end_offset, plan.dirty_ratio) == (0, 40, 1.0)
    assert plan.segments == tuple(FOUR)


@pytest.mark.parametrize(("first_dirty", "due"), [(10, True), (20, True), (25, True), (30, False)])
def test_dirty_ratio_counts_the_bytes_of_segments_that_are_not_fully_clean(
    first_dirty: int, due: bool
) -> None:
    plan = plan_cleaning(view(*FOUR), first_dirty, NOW)
    assert (plan is not None) is due
    if plan is not None:
        assert plan.first_dirty_offset == first_dirty


def test_compaction_plan_follows_the_configured_dirty_ratio() -> None:
    eager = TopicConfig(min_cleanable_dirty_ratio=0.25)
    assert plan_cleaning(view(*FOUR, config=eager), 30, NOW) is not None
    lazy = TopicConfig(min_cleanable_dirty_ratio=1.0)
    assert plan_cleaning(view(*FOUR, config=lazy), 10, NOW) is None
    assert plan_cleaning(view(*FOUR, config=lazy), 0, NOW) is not None


def test_compaction_starts_at_the_log_start_if_that_is_above_the_cleaner_checkpoint() -> None:
    plan = plan_cleaning(view(*FOUR[2:]), 0, NOW)
    assert plan is not None
    assert plan.first_dirty_offset == 20


def test_min_compaction_lag_spares_young_segments_and_all_after_them() -> None:
    config = TopicConfig(min_compaction_lag_ms=1000, min_cleanable_dirty_ratio=0.0)
    segments = [
        segment(0, 10, newest=NOW - 2000),
        segment(10, 20, newest=NOW - 1000),
        segment(20, 30, newest=NOW - 999),
        segment(30, 40, newest=NOW - 5000),
    ]
    plan = plan_cleaning(view(*segments, config=config), 0, NOW)
    assert plan is not None
    assert plan.end_offset == 20
    assert plan_cleaning(view(*segments, config=config), 20, NOW) is None
    assert plan_cleaning(view(*segments, config=TopicConfig()), 0, NOW).end_offset == 40  # type: ignore[union-attr]


def test_max_compaction_lag_makes_a_log_with_a_low_dirty_ratio_due() -> None:
    config = TopicConfig(max_compaction_lag_ms=1000)
    old = [*FOUR[:3], segment(30, 40, first=NOW - 1000)]
    young = [*FOUR[:3], segment(30, 40, first=NOW - 999)]
    plan = plan_cleaning(view(*old, config=config), 30, NOW)
    assert plan is not None
    assert plan.urgent
    assert plan_cleaning(view(*young, config=config), 30, NOW) is None
    assert plan_cleaning(view(*FOUR, config=config), 30, NOW) is None  # times unknown
    dirty_anyway = plan_cleaning(view(*young, config=config), 0, NOW)
    assert dirty_anyway is not None
    assert not dirty_anyway.urgent


ONLY_COMPACTED = TopicConfig(cleanup_policy=frozenset({"compact"}))


def bases(groups: list[tuple[ClosedSegment, ...]]) -> list[list[int]]:
    return [[s.base_offset for s in group] for group in groups]


def test_compaction_merges_neighbouring_segments_up_to_segment_bytes() -> None:
    segments = [segment(i * 10, i * 10 + 10, size) for i, size in enumerate([40, 40, 20, 300, 50, 51, 0, 1])]
    assert bases(group_segments(segments, 100, 80, ONLY_COMPACTED, 0)) == [
        [0, 10, 20],
        [30],
        [40],
        [50, 60, 70],
    ]
    assert bases(group_segments(segments, 1, 80, ONLY_COMPACTED, 0)) == [
        [0],
        [10],
        [20],
        [30],
        [40],
        [50],
        [60, 70],
    ]
    assert group_segments([], 100, 80, ONLY_COMPACTED, 0) == []


@pytest.mark.parametrize(("retention_ms", "segment_ms"), [(2_000, 100), (10_000, 1)])
def test_compaction_merges_only_segments_that_may_expire_together(retention_ms: int, segment_ms: int) -> None:
    policy = frozenset({"compact", "delete"})
    expiring = TopicConfig(cleanup_policy=policy, retention_ms=retention_ms, segment_ms=segment_ms)
    segments = [
        segment(0, 10, size=0),
        segment(10, 20, first=1000, newest=1050),
        segment(20, 30, first=1050, newest=1100),
        segment(30, 40, size=0),
        segment(40, 50, first=1100, newest=1101),
        segment(50, 60, first=5, newest=5),
        segment(60, 70),
        segment(70, 80, first=1102, newest=1102),
    ]
    groups = group_segments(segments, 9999, 80, expiring, retention_ms)  # No record has expired.
    assert bases(groups) == [[0, 10, 20, 30], [40, 50], [60], [70]]
    for keeping in ONLY_COMPACTED, TopicConfig(cleanup_policy=expiring.cleanup_policy, retention_ms=-1):
        assert len(group_segments(segments, 9999, 80, keeping, NOW)) == 1


def test_compaction_rewrites_only_segments_that_begin_below_the_end_of_the_scanned_keys() -> None:
    assert bases(group_segments(FOUR, 1000, 11, ONLY_COMPACTED, 0)) == [[0, 10]]
    assert bases(group_segments(FOUR, 1000, 10, ONLY_COMPACTED, 0)) == [[0]]


def test_compaction_never_merges_segments_that_span_more_offsets_than_an_index_holds() -> None:
    wide = [segment(0, 10), segment(10, OFFSET_RANGE_MAX), segment(OFFSET_RANGE_MAX, OFFSET_RANGE_MAX + 5)]
    assert bases(group_segments(wide, 1000, 2**62, ONLY_COMPACTED, 0)) == [[0, 10], [OFFSET_RANGE_MAX]]


def test_early_segment_roll_for_compaction_waits_until_the_active_segment_is_large_enough() -> None:
    assert not is_early_roll_due(EARLY_ROLL_BYTES_MIN - 1, 0)
    assert is_early_roll_due(EARLY_ROLL_BYTES_MIN, 100)
    assert not is_early_roll_due(9 * EARLY_ROLL_BYTES_MIN, 10 * EARLY_ROLL_BYTES_MIN)
    assert is_early_roll_due(10 * EARLY_ROLL_BYTES_MIN, 10 * EARLY_ROLL_BYTES_MIN)
