"""Decoys for unknown users: stable, shaped like what tools store, and independent of who is stored."""

from __future__ import annotations

import pytest

from rivven.config.authentication import ScramConfig
from rivven.identity.decoy_credentials import DEFAULT_SHAPES, SHAPES_MAX, Decoys, VerifierShape
from rivven.identity.passwords import TYPED_ITERATIONS
from rivven.protocol import scram
from rivven.protocol.scram import ScramMechanism, ScramVerifier
from rivven_cli.commands import user

SHA_256, SHA_512 = ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512
KEY = b"k" * 32


def shape(one: ScramVerifier) -> VerifierShape:
    return VerifierShape(one.iterations, len(one.salt))


def test_fake_scram_credentials_for_unknown_users_use_all_configured_salt_and_iteration_settings() -> None:
    table = (VerifierShape(4096, 26), VerifierShape(8192, 32), VerifierShape(600_000, 32))
    decoys = Decoys(KEY, table)
    shapes = [shape(decoys.verifier(f"user{i}", SHA_256)) for i in range(600)]
    counts = {item: shapes.count(item) for item in table}
    assert sum(counts.values()) == 600
    assert all(120 < count < 280 for count in counts.values())


def test_adding_a_salt_and_iteration_setting_changes_only_some_fake_credentials_of_unknown_users() -> None:
    table = (VerifierShape(8192, 32), VerifierShape(16384, 32))
    before = [Decoys(KEY, table).verifier(f"user{i}", SHA_256) for i in range(300)]
    larger = Decoys(KEY, (*table, VerifierShape(4096, 32)))
    after = [larger.verifier(f"user{i}", SHA_256) for i in range(300)]
    changed = [new for old, new in zip(before, after, strict=True) if new != old]
    assert 50 < len(changed) < 150
    assert {shape(new) for new in changed} == {VerifierShape(4096, 32)}


def test_fake_scram_credential_for_an_unknown_user_depends_only_on_the_name_and_the_secret_key() -> None:
    first, again = Decoys(KEY).verifier("mallory", SHA_256), Decoys(KEY).verifier("mallory", SHA_256)
    assert first == again
    assert Decoys(b"o" * 32).verifier("mallory", SHA_256).salt[:8] != first.salt[:8]


def test_fake_scram_credentials_share_iterations_across_mechanisms_but_have_different_salts() -> None:
    decoys = Decoys(KEY)
    for name in ("m", "n", "o"):
        short, long = decoys.verifier(name, SHA_256), decoys.verifier(name, SHA_512)
        assert shape(short) == shape(long)  # as of a user whose password was set for both
        assert short.salt != long.salt


def test_fake_scram_credentials_by_default_mimic_those_created_by_rivven_and_kafka_tools() -> None:
    assert {(8_192, 32), (600_000, 32), (4_096, 26)} <= set(DEFAULT_SHAPES)
    assert {(user.GENERATED_ITERATIONS, 32), (user.TYPED_ITERATIONS, 32)} <= set(DEFAULT_SHAPES)
    configured = ScramConfig().decoy_shapes
    assert [(item.iterations, item.salt_bytes) for item in configured] == list(DEFAULT_SHAPES)
    assert ScramConfig().iterations == TYPED_ITERATIONS


@pytest.mark.parametrize("shapes", [(), tuple(VerifierShape(4096 + i, 32) for i in range(SHAPES_MAX + 1))])
def test_number_of_salt_and_iteration_settings_for_fake_scram_credentials_is_bounded(
    shapes: tuple[VerifierShape, ...],
) -> None:
    with pytest.raises(ValueError, match="shapes"):
        Decoys(KEY, shapes)


def test_no_password_matches_the_fake_scram_credential_of_an_unknown_user() -> None:
    decoy = Decoys(KEY, (VerifierShape(4096, 32),)).verifier("mallory", SHA_256)
    for password in ("", "mallory", "k" * 32):
        guess = scram.derive_verifier(SHA_256, password, decoy.salt, decoy.iterations)
        assert guess.stored_key != decoy.stored_key
    assert len(decoy.stored_key) == len(decoy.server_key) == 32
    assert decoy.stored_key != decoy.server_key


def test_fake_scram_credential_can_be_derived_for_any_unknown_user_name() -> None:
    for name in ("", "\ud800", "\0", "x" * 10_000):
        assert Decoys(KEY).verifier(name, SHA_256).salt
