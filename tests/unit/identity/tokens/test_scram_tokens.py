"""SCRAM with ``tokenauth=true``: a token's id and secret take a user's path, and nothing tells them apart."""

from __future__ import annotations

import random
from base64 import b64encode
from typing import Any

import pytest

from rivven.identity.authenticator import AuthContext, Authenticated, Challenge, Rejected
from rivven.identity.scram import TokenLogins, scram_sha_256, scram_sha_512
from rivven.protocol import scram
from rivven.protocol.scram import ScramMechanism
from rivven_shared.token_text import TOKEN_USER
from tests.unit.identity import directory
from tests.unit.identity.token_store import NOW, Store, stored

FACTORIES = {ScramMechanism.SCRAM_SHA_256: scram_sha_256, ScramMechanism.SCRAM_SHA_512: scram_sha_512}


def login(
    store: Store | None,
    name: str,
    secret: bytes,
    mechanism: ScramMechanism = ScramMechanism.SCRAM_SHA_256,
    meanwhile: Any = None,
    *,
    token_auth: bool = True,
    users: tuple[directory.Stored, ...] = (),
    begins_ms: int = NOW,
    ends_ms: int = NOW,
) -> Authenticated | Rejected:
    """The whole conversation, from 10.0.0.1; `meanwhile` happens between challenge and proof."""
    services = directory.services(directory.Store(*users))
    services.tokens = store.authentication if store is not None else None
    server = FACTORIES[mechanism](AuthContext("main", "10.0.0.1", True), services, random.Random(1).randbytes)
    first = scram.client_first(name, "nonce-of-the-client", token_auth=token_auth)
    challenge = server.step(first.message, begins_ms)
    if isinstance(challenge, Rejected):
        return challenge
    assert isinstance(challenge, Challenge)
    if meanwhile is not None:
        meanwhile()
    answer = scram.parse_server_first(challenge.token, first)
    final, expected = scram.client_final(mechanism, b64encode(secret).decode(), first, answer)
    result = server.step(final, ends_ms)
    assert isinstance(result, Authenticated | Rejected)
    if isinstance(result, Authenticated):
        scram.verify_server_final(result.token, expected)
    else:
        assert result.token == b"", "a refused client gets no proof of the server"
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


def test_scram_name_means_a_token_only_if_it_is_the_prefix_and_a_token_id(store: Store) -> None:
    new, password = store.make(), b"p" * 32
    verifier = scram.derive_verifier(
        ScramMechanism.SCRAM_SHA_256, b64encode(password).decode(), b"s" * 32, 4096
    )
    names = (new.token_id, f"{TOKEN_USER}bob")
    users = tuple(directory.Stored(name, verifiers=(verifier,)) for name in names)
    by_prefix = login(store, TOKEN_USER + new.token_id, new.secret, token_auth=False, users=users)
    assert (by_prefix.principal.name, by_prefix.credential.id) == ("alice", new.token_id)
    for name in names:
        assert login(store, name, password, token_auth=False, users=users).principal.name == name
    assert isinstance(login(store, new.token_id, password, users=users), Rejected)


def test_scram_token_login_is_allowed_only_from_the_tokens_addresses(store: Store) -> None:
    near, far = store.make(allowed_cidrs=("10.0.0.0/8",)), store.make(allowed_cidrs=("11.0.0.0/8",))
    assert isinstance(login(store, near.token_id, near.secret), Authenticated)
    assert isinstance(login(store, far.token_id, far.secret), Rejected)
    assert store.uses == [(near.token_id, NOW, "10.0.0.1")]


@pytest.mark.parametrize("rotated", [False, True])
def test_scram_token_secret_must_still_be_valid_when_the_proof_arrives(store: Store, rotated: bool) -> None:
    new, end = store.make(), NOW + 1000
    if rotated:
        current, end = store.tokens[new.token_id].secret, NOW + 10
        store.change(new, secret=stored(b"l" * 32), version=2, previous=current, previous_until_ms=end)
    last = login(store, new.token_id, new.secret, begins_ms=end - 1, ends_ms=end - 1)
    assert isinstance(last, Authenticated)
    assert isinstance(login(store, new.token_id, new.secret, begins_ms=end - 1, ends_ms=end), Rejected)
    # Its holder learns no more than a stranger: not even that the secret was right.
    assert "wrong proof" in login(store, new.token_id, new.secret, begins_ms=end, ends_ms=end).reason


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
    assert "alice" not in reasons[3], "what is no token id may be a secret in the wrong field"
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


def test_scram_challenges_for_unknown_token_ids_differ_like_those_for_real_ones(store: Store) -> None:
    logins = TokenLogins(ScramMechanism.SCRAM_SHA_256, store.authentication, "10.0.0.1")
    assert logins.decoy("abcdefghijkl2345").salt != logins.decoy("abcdefghijkl2346").salt


def test_scram_token_login_is_refused_without_a_token_store() -> None:
    result = login(None, "abcdefghijkl2345", b"w" * 32)
    assert isinstance(result, Rejected)
    assert result.reason == "SCRAM client-first: this listener does not accept SCRAM logins with a token"
