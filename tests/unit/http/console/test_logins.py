"""When the session of a browser ends."""

from __future__ import annotations

import asyncio
import os

import pytest

from rivven.clock import SystemClock
from rivven.http.admin.problem_details import Problem
from rivven.http.console import logins as module
from rivven.http.console.logins import IDLE_SECONDS, LIFETIME_SECONDS, LOGINS_PER_PRINCIPAL_MAX, Logins
from rivven.http.remote_endpoint import HttpPeer
from rivven.identity.authenticator import Authenticated
from rivven.identity.sessions import Sessions
from rivven.types import Principal
from tests.unit.clock import ManualClock, WanderingClock

PEER = HttpPeer("127.0.0.1", tls=True)


class World:
    """Its wall clock stands still, as if somebody kept setting it back."""

    def __init__(self):
        self.seconds = 0
        self.sessions = Sessions()
        self.logins = Logins(self.sessions, self, os.urandom)

    def monotonic(self):
        return self.seconds

    def now_ms(self):
        return 0

    def log_in(self, name="alice", **more):
        return self.logins.begin(Authenticated(Principal("User", name), **more), "BASIC", PEER)

    def works(self, secrets, peer=PEER, active=True):
        try:
            return bool(self.logins.find(*secrets, peer, active=active))
        except Problem as problem:
            assert problem.status == 401
            return False


@pytest.mark.parametrize(
    ("active", "expires_at_ms", "seconds"),
    [(False, None, IDLE_SECONDS), (True, None, LIFETIME_SECONDS), (True, 120_000, 120)],
)
async def test_console_session_expires_after_its_lifetime(active, expires_at_ms, seconds):
    world = World()
    secrets = world.log_in(expires_at_ms=expires_at_ms)
    while world.works(secrets, active=active):
        world.seconds += 60
    assert (world.seconds, len(world.sessions)) == (seconds, 0)


async def test_console_session_expires_even_without_a_request(monkeypatch):
    monkeypatch.setattr(module, "IDLE_SECONDS", 0.01)
    world, ended = World(), asyncio.Event()
    world.logins = Logins(world.sessions, SystemClock(), os.urandom)
    world.sessions.ended = lambda _session: ended.set()
    world.log_in()
    await ended.wait()
    assert len(world.sessions) == 0


async def test_wall_clock_jump_does_not_end_a_console_session():
    world, clock = World(), WanderingClock(ManualClock())
    world.logins = Logins(world.sessions, clock, os.urandom)
    secrets = world.log_in()
    clock.leap(2000 * LIFETIME_SECONDS)
    assert world.works(secrets)


async def test_console_session_works_only_from_its_login_address():
    world = World()
    secrets = world.log_in()
    assert not world.works(secrets, HttpPeer("127.0.0.2", tls=True))
    assert world.works(secrets)


async def test_credential_revoked_during_a_console_login_leaves_no_session():
    world = World()
    world.sessions.validators.append(lambda _subject, _credential: "revoked")
    with pytest.raises(Problem):
        world.log_in()
    assert len(world.sessions) == 0


async def test_console_sessions_of_one_tenant_leave_room_for_other_tenants(monkeypatch):
    def log_in(name, realm):
        return world.logins.begin(Authenticated(Principal("User", name, realm)), "BASIC", PEER)

    monkeypatch.setattr(module, "LOGINS_MAX", 40)
    world = World()
    world.sessions.realm_validators = []
    with pytest.raises(Problem, match="503"):
        [log_in(f"user{number}", "acme/prod") for number in range(40)]
    assert world.works(log_in("user1", "zeta/prod")) and world.works(world.log_in())


async def test_many_console_logins_evict_only_the_same_users_sessions(monkeypatch):
    monkeypatch.setattr(module, "LOGINS_MAX", LOGINS_PER_PRINCIPAL_MAX + 1)
    world = World()
    bob = world.log_in("bob")
    first, *others = [world.log_in() for _ in range(LOGINS_PER_PRINCIPAL_MAX + 1)]
    assert not world.works(first) and all(map(world.works, [bob, *others]))
    with pytest.raises(Problem, match="503"):
        world.log_in("carol")


async def test_console_session_needs_the_client_certificate_of_its_login_to_stay_trusted():
    world, problems = World(), {}
    peer = HttpPeer(PEER.host, True, b"alice", still_trusted=lambda: problems.get("alice"))
    secrets = world.logins.begin(Authenticated(Principal("User", "alice")), "BASIC", peer)
    assert not world.works(secrets, PEER)
    assert world.works(secrets, peer)
    problems["alice"] = "it is revoked"
    assert not world.works(secrets, peer)
