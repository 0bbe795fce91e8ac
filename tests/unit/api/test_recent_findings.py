"""The findings that a node keeps for the console."""

from types import SimpleNamespace

from rivven.features.data_rules.pii_findings import FINDINGS_KEPT_MAX, KEPT_MS, RecentFindings
from rivven.rules.outcomes import Finding
from rivven.types import Principal


def found(field):
    return {Finding("rule", field, "ssn", "high", "warn"): 1}


def test_flood_of_data_rule_findings_evicts_only_that_producers_own_and_all_findings_expire():
    clock = SimpleNamespace(now_ms=lambda: 0, monotonic=lambda: 0)
    recent = RecentFindings(clock)
    recent.add(Principal("User", "quiet"), "orders", found("/early"))
    for number in range(2 * FINDINGS_KEPT_MAX):
        recent.add(Principal("User", "loud"), "orders", found(f"/{number}"))
    for field in ("/late", "/early"):
        recent.add(Principal("User", "quiet"), "orders", found(field))
    counts = {row.field: row.count for row in recent.of("")}
    assert len(counts) < FINDINGS_KEPT_MAX and "/0" not in counts
    assert (counts["/early"], counts["/late"], counts[f"/{number}"]) == (2, 1, 1)
    clock.monotonic = lambda: KEPT_MS / 1000
    assert recent.of("") == []
