"""Problem documents: what callers are told, and what they are not."""

from __future__ import annotations

import json

import pytest

from rivven.errors import ErrorCode, RivvenError
from rivven.http.admin.problem_details import (
    FIELDS_MAX,
    Problem,
    from_error,
    from_validation,
    internal_error_problem,
)


def test_admin_error_is_an_rfc_9457_problem_document() -> None:
    document = json.loads(Problem(409, "there is one already", error="DUPLICATE_RESOURCE").body())
    assert document == {
        "type": "about:blank",
        "title": "Conflict",
        "status": 409,
        "detail": "there is one already",
        "code": "DUPLICATE_RESOURCE",
        "error": "DUPLICATE_RESOURCE",
    }


@pytest.mark.parametrize(
    ("code", "status"),
    [
        (ErrorCode.CLUSTER_AUTHORIZATION_FAILED, 403),
        (ErrorCode.RESOURCE_NOT_FOUND, 404),
        (ErrorCode.DUPLICATE_RESOURCE, 409),
        (ErrorCode.INVALID_REQUEST, 422),
        (ErrorCode.UNACCEPTABLE_CREDENTIAL, 422),
        (ErrorCode.THROTTLING_QUOTA_EXCEEDED, 429),
        (ErrorCode.KAFKA_STORAGE_ERROR, 503),
        (ErrorCode.UNKNOWN_SERVER_ERROR, 500),
    ],
)
def test_every_broker_error_maps_to_an_http_status(code: ErrorCode, status: int) -> None:
    problem = from_error(RivvenError("as it is", code))
    assert (problem.status, problem.detail, problem.error) == (status, "as it is", code.name)


def test_problem_document_names_an_error_that_has_no_message() -> None:
    assert from_error(RivvenError(code=ErrorCode.RESOURCE_NOT_FOUND)).detail == "resource not found"


def test_problem_document_names_invalid_fields_without_quoting_their_values() -> None:
    problem = from_validation(
        [
            {
                "loc": ("body", "password"),
                "type": "value_error",
                "msg": "Value error, too short",
                "input": "hunter2",
            }
        ]
    )
    text = problem.body().decode()
    assert json.loads(text)["fields"] == [
        {"field": "body.password", "reason": "too short", "code": "INVALID_VALUE"}
    ]
    assert "hunter2" not in text
    assert len(from_validation([{"loc": (), "type": "missing"}] * 500).fields) == FIELDS_MAX


def test_problem_document_truncates_quoted_client_input() -> None:
    assert len(Problem(422, "x" * 100_000).body()) < 2_000


def test_problem_document_of_an_unexpected_error_reveals_no_detail() -> None:
    assert internal_error_problem().status == 500
    assert "log" in internal_error_problem().detail
