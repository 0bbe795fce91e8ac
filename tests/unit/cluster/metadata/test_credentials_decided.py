"""SCRAM credentials as KIP-554 alters them, and as the broker stores its own."""

from __future__ import annotations

import pytest

from rivven.cluster.metadata import users
from rivven.cluster.metadata.commands import AlterScram, ScramDeletion, ScramUpsertion, StoreScram
from rivven.cluster.metadata.controller import MetadataMachine
from rivven.errors import ErrorCode
from rivven.protocol.scram import ScramMechanism, derive_verifier, salted_password
from tests.unit.cluster.metadata.controller import decided

SALT = b"0123456789abcdef"
SHA_256, SHA_512 = ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512


def do(machine: MetadataMachine, command: AlterScram) -> dict[str, int | None]:
    reply, _ = decided(machine, command)
    return {user: None if error is None else int(error.code) for user, error in reply.items()}


def upsertion(user: str = "ann", mechanism: int = 1, iterations: int = 4096) -> ScramUpsertion:
    kind = ScramMechanism.from_code(mechanism) or SHA_256
    return ScramUpsertion(user, mechanism, iterations, SALT, salted_password(kind, "pw", SALT, 4096))


def test_stored_scram_verifier_matches_the_password(machine: MetadataMachine) -> None:
    assert do(machine, AlterScram(upsertions=(upsertion(), upsertion(mechanism=2)))) == {"ann": None}
    image = machine.image
    assert image.scram_verifier("ann", SHA_256) == derive_verifier(SHA_256, "pw", SALT, 4096)
    assert image.scram_verifier("ann", SHA_512) == derive_verifier(SHA_512, "pw", SALT, 4096)
    assert image.scram_users() == ["ann"]
    assert [credential.mechanism for credential in image.scram_credentials("ann")] == [SHA_256, SHA_512]


def test_deleting_a_scram_credential_leaves_nothing_to_log_in_with(machine: MetadataMachine) -> None:
    do(machine, AlterScram(upsertions=(upsertion(), upsertion(mechanism=2))))
    assert do(machine, AlterScram(deletions=(ScramDeletion("ann", 1),))) == {"ann": None}
    assert machine.image.scram_verifier("ann", SHA_256) is None
    assert do(machine, AlterScram(deletions=(ScramDeletion("ann", 2),))) == {"ann": None}
    assert machine.image.scram_users() == []
    assert not machine.image.has_credentials
    assert do(machine, AlterScram(deletions=(ScramDeletion("ann", 2),))) == {"ann": 91}


@pytest.mark.parametrize(
    ("command", "code"),
    [
        (AlterScram(upsertions=(upsertion(mechanism=3),)), ErrorCode.UNSUPPORTED_SASL_MECHANISM),
        (AlterScram(upsertions=(upsertion(user=""),)), ErrorCode.UNACCEPTABLE_CREDENTIAL),
        (AlterScram(upsertions=(upsertion(user="x" * 257),)), ErrorCode.UNACCEPTABLE_CREDENTIAL),
        (AlterScram(upsertions=(upsertion(iterations=4095),)), ErrorCode.UNACCEPTABLE_CREDENTIAL),
        (AlterScram(upsertions=(upsertion(iterations=1_000_001),)), ErrorCode.UNACCEPTABLE_CREDENTIAL),
        (
            AlterScram(upsertions=(ScramUpsertion("ann", 1, 4096, b"", b"x" * 32),)),
            ErrorCode.UNACCEPTABLE_CREDENTIAL,
        ),
        (
            AlterScram(upsertions=(ScramUpsertion("ann", 2, 4096, SALT, b"x" * 32),)),
            ErrorCode.UNACCEPTABLE_CREDENTIAL,
        ),
        (AlterScram(deletions=(ScramDeletion("ann", 1),)), ErrorCode.RESOURCE_NOT_FOUND),
        (AlterScram(deletions=(ScramDeletion("ann", 0),)), ErrorCode.UNSUPPORTED_SASL_MECHANISM),
        (AlterScram(deletions=(ScramDeletion("", 1),)), ErrorCode.UNACCEPTABLE_CREDENTIAL),
        (AlterScram(upsertions=(upsertion(), upsertion())), ErrorCode.DUPLICATE_RESOURCE),
        (AlterScram((ScramDeletion("ann", 1),), (upsertion(),)), ErrorCode.DUPLICATE_RESOURCE),
    ],
)
def test_invalid_scram_credential_changes_are_refused(
    machine: MetadataMachine, command: AlterScram, code: ErrorCode
) -> None:
    assert list(do(machine, command).values()) == [code]
    assert not machine.image.has_credentials


@pytest.mark.parametrize("iterations", [4096, 1_000_000])
def test_minimum_and_maximum_scram_iterations_are_accepted(machine: MetadataMachine, iterations: int) -> None:
    assert do(machine, AlterScram(upsertions=(upsertion(iterations=iterations),))) == {"ann": None}


def test_scram_changes_are_atomic_per_user_and_do_not_affect_other_users(
    machine: MetadataMachine,
) -> None:
    command = AlterScram(upsertions=(upsertion("ann"), upsertion("ann", 9), upsertion("bob")))
    assert do(machine, command) == {"ann": ErrorCode.UNSUPPORTED_SASL_MECHANISM, "bob": None}
    assert machine.image.scram_users() == ["bob"]


def test_user_limit_refuses_new_scram_users_but_lets_existing_ones_change(
    machine: MetadataMachine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(users, "USERS_MAX", 2)
    command = AlterScram(upsertions=tuple(upsertion(user) for user in ("a", "b", "c")))
    assert do(machine, command) == {"a": None, "b": None, "c": ErrorCode.POLICY_VIOLATION}
    assert do(machine, AlterScram(upsertions=(upsertion("a", 2),))) == {"a": None}


def test_scram_verifiers_stored_by_the_broker_may_exceed_the_iteration_limit(
    machine: MetadataMachine,
) -> None:
    verifier = derive_verifier(SHA_256, "pw", SALT, 20_000)
    decided(machine, StoreScram("admin", (verifier,)))
    assert machine.image.scram_verifier("admin", SHA_256) == verifier


def test_repr_of_a_scram_command_shows_no_secret() -> None:
    text = repr(upsertion())
    assert SALT.decode() not in text
    assert "salted_password" not in text
