"""Replays recorded decisions of the audit trail against candidate access rules, and reports each as the same,
changed or unknown.

An outcome is unknown if it depends on a detail that the audit trail lacks. This module does no I/O. The
command reads the audit logs and passes in the content of each line.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from rivven.rights.authorizer_chain import SCOPE, SUPER_USERS
from rivven.rights.dry_run import Candidate, Question
from rivven.types import Principal

ROWS_MAX = 10_000
"""The most distinct rows in a replay's result. Further ones count only in the totals."""

SAME, CHANGES, CANNOT_TELL = "same", "changes", "cannot tell"


@dataclass(frozen=True, slots=True)
class Recorded:
    """An audited decision that occurred `count` times. `engine` is the engine that made it."""

    question: Question
    allowed: bool
    engine: str = ""
    count: int = 1


@dataclass(frozen=True, slots=True)
class ReplayRow:
    """A group of replayed decisions whose outcome changed or is unknown. `reason` is the candidate rules'
    reason, or lists the attributes that the audit trail lacks.
    """

    outcome: str
    principal: Principal
    operation: str
    resource: str
    recorded: str
    candidate: str
    reason: str


@dataclass(slots=True)
class Replay:
    """Replays audited decisions against the `candidate` rules. `totals` counts them by outcome, and `rows`
    counts each distinct decision that changed or is unknown.
    """

    candidate: Candidate
    totals: Counter[str] = field(default_factory=Counter)
    rows: Counter[ReplayRow] = field(default_factory=Counter)
    missing: Counter[str] = field(default_factory=Counter)
    """How often each attribute was missing."""

    def take(self, recorded: Recorded) -> str:
        """Replay one recorded decision against the candidate and return the outcome."""
        if recorded.engine in (SUPER_USERS, SCOPE):
            # Rules affect neither super users nor a denial by a token's scope.
            return self._count(recorded, SAME, None)
        answer = self.candidate.ask(recorded.question)
        if answer.decision is None:
            for name in answer.missing:
                self.missing[name] += recorded.count
            return self._count(
                recorded, CANNOT_TELL, ("unknown", f"not recorded: {', '.join(answer.missing)}")
            )
        if answer.decision.allowed is recorded.allowed:
            return self._count(recorded, SAME, None)
        return self._count(
            recorded, CHANGES, (_decision_word(answer.decision.allowed), answer.decision.reason)
        )

    def _count(self, recorded: Recorded, outcome: str, answer_and_reason: tuple[str, str] | None) -> str:
        """Counts a replayed decision, and returns its outcome. It gets a row unless `answer_and_reason`, that
        of the candidate rules, is None.
        """
        self.totals[outcome] += recorded.count
        if answer_and_reason is not None:
            question = recorded.question
            operation, kind, name = question.action
            row = ReplayRow(
                outcome,
                question.principal,
                operation.name.lower().replace("_", "-"),
                f"{kind.name.lower().replace('_', '-')}:{name}",
                _decision_word(recorded.allowed),
                *answer_and_reason,
            )
            if row in self.rows or len(self.rows) < ROWS_MAX:
                self.rows[row] += recorded.count
        return outcome


def _decision_word(allowed: bool) -> str:
    return "allowed" if allowed else "denied"
