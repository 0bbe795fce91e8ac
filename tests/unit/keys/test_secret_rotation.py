"""Rotation of secrets: durable before it counts, and no token that lives loses the key it needs."""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from rivven.errors import RivvenError
from rivven.identity.decoy_credentials import Decoys
from rivven.identity.tokens.token_format import HASH_KEYS_MAX, TokenHashKeys
from rivven.keys.secret_rotation import SecretRotation
from rivven.keys.secrets import SCRAM_DECOY, TOKEN_HASH, Secrets
from rivven.protocol.scram import ScramMechanism
from rivven.testing.files import CrashFiles, PowerCut
from tests.unit.clock import ManualClock
from tests.unit.log.harness import NOW


class World:
    """A disk and the tokens of one broker; `life` is a process over them."""

    def __init__(self) -> None:
        self.files = CrashFiles()
        self.files.make_directory("/data")
        self.entropy = random.Random(3).randbytes
        self.tokens: list[Any] = []
        self.life()

    def life(self) -> None:
        self.secrets = Secrets(self.files, "/data", self.entropy)
        load: Callable[[str], bytes] = lambda name: self.secrets.load_or_create(  # noqa: E731
            name, lambda: self.entropy(32)
        )
        self.keys = TokenHashKeys(load(TOKEN_HASH))
        self.decoys = Decoys(load(SCRAM_DECOY))
        self.rotation = SecretRotation(
            self.secrets, self.decoys, self.keys, lambda: self.tokens, ManualClock(NOW), self.entropy
        )

    def token(self, state: str = "active") -> str:
        """One under the newest key; the key's id."""
        secret = SimpleNamespace(key_id=self.keys.key_id)
        self.tokens.append(SimpleNamespace(state=lambda _now: state, secrets=lambda _now: [(1, secret)]))
        return self.keys.key_id


@pytest.fixture
def world() -> World:
    return World()


async def test_hash_key_rotation_gives_new_tokens_the_new_key_and_old_tokens_keep_theirs(
    world: World,
) -> None:
    old = world.token()
    made = await world.rotation.rotate(TOKEN_HASH)
    assert made.key_id == world.keys.key_id != old
    assert (made.kept, old in world.keys.key_ids) == (1, True)
    for _ in range(4):
        await world.rotation.rotate(TOKEN_HASH)
    assert old in world.keys.key_ids
    kept = world.keys.key_ids
    world.life()
    assert world.keys.key_ids == kept, "as after a restart"


async def test_hash_key_rotation_drops_keys_that_no_valid_token_needs(world: World) -> None:
    first = world.token("expired")
    second = (await world.rotation.rotate(TOKEN_HASH)).key_id
    await world.rotation.rotate(TOKEN_HASH)
    assert first in world.keys.key_ids, "a token that is being stored may be under it"
    last = (await world.rotation.rotate(TOKEN_HASH)).key_id
    assert first not in world.keys.key_ids
    assert world.keys.key_ids[0] == last and second in world.keys.key_ids
    assert len(world.keys.key_ids) == 3


async def test_hash_key_rotation_is_refused_at_the_maximum_number_of_keys(world: World) -> None:
    for _ in range(HASH_KEYS_MAX - 1):
        world.token()
        await world.rotation.rotate(TOKEN_HASH)
    world.token()
    before = world.keys.key_ids
    with pytest.raises(RivvenError, match="rotate or revoke the oldest tokens"):
        await world.rotation.rotate(TOKEN_HASH)
    assert world.keys.key_ids == before and len(before) == HASH_KEYS_MAX
    world.tokens.pop(0)
    await world.rotation.rotate(TOKEN_HASH)
    assert world.keys.key_ids[1:] == before[:-1], "the key of the token that went"


async def test_rotated_scram_decoy_key_applies_at_once_and_survives_a_restart(world: World) -> None:
    before = world.decoys.verifier("nobody", ScramMechanism.SCRAM_SHA_256)
    made = await world.rotation.rotate(SCRAM_DECOY)
    after = world.decoys.verifier("nobody", ScramMechanism.SCRAM_SHA_256)
    assert (made.key_id, made.kept) == ("", 0)
    assert after != before
    world.life()
    assert world.decoys.verifier("nobody", ScramMechanism.SCRAM_SHA_256) == after


async def test_rotation_after_a_leak_keeps_an_old_hash_key_only_for_a_valid_token(world: World) -> None:
    rotate = partial(world.rotation.rotate_leaked, TOKEN_HASH, at_any_cost=False, dry_run=False)
    unneeded = world.token("revoked")
    assert await rotate() == (0, ())
    needed = world.token()
    assert await rotate(dry_run=True) == (1, (needed,))
    assert world.keys.key_ids == (needed,) != (unneeded,)
    assert await rotate() == (1, (needed,))
    assert world.keys.key_ids[1:] == (needed,)
    assert await rotate(at_any_cost=True) == (1, ())
    world.life()
    assert len(world.keys.key_ids) == 1 and needed not in world.keys.key_ids


async def test_secret_rotation_refuses_names_that_it_does_not_manage(world: World) -> None:
    for name in ("audit-signing", ""):
        with pytest.raises(RivvenError, match="no such secret"):
            await world.rotation.rotate(name)


async def test_secret_rotation_does_not_overwrite_a_key_changed_outside_the_broker(world: World) -> None:
    world.secrets.rotate(TOKEN_HASH, lambda: b"x" * 32)
    with pytest.raises(RivvenError, match="restart"):
        await world.rotation.rotate(TOKEN_HASH)
    assert world.secrets.load(TOKEN_HASH) == b"x" * 32


async def test_power_cut_during_secret_rotation_leaves_either_the_old_or_the_new_keys() -> None:
    reached = set()
    for seed in range(3):
        for step in range(1, 12):
            world = World()
            used = world.token()
            await world.rotation.rotate(TOKEN_HASH)
            before = world.keys.key_ids
            world.files.sync_all("/")
            world.files.cut_power_at = world.files.operations + step
            try:
                await world.rotation.rotate(TOKEN_HASH)
                continue
            except PowerCut:
                assert world.keys.key_ids == before, "it does not count before it is durable"
            world.files.crash(random.Random(seed))
            world.life()
            assert used in world.keys.key_ids and world.keys.key_ids[-2:] == before
            reached.add(len(world.keys.key_ids))
    assert reached == {2, 3}
