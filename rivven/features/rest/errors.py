"""Errors in the format of Confluent's REST Proxy: `{error_code, message}`. Pure.

The first three digits of a code are the HTTP status. An error that needs no finer code has the status itself.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

from rivven.errors import ErrorCode
from rivven.features.rest.answer import Answer
from rivven.http.admin.problem_details import Problem

NOT_LOGGED_IN = 40101
DENIED = 40301
NO_SUCH_TOPIC = 40401
NO_SUCH_PARTITION = 40402
GONE = 41001
TOO_LARGE = 41301
BAD_PAYLOAD = 42206
TOO_MANY = 42901
INTERNAL = 50001
UNAVAILABLE = 50302
IN_DOUBT = 50303
"""Only in an entry of `offsets`: the record may be stored."""

_BY_STATUS = {
    code // 100: code
    for code in (NOT_LOGGED_IN, DENIED, TOO_LARGE, BAD_PAYLOAD, TOO_MANY, INTERNAL, UNAVAILABLE)
}
_BY_KAFKA_ERROR = {
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION.name: NO_SUCH_TOPIC,
    ErrorCode.UNKNOWN_TOPIC_ID.name: NO_SUCH_TOPIC,
    ErrorCode.MESSAGE_TOO_LARGE.name: TOO_LARGE,
    ErrorCode.RECORD_LIST_TOO_LARGE.name: TOO_LARGE,
    ErrorCode.NOT_LEADER_OR_FOLLOWER.name: UNAVAILABLE,
    ErrorCode.LEADER_NOT_AVAILABLE.name: UNAVAILABLE,
    ErrorCode.NOT_ENOUGH_REPLICAS.name: UNAVAILABLE,
    ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND.name: UNAVAILABLE,
}


def refusal(code: int, message: str, headers: Sequence[tuple[str, str]] = ()) -> Problem:
    """Returns the problem that is answered with this code."""
    return Problem(status_of(code), message, error=str(code), headers=headers)


def status_of(code: int) -> int:
    return int(str(code)[:3])


def code_of(problem: Problem) -> int:
    """Returns the code of a problem, be it a `refusal` or one of the Admin API."""
    error = problem.error or ""
    if error.isdigit():
        return int(error)
    return _BY_KAFKA_ERROR.get(error) or _BY_STATUS.get(problem.status, problem.status)


def error_answer(problem: Problem, **more: Any) -> Answer:
    """Returns the response for a problem. `more` are further fields of its body."""
    code = code_of(problem)
    status = status_of(code)
    fields = [f"{each.field}: {each.reason}" for each in problem.fields]
    document = {"error_code": code, "message": "; ".join([problem.safe_detail, *fields]), **more}
    headers = list(problem.headers)
    if status == 429 and all(name.lower() != "retry-after" for name, _ in headers):
        headers.append(("Retry-After", "1"))
    return Answer(json.dumps(document, separators=(",", ":")).encode(), status, headers=headers)
