"""What happens to tokens without anybody asking: sessions end, uses are stored."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from rivven.cluster.metadata.tokens import RevokeToken, RotateToken
from rivven.core.tasks import Tasks
from rivven.identity.authenticator import Credential
from rivven.identity.sessions import Sessions
from rivven.identity.tokens.token_format import NewToken
from rivven.identity.tokens.token_maintenance import ApiTokens
from rivven.rights.authorizer import Subject
from tests.unit.api.token_world import ALICE, HOUR, TokenWorld, User


class Live:
    """A session of a token."""

    def __init__(self, number: int, credential: Credential) -> None:
        self.id = str(number)
        self.subject = Subject(ALICE, "10.0.0.1")
        self.credentials = (credential,)
        self.expires_at_ms = None
        self.connected_at_ms = 0
        self.client_software = ""
        self.still_trusted = lambda: None
        self.ended = ""
        self.gone = asyncio.Event()

    def end(self, reason: str) -> None:
        self.ended = reason
        self.gone.set()


class Users:
    """The users directory, as far as tokens ask."""

    def __init__(self, users: dict[str, User]) -> None:
        self._users = users
        self.on_change: list[Any] = []

    def find(self, name: str) -> User | None:
        return self._users.get(name)


class Running:
    """Tokens that are watched, over real metadata."""

    def __init__(self, tasks: Tasks) -> None:
        self.world = TokenWorld(tasks)
        self.tasks = tasks
        self.sessions = Sessions()
        self.users = Users(self.world.users)

    async def start(self) -> Running:
        await self.world.metadata.start()
        self.tokens = ApiTokens(
            self.world.metadata,
            self.users,  # type: ignore[arg-type]
            self.sessions,
            self.world.key,
            self.world.clock,
            self.tasks,
            realm_of=lambda _token: "",
        )
        self.tokens.start()
        await asyncio.sleep(0)
        return self

    def login(self, new: NewToken) -> Live:
        now_ms = self.world.clock.now_ms()
        proved = self.tokens.authentication.verify(new.text, host="10.0.0.1", now_ms=now_ms)
        session = Live(len(self.sessions) + 1, proved.credential)  # type: ignore[union-attr]
        self.sessions.add(session)  # type: ignore[arg-type]
        assert session.ended == ""
        return session

    async def later(self, ms: int) -> None:
        """Let time pass; a commit makes the watch look at the clock, as its timer would."""
        self.world.clock.at_ms += ms
        await self.world.issue()
        for _ in range(5):
            await asyncio.sleep(0)


@pytest.fixture
async def running() -> AsyncIterator[Running]:
    tasks = Tasks()
    yield await Running(tasks).start()
    await tasks.cancel_all()


async def settle() -> None:
    for _ in range(10):
        await asyncio.sleep(0)


async def test_session_ends_when_its_tokens_lifetime_is_shortened(running: Running) -> None:
    _, new = await running.world.issue()
    session = running.login(new)
    await running.world.service.expire(new.secret, ALICE, 1000)
    await running.later(999)
    assert session.ended == ""
    await running.later(1)
    assert session.ended == "the API token is expired"


async def test_session_of_a_rotated_token_secret_ends_with_the_overlap(running: Running) -> None:
    token, new = await running.world.issue()
    session = running.login(new)
    _, newer = await running.world.service.rotate(token.token_id, 500)
    other = running.login(newer)
    await running.later(499)
    assert (session.ended, other.ended) == ("", "")
    await running.later(1)
    assert (session.ended, other.ended) == ("the API token was rotated", "")


async def test_timer_ends_the_session_of_an_expired_token_unprompted(running: Running) -> None:
    """Real time: the pause until the next end is what the watch waits for."""
    running.world.clock.monotonic = asyncio.get_running_loop().time  # type: ignore[method-assign]
    _, new = await running.world.issue(lifetime_ms=100)
    session = running.login(new)
    await asyncio.wait_for(session.gone.wait(), 5)
    assert session.ended == "the API token is expired"


@pytest.mark.parametrize("days", [-365, 1])
async def test_clock_change_neither_ends_nor_prolongs_a_token_session(running: Running, days: int) -> None:
    token, new = await running.world.issue()
    _, newer = await running.world.service.rotate(token.token_id, HOUR // 2)
    old, session = running.login(new), running.login(newer)
    running.world.clock.set_by(days * 24 * HOUR)
    running.sessions.recheck()
    assert (old.ended, session.ended) == ("", "")
    await running.later(HOUR // 2)
    assert (old.ended, session.ended) == ("the API token was rotated", "")
    await running.later(HOUR)
    assert session.ended == "the API token is expired"


async def test_token_uses_are_stored_at_most_hourly_and_at_shutdown(running: Running) -> None:
    token, new = await running.world.issue(lifetime_ms=100 * HOUR, validity_ms=100 * HOUR)

    def stored() -> Any:
        return running.world.tokens.find(token.token_id).last_used_ms  # type: ignore[union-attr]

    first = running.world.clock.now_ms()
    running.login(new)
    await running.later(1)
    await settle()
    assert stored() == first
    running.login(new)
    await running.later(HOUR // 2)
    await settle()
    assert stored() == first
    last = running.world.clock.now_ms()
    running.login(new)
    await running.tokens.close()
    assert stored() == last
    listed = running.tokens.service.find(token.token_id)
    assert listed is not None
    assert (listed.last_used_ms, listed.last_used_from) == (last, "10.0.0.1")


@pytest.mark.medium
async def test_superseded_token_expiry_times_do_not_accumulate(running: Running) -> None:
    token, new = await running.world.issue()
    for _ in range(1_100):
        await running.world.service.renew(new.secret, ALICE, HOUR)
    assert len(running.tokens._ends) < 1_100
    await running.world.metadata.submit(RotateToken(token.token_id, token.secret, HOUR))
    await running.world.metadata.submit(RevokeToken(token.token_id))
