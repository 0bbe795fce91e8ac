"""A user who invents producer ids leaves memory for the producers of others."""

from __future__ import annotations

import pytest

from rivven.api.producer_fair_shares import IDLE_MS, RECOUNT_MS
from rivven.errors import ErrorCode as E
from rivven.identity.authenticator import Authenticated
from rivven.types import Principal
from tests.unit.api.producing import Produced
from tests.unit.api.requests import context, produce
from tests.unit.cluster.data_plane import DataPlane, batch_of


@pytest.fixture
async def send(monkeypatch):
    monkeypatch.setattr("rivven.api.producer_fair_shares.ENTRIES_MAX", 20)
    made = Produced(DataPlane())
    for user in "greedy", "other":
        await made.plane.topic(user)
    clock = made.plane.clock
    began_ms = clock.ms

    async def send(user, producer_id, sequence=0, later_ms=0, topic=None, ahead_ms=0):
        asked = context()
        asked.session.set_identity(Authenticated(Principal("User", user)), "PLAIN")
        clock.ms = began_ms + later_ms
        asked.access.subject, asked.now_ms = asked.session.subject, clock.ms + ahead_ms
        batch = batch_of(b"v", producer_id=producer_id, producer_epoch=0, base_sequence=sequence)
        made.answers.clear()
        made.handler.start(asked, produce(topic or user, batch), made.answers.append)
        await made.wait()
        return made.codes()[0]

    return send


async def test_new_producer_ids_beyond_the_per_user_limit_are_refused_while_known_ones_continue(send):
    assert [await send("greedy", number) for number in range(20)] == [0] * 18 + [E.POLICY_VIOLATION] * 2
    assert await send("greedy", 0, sequence=1) == 0
    assert await send("other", 100) == 0


async def test_idle_producer_ids_are_evicted_when_a_user_reaches_the_producer_limit(send):
    assert [await send("greedy", number) for number in range(18)] == [0] * 18
    assert await send("greedy", 0, sequence=1, later_ms=IDLE_MS) == 0
    assert [await send("greedy", number, later_ms=IDLE_MS + 1) for number in range(20, 37)] == [0] * 17
    assert await send("greedy", 0, sequence=5, later_ms=IDLE_MS + 1) == E.OUT_OF_ORDER_SEQUENCE_NUMBER


async def test_producer_limit_evicts_no_idle_producer_after_a_suspicious_clock_jump(send):
    assert [await send("greedy", number) for number in range(18)] == [0] * 18
    assert await send("greedy", 20, ahead_ms=2 * IDLE_MS) == E.POLICY_VIOLATION


async def test_idle_producer_ids_are_evicted_even_just_after_the_limit_check_of_another_user(send):
    assert [await send("greedy", number) for number in range(18)] == [0] * 18
    assert await send("other", 100, later_ms=RECOUNT_MS) == 0
    assert await send("greedy", 20, later_ms=RECOUNT_MS + 1) == 0


@pytest.mark.medium
async def test_users_of_one_partition_are_not_charged_for_the_producers_of_each_other(send):
    """Six programs restart every hour. Their old producers go, so that they never fill the pool."""
    for hour in range(8):
        for user in range(6):
            number, later_ms = 10 * hour + user, hour * RECOUNT_MS
            assert await send(f"user{user}", number, later_ms=later_ms, topic="other") == 0
            # Each program stays active until its restart.
            assert await send(f"user{user}", number, 1, later_ms + RECOUNT_MS - 1, "other") == 0
