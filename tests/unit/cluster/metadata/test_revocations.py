"""Revocations: stored, replaced, forgotten after their end, and found by what a credential says of itself."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest
from msgspec.structs import replace

from rivven.cluster.metadata.controller import MetadataMachine
from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.cluster.metadata.revocations import (
    CERTIFICATE_FINGERPRINT,
    CERTIFICATE_SERIAL,
    JWT_ID,
    JWT_SUBJECT,
    Revocation,
    Revocations,
    Revoke,
    TakeBack,
)
from rivven.cluster.metadata.token_records import TokenOrigin
from rivven.cluster.metadata.tokens import RevokeToken
from rivven.errors import ErrorCode, RivvenError
from rivven.identity.authenticator import Credential
from rivven.machine.state_machine import JournalRecord
from tests.unit.cluster.metadata.controller import do
from tests.unit.cluster.metadata.token_world import issue

CERTIFICATE = Credential("certificate", "ab" * 32, issuer="CN=CA", subject="CN=shop", serial="a3f")
JWT = Credential("jwt", "id-1", issuer="https://issuer", subject="alice", issued_at_ms=1000)


class World:
    def __init__(self) -> None:
        self.machine = MetadataMachine(EffectiveBrokerConfigs(1, {}))

    def submit(self, command: Any, now_ms: int = 0) -> Any:
        return do(self.machine, command, now_ms)

    @property
    def family(self) -> Revocations:
        return self.machine.image.of(Revocations)


@pytest.fixture
def world() -> World:
    return World()


@pytest.mark.parametrize(
    ("entry", "credential"),
    [
        (Revocation(CERTIFICATE_FINGERPRINT, "ab" * 32), CERTIFICATE),
        (Revocation(CERTIFICATE_SERIAL, "a3f"), CERTIFICATE),
        (Revocation(CERTIFICATE_SERIAL, "a3f", "CN=CA"), CERTIFICATE),
        (Revocation(JWT_ID, "id-1"), JWT),
        (Revocation(JWT_ID, "id-1", "https://issuer"), JWT),
        (Revocation(JWT_SUBJECT, "alice", "https://issuer", 1001), JWT),
        (Revocation(JWT_SUBJECT, "alice", "https://issuer", 1), dataclasses.replace(JWT, issued_at_ms=None)),
    ],
)
def test_revoked_credential_is_refused_until_the_revocation_is_removed(
    world: World, entry: Revocation, credential: Credential
) -> None:
    assert world.family.reason(credential) is None
    stored = world.submit(Revoke(replace(entry, reason="stolen")))
    assert "stolen" in str(world.family.reason(credential))
    assert world.family.version == world.machine.image.version == 1
    assert [entry.id for entry in world.family.by_id.values()] == [stored.id]
    world.submit(TakeBack(stored.id))
    assert world.family.reason(credential) is None
    assert len(world.family) == 0


@pytest.mark.parametrize(
    "entry",
    [
        Revocation(CERTIFICATE_SERIAL, "a3f", "CN=Another CA"),
        Revocation(CERTIFICATE_SERIAL, "a3"),
        Revocation(JWT_ID, "id-1", "https://another"),
        Revocation(JWT_ID, "a3f"),
        Revocation(JWT_SUBJECT, "alice", "https://issuer", 1000),
        Revocation(JWT_SUBJECT, "bob", "https://issuer", 9999),
    ],
)
def test_revocation_does_not_match_other_credentials(world: World, entry: Revocation) -> None:
    world.submit(Revoke(entry))
    assert world.family.reason(CERTIFICATE) is None
    assert world.family.reason(JWT) is None
    assert world.family.reason(Credential("password", "alice")) is None


@pytest.mark.parametrize(
    "entry",
    [
        Revocation("user", "alice"),
        Revocation(JWT_ID, ""),
        Revocation(JWT_ID, "x" * 3000),
        Revocation(JWT_SUBJECT, "alice", "https://issuer"),
        Revocation(JWT_SUBJECT, "alice", "", 1000),
        Revocation(JWT_ID, "id-1", "", 1000),
        Revocation(CERTIFICATE_FINGERPRINT, "ab" * 32, "CN=CA"),
        Revocation(CERTIFICATE_SERIAL, "A3F"),
    ],
)
def test_revocation_that_could_never_match_is_refused(world: World, entry: Revocation) -> None:
    with pytest.raises(RivvenError) as refused:
        world.submit(Revoke(entry))
    assert refused.value.code == ErrorCode.INVALID_REQUEST


def test_expired_revocations_are_dropped_with_the_next_change(world: World) -> None:
    world.submit(Revoke(Revocation(JWT_ID, "old", forget_after_ms=500)))
    world.submit(Revoke(Revocation(JWT_ID, "new", forget_after_ms=5000)), now_ms=499)
    assert len(world.family) == 2
    world.submit(Revoke(Revocation(JWT_ID, "newer")), now_ms=500)
    assert [entry.value for entry in world.family.by_id.values()] == ["new", "newer"]


ORIGIN_JWT = TokenOrigin("jwt", "id-1", "https://issuer", "alice", issued_at_ms=1000)
ORIGIN_CERTIFICATE = TokenOrigin("certificate", "ab" * 32, "CN=CA", serial="a3f")


@pytest.mark.parametrize(
    ("entry", "origin"),
    [
        (Revocation(CERTIFICATE_FINGERPRINT, "ab" * 32, forget_after_ms=500), ORIGIN_CERTIFICATE),
        (Revocation(CERTIFICATE_SERIAL, "a3f", forget_after_ms=500), ORIGIN_CERTIFICATE),
        (Revocation(CERTIFICATE_SERIAL, "a3f", "CN=CA", forget_after_ms=500), ORIGIN_CERTIFICATE),
        (Revocation(JWT_ID, "id-1", forget_after_ms=500), ORIGIN_JWT),
        (Revocation(JWT_SUBJECT, "alice", "https://issuer", 1001, forget_after_ms=500), ORIGIN_JWT),
    ],
)
def test_expired_revocation_is_kept_while_a_token_created_with_that_credential_is_valid(
    world: World, entry: Revocation, origin: TokenOrigin
) -> None:
    """The certificate has ended by itself; what was made with it has not."""
    world.submit(issue("one", origin=origin), now_ms=0)
    world.submit(Revoke(entry))
    world.submit(Revoke(Revocation(JWT_ID, "a")), now_ms=600)
    assert world.family.reason(origin) is not None
    world.submit(RevokeToken("one"), now_ms=700)
    world.submit(Revoke(Revocation(JWT_ID, "b")), now_ms=800)
    assert world.family.reason(origin) is None


def test_repeated_revocation_replaces_the_earlier_one_even_after_it_expired(world: World) -> None:
    first = world.submit(Revoke(Revocation(JWT_ID, "id-1", forget_after_ms=500)))
    second = world.submit(Revoke(Revocation(JWT_ID, "id-1", reason="again")), now_ms=600)
    assert first.id == second.id
    assert [entry.reason for entry in world.family.by_id.values()] == ["again"]


def test_number_of_revocations_is_bounded(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rivven.cluster.metadata.revocations.REVOCATIONS_MAX", 1)
    world.submit(Revoke(Revocation(JWT_ID, "a")))
    with pytest.raises(RivvenError) as refused:
        world.submit(Revoke(Revocation(JWT_ID, "b")))
    assert refused.value.code == ErrorCode.POLICY_VIOLATION
    world.submit(Revoke(Revocation(JWT_ID, "a", reason="the same is no other")))


def test_removing_an_unknown_revocation_is_refused(world: World) -> None:
    with pytest.raises(RivvenError) as refused:
        world.submit(TakeBack("0" * 16))
    assert refused.value.code == ErrorCode.RESOURCE_NOT_FOUND


def test_metadata_snapshot_holds_all_revocations(world: World) -> None:
    entries = [
        Revocation(JWT_SUBJECT, "alice", "https://issuer", 1000, "left", 7, 9000),
        Revocation(CERTIFICATE_SERIAL, "a3f"),
    ]
    for entry in entries:
        world.submit(Revoke(entry))
    copy = World()
    for event in world.machine.snapshot():
        copy.machine.apply(copy.machine.decode(copy.machine.encode(event)))
    assert list(copy.family.by_id.values()) == entries


@pytest.mark.parametrize(
    ("entry", "members"),
    [
        (Revocation("jwt-id", "a"), '"of":"jwt-id","value":"a","revoked_at":0'),
        (
            Revocation("jwt-subject", "zoë", "https://id", 0, "left", 7, 9000),
            '"of":"jwt-subject","value":"zoë","revoked_at":7,"issuer":"https://id","issued_before":0,'
            '"reason":"left","forget_after":9000',
        ),
    ],
)
def test_revocation_records_keep_their_released_byte_format(machine, entry, members):
    (stored,) = machine.decide(Revoke(entry), 1, 0).events
    machine.apply(stored)
    (dropped,) = machine.decide(TakeBack(entry.id), 2, 0).events
    for event, key, value in [
        (stored, f"revoked/{entry.id}", f'\x01{{"kind":"revoked",{members}}}'),
        (dropped, "revocations-forgotten/1", f'\x01{{"kind":"revocations-forgotten","ids":["{entry.id}"]}}'),
    ]:
        record = JournalRecord(key.encode(), value.encode())
        assert machine.encode(event) == record and machine.decode(record) == event


def test_stored_revocation_is_loaded_even_if_no_request_could_create_it(machine):
    record = JournalRecord(b"", b'\x01{"kind":"revoked","of":"jwt-id","value":"%b"}' % (b"x" * 5000))
    assert machine.decode(record).entry.value == "x" * 5000


def test_stored_spellings_of_one_issuer_each_hold_until_they_are_removed(world: World) -> None:
    entries = [
        world.submit(Revoke(Revocation(CERTIFICATE_SERIAL, "a3f", name))) for name in ("/CN=CA", "CN = CA")
    ]
    for entry in entries:
        assert world.family.reason(CERTIFICATE)
        world.submit(TakeBack(entry.id))
    assert world.family.reason(CERTIFICATE) is None


def test_earlier_time_in_another_spelling_does_not_hide_a_subjects_revocation(world: World) -> None:
    world.submit(Revoke(Revocation(JWT_SUBJECT, "user:alice", "https://issuer/", 1001)))
    world.submit(Revoke(Revocation(JWT_SUBJECT, "alice", "https://issuer", 1)))
    assert world.family.reason(JWT)
