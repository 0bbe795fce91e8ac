"""Ends a run with one line for each tool whose absence has skipped tests. `-rs` lists each skip instead.

A skip for a tool begins with the tool's name and "is not installed". How to get it is said here, once.
"""

from __future__ import annotations

import re
from collections import Counter

import pytest

_REMEDIES = {
    "Rust": "the Raft engine of clusters needs cargo 1.100 or newer, and a C compiler",
    "a C compiler": "Debian's packages gcc and python3-dev",
    "Java": "the tests need a JDK 25 or newer, and Maven",
    "Node.js": "the tests need version 26 or newer, and npm",
    "PostgreSQL": "Debian's package postgresql",
    "python-ldap": "it compiles with Debian's packages gcc, python3-dev, libldap-dev and libsasl2-dev",
    "mkfs.ext4": "Debian's package e2fsprogs",
    "helm": "the tests fetch it with micromamba",
    "kustomize": "the tests fetch it with micromamba or Go",
    "weed": "the tests fetch SeaweedFS with micromamba",
}
"""Where the name of the tool does not already say what to install."""

_MISSING = re.compile(r"(?:Skipped: )?(.+?) is not installed")

NO_ENGINE = "Rust is not installed, or the Raft engine did not build"
NO_COMPILER = "a C compiler is not installed, or Python's headers are missing"


def summary(reasons: list[str]) -> list[str]:
    """The lines for the reasons of all skipped tests."""
    tools = Counter(found[1] for reason in reasons if (found := _MISSING.match(reason)))
    lines = []
    for tool, count in tools.most_common():
        remedy = f": {_REMEDIES[tool]}" if tool in _REMEDIES else ""
        lines.append(f"{count:5} without {tool}{remedy}")
    if others := len(reasons) - tools.total():
        lines.append(f"{others:5} that do not apply to this system or user; PYTEST_ADDOPTS=-rs lists them")
    return lines


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    reasons = [report.longrepr[2] for report in terminalreporter.stats.get("skipped", ())]
    if reasons and not terminalreporter.hasopt("s"):
        terminalreporter.section("skipped tests")
        for line in summary(reasons):
            terminalreporter.write_line(line)
