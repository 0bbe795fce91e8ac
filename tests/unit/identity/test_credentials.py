"""Decoys for unknown users: stable, shaped like what tools store, and independent of who is stored."""

from __future__ import annotations

import pytest

from rivven.config.authentication import ScramConfig
from rivven.identity.credentials import DEFAULT_SHAPES, SHAPES_MAX, Decoys, VerifierShape
from rivven.identity.passwords import TYPED_ITERATIONS
from rivven.protocol import scram
from rivven.protocol.scram import ScramMechanism, ScramVerifier
from rivven_cli.commands import user

SHA_256, SHA_512 = ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512
KEY = b"k" * 32


def shape(one: ScramVerifier) -> VerifierShape:
    return VerifierShape(one.iterations, len(one.salt))


def test_decoy_credentials_are_spread_over_all_shapes_of_the_table() -> None:
    table = (VerifierShape(4096, 26), VerifierShape(8192, 32), VerifierShape(600_000, 32))
    decoys = Decoys(KEY, table)
    shapes = [shape(decoys.verifier(f"user{i}", SHA_256)) for i in range(600)]
    counts = {item: shapes.count(item) for item in table}
    assert sum(counts.values()) == 600
    assert all(120 < count < 280 for count in counts.values())


def test_new_decoy_shape_changes_only_the_decoys_that_take_it() -> None:
    table = (VerifierShape(8192, 32), VerifierShape(16384, 32))
    before = [Decoys(KEY, table).verifier(f"user{i}", SHA_256) for i in range(300)]
    larger = Decoys(KEY, (*table, VerifierShape(4096, 32)))
    after = [larger.verifier(f"user{i}", SHA_256) for i in range(300)]
    changed = [new for old, new in zip(before, after, strict=True) if new != old]
    assert 50 < len(changed) < 150
    assert {shape(new) for new in changed} == {VerifierShape(4096, 32)}


def test_decoy_credential_depends_only_on_the_name_and_the_secret_key() -> None:
    first, again = Decoys(KEY).verifier("mallory", SHA_256), Decoys(KEY).verifier("mallory", SHA_256)
    assert first == again
    assert Decoys(b"o" * 32).verifier("mallory", SHA_256).salt[:8] != first.salt[:8]


def test_decoy_has_one_shape_for_both_scram_mechanisms_but_different_salts() -> None:
    decoys = Decoys(KEY)
    for name in ("m", "n", "o"):
        short, long = decoys.verifier(name, SHA_256), decoys.verifier(name, SHA_512)
        assert shape(short) == shape(long)  # as of a user whose password was set for both
        assert short.salt != long.salt


def test_default_decoy_table_has_the_shapes_of_rivvens_and_kafkas_tools() -> None:
    assert {(8_192, 32), (600_000, 32), (4_096, 26)} <= set(DEFAULT_SHAPES)
    assert {(user.GENERATED_ITERATIONS, 32), (user.TYPED_ITERATIONS, 32)} <= set(DEFAULT_SHAPES)
    configured = ScramConfig().decoy_shapes
    assert [(item.iterations, item.salt_bytes) for item in configured] == list(DEFAULT_SHAPES)
    assert ScramConfig().iterations == TYPED_ITERATIONS


@pytest.mark.parametrize("shapes", [(), tuple(VerifierShape(4096 + i, 32) for i in range(SHAPES_MAX + 1))])
def test_table_of_decoy_shapes_is_bounded(shapes: tuple[VerifierShape, ...]) -> None:
    with pytest.raises(ValueError, match="shapes"):
        Decoys(KEY, shapes)


def test_no_password_matches_a_decoy_credential() -> None:
    decoy = Decoys(KEY, (VerifierShape(4096, 32),)).verifier("mallory", SHA_256)
    for password in ("", "mallory", "k" * 32):
        guess = scram.derive_verifier(SHA_256, password, decoy.salt, decoy.iterations)
        assert guess.stored_key != decoy.stored_key
    assert len(decoy.stored_key) == len(decoy.server_key) == 32
    assert decoy.stored_key != decoy.server_key


def test_any_user_name_has_a_decoy_credential() -> None:
    for name in ("", "\ud800", "\0", "x" * 10_000):
        assert Decoys(KEY).verifier(name, SHA_256).salt
