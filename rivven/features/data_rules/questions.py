"""What a node asks all nodes about the personal data (PII) that their rules have detected."""

from __future__ import annotations

from msgspec import Struct

from rivven.cluster.questions import Question


class RecentPii(Struct, frozen=True):
    """How often one rule has found one pattern in one field of what one principal wrote to a topic."""

    rule: str
    field: str
    pattern: str
    severity: str
    action: str
    topic: str
    principal: str
    count: int
    last_ms: int


class ListRecentPii(Question[list[RecentPii]], tag="findings"):
    """Lists the personal data (PII) detected in the topics whose stored names have this prefix."""

    prefix: str
