"""Errors of the Admin API as problem documents (RFC 9457). Pure: no request and no framework is known here.

A problem says what the caller may know. Why authentication failed, which rule denied and where the code
broke is for the log, never for the answer.

Programs decide by a problem's `code`, so its `detail` may be reworded. The exceptions are the texts that
`tests/architecture/test_released_texts.py` lists.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import StrEnum
from http import HTTPStatus
from typing import Any

from pydantic import BaseModel, Field

from rivven.config.validation_messages import from_pydantic
from rivven.errors import BucketNotConfigured, ErasureNotAllowed, ErrorCode, RivvenError
from rivven.text import escape_json, hide_secrets, truncate_text

MEDIA_TYPE = "application/problem+json"
_WRONG_FIELDS = "a value is wrong or missing"

FIELDS_MAX = 20
"""The most invalid fields that one response lists. More would bury the first."""

DETAIL_CHARACTERS_MAX = 1_000
"""The length limit of a problem's detail, which may quote names that the caller sent."""


class ProblemCode(StrEnum):
    """Rivven's own error codes, for the HTTP errors that neither the status nor a Kafka error name tells
    apart. A code that was released must not change.
    """

    NO_SUCH_ROUTE = "NO_SUCH_ROUTE"
    METHOD_NOT_ALLOWED = "METHOD_NOT_ALLOWED"
    INVALID_FIELDS = "INVALID_FIELDS"
    RIGHT_MISSING = "RIGHT_MISSING"
    ERASURE_NOT_ALLOWED = "ERASURE_NOT_ALLOWED"
    KAFKA_REALM_NEEDED = "KAFKA_REALM_NEEDED"
    REALMS_DIFFER = "REALMS_DIFFER"
    NO_BUCKET = "NO_BUCKET"
    NETWORK_NOT_ALLOWED = "NETWORK_NOT_ALLOWED"
    WRONG_NODE = "WRONG_NODE"
    PRECONDITION_FAILED = "PRECONDITION_FAILED"


class FieldProblem(BaseModel):
    """One invalid field of a request. Its value is never repeated, because it may be a secret."""

    field: str = Field(description="Where: body.name, query.limit.")
    reason: str = Field(description="What is wrong with it.")
    code: str = Field(default="INVALID_VALUE", description="For programs: UNKNOWN_FIELD or INVALID_VALUE.")


class ProblemDocument(BaseModel):
    """The body of an error response (RFC 9457). `type` is about:blank, so `title` is the status's phrase."""

    type: str = "about:blank"
    title: str = Field(description="The meaning of the status code.")
    status: int = Field(description="The HTTP status code.")
    detail: str = Field(default="", description="What is wrong with this request.")
    code: str = Field(description="What is wrong, for programs. Unlike `detail`, it is never reworded.")
    facts: dict[str, str] | None = Field(default=None, description="The names that belong to the code.")
    error: str | None = Field(default=None, description="Kafka's name of the error, where there is one.")
    fields: list[FieldProblem] | None = Field(default=None, description="The wrong fields of a request.")


class Problem(Exception):
    """An exception that ends a request with an HTTP error status.

    `detail` and `facts` are sent to the caller.
    """

    def __init__(
        self,
        status: int,
        detail: str = "",
        *,
        code: ProblemCode | None = None,
        facts: Mapping[str, str] | None = None,
        error: str | None = None,
        fields: Sequence[FieldProblem] = (),
        headers: Sequence[tuple[str, str]] = (),
    ) -> None:
        super().__init__(f"{status} {detail}")
        self.status = status
        self.detail = detail
        self._code = code
        self.facts = dict(facts or {})
        self.error = error
        self.fields = list(fields[:FIELDS_MAX])
        self.headers = tuple(headers)

    @property
    def code(self) -> str:
        """The most specific code: Rivven's own, else Kafka's name of the error, else the status."""
        if self._code is not None:
            return self._code.value
        if self.fields:
            return ProblemCode.INVALID_FIELDS.value
        return self.error or f"HTTP_{self.status}"

    @property
    def safe_detail(self) -> str:
        """The detail as it may be sent."""
        return _safe_to_send(self.detail)

    def body(self) -> bytes:
        """The problem document (RFC 9457) as JSON in UTF-8."""
        document = ProblemDocument(
            title=HTTPStatus(self.status).phrase,
            status=self.status,
            detail=self.safe_detail,
            code=self.code,
            facts={name: _safe_to_send(value) for name, value in self.facts.items()} or None,
            error=self.error,
            fields=self.fields or None,
        )
        return escape_json(document.model_dump_json(exclude_none=True)).encode() + b"\n"


def _safe_to_send(text: str) -> str:
    """Shorten an error text and hide secrets in it, because it may quote whatever the caller sent."""
    return hide_secrets(truncate_text(text, DETAIL_CHARACTERS_MAX))[:DETAIL_CHARACTERS_MAX]


def not_found(detail: str) -> Problem:
    """Returns the 404 problem."""
    return Problem(404, detail)


def internal_error_problem() -> Problem:
    """Returns the 500 problem, which leaves the cause to the broker's log."""
    return Problem(500, "the broker failed to answer this request; its log says why")


_STATUS_BY_CODE: dict[int, tuple[ErrorCode, ...]] = {
    403: (
        ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        ErrorCode.GROUP_AUTHORIZATION_FAILED,
        ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
        ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED,
        ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED,
        ErrorCode.DELEGATION_TOKEN_OWNER_MISMATCH,
    ),
    404: (
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.UNKNOWN_TOPIC_ID,
        ErrorCode.GROUP_ID_NOT_FOUND,
        ErrorCode.RESOURCE_NOT_FOUND,
        ErrorCode.BROKER_ID_NOT_REGISTERED,
        ErrorCode.DELEGATION_TOKEN_NOT_FOUND,
        ErrorCode.TRANSACTIONAL_ID_NOT_FOUND,
    ),
    409: (
        ErrorCode.TOPIC_ALREADY_EXISTS,
        ErrorCode.DUPLICATE_RESOURCE,
        ErrorCode.NON_EMPTY_GROUP,
        ErrorCode.CONCURRENT_TRANSACTIONS,
        ErrorCode.INVALID_TXN_STATE,
    ),
    429: (ErrorCode.THROTTLING_QUOTA_EXCEEDED,),
    501: (ErrorCode.SECURITY_DISABLED, ErrorCode.DELEGATION_TOKEN_AUTH_DISABLED),
    503: (
        ErrorCode.REQUEST_TIMED_OUT,
        ErrorCode.NOT_CONTROLLER,
        ErrorCode.BROKER_NOT_AVAILABLE,
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.KAFKA_STORAGE_ERROR,
    ),
    500: (ErrorCode.UNKNOWN_SERVER_ERROR,),
}
_STATUS_OF = {code: status for status, codes in _STATUS_BY_CODE.items() for code in codes}


def from_error(error: RivvenError) -> Problem:
    """Convert an error with a Kafka error code to an HTTP problem. Unlisted codes count as client errors."""
    code = None
    facts = {}
    # An error that another node has forwarded has lost its class, so its code is Kafka's name.
    if isinstance(error, ErasureNotAllowed):
        code = ProblemCode.ERASURE_NOT_ALLOWED
        facts = {"topic": error.topic}
    elif isinstance(error, BucketNotConfigured):
        code = ProblemCode.NO_BUCKET
    return Problem(
        _STATUS_OF.get(error.code, 422), error.message, code=code, facts=facts, error=error.code.name
    )


def from_validation(errors: Sequence[Any]) -> Problem:
    """Converts pydantic's validation errors about a request's body or query to an HTTP error (`Problem`)."""
    return Problem(422, _WRONG_FIELDS, fields=[_field_problem(error) for error in errors[:FIELDS_MAX]])


def _field_problem(error: Any) -> FieldProblem:
    code = "UNKNOWN_FIELD" if error["type"] == "extra_forbidden" else "INVALID_VALUE"
    return FieldProblem(field=".".join(map(str, error["loc"])), reason=from_pydantic(error), code=code)


def wrong_field(field: str, reason: str) -> Problem:
    """Returns the 422 problem for one field."""
    return Problem(422, _WRONG_FIELDS, fields=[FieldProblem(field=field, reason=reason)])
