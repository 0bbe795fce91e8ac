"""Headers and claims: what must be there, what it must say, at which moment."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from rivven.identity.oidc.issuers import TrustedIssuer
from rivven.identity.oidc.jwt_claims import ClaimRefused, SignatureHeader, read_claims, read_header
from tests.shipped.issuer import AUDIENCE, claims

NAME = "https://issuer.example"
ISSUER = TrustedIssuer(NAME, frozenset({AUDIENCE, "other"}), clock_skew_ms=30_000)
NOW_S = 1_700_000_000
NOW = NOW_S * 1000


def good(**members: Any) -> dict[str, Any]:
    return claims(NAME, now=NOW_S, **members)


@pytest.mark.parametrize(
    ("header", "read"),
    [
        ({"alg": "ES256"}, SignatureHeader("ES256", None)),
        ({"alg": "RS256", "kid": "k", "typ": "JWT"}, SignatureHeader("RS256", "k")),
        ({"alg": "RS256", "kid": "k", "typ": "jwt"}, SignatureHeader("RS256", "k")),
        ({"alg": "RS256", "kid": "k", "typ": "at+jwt"}, SignatureHeader("RS256", "k")),
        ({"alg": "RS256", "kid": "k", "typ": "application/AT+JWT"}, SignatureHeader("RS256", "k")),
        (
            {"alg": "RS256", "kid": "k", "jku": "https://evil.example", "jwk": {}, "x5u": "x", "x5c": []},
            SignatureHeader("RS256", "k"),
        ),
    ],
)
def test_valid_jwt_headers_are_accepted(header: dict[str, Any], read: SignatureHeader) -> None:
    assert read_header(header, ISSUER) == read


@pytest.mark.parametrize(
    ("header", "reason"),
    [
        ({}, "alg: None"),
        ({"alg": "none"}, "alg: 'none'"),
        ({"alg": "HS256"}, "alg: 'HS256'"),
        ({"alg": "PS256"}, "alg: 'PS256'"),
        ({"alg": "es256"}, "alg: 'es256'"),
        ({"alg": ["ES256"]}, "alg: "),
        ({"alg": "ES256", "crit": ["exp"], "exp": 1}, "crit: "),
        ({"alg": "ES256", "crit": []}, "crit: "),
        ({"alg": "ES256", "typ": "dpop+jwt"}, "typ: 'dpop"),
        ({"alg": "ES256", "typ": None}, "typ: None"),
        ({"alg": "ES256", "typ": 7}, "typ: 7"),
        ({"alg": "ES256", "kid": 7}, "kid: "),
        ({"alg": "ES256", "kid": ""}, "kid: "),
        ({"alg": "ES256", "kid": "k" * 257}, "kid: "),
    ],
)
def test_invalid_jwt_headers_are_refused(header: dict[str, Any], reason: str) -> None:
    with pytest.raises(ClaimRefused, match=f"^{reason}"):
        read_header(header, ISSUER)


def test_issuer_limited_to_access_tokens_refuses_other_jwt_types() -> None:
    strict = replace(ISSUER, token_types=frozenset({"at+jwt"}))
    assert read_header({"alg": "ES256", "typ": "at+jwt"}, strict)
    for header in ({"alg": "ES256"}, {"alg": "ES256", "typ": "JWT"}):
        with pytest.raises(ClaimRefused, match=r"^typ: "):
            read_header(header, strict)


def test_claims_of_a_valid_jwt_are_read() -> None:
    found = read_claims(good(jti="7", groups=["a"]), ISSUER, NOW)
    assert (found.name, found.subject, found.token_id, found.groups) == ("alice", "alice", "7", ())
    assert found.expires_at_ms == NOW + 300_000
    assert found.issued_at_ms == NOW


@pytest.mark.parametrize(
    ("members", "reason"),
    [
        ({"aud": None}, "aud: the token's audience is missing"),
        ({"aud": "else"}, "aud: 'else' names no"),
        ({"aud": ["else", "rivven2"]}, "aud: "),
        ({"aud": []}, "aud: "),
        ({"aud": {"rivven": 1}}, "aud: the token's audience is missing, or neither"),
        ({"aud": [AUDIENCE, 7]}, "aud: the token's audience is missing, or neither"),
        ({"exp": None}, "exp: missing"),
        ({"exp": NOW_S - 30}, "exp: expired 30 s ago"),
        ({"exp": NOW_S - 1e9}, "exp: expired"),
        ({"exp": "1900000000"}, "exp: the token's claim is not a number"),
        ({"exp": True}, "exp: the token's claim is not a number"),
        ({"exp": 1e300}, "exp: the token's claim is not a valid Unix time"),
        (
            {"exp": 10**400},
            "exp: the token's claim is not a valid Unix time",
        ),  # more than a floating point number can hold
        ({"exp": -1}, "exp: the token's claim is not a valid Unix time"),
        ({"nbf": NOW_S + 31}, "nbf: 31 s in the future"),
        ({"nbf": "soon"}, "nbf: the token's claim is not a number"),
        ({"iat": NOW_S + 31}, "iat: 31 s in the future"),
        ({"iat": []}, "iat: the token's claim is not a number"),
        ({"cnf": {"jkt": "x"}}, "cnf: "),
        ({"sub": None}, "sub: the token's claim is missing"),
        ({"sub": ""}, "sub: the token's claim is missing"),
        ({"sub": 7}, "sub: the token's claim is missing, or not a string"),
        ({"jti": 7}, "jti: the token's claim is not a string"),
    ],
)
def test_invalid_jwt_claims_are_refused(members: dict[str, Any], reason: str) -> None:
    with pytest.raises(ClaimRefused, match=f"^{reason}"):
        read_claims(good(**members), ISSUER, NOW)


def test_null_time_claim_is_refused_and_not_treated_as_missing() -> None:
    for name in ("exp", "nbf", "iat"):
        with pytest.raises(ClaimRefused, match=f"^{name}: the token's claim is not a number"):
            read_claims(good() | {name: None}, ISSUER, NOW)


@pytest.mark.parametrize(
    "members",
    [
        {"aud": [AUDIENCE]},
        {"aud": ["else", "other"]},
        {"exp": NOW_S + 0.5},
        {"nbf": NOW_S + 30, "iat": NOW_S + 30},
        {"iat": None},
        {"nbf": 0},
    ],
)
def test_valid_variants_of_jwt_claims_are_accepted(members: dict[str, Any]) -> None:
    assert read_claims(good(**members), ISSUER, NOW).name == "alice"


def test_clock_skew_allows_a_late_jwt_login_but_lengthens_no_session() -> None:
    assert read_claims(good(exp=NOW_S + 1), ISSUER, NOW).expires_at_ms == NOW + 1_000
    assert read_claims(good(exp=NOW_S - 29), ISSUER, NOW).expires_at_ms == NOW + 1_000
    exact = replace(ISSUER, clock_skew_ms=0)
    with pytest.raises(ClaimRefused, match="expired 0 s ago"):
        read_claims(good(exp=NOW_S), exact, NOW)


@pytest.mark.parametrize(
    ("path", "said"),
    [
        (
            "groups",
            {"_claim_names": {"groups": "src1"}, "_claim_sources": {"src1": {"endpoint": "https://x"}}},
        ),
        ("groups", {"hasgroups": True}),
        ("groups", {"hasgroups": "true"}),
        ("/groups", {"hasgroups": True}),
        ("groups", {"groups": [], "_claim_names": {"groups": "src1"}}),
        ("/realm/roles", {"_claim_names": {"realm": "src1"}}),
        ("groups", {"_claim_names": "groups"}),
    ],
)
def test_jwt_with_a_groups_overage_claim_is_refused_instead_of_treated_as_having_no_groups(
    path: str, said: dict[str, Any]
) -> None:
    """Entra ID does so above 200; a rule that denies one of them something would not apply."""
    with pytest.raises(ClaimRefused, match=f"^{path}: the issuer has left the groups out of the token"):
        read_claims(good(**said), replace(ISSUER, groups_claim=path), NOW)
    assert read_claims(good(**said), ISSUER, NOW).groups == (), "where nobody asks for groups"


def test_jwt_overage_marker_for_another_claim_does_not_affect_its_groups() -> None:
    said = {"_claim_names": {"address": "src1"}, "hasgroups": False, "groups": ["a"]}
    assert read_claims(good(**said), replace(ISSUER, groups_claim="groups"), NOW).groups == ("a",)
    said = {"roles": ["r"], "hasgroups": True}
    assert read_claims(good(**said), replace(ISSUER, groups_claim="roles"), NOW).groups == ("r",)


def test_configured_jwt_claims_supply_the_name_and_the_groups() -> None:
    issuer = replace(ISSUER, principal_claim="email", groups_claim="groups")
    found = read_claims(good(email="a@b.example", groups=["x", "y", "x"]), issuer, NOW)
    assert (found.name, found.groups, found.subject) == ("a@b.example", ("x", "y"), "alice")
    assert read_claims(good(email="a", groups="x"), issuer, NOW).groups == ("x",)
    assert read_claims(good(email="a"), issuer, NOW).groups == ()
    assert read_claims(good(email="a", groups=""), issuer, NOW).groups == ()
    with pytest.raises(ClaimRefused, match=r"^email: the token's claim is missing"):
        read_claims(good(), issuer, NOW)
    for wrong in (7, {"x": 1}, ["x", 7], [""]):
        with pytest.raises(ClaimRefused, match=r"^groups: "):
            read_claims(good(email="a", groups=wrong), issuer, NOW)


def test_nested_jwt_claim_is_read_by_its_path() -> None:
    issuer = replace(ISSUER, groups_claim="/realm_access/roles", principal_claim="/person/name")
    found = read_claims(
        good(realm_access={"roles": ["dev"]}, person={"name": "Al"}) | {"realm_access/roles": ["no"]},
        issuer,
        NOW,
    )
    assert (found.name, found.groups) == ("Al", ("dev",))
    assert read_claims(good(realm_access=["dev"], person={"name": "Al"}), issuer, NOW).groups == ()
    dotted = replace(ISSUER, groups_claim="https://rivven.example/groups")
    assert read_claims(good(**{"https://rivven.example/groups": ["x"]}), dotted, NOW).groups == ("x",)
