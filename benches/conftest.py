"""The budgets of the suites that need no broker, in the units of `harness.calibration`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from benches.harness.calibration import units_of


@pytest.fixture
def within(benchmark: Any) -> Callable[..., None]:
    """Report a function's time and compare it with a budget in units."""

    def measure(budget: float, function: Callable[[], object], timing: Callable = units_of) -> None:
        benchmark(function)
        if not benchmark.enabled:
            return
        units, unit = timing(function)
        benchmark.extra_info.update(units=round(units, 2), budget_units=budget, unit_us=round(unit * 1e6, 3))
        assert units <= budget, f"{units:.2f} units, budget {budget} (unit {unit * 1e6:.2f} µs)"

    return measure
