"""What a node asks all nodes about the log lines of a transform."""

from __future__ import annotations

from msgspec import Struct

from rivven.cluster.questions import Question


class PrintedLine(Struct, frozen=True, array_like=True):
    """A line that a transform has logged, with the topic that it read then, and the masks that it saw."""

    at_ms: int
    serial: int
    runner: str
    text: str
    topic: str
    masked: tuple[str, ...]


class ReadPrinted(Question[list[PrintedLine]], tag="printed"):
    """Reads the log lines of one transform that runners have sent to this node."""

    key: str
