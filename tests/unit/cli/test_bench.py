"""What `rivven bench` makes of many measurements."""

from __future__ import annotations

import pytest

from rivven_cli.bench.commands import _percentiles


@pytest.mark.parametrize(
    ("count", "expected"),
    [
        (1, {"max": 1.0}),
        (10, {"p50": 5.0, "p90": 9.0, "max": 10.0}),
        (100, {"p50": 50.0, "p90": 90.0, "p99": 99.0, "max": 100.0}),
        (1000, {"p50": 500.0, "p90": 900.0, "p99": 990.0, "p99.9": 999.0, "max": 1000.0}),
    ],
)
def test_bench_command_reports_only_percentiles_that_the_sample_size_supports(
    count: int, expected: dict[str, float]
) -> None:
    assert _percentiles([float(value) for value in range(count, 0, -1)]) == expected
