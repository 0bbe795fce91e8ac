"""The worker jobs that check data rules before the rules are applied. Pure."""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import Any

from msgspec import msgpack

from rivven.records.batch import iterate_batches, read_records
from rivven.records.search import STEP_BYTES, committed_batches
from rivven.rules.patterns import Matcher
from rivven.rules.rule import DataRule, MaskField, TextPattern
from rivven.schemas.schema import SchemaSource
from rivven_shared.extras import importing

SAMPLE_HEADERS_MAX = 1_000
"""A dry run skips records with more headers than this, because the headers would be processed on the event
loop.

Limit (Data rules): headers of a stored record in a dry run. Refusal: the record is left out.
"""


def first_unusable(sets: bytes) -> tuple[int, str] | None:
    """Compile each set of regex patterns. Returns the index of the first set that RE2 refuses, and the
    reason.
    """
    for index, patterns in enumerate(msgpack.decode(sets, type=list[list[TextPattern]])):
        try:
            Matcher([(each.name, each.regex, each.check != "none") for each in patterns])
        except ValueError as error:
            return index, str(error)
    return None


def masks_against_schemas(source: tuple[Any, ...], metadata: str, rules: bytes) -> list[tuple[str, str]]:
    """Returns (rule name, warning) for each field in which a mask's output violates this JSON Schema."""
    with importing("registry"):
        from rivven.rules.check_json import mask_warnings

    return [
        (rule.name, warning)
        for rule in msgpack.decode(rules, type=list[DataRule])
        if isinstance(rule.config, MaskField)
        for warning in mask_warnings(SchemaSource(*source), rule.config, metadata)
    ]


def sample_records(
    data: bytes, aborted: list[tuple[int, int]], count: int, bytes_max: int, oldest: bool
) -> tuple[list[Any], int, int]:
    """Returns the last `count` committed records of a fetch response that fit into `bytes_max`, newest first.

    With `oldest` it returns the first ones, oldest first. Also returns the unused bytes,
    and the number of records that did not fit.
    """
    found: list[Any] = []
    inflated = skipped = 0
    batches = list(committed_batches(list(iterate_batches(data)), aborted))
    for position, header in batches if oldest else reversed(batches):
        records, wanted = read_records(data, position, header), count - len(found)
        for record in islice(records, wanted) if oldest else reversed(deque(records, wanted)):
            size = sum(len(name) + len(value or b"") for name, value in record.headers)
            size += len(record.key or b"") + len(record.value or b"")
            inflated += size
            if size <= bytes_max and len(record.headers) <= SAMPLE_HEADERS_MAX:
                found.append(tuple(record))
                bytes_max -= size
            else:
                skipped += 1
        if len(found) == count or inflated > STEP_BYTES:
            break
    return found, bytes_max, skipped
