"""Reads the forms of OAuth's token endpoint, and gives its errors their shape (RFC 6749, 7523, 8693). Pure.

A form's credential becomes an Authorization header, so that it is checked, delayed and audited as any other.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Sequence
from dataclasses import dataclass, field
from urllib.parse import parse_qs, unquote, unquote_plus

from rivven.http.admin.problem_details import DETAIL_CHARACTERS_MAX, Problem
from rivven.identity.bearer import OWN_PREFIX

FORM = "application/x-www-form-urlencoded"

FORM_BYTES_MAX = 65_536
"""The size limit of a form, which is read before its sender is authenticated. A token has at most 16 KiB.

Limit (Tenants): form body of an OAuth token request, in bytes. Refusal: 413.
"""

CLIENT_CREDENTIALS = "client_credentials"
JWT_BEARER = "urn:ietf:params:oauth:grant-type:jwt-bearer"
TOKEN_EXCHANGE = "urn:ietf:params:oauth:grant-type:token-exchange"  # noqa: S105 - a name
ACCESS_TOKEN = "urn:ietf:params:oauth:token-type:access_token"  # noqa: S105 - a name

_GIVEN_TYPES = (ACCESS_TOKEN, "urn:ietf:params:oauth:token-type:jwt")
_TAKEN_TYPES = (*_GIVEN_TYPES, "urn:ietf:params:oauth:token-type:id_token")
_JWT_ASSERTION = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"
_WRONG_CREDENTIAL = {
    CLIENT_CREDENTIALS: (401, "invalid_client"),
    JWT_BEARER: (400, "invalid_grant"),
    TOKEN_EXCHANGE: (400, "invalid_request"),
}
_FIELDS_MAX = 200
_FIELDS = """grant_type scope resource audience client_id client_secret client_assertion client_assertion_type
assertion subject_token subject_token_type requested_token_type"""

FORM_SCHEMA = {
    "type": "object",
    "required": ["grant_type"],
    "properties": {name: {"type": "string"} for name in _FIELDS.split()},
}


class OAuthProblem(Problem):
    """A problem whose `error` is one of OAuth's."""

    def __init__(self, status: int, error: str, detail: str, headers: Sequence[tuple[str, str]] = ()) -> None:
        super().__init__(status, detail, error=error, headers=headers)

    def oauth_body(self) -> bytes:
        """Returns the body of the OAuth error response. RFC 6749 5.2 allows only printable ASCII in the
        description, without quotes and backslashes.
        """
        text = "".join(c if " " <= c <= "~" and c not in '"\\' else "?" for c in self.detail)
        return json.dumps({"error": self.error, "error_description": text[:DETAIL_CHARACTERS_MAX]}).encode()


@dataclass(frozen=True, slots=True)
class TokenForm:
    """A parsed OAuth token request. `authorization` is the form's credential, converted to an Authorization
    header.
    """

    grant_type: str
    authorization: str = field(repr=False)
    scope: tuple[str, ...]
    resources: tuple[str, ...]


def check_request_headers(content_types: Sequence[str], codings: Sequence[str], length: str) -> None:
    """Raises OAuthProblem if the headers show that the body is not a form, or is too large."""
    if [each.partition(";")[0].strip().lower() for each in content_types] != [FORM] or codings:
        raise _invalid_request_error(f"the body must be sent as {FORM}")
    if int(length or 0) > FORM_BYTES_MAX:
        raise OAuthProblem(
            413, "invalid_request", f"the form in the request body may have at most {FORM_BYTES_MAX} bytes"
        )


def read_form(body: bytes, authorization: Sequence[str], tenant: str) -> TokenForm:
    """Parse a token request. Raises OAuthProblem, whose text never holds a credential."""
    check_request_headers([FORM], (), str(len(body)))
    try:
        fields = parse_qs(body.decode(), errors="strict", max_num_fields=_FIELDS_MAX)
    except ValueError:
        raise _invalid_request_error(
            f"the body is not a form of UTF-8 with at most {_FIELDS_MAX} fields"
        ) from None
    resources, audiences = fields.pop("resource", []), fields.pop("audience", [])
    if len(authorization) > 1 or any(len(values) > 1 for values in fields.values()):
        raise _invalid_request_error("a parameter is given twice")
    form = {name: values[0] for name, values in fields.items()}
    grant_type = _required_field(form, "grant_type")
    if grant_type == CLIENT_CREDENTIALS:
        credential = _client_authorization_header(form, authorization, tenant)
    elif grant_type == JWT_BEARER:
        credential = f"Bearer {_required_field(form, 'assertion')}"
    elif grant_type == TOKEN_EXCHANGE:
        credential = f"Bearer {_subject_token(form)}"
    else:
        raise OAuthProblem(
            400, "unsupported_grant_type", f"the supported grant types are: {', '.join(_WRONG_CREDENTIAL)}"
        )
    if set(audiences) - {"rivven"}:
        raise OAuthProblem(
            400,
            "invalid_target",
            "the parameter audience must be rivven; to choose a namespace, name it in the parameter scope",
        )
    return TokenForm(grant_type, credential, tuple(form.get("scope", "").split()), tuple(resources))


def to_oauth_problem(problem: Problem, form: TokenForm | None) -> OAuthProblem:
    """Convert a `Problem` to an OAuth error. A credential of another tenant is reported as invalid."""
    if isinstance(problem, OAuthProblem):
        return problem
    if problem.status in (401, 403) and form is not None:
        status, error = _WRONG_CREDENTIAL[form.grant_type]
        challenge = [("WWW-Authenticate", 'Basic realm="rivven"')] if status == 401 else []
        return OAuthProblem(status, error, "the credential is not valid for this tenant", challenge)
    busy = "temporarily_unavailable"
    error = {429: busy, 500: "server_error", 503: busy}.get(problem.status, "invalid_request")
    return OAuthProblem(problem.status, error, problem.detail, problem.headers)


def _subject_token(form: dict[str, str]) -> str:
    if _required_field(form, "subject_token_type") not in _TAKEN_TYPES:
        raise _invalid_request_error(f"subject_token_type must be one of {', '.join(_TAKEN_TYPES)}")
    if form.get("requested_token_type", ACCESS_TOKEN) not in _GIVEN_TYPES:
        raise _invalid_request_error(f"requested_token_type must be one of {', '.join(_GIVEN_TYPES)}")
    if "actor_token" in form:
        raise _invalid_request_error("actor_token is not supported: a token acts as its subject")
    return _required_field(form, "subject_token")


def _client_authorization_header(form: dict[str, str], authorization: Sequence[str], tenant: str) -> str:
    """Returns the Authorization header for a client's password, API token or JWT assertion."""
    if len(authorization) + ("client_secret" in form) + ("client_assertion" in form) > 1:
        raise _invalid_request_error("the client authenticates in more than one way")
    if "client_assertion" in form:
        if form.get("client_assertion_type") != _JWT_ASSERTION:
            raise _invalid_request_error(f"client_assertion_type must be {_JWT_ASSERTION}")
        return f"Bearer {form['client_assertion']}"
    user, secret = form.get("client_id", ""), form.get("client_secret", "")
    if authorization:
        user, secret = _parse_basic_header(authorization[0])
    if secret.startswith(OWN_PREFIX):
        return f"Bearer {secret}"
    if user.rpartition("@")[2].partition("/")[0] != tenant or "@" not in user:
        user = f"{user}@{tenant}"
    return "Basic " + b64encode(f"{user}:{secret}".encode()).decode()


def _parse_basic_header(header: str) -> tuple[str, str]:
    """Returns the id and secret of a Basic header. RFC 6749 wants both form-encoded, but Kafka's clients do
    not encode them. So both are decoded only if the id is encoded."""
    scheme, _, value = header.partition(" ")
    try:
        user, _, secret = b64decode(value.strip(), validate=True).decode().partition(":")
    except ValueError:
        return "", ""
    if scheme.lower() != "basic":
        return "", ""
    return (user, secret) if unquote(user) == user else (unquote_plus(user), unquote_plus(secret))


def _required_field(form: dict[str, str], name: str) -> str:
    if name not in form:
        raise _invalid_request_error(f"{name} is missing")
    return form[name]


def _invalid_request_error(detail: str) -> OAuthProblem:
    return OAuthProblem(400, "invalid_request", detail)
