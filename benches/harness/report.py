"""Collects numbers, and prints them as they come."""

from __future__ import annotations

import datetime
import operator
import os
import platform
import shutil
import subprocess
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

import confluent_kafka

from benches.harness.comparisons import Comparison, is_worse

_COMPARISONS = {"<": operator.lt, "<=": operator.le, ">=": operator.ge}
_LOAD_AT_START = os.getloadavg()[0]  # above 0.5 other work disturbs the numbers, latencies and stalls most


@dataclass(frozen=True, slots=True)
class Row:
    """One number."""

    group: str
    broker: str
    case: str
    value: float
    unit: str
    target: str = ""
    """A comparison and a number, such as `<= 5`."""
    run: str = ""
    """See `Report.run`."""

    @property
    def verdict(self) -> str:
        if not self.target:
            return ""
        comparison, bound = self.target.split()
        return self.target + ("" if _COMPARISONS[comparison](self.value, float(bound)) else ", **missed**")


class Report:
    """What a run has found, in order. `changed` hears of each figure, which replaces one of its name."""

    def __init__(self, command: str, changed: Callable[[], object] = lambda: None) -> None:
        self.command, self.changed, self.machine = command, changed, machine()
        self.rows: list[Row] = []
        self.comparisons: dict[str, Comparison] = {}
        self.notes: list[str] = []
        self.sections: dict[str, str] = {}
        self.incomplete: list[str] = []
        """The scenarios and rows that failed, or have not run to their end."""
        self.run = ""
        """The `run_of` that new figures get. It is empty for the run of `command` on `machine`."""
        self.section_runs: dict[str, str] = {}

    def section(self, group: str, text: str) -> None:
        """A group that brings its own Markdown."""
        self.sections[group], self.section_runs[group] = text, self.run
        print(f"\n{text}\n", flush=True)
        self.changed()

    def add(self, group: str, broker: str, case: str, value: float, unit: str, target: str = "") -> None:
        row = Row(group, broker, case, value, unit, target, self.run)
        self.rows = [old for old in self.rows if (old.group, old.broker, old.case) != (group, broker, case)]
        self.rows.append(row)
        print(f"{group:22} {broker:16} {case:58} {number(value):>10} {unit:9} {row.verdict}", flush=True)
        self.changed()

    def compared(self, comparison: Comparison) -> None:
        comparison.run = self.run
        self.comparisons[comparison.name] = comparison
        self.changed()

    def lacks(self, name: str) -> None:
        if name not in self.incomplete:
            self.incomplete.append(name)
            self.changed()

    def note(self, text: str) -> None:
        """Something a reader of the numbers has to know; said once."""
        if text not in self.notes:
            self.notes.append(text)
            print(f"note: {text}", flush=True)
            self.changed()

    def groups(self) -> dict[str, str]:
        """The Markdown of each group."""
        return {
            group: _table_of([row for row in self.rows if row.group == group])
            for group in dict.fromkeys(row.group for row in self.rows)
        } | self.sections


def run_of(command: str, facts: Mapping[str, str]) -> str:
    """What stands below a table. The facts are those of `machine`."""
    return f"`{command}` at commit {facts['commit']}, with Python {facts['python']} on {facts['processor']}"


def _table_of(rows: list[Row]) -> str:
    """One line for each figure. Only a table with a target has a column for it."""
    head = ["case", "of", "figure", "unit"]
    if any(row.target for row in rows):
        head.append("target")
    lines = []
    for case in dict.fromkeys(row.case for row in rows):
        for index, row in enumerate(row for row in rows if row.case == case):
            lines.append(["" if index else case, row.broker, number(row.value), row.unit, row.verdict])
    return table(head, [line[: len(head)] for line in lines])


def table(head: list[str], rows: list[list[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in [head, ["---"] * len(head), *rows])


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.2f}"


def marked(ratio: float, figure: str) -> str:
    """Bold where Rivven is worse."""
    bold = "**" * is_worse(figure, round(ratio, 2))
    return f"{bold}{ratio:.2f}{bold}"


def machine() -> dict[str, str]:
    """What the numbers were measured on."""
    return {
        "date": datetime.datetime.now(datetime.UTC).strftime("%Y-%m-%d %H:%M UTC"),
        "processor": f"{os.cpu_count()} x {_processor()}",
        "memory": f"{os.sysconf('SC_PAGE_SIZE') * os.sysconf('SC_PHYS_PAGES') / 2**30:.0f} GiB",
        "system": f"{platform.system()} {platform.release()}",
        "python": platform.python_version(),
        "client": f"librdkafka {confluent_kafka.libversion()[0]} in confluent-kafka",
        "commit": commit_of(Path(__file__).parent),
        "load average at the start": f"{_LOAD_AT_START:.1f}",
    }


def _processor() -> str:
    for line in Path("/proc/cpuinfo").read_text().splitlines() if sys.platform == "linux" else []:
        if line.startswith("model name"):
            return line.partition(":")[2].strip()
    return platform.machine()


def commit_of(checkout: Path) -> str:
    """The short name of the commit that is checked out there."""
    if shutil.which("git") is None:
        return "unknown"
    done = subprocess.run(
        ["git", "rev-parse", "--short=9", "HEAD"], cwd=checkout, capture_output=True, text=True, check=False
    )
    return done.stdout.strip() or "unknown"
