"""The answer to a POST whose batches were sent: what became of each record, in the request's order.

| a record is    | `offset` | `error_code`   |
|----------------|----------|----------------|
| stored         | a number | null           |
| perhaps stored | null     | `IN_DOUBT`     |
| not stored     | null     | any other code |
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode, RivvenError, TopicIsMirror
from rivven.features.rest.answer import Answer
from rivven.features.rest.batches import Batch
from rivven.features.rest.errors import (
    DENIED,
    IN_DOUBT,
    TOO_MANY,
    UNAVAILABLE,
    code_of,
    error_answer,
    refusal,
)
from rivven.features.rest.schema_ids import with_remedy
from rivven.http.admin.problem_details import Problem, from_error
from rivven.http.relay import leaders
from rivven.http.relay.debts import InDebt
from rivven.http.relay.produce import Produced

_STORED = b'{"partition":%d,"offset":%d,"error_code":null,"error":null}'
_FAILED = b'{"partition":%d,"offset":null,"error_code":%d,"error":"%b"}'
_FIELDS = b'"offsets":[%b],"key_schema_id":null,"value_schema_id":null'


class Withheld(RivvenError):
    """The outcome of a batch that this node has decided not to send."""

    def __init__(self, problem: Problem) -> None:
        super().__init__()
        self.problem = problem


async def offsets_answer(
    batches: Sequence[Batch], outcomes: Mapping[int, Produced], problem: Problem | None
) -> Answer:
    """A batch whose index is not in `outcomes` was not sent. Without a `problem`, all must be stored."""
    entries: dict[int, bytes] = {}
    async for some in current_time_slice().slices(_entries(batches, outcomes, problem)):
        entries.update(some)
    fields = _FIELDS % b",".join(map(entries.__getitem__, range(len(entries))))
    if problem is None:
        return Answer(b"{%b}" % fields)
    failure = error_answer(problem)
    return replace(failure, body=b"%b,%b}" % (failure.body.removesuffix(b"}"), fields))


def failure_of(batches: Sequence[Batch], outcomes: Mapping[int, Produced]) -> Problem:
    """Returns the problem of a request with failed batches. A doubt comes first, lest the caller miss it."""
    failed = [index for index, outcome in outcomes.items() if outcome.error is not None]
    index = max(failed, key=lambda each: outcomes[each].in_doubt)
    return _problem(outcomes[index], batches[index][1])


def _problem(outcome: Produced, positions: Sequence[int]) -> Problem:
    error = outcome.error
    assert error is not None
    if isinstance(error, Withheld):
        return error.problem
    reason = error.message or error.code.name
    if outcome.in_doubt:
        return refusal(UNAVAILABLE, f"some records may be stored, so a retry may duplicate them: {reason}")
    if error.code in leaders.UNAVAILABLE:
        return refusal(UNAVAILABLE, reason)
    if error.code is ErrorCode.POLICY_VIOLATION:
        # All but a mirror's is a full storage quota. With a 422, senders would drop their records as bad.
        return refusal(DENIED if reason == TopicIsMirror().message else TOO_MANY, reason)
    if outcome.record_errors:
        index, reason = outcome.record_errors[0]
        reason = f"records[{positions[index]}]: {with_remedy(reason)}"
    return refusal(code_of(from_error(error)), reason, error.headers if isinstance(error, InDebt) else ())


def _entries(
    batches: Sequence[Batch], outcomes: Mapping[int, Produced], problem: Problem | None
) -> Iterator[tuple[int, bytes]]:
    """Yields each record's position in the request, with its entry of `offsets`."""
    for index, (partition, positions, _) in enumerate(batches):
        outcome = outcomes.get(index)
        if outcome is None or isinstance(outcome.error, Withheld):
            assert problem is not None
            entry = _FAILED % (partition, code_of(problem), b"not stored: the request ended before its turn")
        elif outcome.error is None:
            for offset, position in enumerate(positions, outcome.offset):
                yield position, _STORED % (partition, offset)
            continue
        elif outcome.in_doubt:
            entry = _FAILED % (partition, IN_DOUBT, b"perhaps stored: " + outcome.error.code.name.encode())
        else:
            code = code_of(_problem(outcome, positions))
            entry = _FAILED % (partition, code, b"not stored: " + outcome.error.code.name.encode())
        for position in positions:
            yield position, entry
