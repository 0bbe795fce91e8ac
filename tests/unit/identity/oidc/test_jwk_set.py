"""Published keys: which are taken, for which algorithms, and which key a token gets."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rivven.identity.oidc.jwk_set import KEYS_MAX, NoMatchingKey, UnusableKeySet, parse_jwk_set
from tests.shipped.issuer import SigningKey

ES, OTHER_ES = SigningKey("ES256", "es"), SigningKey("ES256", "es2")
RS = SigningKey("RS256", "rs")


def document(*jwks: Any) -> bytes:
    return json.dumps({"keys": list(jwks)}).encode()


@pytest.mark.parametrize(
    "algorithm",
    ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"],
)
def test_every_jwt_algorithm_verifies_its_own_signatures_and_no_others(algorithm: str) -> None:
    private = RS.private if algorithm[:2] in ("RS", "PS") else None
    signer = SigningKey(algorithm, "k", private=private)
    key = parse_jwk_set(document(signer.jwk())).choose("k", algorithm)
    assert key is not None
    signature = signer.sign(b"text")
    assert key.verifies(algorithm, b"text", signature)
    assert not key.verifies(algorithm, b"texT", signature)
    for wrong in (b"", signature[:-1], signature + b"\0", bytes(len(signature)), b"\xff" * len(signature)):
        assert not key.verifies(algorithm, b"text", wrong)
    assert not key.verifies("none", b"text", b"")
    assert not key.verifies("HS256", b"text", signature)


@pytest.mark.parametrize(
    ("jwk", "algorithms"),
    [
        (RS.jwk(), {"RS256"}),
        (RS.jwk(alg=None), {"RS256", "RS384", "RS512", "PS256", "PS384", "PS512"}),
        (RS.jwk(alg=None, use=None), {"RS256", "RS384", "RS512", "PS256", "PS384", "PS512"}),
        (RS.jwk(alg="PS512", key_ops=["verify"]), {"PS512"}),
        (ES.jwk(alg=None), {"ES256"}),
        (RS.jwk(x5u="https://evil.example", x5c=["AAAA"], jku="https://evil.example"), {"RS256"}),
    ],
)
def test_jwk_determines_which_algorithms_it_verifies(jwk: dict[str, Any], algorithms: set[str]) -> None:
    [key] = parse_jwk_set(document(jwk)).keys
    assert set(key.verifiers) == algorithms


@pytest.mark.parametrize(
    ("jwk", "reason"),
    [
        ({"kty": "oct", "k": "c2VjcmV0", "kid": "s", "alg": "HS256"}, "'oct'"),
        (RS.jwk(use="enc"), "not for signatures"),
        (RS.jwk(key_ops=["sign"]), "not for signatures"),
        (RS.jwk(key_ops=7), "not for signatures"),
        (RS.jwk(alg="HS256"), "'HS256' does not go with type RSA"),
        (RS.jwk(alg="ES256"), "'ES256' does not go with type RSA"),
        (RS.jwk(alg="none"), "'none' does not go"),
        (RS.jwk(alg=["RS256"]), "does not go"),
        (RS.jwk(kid=7), "kid"),
        (RS.jwk(kid="k" * 257), "kid"),
        (RS.jwk(n="AQAB"), "damaged|bits"),
        (RS.jwk(n=None), "damaged"),
        (RS.jwk(e=7), "damaged"),
        (ES.jwk(crv="secp256k1"), "'secp256k1' are not supported"),
        (ES.jwk(crv="P-384", alg=None), "damaged"),
        (ES.jwk(x=ES.jwk()["y"]), "damaged"),
        (ES.jwk(kty=None), "'None'"),
        (SigningKey("RS256", bits=1024).jwk(), "1024 bits"),
        ("a text", "not a JSON object"),
    ],
)
def test_unusable_jwks_are_skipped_and_reported(jwk: Any, reason: str) -> None:
    found = parse_jwk_set(document(jwk, ES.jwk()))
    assert [key.kid for key in found.keys] == ["es"]
    [why] = found.left_out
    assert why.startswith("key 0: ")
    with pytest.raises(UnusableKeySet, match=reason):
        parse_jwk_set(document(jwk))


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"[]",
        b'{"keys": {}}',
        b'{"keys": []}',
        b'{"keys": 7}',
        b"{}",
        document(*[ES.jwk()] * (KEYS_MAX + 1)),
        b'{"keys": [], "keys": []}',
    ],
)
def test_jwk_set_without_usable_keys_is_refused(data: bytes) -> None:
    with pytest.raises(UnusableKeySet, match="key set"):
        parse_jwk_set(data)


@given(
    st.dictionaries(
        st.sampled_from(["kty", "crv", "n", "e", "x", "y", "alg", "use", "kid", "key_ops"]),
        st.none()
        | st.integers()
        | st.text(max_size=8)
        | st.sampled_from(["RSA", "EC", "OKP", "P-256", "AQAB"]),
    )
)
def test_arbitrary_jwk_raises_only_unusable_key_set(jwk: dict[str, Any]) -> None:
    try:
        parse_jwk_set(document(jwk))
    except UnusableKeySet:
        pass


def test_jwk_set_chooses_the_key_by_kid_and_none_for_an_unknown_kid() -> None:
    keys = parse_jwk_set(document(ES.jwk(), RS.jwk()))
    chosen = keys.choose("rs", "RS256")
    assert chosen is not None and chosen.kid == "rs"
    assert keys.choose("unknown", "RS256") is None


@pytest.mark.parametrize(
    ("jwks", "kid", "algorithm", "reason"),
    [
        ([ES.jwk(), RS.jwk()], None, "ES384", r"alg: ES384 is not what the key is for \(ES256, RS256\)"),
        (
            [ES.jwk()] * 17,
            None,
            "ES256",
            "kid: missing from the token, and 17 keys of the issuer are for ES256",
        ),
        ([ES.jwk(), RS.jwk()], "rs", "ES256", r"alg: ES256 is not what the key is for \(RS256\)"),
        ([RS.jwk()], None, "HS256", "alg: HS256 is not"),
        ([ES.jwk()] * 17, "es", "ES256", "kid: 'es' is not unique, and 17 keys"),
    ],
)
def test_jwk_set_raises_no_matching_key_if_no_key_fits_or_too_many(
    jwks: list[Any], kid: str | None, algorithm: str, reason: str
) -> None:
    with pytest.raises(NoMatchingKey, match=reason):
        parse_jwk_set(document(*jwks)).choose(kid, algorithm)


@pytest.mark.parametrize("listed", [[ES, ES], [ES, OTHER_ES], [OTHER_ES] * 15 + [ES]])
def test_kid_that_is_listed_twice_verifies_the_signatures_of_its_keys_and_no_other(listed) -> None:
    neighbour = SigningKey("ES256", "neighbour")
    keys = parse_jwk_set(document(*(key.jwk(kid="twice") for key in listed), neighbour.jwk()))
    chosen = keys.choose("twice", "ES256")
    assert chosen is not None
    for signer in listed:
        assert chosen.verifies("ES256", b"text", signer.sign(b"text"))
    for signer in (neighbour, SigningKey("ES256", "twice")):
        assert not chosen.verifies("ES256", b"text", signer.sign(b"text"))


def test_jwt_without_kid_is_tried_with_every_fitting_key() -> None:
    """RFC 7515 4.1.4: it is optional."""
    keys = parse_jwk_set(document(ES.jwk(), OTHER_ES.jwk(kid="other"), RS.jwk()))
    chosen = keys.choose(None, "ES256")
    assert chosen is not None
    for signer in (ES, OTHER_ES):
        assert chosen.verifies("ES256", b"text", signer.sign(b"text"))
        assert not chosen.verifies("ES256", b"else", signer.sign(b"text"))
    assert not chosen.verifies("ES256", b"text", RS.sign(b"text"))
    assert not chosen.verifies("RS256", b"text", RS.sign(b"text"))


def test_single_jwk_needs_no_kid_and_one_kid_may_name_keys_of_two_types() -> None:
    assert parse_jwk_set(document(ES.jwk(kid=None))).choose(None, "ES256") is not None
    assert parse_jwk_set(document(ES.jwk())).choose(None, "ES256") is not None
    both = parse_jwk_set(document(ES.jwk(kid="k"), RS.jwk(kid="k")))
    chosen = both.choose("k", "RS256")
    assert chosen is not None and set(chosen.verifiers) == {"RS256"}


def test_private_key_published_in_a_jwk_set_by_mistake_is_not_kept() -> None:
    numbers = RS.private.private_numbers()
    found = parse_jwk_set(document(RS.jwk(d="c2VjcmV0LWV4cG9uZW50", p="AQAB", q="AQAB")))
    assert "c2VjcmV0" not in repr(found)
    [key] = found.keys
    assert not hasattr(key.verifiers["RS256"].args[0].key, "private_numbers")  # type: ignore[attr-defined]
    assert numbers.public_numbers.n
