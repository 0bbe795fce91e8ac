"""Passwords against what is stored of them, and hashes that ask for too much."""

from __future__ import annotations

import pytest

from rivven.identity.decoy_credentials import Decoys
from rivven.identity.password_verifiers import Argon2Password, Argon2Shape, ScramPassword
from rivven.protocol.scram import ScramMechanism, derive_verifier
from rivven.testing.canary import leaks


def argon2(password: str) -> str:
    from argon2.low_level import Type, hash_secret

    return hash_secret(password.encode(), b"salt" * 4, 1, 64, 1, 16, Type.ID).decode()


@pytest.mark.parametrize("mechanism", list(ScramMechanism))
def test_scram_verifier_matches_only_its_own_password(mechanism: ScramMechanism) -> None:
    check = ScramPassword(derive_verifier(mechanism, "correct", b"salt" * 8, 4096)).check
    assert check("correct")
    assert not any(map(check, ("", "Correct", "correct ")))


def test_argon2id_hash_matches_only_its_own_password() -> None:
    check = Argon2Password(argon2("correct")).check
    assert check("correct")
    assert not any(map(check, ("", "Correct", "correct ", "correct\0")))


@pytest.mark.parametrize(
    "phc",
    [
        "",
        "$argon2i$v=19$m=64,t=1,p=1$c2FsdHNhbHRzYWx0$8iKb1CBTCdLkWeFAYwtnkA",
        "$argon2id$v=16$m=64,t=1,p=1$c2FsdHNhbHRzYWx0$8iKb1CBTCdLkWeFAYwtnkA",
        "$argon2id$v=19$m=64,t=1,p=1$c2FsdHNhbHRzYWx0$",
        "$argon2id$v=19$m=2097152,t=1,p=1$c2FsdHNhbHRzYWx0$8iKb1CBTCdLkWeFAYwtnkA",
        "$argon2id$v=19$m=64,t=1000,p=1$c2FsdHNhbHRzYWx0$8iKb1CBTCdLkWeFAYwtnkA",
        "$argon2id$v=19$m=64,t=0,p=1$c2FsdHNhbHRzYWx0$8iKb1CBTCdLkWeFAYwtnkA",
        "$argon2id$v=19$m=4096,t=1,p=64$c2FsdHNhbHRzYWx0$8iKb1CBTCdLkWeFAYwtnkA",
        "$argon2id$v=19$m=4,t=1,p=1$c2FsdHNhbHRzYWx0$8iKb1CBTCdLkWeFAYwtnkA",
        "$argon2id$v=19$m=64,t=1,p=1$c2FsdHNhbHRzYWx0$8iKb1CBTCdLkWeFAYwtnkA\n",
    ],
)
def test_malformed_or_too_costly_password_hashes_are_refused(phc: str) -> None:
    with pytest.raises(ValueError, match="Argon2id") as refused:
        Argon2Password(phc)
    assert "c2FsdHNhbHRzYWx0" not in str(refused.value)


def test_reprs_of_password_verifiers_contain_no_hash() -> None:
    scram = derive_verifier(ScramMechanism.SCRAM_SHA_256, "correct", b"canary-salt-here", 4096)
    phc = argon2("correct")
    shown = {"scram": repr(ScramPassword(scram)), "argon2": repr(Argon2Password(phc))}
    assert not leaks([scram.stored_key, scram.salt, phc[30:]], shown)


class TestDecoys:
    """What an unknown user's password is checked against."""

    def test_fake_password_hashes_for_unknown_users_cost_as_much_as_stored_scram_or_argon2_hashes(
        self,
    ) -> None:
        decoys, shape = Decoys(b"k" * 32), Argon2Shape(64, 1, 1)
        without = [decoys.password(f"user{i}", ()) for i in range(50)]
        assert all(isinstance(item, ScramPassword) for item in without)
        some = [decoys.password(f"user{i}", (shape,)) for i in range(200)]
        argon2 = [item for item in some if isinstance(item, Argon2Password)]
        assert 60 < len(argon2) < 140
        assert {item.shape for item in argon2} == {shape}

    def test_fake_password_hash_for_an_unknown_user_is_the_same_on_every_login(self) -> None:
        shapes = (Argon2Shape(64, 1, 1),)
        assert Decoys(b"k" * 32).password("m", shapes) == Decoys(b"k" * 32).password("m", shapes)

    def test_unknown_user_gets_the_same_fake_verifier_for_sasl_scram_and_sasl_plain(self) -> None:
        decoys = Decoys(b"k" * 32)
        plain = decoys.password("mallory", ())
        assert isinstance(plain, ScramPassword)
        assert plain.verifier == decoys.verifier("mallory", ScramMechanism.SCRAM_SHA_256)

    def test_no_password_matches_the_fake_password_hash_of_an_unknown_user(self) -> None:
        decoys = Decoys(b"k" * 32)
        names = [f"user{i}" for i in range(20)]
        kinds = {type(decoys.password(name, (Argon2Shape(64, 1, 1),))) for name in names}
        assert kinds == {ScramPassword, Argon2Password}
        cheap = [
            item
            for item in (decoys.password(name, (Argon2Shape(64, 1, 1),)) for name in names)
            if isinstance(item, Argon2Password)
        ]
        assert not any(item.check(password) for item in cheap for password in ("", "x", "k" * 32))
