"""Passwords in the clear: one derivation for a storm of logins, and a right one gets through an attack.

The verifiers here wait for the test, so that what runs and what waits is known exactly.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator
from dataclasses import dataclass, field

import pytest

from rivven.errors import ErrorCode
from rivven.identity import password_check_queue
from rivven.identity.authenticator import Authenticated, Credential, Rejected
from rivven.identity.password_check_queue import NO_ROOM_TEXT, THREADS, PasswordVerifications
from rivven.testing.canary import leaks
from rivven.types import Principal
from tests.unit.clock import ManualClock

HERE, THERE = "10.0.0.1", "10.0.0.2"


@dataclass
class Gate:
    """Lets derivations through, or holds them until opened; counts them."""

    right: str
    checked: list[str] = field(default_factory=list)
    opened: threading.Event = field(default_factory=threading.Event)

    def check(self, password: str) -> bool:
        self.checked.append(password)
        assert self.opened.wait(10)
        return password == self.right


class Directory:
    def __init__(self) -> None:
        self.gate = Gate("right")
        self.gate.opened.set()
        self.decoy = Gate("no password at all")
        self.decoy.opened = self.gate.opened
        self.version = 1
        self.names = {"ann", "bob", *(f"user{i}" for i in range(50))}

    def identity(self, name: str) -> Authenticated | None:
        if name not in self.names:
            return None
        return Authenticated(Principal("User", name), credential=Credential("password", name, self.version))

    def find(self, name: str) -> str | None:
        return name if name in self.names else None

    def password_verifier(self, name: str) -> Gate | None:
        return self.gate if name in self.names else None


class Clock(ManualClock):
    """A clock the test moves."""

    seconds = 1000.0

    def monotonic(self) -> float:
        return self.seconds


class World:
    def __init__(self, **limits: int) -> None:
        self.directory, self.clock = Directory(), Clock()
        self.passwords = PasswordVerifications(
            self.directory,
            lambda _user: self.directory.decoy,
            self.clock,
            lambda size: b"p" * size,
            **limits,
        )

    async def verify(self, user: str, password: str, host: str = HERE) -> Authenticated | Rejected:
        return await self.passwords.verify(user, password, host)

    def start(self, user: str, password: str, host: str = HERE) -> asyncio.Task[Authenticated | Rejected]:
        return asyncio.get_running_loop().create_task(self.verify(user, password, host))

    async def occupied(self) -> list[asyncio.Task[Authenticated | Rejected]]:
        """Both threads are busy until the gate opens."""
        self.directory.gate.opened.clear()
        tasks = [self.start(f"user{40 + i}", "guess", "192.0.2.9") for i in range(THREADS)]
        await settled()
        assert self.passwords.waiting == 0
        return tasks

    @property
    def checked(self) -> int:
        return len(self.directory.gate.checked) + len(self.directory.decoy.checked)


async def settled() -> None:
    for _ in range(20):
        await asyncio.sleep(0)


@pytest.fixture
async def world() -> AsyncIterator[World]:
    made = World(per_address_max=4, total_max=8)
    yield made
    made.directory.gate.opened.set()
    made.passwords.close()


async def test_password_check_accepts_the_right_password_and_rejects_wrong_ones_and_unknown_users(
    world: World,
) -> None:
    right = await world.verify("ann", "right")
    assert isinstance(right, Authenticated)
    assert right.principal == Principal("User", "ann")
    assert await world.verify("ann", "wrong") == Rejected("wrong password (user 'ann')")
    assert await world.verify("eve", "right") == Rejected("wrong password (unknown user [hidden])")
    assert (world.directory.gate.checked, world.directory.decoy.checked) == (["right", "wrong"], ["right"])


async def test_cached_login_of_one_tenants_user_does_not_work_for_another_tenant(world: World) -> None:
    other = Directory()
    other.gate.right = "another"
    assert isinstance(await world.verify("ann", "right"), Authenticated)
    assert isinstance(
        await world.passwords.verify_user_password(world.directory, "ann", "right", HERE, ("acme", 1)),
        Authenticated,
    )
    for tenant in ("zeta", 3), ("acme", 5):
        assert isinstance(
            await world.passwords.verify_user_password(other, "ann", "right", HERE, tenant), Rejected
        )


async def test_password_guesses_at_many_names_of_one_tenant_evict_no_login_of_another(world: World) -> None:
    def start(user, password, tenant):
        return asyncio.create_task(
            world.passwords.verify_user_password(world.directory, user, password, HERE, tenant)
        )

    busy = await world.occupied()
    guesses = [start(f"user{number}", "guess", ("acme", 1)) for number in range(10)]
    right = start("ann", "right", ("zeta", 3))
    await settled()
    world.directory.gate.opened.set()
    assert isinstance(await right, Authenticated)
    await asyncio.gather(*busy, *guesses)


async def test_unknown_user_is_rejected_even_if_the_password_matches_its_fake_hash(world: World) -> None:
    assert isinstance(await world.verify("eve", "no password at all"), Rejected)


async def test_verified_password_is_cached_for_a_minute_and_no_longer(world: World) -> None:
    for _ in range(5):
        assert isinstance(await world.verify("ann", "right"), Authenticated)
    assert world.checked == 1
    world.clock.seconds += 59.9
    assert isinstance(await world.verify("ann", "right", THERE), Authenticated)
    assert world.checked == 1
    world.clock.seconds += 0.2  # using it does not keep it
    assert isinstance(await world.verify("ann", "right"), Authenticated)
    assert world.checked == 2


async def test_password_cache_entry_is_bound_to_user_password_and_credential_version(world: World) -> None:
    await world.verify("ann", "right")
    await world.verify("bob", "right")
    assert isinstance(await world.verify("ann", "right "), Rejected)
    assert world.checked == 3
    world.directory.version += 1
    await world.verify("ann", "right")
    assert world.checked == 4
    world.directory.gate.right = "new"
    world.directory.version += 1
    assert isinstance(await world.verify("ann", "right"), Rejected)


async def test_disabled_user_cannot_log_in_from_the_password_cache(world: World) -> None:
    await world.verify("ann", "right")
    world.directory.names.remove("ann")
    assert isinstance(await world.verify("ann", "right"), Rejected)


async def test_wrong_passwords_are_not_cached(world: World) -> None:
    for _ in range(3):
        await world.verify("ann", "wrong")
    assert world.checked == 3


async def test_password_cache_is_bounded(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(password_check_queue, "REMEMBERED_MAX", 2)
    for user in ("user1", "user2", "user3", "user3", "user2"):
        assert isinstance(await world.verify(user, "right"), Authenticated)
    assert world.checked == 3
    await world.verify("user1", "right")
    assert world.checked == 4


async def test_many_concurrent_identical_logins_share_one_key_derivation(world: World) -> None:
    busy = await world.occupied()
    storm = [world.start("ann", "right", f"10.1.0.{i}") for i in range(100)]
    await settled()
    assert world.passwords.waiting == 1
    world.directory.gate.opened.set()
    assert all(isinstance(item, Authenticated) for item in await asyncio.gather(*storm))
    await asyncio.gather(*busy)
    assert world.directory.gate.checked.count("right") == 1


async def test_queued_password_guesses_for_one_user_do_not_displace_another_users_login(
    world: World,
) -> None:
    busy = await world.occupied()
    guesses = [world.start("ann", f"guess{i}") for i in range(20)]
    await settled()
    login = world.start("bob", "right")
    more = [world.start("ann", f"more{i}") for i in range(20)]
    await settled()
    assert world.passwords.waiting == 4
    world.directory.gate.opened.set()
    assert isinstance(await login, Authenticated)
    refused = [await item for item in (*guesses, *more)]
    assert all(isinstance(item, Rejected) for item in refused)
    full = [item for item in refused if isinstance(item, Rejected) and "too many logins" in item.reason]
    assert len(full) == 37
    assert {(item.code, item.text) for item in full} == {(ErrorCode.REQUEST_TIMED_OUT, NO_ROOM_TEXT)}
    await asyncio.gather(*busy)
    assert world.passwords.refused_for_room == 37


async def test_previously_correct_password_is_verified_ahead_of_any_number_of_queued_guesses(
    world: World,
) -> None:
    assert isinstance(await world.verify("ann", "right"), Authenticated)
    world.clock.seconds += 3600
    # One thread stays busy with a decoy. Two threads could note their passwords in either order.
    world.directory.decoy.opened = threading.Event()
    world.directory.gate.opened.clear()
    stuck, busy = world.start("nobody", "guess", "192.0.2.9"), world.start("user40", "guess", "192.0.2.9")
    await settled()
    guesses = [world.start("ann", f"guess{i}") for i in range(20)]
    await settled()
    login = world.start("ann", "right")
    await settled()
    world.directory.gate.opened.set()
    assert isinstance(await login, Authenticated)
    await asyncio.gather(*guesses, busy)
    world.directory.decoy.opened.set()
    await stuck
    assert world.directory.gate.checked[1:3] == ["guess", "right"]


async def test_password_checks_are_served_round_robin_by_address(world: World) -> None:
    # One thread stays busy with a decoy. Two threads could note their passwords in either order.
    world.directory.decoy.opened = threading.Event()
    world.directory.gate.opened.clear()
    stuck, busy = world.start("nobody", "guess", "192.0.2.9"), world.start("user40", "guess", "192.0.2.9")
    await settled()
    crowd = [world.start("ann", f"guess{i}", HERE) for i in range(4)]
    await settled()
    alone = world.start("bob", "right", THERE)
    await settled()
    world.directory.gate.opened.set()
    await asyncio.gather(alone, *crowd, busy)
    world.directory.decoy.opened.set()
    await stuck
    waited = world.directory.gate.checked[1:]
    assert waited.index("right") <= 1
    assert isinstance(alone.result(), Authenticated)


async def test_password_queue_is_bounded_in_total_and_evicts_from_the_fullest_address(world: World) -> None:
    busy = await world.occupied()
    crowd = [world.start(f"user{i}", "guess", HERE) for i in range(4)]
    others = [world.start("ann", f"guess{i}", f"10.2.0.{i}") for i in range(4)]
    await settled()
    assert world.passwords.waiting == 8
    late = world.start("bob", "right", THERE)
    await settled()
    assert world.passwords.waiting == 8
    world.directory.gate.opened.set()
    assert isinstance(await late, Authenticated)
    outcomes = await asyncio.gather(*crowd)
    assert sum("too many" in outcome.reason for outcome in outcomes if isinstance(outcome, Rejected)) == 1
    await asyncio.gather(*others, *busy)


async def test_password_check_shared_by_two_addresses_continues_when_one_is_evicted_from_the_queue(
    world: World,
) -> None:
    busy = await world.occupied()
    guesses = [world.start("ann", f"guess{i}", HERE) for i in range(4)]
    await settled()
    shared = world.start("ann", "right", HERE)  # its address has no room: it is the one refused
    joined = world.start("ann", "right", THERE)
    await settled()
    world.directory.gate.opened.set()
    assert isinstance(await joined, Authenticated)
    await asyncio.gather(shared, *guesses, *busy)


async def test_disconnected_client_frees_its_place_in_the_password_queue(world: World) -> None:
    busy = await world.occupied()
    gone = [world.start("ann", f"guess{i}") for i in range(4)]
    await settled()
    for task in gone:
        task.cancel()
    await settled()
    assert world.passwords.waiting == 0
    login = world.start("ann", "right")
    await settled()
    world.directory.gate.opened.set()
    assert isinstance(await login, Authenticated)
    await asyncio.gather(*busy)
    assert not any("guess0" in item for item in world.directory.gate.checked)


async def test_old_password_is_rejected_if_it_is_changed_during_the_login(world: World) -> None:
    busy = await world.occupied()
    login = world.start("ann", "right")
    await settled()
    world.directory.version += 1
    world.directory.gate.opened.set()
    outcome = await login
    assert isinstance(outcome, Rejected)
    assert "changed or removed" in outcome.reason
    await asyncio.gather(*busy)


async def test_failed_key_derivation_rejects_the_login(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    def no_memory(_password: str) -> bool:
        raise MemoryError

    monkeypatch.setattr(world.directory.gate, "check", no_memory)
    assert isinstance(await world.verify("ann", "right"), Rejected)


@pytest.mark.parametrize(
    ("user", "password"),
    [("x" * 257, "right"), ("ann", "x" * 1025), ("ann", "\ud800"), ("\ud800", "right"), ("ann", "right\0")],
)
async def test_impossible_user_name_or_password_is_rejected_without_a_key_derivation(
    world: World, user: str, password: str
) -> None:
    assert isinstance(await world.verify(user, password), Rejected)
    assert world.checked == 0


async def test_token_given_as_password_is_checked_as_a_token_and_the_user_name_ignored(
    world: World,
) -> None:
    class Tokens:
        asked: tuple[str, str, int] = ("", "", 0)

        def verify(self, text: str, *, host: str, now_ms: int) -> Authenticated | Rejected:
            self.asked = (text, host, now_ms)
            return Authenticated(Principal("User", "owner"))

    assert isinstance(
        await world.verify("ann", "rvn_abc"), Rejected
    )  # no tokens here: a password like others
    tokens = world.passwords.tokens = Tokens()
    step = await world.verify("ann", "rvn_abc")
    assert step == Authenticated(Principal("User", "owner"))
    assert tokens.asked == ("rvn_abc", HERE, world.clock.now_ms())
    assert world.checked == 1


async def test_closing_the_password_checker_rejects_waiting_logins(world: World) -> None:
    busy = await world.occupied()
    waiting = world.start("ann", "right")
    await settled()
    world.passwords.close()
    outcome = await waiting
    assert isinstance(outcome, Rejected)
    world.directory.gate.opened.set()
    await asyncio.gather(*busy)


async def test_rejection_reasons_contain_no_password(world: World) -> None:
    outcomes = [await world.verify(user, "canary-Pa55word") for user in ("ann", "eve", "x" * 999)]
    assert not leaks(["canary-Pa55word"], {"reasons": repr(outcomes), "object": repr(vars(world.passwords))})
