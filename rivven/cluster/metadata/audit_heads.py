"""The family that keeps a second copy of the audit trail's newest known head, in another file.

To hide a truncation of the audit log, an attacker must also cut the metadata journal, which loses other data
too. The next start compares the two. The module is pure and does not know the format of audit lines.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, ClassVar

from msgspec import Struct

from rivven.cluster.metadata.family import EventCodec, Image
from rivven.errors import InvalidRequest

_HASH = re.compile(r"[0-9a-f]{64}", re.ASCII)


class KeepAuditHead(Struct, frozen=True):
    """Command: the line `sequence` with this hash (hex) is on stable storage. No reply."""

    sequence: int
    hash: str


class AuditHeadKept(Struct, frozen=True):
    """Event: the newest line that is known to have been on stable storage."""

    sequence: int
    hash: str


class AuditHeads:
    """Keeps only the newest head, because it vouches for all earlier ones."""

    codecs: ClassVar[tuple[EventCodec, ...]] = (
        EventCodec(
            AuditHeadKept,
            "audit-head",
            lambda event: str(event.sequence),
            lambda event: {"sequence": event.sequence, "hash": event.hash},
            lambda document: AuditHeadKept(document["sequence"], document["hash"]),
        ),
    )
    commands: ClassVar[tuple[type, ...]] = (KeepAuditHead,)

    def __init__(self) -> None:
        self.version = 0
        self.head: AuditHeadKept | None = None

    def decide(self, command: KeepAuditHead, image: Image, now_ms: int) -> tuple[tuple[Any, ...], None]:
        if command.sequence < 0 or not _HASH.fullmatch(command.hash):
            raise InvalidRequest("a head is a number and a SHA-256 in hex")
        kept = AuditHeadKept(command.sequence, command.hash)
        return ((), None) if kept == self.head else ((kept,), None)

    def apply(self, event: AuditHeadKept, version: int) -> None:
        self.version = version
        self.head = event

    def events(self) -> Iterator[AuditHeadKept]:
        return iter(() if self.head is None else (self.head,))
