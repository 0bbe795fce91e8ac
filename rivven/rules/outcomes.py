"""What the engine answers. No text in here holds any part of a key, a value or a header's value."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

MARKED_READER: Final = "rivven-transform-"
WITHHELD_HEADER: Final = "rivven.withheld"
_MARKED: Final = re.compile(MARKED_READER + "([0-9a-f]{16})")


def mark_of(client_id: str | None) -> str:
    """A transform must tell a withheld record from other gaps, so its client id asks for this mark."""
    found = _MARKED.fullmatch(client_id or "")
    return found[1] if found else ""


class RecordRefusal(NamedTuple):
    record: int
    """The record's index in its batch."""
    rule: str
    field: str
    problem: str

    @property
    def message(self) -> str:
        return f"rule {self.rule}: record {self.record}, {self.field}: {self.problem}"


class Finding(NamedTuple):
    rule: str
    field: str
    pattern: str
    severity: str
    action: str


class RuleCounts(NamedTuple):
    records: int
    """The records that the rules have seen."""
    matched: dict[str, int]
    """For every rule: the selected values (null too), its patterns' matches, or the invalid payloads."""


class Written(NamedTuple):
    batch: bytes | None
    """What to store in place of the given batch. None if nothing has changed, or if anything is refused."""
    refusals: list[RecordRefusal]
    warnings: list[RecordRefusal]
    """The first records that a `Validate` with `action: warn` would have refused."""
    findings: dict[Finding, int]
    warned: dict[str, int]
    """How many such records there were, by rule."""
    counts: RuleCounts


class Masked(NamedTuple):
    batches: bytes
    withheld: dict[str, int]
    """Records by rule."""
    complete: bool
    """False if whole batches at the end were left out to keep the answer small."""
    counts: RuleCounts
    reasons: list[RecordRefusal]
    """Why the first records were withheld."""


class Scanned(NamedTuple):
    records: int
    findings: dict[Finding, int]
    unread: int
    """Records of damaged batches."""


class SchemasLacking(Exception):
    """The engine must be given these schemas, by id or GUID, and then be called again."""

    def __init__(self, ids: tuple[int | bytes, ...]) -> None:
        super().__init__(ids)
        self.ids = ids


class NeedsWorker(Exception):
    """The call is too much work for the event loop, or needs a library that only workers import."""


class OutOfTime(Exception):
    """A worker's timer raises this anywhere in the engine, which gives up the batch that it is walking."""
