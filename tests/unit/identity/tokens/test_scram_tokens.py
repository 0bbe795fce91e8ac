"""SCRAM with ``tokenauth=true``: a token's id and secret take a user's path, and nothing tells them apart."""

from __future__ import annotations

import random
from base64 import b64encode
from typing import Any

import pytest

from rivven.identity.authenticator import Authenticated, Challenge, Rejected
from rivven.identity.scram import ScramAuthenticator, TokenLogins
from rivven.protocol import scram
from rivven.protocol.scram import ScramMechanism
from tests.unit.identity.token_store import NOW, Store, stored


class NoUsers:
    """Nobody has a password."""

    def scram_verifier(self, user: str, mechanism: ScramMechanism) -> None:
        return None

    def decoy_verifier(self, user: str, mechanism: ScramMechanism) -> Any:
        raise AssertionError("a login with tokenauth asked about users")

    def identity(self, user: str) -> None:
        return None


def login(
    store: Store | None,
    name: str,
    secret: bytes,
    mechanism: ScramMechanism = ScramMechanism.SCRAM_SHA_256,
    meanwhile: Any = None,
) -> Authenticated | Rejected:
    """The whole conversation; `meanwhile` happens between challenge and proof."""
    tokens = TokenLogins(mechanism, store.authentication, "10.0.0.1") if store is not None else None
    server = ScramAuthenticator(mechanism, NoUsers(), random.Random(1).randbytes, tokens)
    first = scram.client_first(name, "nonce-of-the-client", token_auth=True)
    challenge = server.step(first.message, NOW)
    if isinstance(challenge, Rejected):
        return challenge
    assert isinstance(challenge, Challenge)
    if meanwhile is not None:
        meanwhile()
    answer = scram.parse_server_first(challenge.token, first)
    final, expected = scram.client_final(mechanism, b64encode(secret).decode(), first, answer)
    result = server.step(final, NOW)
    assert isinstance(result, Authenticated | Rejected)
    if isinstance(result, Authenticated):
        scram.verify_server_final(result.token, expected)
    return result


@pytest.fixture
def store() -> Store:
    return Store()


@pytest.mark.parametrize("mechanism", list(ScramMechanism))
def test_scram_login_with_a_token_secret_authenticates_the_owner(
    store: Store, mechanism: ScramMechanism
) -> None:
    new = store.make(scope=("role:producer",))
    result = login(store, new.token_id, new.secret, mechanism)
    assert isinstance(result, Authenticated)
    assert str(result.principal) == "User:alice"
    assert (result.credential.kind, result.credential.id) == ("token", new.token_id)
    assert (result.expires_at_ms, result.scope) == (NOW + 1000, ("role:producer",))


def test_scram_accepts_both_token_secrets_during_a_rotation_overlap(store: Store) -> None:
    new = store.make()
    current = store.tokens[new.token_id].secret
    later = b"l" * 32
    store.change(new, secret=stored(later), version=2, previous=current, previous_until_ms=NOW + 10)
    old, fresh = login(store, new.token_id, new.secret), login(store, new.token_id, later)
    assert isinstance(old, Authenticated)
    assert isinstance(fresh, Authenticated)
    assert (old.credential.version, old.expires_at_ms) == (1, NOW + 10)
    assert (fresh.credential.version, fresh.expires_at_ms) == (2, NOW + 1000)
    store.change(new, previous_until_ms=NOW)
    assert isinstance(login(store, new.token_id, new.secret), Rejected)


def test_reason_for_a_failed_scram_token_login_goes_only_to_the_operator(store: Store) -> None:
    new, ended = store.make(), store.make(revoked_at_ms=NOW)
    reasons = []
    for name, secret in [
        (new.token_id, b"w" * 32),
        (ended.token_id, ended.secret),
        ("abcdefghijkl2345", b"w" * 32),
        ("alice", b"w" * 32),
    ]:
        result = login(store, name, secret)
        assert isinstance(result, Rejected)
        assert (result.token, result.text) == (b"", "")
        reasons.append(result.reason)
    assert reasons[0] == f"SCRAM client-final: wrong proof (API token '{new.token_id}')"
    assert reasons[1] == f"SCRAM client-final: wrong proof (API token '{ended.token_id}' is revoked)"
    assert reasons[2] == "SCRAM client-final: wrong proof (unknown API token 'abcdefghijkl2345')"
    assert store.uses == []


def test_token_revoked_during_a_scram_login_is_rejected(store: Store) -> None:
    new = store.make()

    def rotate() -> None:
        store.change(new, secret=stored(b"n" * 32), version=2)

    rotated = login(store, new.token_id, new.secret, meanwhile=rotate)
    assert isinstance(rotated, Rejected)
    other = store.make()
    revoked = login(
        store, other.token_id, other.secret, meanwhile=lambda: store.change(other, revoked_at_ms=NOW)
    )
    assert isinstance(revoked, Rejected)
    assert "is revoked" in revoked.reason


def test_scram_token_login_is_refused_without_a_token_store() -> None:
    result = login(None, "abcdefghijkl2345", b"w" * 32)
    assert isinstance(result, Rejected)
    assert result.reason == "SCRAM client-first: this listener does not accept SCRAM logins with a token"
