"""A plugin of pytest that records how long each test file took, with its fixtures, and prints the slowest."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest

SHOWN = 30


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--file-durations", type=Path, required=True, help="where the durations are written")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    if hasattr(config, "workerinput"):
        return
    seconds: Counter[str] = Counter()
    for reports in terminalreporter.stats.values():
        for report in reports:
            if isinstance(report, pytest.TestReport):
                seconds[report.nodeid.partition("::")[0]] += report.duration
    lines = [f"{spent:7.1f} {file}\n" for file, spent in seconds.most_common()]
    path = config.option.file_durations
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("".join(lines))
    terminalreporter.section(f"seconds of the slowest files; all are in {path}")
    terminalreporter.write("".join(lines[:SHOWN]))
