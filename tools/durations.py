"""A plugin of pytest that records how long each test file took, with its fixtures, and prints the slowest."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest

SHOWN = 30
LONG_SECONDS = 1
"""A second file lists each test that took at least this long."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--file-durations", type=Path, required=True, help="where the durations are written")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    if hasattr(config, "workerinput"):
        return
    seconds: Counter[str] = Counter()
    of_tests: Counter[str] = Counter()
    for reports in terminalreporter.stats.values():
        for report in reports:
            if isinstance(report, pytest.TestReport):
                seconds[report.nodeid.partition("::")[0]] += report.duration
                of_tests[report.nodeid] += report.duration
    lines = [f"{spent:7.1f} {file}\n" for file, spent in seconds.most_common()]
    path = config.option.file_durations
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("".join(lines))
    long = (f"{spent:7.1f} {test}\n" for test, spent in of_tests.most_common() if spent >= LONG_SECONDS)
    path.with_suffix(".tests.txt").write_text("".join(long))
    terminalreporter.section(f"seconds of the slowest files; all are in {path}")
    terminalreporter.write("".join(lines[:SHOWN]))
