"""The one model of what is wrong with a cluster, shared by the broker's checks and the command. Pure.

A `FindingCode` is a kind of problem, with a stable name. A `Finding` is one occurrence of it.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from rivven_shared.admin_answers import HealthFinding


class Severity(StrEnum):
    """How much a finding matters, the gravest first."""

    ERROR = "error"
    WARNING = "warning"
    UNKNOWN = "unknown"
    """Something could not be checked."""
    NOTE = "note"
    OK = "ok"
    """A check has passed. Only `rivven doctor` prints these."""


@dataclass(frozen=True, slots=True)
class Finding:
    """One thing that a check has found. `FindingCode.finding` makes it, and explains most fields."""

    code: str
    severity: Severity
    area: str
    subject: str
    """What it is about, such as a topic or a setting. It may be empty."""
    nodes: tuple[int, ...]
    text: str
    remedy: str
    unhealthy: bool
    exit_code: int

    @classmethod
    def from_json(cls, item: HealthFinding) -> Finding:
        """Reads an item of ``GET /v1/findings``. Fields that a newer broker adds are ignored."""
        return cls(
            code=item["code"],
            severity=Severity(item["severity"]),
            area=item["area"],
            subject=item["subject"],
            nodes=tuple(item["nodes"]),
            text=item["text"],
            remedy=item["remedy"],
            unhealthy=item["unhealthy"],
            exit_code=item["exit_code"],
        )


@dataclass(frozen=True, slots=True)
class FindingCode:
    """A kind of finding. The manual's page of findings is generated from these."""

    name: str
    """Such as BACKUP_DAMAGED. Scripts and alerts rely on it, so it never changes."""
    severity: Severity
    area: str
    """The column `check` of `rivven doctor`, such as backup."""
    meaning: str
    """What the finding means, in sentences for the manual."""
    remedy: str = ""
    """The usual remedy, as a clause in lower case without a full stop."""
    unhealthy: bool = False
    """Whether it makes the cluster unhealthy, although it is no error."""
    exit_code: int = 0
    """The exit code of `rivven doctor`. With 0, the finding does not fail that command."""

    @property
    def makes_unhealthy(self) -> bool:
        return self.unhealthy or self.severity is Severity.ERROR

    def finding(
        self, text: str, *, subject: str = "", nodes: Iterable[int] = (), remedy: str | None = None
    ) -> Finding:
        """Returns a finding of this kind. `remedy` replaces the usual one."""
        return Finding(
            code=self.name,
            severity=self.severity,
            area=self.area,
            subject=subject,
            nodes=tuple(sorted(nodes)),
            text=text,
            remedy=self.remedy if remedy is None else remedy,
            unhealthy=self.makes_unhealthy,
            exit_code=self.exit_code,
        )


def is_healthy(findings: Iterable[Finding]) -> bool:
    """The one verdict that every front shows."""
    return not any(finding.unhealthy for finding in findings)


def gravest_first(findings: Iterable[Finding]) -> list[Finding]:
    """Sorts by severity. Findings of one severity keep their order."""
    order = list(Severity)
    return sorted(findings, key=lambda finding: order.index(finding.severity))


def joined(findings: Iterable[Finding]) -> list[Finding]:
    """Makes one finding of those that differ only in their nodes."""
    nodes_of: dict[Finding, set[int]] = {}
    for finding in findings:
        nodes_of.setdefault(replace(finding, nodes=()), set()).update(finding.nodes)
    return [replace(finding, nodes=tuple(sorted(nodes))) for finding, nodes in nodes_of.items()]
