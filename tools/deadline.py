"""A plugin of pytest that starts no test after a deadline, and names the files that were left out.

It keeps no state. The tests of `ALWAYS` go first and know no deadline. Recently changed files follow, then
those with medium tests, which are cheap, and then the others. The commit seeds the order of the last two
kinds, so that a slow host leaves out other files each time.
A test that was left out counts as "not run": neither as passed nor as skipped.
"""

from __future__ import annotations

import hashlib
import time
from collections import Counter
from collections.abc import Container, Sequence
from typing import Any

import pytest

from tools.soak import DAY, git

ALWAYS = (
    "tests/features/tenants/test_isolation.py",
    "tests/cluster/test_unlike_nodes.py::test_released_cluster_is_upgraded_node_by_node",
    "tests/durability/test_kill.py",
    "tests/golden/released/",
)
"""Tenant isolation, a rolling upgrade, a series of kill -9, and what releases have stored. Longest first."""

NOT_RUN = "not run"
_REASON = "the deadline has passed"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--deadline", type=float, required=True, help="in seconds since 1970")


def recently_changed() -> list[str]:
    """The files that the commits of the last commit's day have changed, the latest first."""
    committed = int(git("log", "-1", "--format=%ct") or 0)
    changed = git("log", f"--since=@{max(committed - DAY, 0)}", "--name-only", "--format=", "--", "tests")
    return list(dict.fromkeys(changed.splitlines()))


def rank(file: str, changed: Sequence[str], cheap: Container[str], commit: str) -> tuple[int, int | str]:
    """Files run in this order. Every worker of xdist must find the same one."""
    for place, always in enumerate(ALWAYS):
        if file.startswith(_file_of(always)):
            return 0, place
    if file in changed:
        return 1, changed.index(file)
    return 2 if file in cheap else 3, hashlib.sha256(f"{commit} {file}".encode()).hexdigest()


def _file_of(nodeid: str) -> str:
    return nodeid.partition("::")[0]


@pytest.hookimpl(tryfirst=True)  # xdist reports the order in this hook.
def pytest_collection_finish(session: pytest.Session) -> None:
    changed, commit = recently_changed(), git("rev-parse", "HEAD")
    files = {_file_of(item.nodeid) for item in session.items}
    cheap = {_file_of(item.nodeid) for item in session.items if item.get_closest_marker("medium")}
    ranks = {file: rank(file, changed, cheap, commit) for file in files}
    session.items.sort(key=lambda item: ranks[_file_of(item.nodeid)])


@pytest.hookimpl(tryfirst=True)  # No fixture may be set up for a test that does not run.
def pytest_runtest_setup(item: pytest.Item) -> None:
    if time.time() > item.config.option.deadline and not item.nodeid.startswith(ALWAYS):
        item.user_properties.append((NOT_RUN, True))
        pytest.skip(_REASON)


@pytest.hookimpl(tryfirst=True)
def pytest_report_teststatus(report: Any) -> tuple[str, str, str] | None:
    if report.skipped and NOT_RUN in dict(getattr(report, "user_properties", ())):
        return NOT_RUN, "-", "NOT RUN"
    return None


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    left_out = Counter(_file_of(report.nodeid) for report in terminalreporter.stats.get(NOT_RUN, ()))
    if left_out:
        terminalreporter.section(f"tests that did not run before the deadline, in {len(left_out)} files")
        for file, count in sorted(left_out.items()):
            terminalreporter.write_line(f"{count:5} {file}")
