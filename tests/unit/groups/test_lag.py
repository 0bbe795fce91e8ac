from itertools import product

from rivven.groups.events import CommittedOffset
from rivven.groups.lag import LargestLags, sum_topic_lag
from rivven_shared.lag import NO_COMMIT, LagSum, TopicBounds, group_partitions
from tests.unit.cluster.metadata.controller import finished


def test_consumer_lag_counts_only_offsets_between_log_start_and_log_end():
    offsets = {index: CommittedOffset(offset, 0, "", 0) for index, offset in enumerate((7, 2, 99, -1, 5))}
    topic = TopicBounds(dict.fromkeys(range(4), (4, 10)), 5)
    each = [sum_topic_lag({index: offset}, topic) for index, offset in offsets.items()]
    assert each == [(3, 1, 0), (6, 1, 0), (0, 1, 0), (0, 0, 0), (0, 0, 1)]
    assert sum_topic_lag(offsets, topic) == LagSum(9, known=3, unknown=1)
    assert sum_topic_lag(offsets, topic, subscribes=True) == LagSum(15, known=4, unknown=1)


def test_corrected_sum_equals_the_sum_over_each_partition_that_counts():
    """The third partition is beyond the partition count, as while the topic grows."""
    for offsets in product((None, 0, 7, 99), repeat=3):
        for answers, subscribes in product(product((False, True), repeat=3), (False, True)):
            committed = {index: offset for index, offset in enumerate(offsets) if offset is not None}
            topic = TopicBounds({index: (4, 10 + index) for index in range(3) if answers[index]}, 2)
            counted = group_partitions(committed, 2, subscribes=subscribes)
            lags = {index: topic.lag_at(index, committed.get(index, NO_COMMIT)) for index in counted}
            known = [lag for lag in lags.values() if lag is not None]
            found = topic.sum_lags({index: lags[index] for index in committed}, subscribes=subscribes)
            assert found == (sum(known), len(known), len(lags) - len(known))


def test_lag_metric_keeps_the_largest_lags_and_a_fair_number_for_each_tenant():
    largest = LargestLags(4)
    for lag in (50, 90, 10, 70, 80, 60):
        largest.add("big", f"g{lag}", "t", LagSum(lag, known=2, unknown=1))
    largest.add("small", "g", "t", LagSum(1, known=1, unknown=0))
    largest.add("blind", "g", "t", LagSum(0, known=0, unknown=1))
    assert [lag.records for lag in finished(largest.kept())] == [90, 1, 80, 70]
    assert (largest.omitted, largest.unknown) == (3, 7)
