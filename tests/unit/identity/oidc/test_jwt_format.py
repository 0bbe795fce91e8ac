"""Taking tokens apart: one form is accepted, everything else is named and refused."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rivven.identity.oidc.jwt_format import (
    SHOWN_MAX,
    TOKEN_CHARACTERS_MAX,
    MalformedJwt,
    parse_jwt,
    quote_untrusted,
    strict_object,
)
from tests.shipped.issuer import assemble, base64url


def unsigned(_data: bytes) -> bytes:
    return b"\x01\x02"


def test_parse_jwt_returns_header_claims_signing_input_and_signature() -> None:
    text = assemble({"alg": "ES256"}, {"sub": "alice"}, unsigned)
    jwt = parse_jwt(text)
    assert jwt.header == {"alg": "ES256"}
    assert jwt.claims == {"sub": "alice"}
    assert jwt.signing_input.decode() == text.rpartition(".")[0]
    assert jwt.signature == b"\x01\x02"
    assert "alice" not in repr(jwt)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "1 parts"),
        ("a.b", "2 parts"),
        ("a.b.c.d", "4 parts"),
        ("a.b.c.d.e", "encrypted"),
        (assemble("{}", "{}", unsigned) + "=", "without padding"),
        (assemble("{}", "{}", unsigned) + " ", "without padding"),
        ("\u0661.e30.AA", "without padding"),
        ("AAAAA.e30.AA", "without padding"),
        (assemble("", "{}", unsigned), "header: the content is not JSON"),
        (assemble("[]", "{}", unsigned), "header: the content is not a JSON object"),
        (assemble("{}", "7", unsigned), "claims: the content is not a JSON object"),
        (assemble("{}", '{"a": 1', unsigned), "claims: the content is not JSON"),
        (assemble("{}", '{"exp": 1, "exp": 9}', unsigned), "claims: a name is given twice"),
        (assemble("{}", '{"x": {"a": 1, "a": 9}}', unsigned), "claims: a name is given twice"),
        (assemble("{}", '{"exp": NaN}', unsigned), "claims: NaN is not a number"),
        (assemble("{}", '{"exp": -Infinity}', unsigned), "claims: -Infinity is not a number"),
        (assemble("{}", f'{{"exp": {"9" * 5000}}}', unsigned), "claims: the content is not JSON"),
        (assemble("{}", '{"x":' + "[" * 9000 + "]" * 1 + "}", unsigned), "claims: the content is not JSON"),
        (f"{base64url(b'{}')}.{base64url(bytes([0xFF]))}.AA", "claims: the content is not JSON"),
        ("a" * (TOKEN_CHARACTERS_MAX + 1), "more than 16384 characters"),
    ],
)
def test_text_that_is_not_exactly_a_signed_jwt_is_refused(text: str, reason: str) -> None:
    with pytest.raises(MalformedJwt, match=reason):
        parse_jwt(text)


def test_jwt_of_the_maximum_size_is_accepted() -> None:
    rest = TOKEN_CHARACTERS_MAX - len(assemble({}, {"x": ""}, unsigned))
    text = assemble({}, {"x": "a" * (rest * 3 // 4)}, unsigned)
    assert TOKEN_CHARACTERS_MAX - 4 <= len(text) <= TOKEN_CHARACTERS_MAX
    assert parse_jwt(text).claims["x"]


@given(st.text(max_size=200) | st.lists(st.text(alphabet="ab_-.=", max_size=9), max_size=6).map(".".join))
def test_arbitrary_text_as_jwt_raises_no_unexpected_error(text: str) -> None:
    try:
        parse_jwt(text)
    except MalformedJwt:
        pass


@given(st.dictionaries(st.text(), st.none() | st.booleans() | st.integers(-(2**60), 2**60) | st.text()))
def test_strict_json_parser_returns_valid_objects_unchanged(value: dict[str, object]) -> None:
    assert strict_object(json.dumps(value).encode(), "it") == value


def test_untrusted_jwt_value_cannot_inject_into_a_log_line() -> None:
    assert quote_untrusted("a\nb\x1b[31m\u202e") == "'a\\nb\\x1b[31m\\u202e'"
    assert len(quote_untrusted("x" * 5000)) == SHOWN_MAX + 3
