"""The numbers of findings in each check's latest run, which the gauge `rivven_findings` shows."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from rivven.clock import Clock
from rivven_shared.findings import FindingCode, Severity

KEPT_SECONDS = 3600
"""How long a run counts. That matters for the checks that run only on request."""


class _Run(NamedTuple):
    began: float
    counts: Mapping[FindingCode, int]


class LatestCounts:
    """The counts of each check's latest run, by the check's name."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._runs: dict[str, _Run] = {}

    def keep(self, name: str, began: float, counts: Mapping[FindingCode, int]) -> None:
        """Keeps the counts of a run, unless a run that began later has already ended."""
        if name not in self._runs or self._runs[name].began <= began:
            self._runs[name] = _Run(began, counts)

    def forget(self, names: Iterable[str]) -> None:
        for name in names:
            self._runs.pop(name, None)

    def totals(self) -> dict[tuple[str, str], int]:
        """The counts by code and severity. A code that was looked for and not found has 0."""
        oldest = self._clock.monotonic() - KEPT_SECONDS
        totals: Counter[FindingCode] = Counter()
        for run in self._runs.values():
            if run.began >= oldest:
                totals.update(run.counts)
        return {
            (code.name, code.severity.value): count
            for code, count in totals.items()
            if code.severity is not Severity.OK
        }
