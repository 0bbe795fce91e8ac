"""What must happen within a fixed time. The tests check that it happens, and this scenario how soon.

Each module yields rows of a case, the seconds of its slowest attempt, and its budget in seconds.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

from benches.harness.report import Report
from benches.scenarios.budgets import deadlines, large_inputs, neighbours, reloads, revocations
from benches.scenarios.budgets.site import running_site


def measure(report: Report, directory: Path) -> None:
    """Report every case, and fail afterwards if one has missed its budget."""
    missed = []
    for case, seconds, budget_s in _cases(directory):
        report.add("budgets", "Rivven", case, 1000 * seconds, "ms", f"<= {1000 * budget_s:.0f}")
        if seconds > budget_s:
            missed.append(case)
    if missed:
        sys.exit(f"over their budgets: {'; '.join(missed)}")


def _cases(directory: Path) -> Iterator[tuple[str, float, float]]:
    with running_site(directory / "site") as site:
        yield from revocations.cases(site)
        yield from reloads.cases(site)
        yield from deadlines.expiries(site)
    yield from deadlines.timeouts(directory / "timeouts")
    yield from neighbours.cases(directory / "neighbours")
    yield from large_inputs.cases()
