"""Rates and lag from two looks at a cluster."""

from __future__ import annotations

from rivven_client.admin.rates_and_lag import (
    ClusterSample,
    GroupRate,
    GroupSample,
    TopicRate,
    group_rates,
    topic_rates,
)


def test_rates_are_computed_from_the_difference_of_two_cluster_snapshots() -> None:
    before = ClusterSample(
        10.0,
        "c",
        1,
        {("a", 0): 5, ("a", 1): 5, ("old", 0): 1},
        {"g": GroupSample("stable", 1, {("a", 0): 1})},
    )
    now = ClusterSample(
        12.0,
        "c",
        1,
        {("a", 0): 25, ("a", 1): 5, ("again", 0): 3, ("new", 0): 100, ("b", 0): 0},
        {
            "g": GroupSample("stable", 2, {("a", 0): 21, ("gone", 0): 7}),
            "idle": GroupSample("empty", 0, {("new", 0): 0}),
        },
    )
    assert topic_rates(before, now) == [
        TopicRate("a", 2, 10.0, 30),
        TopicRate("again", 1, 0.0, 3),
        TopicRate("b", 1, 0.0, 0),
        TopicRate("new", 1, 0.0, 100),
    ]
    assert group_rates(before, now) == [
        GroupRate("idle", "empty", 0, 0.0, 100),
        GroupRate("g", "stable", 2, 10.0, 4),
    ]


def test_recreated_topic_shows_no_negative_rate() -> None:
    before, now = (ClusterSample(at, "c", 1, {("a", 0): end}, {}) for at, end in ((1.0, 50), (2.0, 3)))
    assert topic_rates(before, now)[0].records_per_s == 0
