"""API tokens decided: who gets which error, what ends when, what is kept and what is forgotten."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest
from msgspec.structs import replace

from rivven.cluster.metadata import tokens as t
from rivven.cluster.metadata.controller import MetadataMachine
from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.cluster.metadata.token_records import (
    TOKEN_CODECS,
    Token,
    TokenOrigin,
    TokensForgotten,
    TokenStored,
)
from rivven.errors import ErrorCode, RivvenError
from rivven.protocol.scram import ScramMechanism, derive_verifier
from rivven.types import Principal
from tests.unit.cluster.metadata.controller import do
from tests.unit.cluster.metadata.token_world import ALICE, BOB, DAY, NOW, issue, secret


def run(machine: MetadataMachine, command: Any, now_ms: int = NOW) -> Any:
    return do(machine, command, now_ms)


def tokens(machine: MetadataMachine) -> t.Tokens:
    return machine.image.of(t.Tokens)


def code_of(machine: MetadataMachine, command: Any, now_ms: int = NOW) -> ErrorCode:
    with pytest.raises(RivvenError) as caught:
        machine.decide(command, 1, now_ms)
    return caught.value.code


def test_issued_token_stores_all_its_fields_and_survives_a_snapshot(machine: MetadataMachine) -> None:
    command = issue(
        "one",
        label="service-a",
        renewers=(BOB,),
        scope=("topic:orders-*:produce",),
        allowed_cidrs=("10.0.0.0/8",),
        local_owner=True,
    )
    token = run(machine, command)
    assert isinstance(token, Token)
    assert (token.expires_at_ms, token.max_expires_at_ms) == (NOW + DAY, NOW + 7 * DAY)
    run(machine, t.RotateToken("one", secret(2), overlap_ms=DAY))
    run(machine, t.RecordTokenUses((("one", NOW + 5, "10.1.1.1"),)))
    copy = MetadataMachine(EffectiveBrokerConfigs(1, {}))
    for event in machine.snapshot():
        copy.apply(copy.decode(copy.encode(event)))
    assert list(tokens(copy)) == list(tokens(machine))
    kept = tokens(copy).find("one")
    assert kept is not None
    assert (kept.version, kept.last_used_ms, kept.last_used_from) == (2, NOW + 5, "10.1.1.1")
    assert kept.previous == secret(1)


JWT_ORIGIN = TokenOrigin("jwt", "id-1", "https://issuer", "alice", issued_at_ms=0)
CERTIFICATE_ORIGIN = TokenOrigin("certificate", "ab" * 32, "CN=CA", serial="a3f")


@pytest.mark.parametrize("origin", [JWT_ORIGIN, CERTIFICATE_ORIGIN, TokenOrigin("jwt")])
def test_api_token_keeps_the_credential_it_was_created_with_through_rotation_and_renewal(
    machine: MetadataMachine, origin: TokenOrigin
) -> None:
    assert run(machine, issue("one", origin=origin)).origin == origin
    assert run(machine, t.RotateToken("one", secret(2))).origin == origin
    assert run(machine, t.RenewToken(secret(2).digest, ALICE, 1)).origin == origin
    newer = replace(origin, id="newer")
    assert run(machine, t.RotateToken("one", secret(3), origin=newer)).origin == newer


def test_token_records_from_before_origins_were_stored_are_read(machine: MetadataMachine) -> None:
    token = run(machine, issue("one"))
    codec = TOKEN_CODECS[0]
    document = codec.members(TokenStored(token))
    assert "origin" not in document
    assert codec.build(document) == TokenStored(token)


def test_api_token_is_refused_if_its_creators_subject_is_too_long_to_be_revoked(
    machine: MetadataMachine,
) -> None:
    run(machine, issue("one", origin=replace(JWT_ORIGIN, subject="x" * t.ORIGIN_CHARACTERS_MAX)))
    long = replace(JWT_ORIGIN, subject="x" * (t.ORIGIN_CHARACTERS_MAX + 1))
    for command in (issue("two", number=2, origin=long), t.RotateToken("one", secret(3), origin=long)):
        assert code_of(machine, command) is ErrorCode.INVALID_REQUEST


def test_token_validity_never_exceeds_its_maximum_lifetime(machine: MetadataMachine) -> None:
    token = run(machine, issue("one", lifetime_ms=1000, validity_ms=DAY))
    assert token.expires_at_ms == token.max_expires_at_ms == NOW + 1000


def test_only_the_owner_and_renewers_may_renew_a_token(machine: MetadataMachine) -> None:
    run(machine, issue("one", renewers=(BOB,)))
    digest = secret(1).digest
    assert run(machine, t.RenewToken(digest, BOB, 2 * DAY)).expires_at_ms == NOW + 2 * DAY
    assert run(machine, t.RenewToken(digest, ALICE, 99 * DAY)).expires_at_ms == NOW + 7 * DAY
    stranger = Principal("User", "eve")
    assert code_of(machine, t.RenewToken(digest, stranger, 1)) is ErrorCode.DELEGATION_TOKEN_OWNER_MISMATCH
    assert code_of(machine, t.ExpireToken(digest, stranger, -1)) is ErrorCode.DELEGATION_TOKEN_OWNER_MISMATCH
    assert code_of(machine, t.RenewToken(b"x" * 32, ALICE, 1)) is ErrorCode.DELEGATION_TOKEN_NOT_FOUND


def test_expiring_a_token_shortens_its_life_or_revokes_it_at_once(machine: MetadataMachine) -> None:
    run(machine, issue("one"))
    digest = secret(1).digest
    assert run(machine, t.ExpireToken(digest, ALICE, 10)).expires_at_ms == NOW + 10
    late = NOW + 10
    assert tokens(machine).find("one").state(late) == "expired"  # type: ignore[union-attr]
    for command in (t.RenewToken(digest, ALICE, 1), t.ExpireToken(digest, ALICE, 1)):
        assert code_of(machine, command, late) is ErrorCode.DELEGATION_TOKEN_EXPIRED
    assert run(machine, t.ExpireToken(digest, ALICE, -1), late).revoked_at_ms == late
    assert code_of(machine, t.ExpireToken(digest, ALICE, -1), late) is ErrorCode.DELEGATION_TOKEN_NOT_FOUND


def test_token_revocation_is_permanent_and_can_be_repeated(machine: MetadataMachine) -> None:
    run(machine, issue("one"))
    assert run(machine, t.RevokeToken("one")).state(NOW) == "revoked"
    assert machine.decide(t.RevokeToken("one"), 1, NOW + 9).events == ()
    assert code_of(machine, t.RevokeToken("two")) is ErrorCode.DELEGATION_TOKEN_NOT_FOUND
    again = t.RotateToken("one", secret(2))
    assert code_of(machine, again) is ErrorCode.DELEGATION_TOKEN_NOT_FOUND
    assert code_of(machine, t.RenewToken(secret(1).digest, ALICE, 1)) is ErrorCode.DELEGATION_TOKEN_NOT_FOUND


def test_all_tokens_of_an_owner_can_be_revoked_together(machine: MetadataMachine) -> None:
    run(machine, issue("one"))
    run(machine, issue("two", number=2))
    run(machine, issue("bobs", number=3, owner=BOB))
    assert run(machine, t.RevokeTokensOf(ALICE)) == 2
    assert {token.token_id for token in tokens(machine) if token.state(NOW) == "active"} == {"bobs"}
    assert run(machine, t.RevokeTokensOf(ALICE)) == 0


def test_token_rotation_works_with_and_without_overlap(machine: MetadataMachine) -> None:
    run(machine, issue("one"))
    rotated = run(machine, t.RotateToken("one", secret(2), overlap_ms=1000))
    assert rotated.secrets(NOW + 999) == ((2, secret(2)), (1, secret(1)))
    assert rotated.secrets(NOW + 1000) == ((2, secret(2)),)
    assert code_of(machine, t.RenewToken(secret(1).digest, ALICE, 1)) is ErrorCode.DELEGATION_TOKEN_NOT_FOUND
    again = run(machine, t.RotateToken("one", secret(3)))
    assert again.secrets(NOW) == ((3, secret(3)),)
    assert code_of(machine, t.RotateToken("one", secret(4), overlap_ms=-1)) is ErrorCode.INVALID_REQUEST
    late = NOW + 2 * DAY
    assert code_of(machine, t.RotateToken("one", secret(4)), late) is ErrorCode.DELEGATION_TOKEN_EXPIRED


def test_recording_a_token_use_does_not_bump_the_metadata_version_and_ignores_unknown_tokens(
    machine: MetadataMachine,
) -> None:
    run(machine, issue("one"))
    version = tokens(machine).version
    run(machine, t.RecordTokenUses((("one", 5, "h"), ("gone", 6, "h"))))
    assert tokens(machine).version == version
    assert machine.decide(t.RecordTokenUses((("gone", 6, "h"),)), 1, NOW).events == ()


@pytest.mark.parametrize(
    "wrong",
    [
        {"lifetime_ms": 0},
        {"lifetime_ms": t.LIFETIME_MAX_MS + 1},
        {"validity_ms": 0},
        {"label": "x" * 129},
        {"label": "a\nb"},
        {"renewers": (BOB,) * 33},
        {"allowed_cidrs": ("10.0.0.0/8",) * 33},
        {"scope": ()},
        {"scope": ("role:x",) * 65},
        {"scope": ("x" * 513,)},
    ],
)
def test_token_request_with_out_of_range_fields_is_refused(
    machine: MetadataMachine, wrong: dict[str, Any]
) -> None:
    assert code_of(machine, issue("one", **wrong)) is ErrorCode.INVALID_REQUEST


def test_token_id_cannot_be_used_twice(machine: MetadataMachine) -> None:
    run(machine, issue("one"))
    assert code_of(machine, issue("one", number=2)) is ErrorCode.INVALID_REQUEST


def test_valid_tokens_per_owner_are_bounded(
    machine: MetadataMachine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(t, "TOKENS_PER_OWNER_MAX", 2)
    run(machine, issue("one"))
    run(machine, issue("two", number=2))
    assert code_of(machine, issue("three", number=3)) is ErrorCode.POLICY_VIOLATION
    run(machine, issue("bobs", number=4, owner=BOB))
    run(machine, t.RevokeToken("one"))
    run(machine, issue("three", number=3))


def test_expired_api_tokens_stay_listed_for_a_week_unless_the_token_limit_is_reached(
    machine: MetadataMachine, monkeypatch: pytest.MonkeyPatch
) -> None:
    run(machine, issue("one", lifetime_ms=1000))
    run(machine, issue("two", number=2))
    week = NOW + 1000 + t.LISTED_AFTER_END_MS
    assert TokensForgotten(("one",)) not in machine.decide(issue("x", number=9), 1, week - 1).events
    outcome = machine.decide(issue("x", number=9), 1, week)
    assert outcome.events[0] == TokensForgotten(("one",))
    monkeypatch.setattr(t, "TOKENS_MAX", 2)
    run(machine, issue("three", number=3), NOW + 1000)
    assert [token.token_id for token in tokens(machine)] == ["two", "three"]
    assert code_of(machine, issue("four", number=4), NOW + 1000) is ErrorCode.POLICY_VIOLATION


def test_forgotten_token_leaves_no_entry_in_the_lookup_tables(machine: MetadataMachine) -> None:
    run(machine, issue("one"))
    machine.apply(TokensForgotten(("one", "never-was")))
    assert len(tokens(machine)) == 0
    assert tokens(machine).of_owner(ALICE) == []
    assert code_of(machine, t.RenewToken(secret(1).digest, ALICE, 1)) is ErrorCode.DELEGATION_TOKEN_NOT_FOUND


def test_token_secrets_are_not_shown_in_reprs(machine: MetadataMachine) -> None:
    verifier = derive_verifier(ScramMechanism.SCRAM_SHA_256, "pw", b"saltsalt", 4096)
    hidden = dataclasses.replace(secret(1), digest=b"DIGEST-DIGEST", verifiers=(verifier,))
    token = replace(run(machine, issue("one")), secret=hidden)
    assert "DIGEST" not in repr(TokenStored(token))
    assert "saltsalt" not in repr(token)
    assert hidden.verifier(ScramMechanism.SCRAM_SHA_256) is verifier
    assert hidden.verifier(ScramMechanism.SCRAM_SHA_512) is None
