"""The findings of `rivven doctor`: one line for each check, with a remedy if the check failed."""

from __future__ import annotations

from dataclasses import asdict, dataclass

import click

from rivven_cli.exits import Exit
from rivven_cli.output import advice_text, show_rows
from rivven_cli.pasted_commands import add_typed_options

OK = "ok"
WARNING = "warning"
FAILED = "failed"
SKIPPED = "skipped"
_COLOURS = {OK: "green", WARNING: "yellow", FAILED: "red", SKIPPED: "yellow"}


@dataclass(frozen=True, slots=True)
class CheckFinding:
    """The result of one doctor check. `check` is its category; `code` is the exit code if it failed."""

    check: str
    tried: str
    result: str = OK
    found: str = ""
    cure: str = ""
    code: int = Exit.OK


class CheckReport:
    """Collects findings. A table prints each at once; JSON and YAML print all at the end."""

    def __init__(self, output: str) -> None:
        self._output = output
        self._findings: list[CheckFinding] = []

    def add(self, finding: CheckFinding) -> CheckFinding:
        """Records the finding, prints it if the output is a table, and returns it."""
        self._findings.append(finding)
        if self._output == "table":
            text = ": ".join(part for part in (finding.tried, finding.found) if part)
            line = f"{finding.check:<9} {text}" + (
                f" - {add_typed_options(finding.cure)}" if finding.cure else ""
            )
            click.echo(click.style(f"{finding.result:<8}", _COLOURS[finding.result]) + advice_text(line))
        return finding

    def end(self) -> int:
        """Prints all findings if the output is JSON or YAML. Returns the exit code of the first failure."""
        if self._output != "table":
            rows = [asdict(finding) for finding in self._findings]
            show_rows(self._output, [{key: row[key] for key in row if key != "code"} for row in rows], ())
        return next((finding.code for finding in self._findings if finding.result == FAILED), Exit.OK)
