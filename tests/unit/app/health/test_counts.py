"""What the gauge of findings keeps."""

from types import SimpleNamespace

from rivven.app.health.counts import KEPT_SECONDS, LatestCounts
from rivven_shared.findings import FindingCode, Severity

LATE = FindingCode("LATE", Severity.WARNING, "sample", "It is late.", "hurry")
PASSED = FindingCode("PASSED", Severity.OK, "sample", "It has passed.")


def test_gauge_sums_the_latest_runs_of_the_last_hour_without_passed_checks():
    clock = SimpleNamespace(monotonic=lambda: 100)
    counts = LatestCounts(clock)
    counts.keep("first", 10, {LATE: 1, PASSED: 1})
    counts.keep("first", 5, {LATE: 7})  # It began earlier, and ended later.
    counts.keep("second", 20, {LATE: 2})
    assert counts.totals() == {("LATE", "warning"): 3}
    clock.monotonic = lambda: KEPT_SECONDS + 15
    assert counts.totals() == {("LATE", "warning"): 2}
