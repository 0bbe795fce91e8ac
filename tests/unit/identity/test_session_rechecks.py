"""Commits about identities recheck the sessions, soon and not more often than needed."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator
from typing import Any
from uuid import UUID

import pytest

from rivven.cluster.metadata.acls import AclsAdded
from rivven.cluster.metadata.topics import TopicCreated
from rivven.cluster.metadata.users import ScramDeleted
from rivven.identity.session_rechecks import RECHECK_INTERVAL_S, SESSIONS_PER_TURN, SessionsFollowMetadata
from rivven.protocol.scram import ScramMechanism
from tests.unit.waiting import until

DELETED = ScramDeleted("alice", ScramMechanism.SCRAM_SHA_256)


class World:
    """A metadata service that only commits, and a registry that only counts."""

    def __init__(self) -> None:
        self.now = 100.0
        self.listeners: list[Callable[[tuple[Any, ...]], None]] = []
        self.rechecks = 0
        self.sessions = 3
        self.asked: list[int] = []
        self.recheck_soon: Callable[[str], object] = str
        SessionsFollowMetadata(self, self, self)  # type: ignore[arg-type]

    def on_commit(self, listener: Callable[[tuple[Any, ...]], None]) -> None:
        self.listeners.append(listener)

    def all(self) -> Iterator[int]:
        return iter(range(self.sessions))

    def recheck(self, some: list[int]) -> int:
        if not some or some[0] == 0:
            self.rechecks += 1
        self.asked += some
        return len([item for item in some if item % 2])

    def monotonic(self) -> float:
        return self.now

    def now_ms(self) -> int:
        return int(self.now * 1000)

    def commit(self, *events: Any) -> None:
        self.listeners[0](events)


async def test_metadata_change_that_withdraws_access_rechecks_open_sessions_at_once() -> None:
    world = World()
    world.commit(DELETED)
    assert world.rechecks == 1


async def test_topic_and_acl_changes_trigger_no_recheck_of_open_sessions() -> None:
    world = World()
    world.commit(AclsAdded(()), TopicCreated("t", UUID(int=1), 1, {}, False))
    assert world.rechecks == 0


async def test_rapid_user_changes_share_one_recheck_of_open_sessions() -> None:
    world = World()
    for _ in range(5):
        world.commit(DELETED)
    assert world.rechecks == 1
    world.now += RECHECK_INTERVAL_S
    await asyncio.sleep(RECHECK_INTERVAL_S * 1.5)
    assert world.rechecks == 2, "what came after the first is not forgotten"
    world.now += 1
    world.commit(DELETED)
    assert world.rechecks == 3


async def test_recheck_of_many_sessions_takes_several_loop_turns_and_skips_none() -> None:
    world = World()
    world.sessions = 3 * SESSIONS_PER_TURN + 7
    world.commit(DELETED)
    assert len(world.asked) == SESSIONS_PER_TURN
    world.commit(DELETED)  # in the middle: what was asked already must be asked again
    for _ in range(5):
        await asyncio.sleep(0)
    assert world.asked == list(range(world.sessions))
    await asyncio.sleep(RECHECK_INTERVAL_S * 1.5)
    world.now += 1
    await until(lambda: len(world.asked) >= 2 * world.sessions)
    assert world.rechecks == 2
    assert len(world.asked) == 2 * world.sessions


async def test_session_recheck_finishes_when_the_count_is_a_multiple_of_the_batch_size() -> None:
    world = World()
    world.sessions = 2 * SESSIONS_PER_TURN
    world.commit(DELETED)
    for _ in range(5):
        await asyncio.sleep(0)
    assert world.asked == list(range(world.sessions))
    world.now += 1
    world.commit(DELETED)
    assert len(world.asked) == 3 * SESSIONS_PER_TURN


async def test_file_change_rechecks_sessions_in_batches_and_logs_the_result(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.INFO)
    world = World()
    world.sessions = 2 * SESSIONS_PER_TURN + 2
    world.commit(DELETED)
    for _ in range(5):
        await asyncio.sleep(0)
    assert caplog.messages == []
    world.now += 1
    for why in ("a", "b", "b"):
        world.recheck_soon(why)
    assert len(world.asked) == world.sessions + SESSIONS_PER_TURN
    assert caplog.messages == []
    for _ in range(5):
        await asyncio.sleep(0)
    assert caplog.messages == [f"a: {SESSIONS_PER_TURN + 1} sessions ended"]
    world.now += 1
    await asyncio.sleep(RECHECK_INTERVAL_S * 1.5)
    for _ in range(5):
        await asyncio.sleep(0)
    assert [text[:2] for text in caplog.messages] == ["a:", "b:"], "b came when the pass had begun"
