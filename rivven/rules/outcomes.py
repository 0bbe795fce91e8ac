"""The results and exceptions of the rule engine. No report in them quotes any part of a key, a value or a
header value.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

MARKED_READER: Final = "rivven-transform-"
WITHHELD_HEADER: Final = "rivven.withheld"
DELETED_VERSION: Final = "its version of the schema was deleted"
"""The problem of a record that `Validate` refuses only for that reason."""
_MARKED: Final = re.compile(MARKED_READER + "([0-9a-f]{16})")


def client_id_marker(client_id: str | None) -> str:
    """Returns the marker that a transform has put into its client id, or "". With a marker, each withheld
    record is replaced by a placeholder, so that the transform can tell it from other gaps in the offsets.
    """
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
    """The number of records that the rules have processed."""
    matched: dict[str, int]
    """A count by rule: of its selected values (including null), its pattern matches, or its invalid payloads.
    """


class Written(NamedTuple):
    batch: bytes | None
    """The batch to store in place of the produced batch. None if nothing has changed, or if any record is
    refused.
    """
    refusals: list[RecordRefusal]
    warnings: list[RecordRefusal]
    """The first records that a `Validate` with `action: warn` would have refused."""
    findings: dict[Finding, int]
    warned: dict[str, int]
    """How many records each `Validate` with `action: warn` would have refused."""
    counts: RuleCounts


class Masked(NamedTuple):
    batches: bytes
    withheld: dict[str, int]
    """The number of withheld records, by rule."""
    complete: bool
    """False if whole batches at the end were left out to keep the answer small."""
    counts: RuleCounts
    reasons: list[RecordRefusal]
    """Why the first records were withheld."""


class Scanned(NamedTuple):
    records: int
    findings: dict[Finding, int]
    unread: int
    """The number of records in batches that could not be read."""


class SchemasLacking(Exception):
    """The engine must be given these schemas, by id or GUID, and then be called again."""

    def __init__(self, ids: tuple[int | bytes, ...]) -> None:
        super().__init__(ids)
        self.ids = ids


class NeedsWorker(Exception):
    """The call is too much work for the event loop, or needs a library that only workers import."""


class OutOfTime(Exception):
    """A worker's time limit has passed. A timer raises this anywhere in the engine, which then abandons the
    current batch.
    """
