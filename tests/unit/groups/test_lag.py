from rivven.groups.events import CommittedOffset
from rivven.groups.lag import LargestLags, lags_in
from tests.unit.cluster.metadata.controller import finished


def test_consumer_lag_counts_only_offsets_between_log_start_and_log_end():
    offsets = {index: CommittedOffset(offset, 0, "", 0) for index, offset in enumerate((7, 2, 99, -1, 5))}
    assert lags_in(offsets, dict.fromkeys(range(4), (4, 10))) == [3, 6, 0, None]


def test_lag_metric_keeps_the_largest_lags_and_a_fair_number_for_each_tenant():
    largest = LargestLags(4)
    for lag in (50, 90, 10, 70, 80, 60):
        largest.add("big", f"g{lag}", "t", [lag, None, 0])
    largest.add("small", "g", "t", [1])
    largest.add("blind", "g", "t", [None])
    assert [lag.records for lag in finished(largest.kept())] == [90, 1, 80, 70]
    assert (largest.omitted, largest.unknown) == (3, 7)
