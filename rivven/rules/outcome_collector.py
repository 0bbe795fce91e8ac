"""Collects the refusals, warnings and PII matches of one call of the engine, up to fixed limits."""

from __future__ import annotations

from typing import Final

from rivven.records.limits import RECORD_ERRORS_MAX
from rivven.rules.outcomes import Finding, RecordRefusal

FINDINGS_MAX: Final = 256
"""The most distinct PII matches (by rule, field and pattern) that one call of the engine reports. Further
ones are counted under the field `*`.
"""


class RecordRefused(Exception):
    """A data rule refuses a record on produce, or withholds it on fetch."""

    def __init__(self, rule: str, field: str, problem: str) -> None:
        super().__init__(problem)
        self.rule = rule
        self.field = field
        self.problem = problem


class Tally:
    def __init__(self, rejects: bool) -> None:
        self._rejects = rejects
        self.on_loop = False
        self.inspected = 0
        self.record = 0
        self.refusals: list[RecordRefusal] = []
        self.warnings: list[RecordRefusal] = []
        self.warned: dict[str, int] = {}
        self.withheld: dict[str, int] = {}
        self.findings: dict[Finding, int] = {}

    def begin_call(self, on_loop: bool) -> None:
        self.on_loop = on_loop
        self.inspected = 0
        self.refusals = []
        self.warnings = []
        self.warned = {}
        self.withheld = {}
        self.findings = {}

    def field(self, part: str, field: str) -> str:
        """Format a field's name for reports. A field of the `key` or of a `header` gets that word in front; a
        field of the `value` does not.
        """
        if not field:
            return part
        return field if part == "value" else f"{part} {field}"

    def refuse(self, refused: RecordRefused) -> None:
        self.withhold(refused.rule, 1)
        if len(self.refusals) < RECORD_ERRORS_MAX:
            self.refusals.append(RecordRefusal(self.record, refused.rule, refused.field, refused.problem))

    def withhold(self, rule: str, count: int) -> None:
        self.withheld[rule] = self.withheld.get(rule, 0) + count

    def warn(self, rule: str, field: str, problem: str) -> None:
        self.warned[rule] = self.warned.get(rule, 0) + 1
        if len(self.warnings) < RECORD_ERRORS_MAX:
            self.warnings.append(RecordRefusal(self.record, rule, field, problem))

    def take(self, found: dict[Finding, int], part: str) -> None:
        """Count the PII matches in one key, value or header, and clear `found`. Raises RecordRefused if a
        match's rule rejects the record.
        """
        refused: RecordRefused | None = None
        for finding, count in found.items():
            rule, field, pattern, severity, action = finding
            if (shown := self.field(part, field)) != field:
                finding = Finding(rule, shown, pattern, severity, action)
            if action == "reject" and self._rejects and refused is None:
                refused = RecordRefused(rule, finding.field, f"the content matches the pattern {pattern}")
            if finding not in self.findings and len(self.findings) >= FINDINGS_MAX:
                finding = Finding(rule, "*", pattern, severity, action)
            self.findings[finding] = self.findings.get(finding, 0) + count
        found.clear()
        if refused is not None:
            raise refused
