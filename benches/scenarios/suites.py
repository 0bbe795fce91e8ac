"""Times the pytest-benchmark suites, which measure the codec and the authorizers without a broker."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path

from benches.harness.checkouts import ROOT
from benches.harness.report import Report, number, table


def measure(report: Report, directory: Path, seconds: float) -> None:
    """`seconds` is for one case. A case fails when it exceeds its budget."""
    saved = directory / "suites.json"
    options = ["--benchmark-enable", "--benchmark-only", "--benchmark-quiet", f"--benchmark-json={saved}"]
    options += [f"--benchmark-max-time={seconds}", "-p", "no:xdist", "-p", "no:cacheprovider", "-q"]
    command = [sys.executable, "-m", "pytest", "benches", *options]
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode not in (0, 1):
        raise RuntimeError(done.stdout)
    rows = []
    for case in json.loads(saved.read_text())["benchmarks"]:
        suite, budget = re.search(r"test_(\w+)_bench", case["fullname"])[1], case["extra_info"]
        times = (number(1e6 * case["stats"][figure]) for figure in ("median", "min"))
        spent = f"{100 * budget['units'] / budget['budget_units']:.0f} %" if budget else ""
        rows.append([suite, f"`{case['name'].removeprefix('test_')}`", *times, spent])
    text = table(["suite", "case", "median µs", "least µs", "of its budget"], rows)
    failed = re.findall(r"(?m)^(?:FAILED|ERROR) \S+?::test_(.+?)(?: - .*)?$", done.stdout)
    if failed:
        text += f"\n\n**Over their budgets, or failed:** {', '.join(f'`{name}`' for name in failed)}."
    report.section("codec and authorizers", text)
