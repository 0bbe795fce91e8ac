"""Presents findings as `rivven doctor` does: one line for each, and an exit code."""

from __future__ import annotations

import re
from typing import Any

import click

from rivven_cli.exits import Exit
from rivven_cli.output import advice_text, show_rows
from rivven_cli.pasted_commands import add_typed_options
from rivven_shared.findings import Finding, FindingCode, Severity
from rivven_shared.listing import format_nodes

_COLOURS = {"ok": "green", "note": "cyan", "warning": "yellow", "skipped": "yellow", "failed": "red"}
_NAMES_A_NODE = re.compile(r"\bnodes? \d")


def result_of(finding: Finding) -> str:
    """The column `result`. Scripts rely on its four values, and on `failed` meaning an exit code."""
    if finding.exit_code:
        return "failed"
    if finding.unhealthy or finding.severity is Severity.WARNING:
        return "warning"
    return "skipped" if finding.severity is Severity.UNKNOWN else "ok"


class CheckReport:
    """Collects findings. A table prints each at once; JSON and YAML print all at the end."""

    def __init__(self, output: str) -> None:
        self._output = output
        self._findings: list[Finding] = []

    def add(self, finding: Finding) -> Finding:
        """Records the finding, prints it if the output is a table, and returns it."""
        self._findings.append(finding)
        if self._output == "table":
            label = "note" if finding.severity is Severity.NOTE else result_of(finding)
            click.echo(click.style(f"{label:<8}", _COLOURS[label]) + advice_text(_line(finding)))
        return finding

    def has(self, code: FindingCode) -> bool:
        return any(finding.code == code.name for finding in self._findings)

    def end(self) -> int:
        """Prints all findings if the output is JSON or YAML. Returns the exit code of the first failure."""
        if self._output != "table":
            show_rows(self._output, [_row(finding) for finding in self._findings], ())
        return next((finding.exit_code for finding in self._findings if finding.exit_code), Exit.OK)


def _line(finding: Finding) -> str:
    subject = finding.subject
    if finding.nodes and not _NAMES_A_NODE.search(f"{subject} {finding.text}"):
        nodes = format_nodes(finding.nodes)
        subject = f"{subject} on {nodes}" if subject else nodes
    line = f"{finding.area:<9} " + ": ".join(part for part in (subject, finding.text) if part)
    return f"{line} - {add_typed_options(finding.remedy)}" if finding.remedy else line


def _row(finding: Finding) -> dict[str, Any]:
    return {
        "check": finding.area,
        "tried": finding.subject,
        "result": result_of(finding),
        "found": finding.text,
        "cure": finding.remedy,
        "code": finding.code,
        "severity": finding.severity.value,
        "nodes": list(finding.nodes),
    }
