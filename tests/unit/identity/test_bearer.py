"""Whose a bearer token is: ours go to the store, all others to the verifier of JWTs."""

from __future__ import annotations

import pytest

from rivven.identity.authenticator import Authenticated, Rejected
from rivven.identity.bearer import BearerAuthentication
from tests.unit.identity.bearing import HOST, NOW, Tokens, World, as_it_is, token


def test_bearer_token_goes_to_the_token_store_or_the_jwt_verifier_by_its_form() -> None:
    bearer = BearerAuthentication(Tokens(), World().verifier)
    own, foreign = bearer.verify("rvn_good", HOST, NOW), bearer.verify(token(), HOST, NOW)
    assert isinstance(own, Authenticated) and own.principal.name == "owner"
    assert isinstance(foreign, Authenticated) and foreign.principal.name == "kc-alice"
    assert bearer.verify("rvn_bad", HOST, NOW) == Rejected("no such token")
    assert isinstance(bearer.verify(token(aud="else"), HOST, NOW), Rejected)


@pytest.mark.parametrize("text", ["rvn_good", token(), ""])
def test_bearer_token_is_refused_without_a_token_store_or_jwt_verifier(text: str) -> None:
    assert isinstance(BearerAuthentication().verify(text, HOST, NOW), Rejected)


def test_bearer_authentication_calls_its_callback_for_every_accepted_or_rejected_token() -> None:
    bearer = BearerAuthentication(Tokens(), World().verifier)
    seen: list[object] = []
    for text in ("rvn_good", "rvn_bad", token(), "garbage"):
        bearer.verify(text, HOST, NOW, lambda verdict: seen.append(verdict) or as_it_is(verdict))  # type: ignore[func-returns-value]
    assert [type(item) for item in seen] == [Authenticated, Rejected, Authenticated, Rejected]
