"""The question that passes a source connector's status report on to another node."""

from __future__ import annotations

from rivven.cluster.questions import Question
from rivven.telemetry.source_status import SourceFacts, SourceKey


class KeepSource(Question[None], tag="source"):
    """Stores a runner's status report about a source on the receiving node, or with None removes it."""

    seconds = 1.5

    key: SourceKey
    facts: SourceFacts | None
