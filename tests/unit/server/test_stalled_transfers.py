"""A stalled request or response gives up shared memory when others need it. The tests move the clock."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import logging
from collections.abc import AsyncIterator
from typing import Any

import pytest

from rivven.api.memory_budget import Lease, MemoryBudget
from rivven.api.request_context import RequestContext
from rivven.clock import SystemClock
from rivven.protocol import messages as m
from rivven.server.listener import SWEEP_INTERVAL_S
from rivven.server.stalled_transfers import (
    REQUEST_SILENT_SECONDS_MAX,
    RESUME_SECONDS_MAX,
    STEP_SECONDS_MAX,
    THROTTLED_SECONDS_MAX,
)
from tests.unit.server.world import Wired, metadata, produce
from tests.unit.waiting import until

BUDGET_BYTES = 1 << 20
REQUEST = produce(1, 600_000)
"""The budget has room for only one of these."""

LONG_SECONDS = 2 * STEP_SECONDS_MAX


class World(SystemClock):
    """Connections that share one budget for requests. It is also their clock and their listener's sweep."""

    def __init__(self) -> None:
        self.now = 0.0
        self.requests = MemoryBudget(BUDGET_BYTES)
        self.clients: list[Wired] = []

    def monotonic(self) -> float:
        return self.now

    async def client(self, sent: bytes = b"") -> Wired:
        client = Wired(clock=self, requests=self.requests)
        self.clients.append(client)
        await client.send(sent)
        return client

    def another_waits(self) -> list[Lease]:
        """Ask for memory that is not free. The result gets the lease once it is granted."""
        granted: list[Lease] = []
        self.requests.lease_exactly(len(REQUEST), granted.append, "another")
        assert not granted
        return granted

    def sweep(self, seconds: float) -> None:
        """Let time pass. The event loop does not run meanwhile, so the connections read nothing."""
        for _ in range(round(seconds / SWEEP_INTERVAL_S)):
            self.now += SWEEP_INTERVAL_S
            for client in self.clients:
                client.connection.check_progress(self.now)


@pytest.fixture
async def world() -> AsyncIterator[World]:
    made = World()
    yield made
    for client in made.clients:
        await client.end()


async def test_silent_request_is_closed_with_a_warning_when_another_waits(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    silent = await world.client(REQUEST[:20_004])
    granted = world.another_waits()
    world.sweep(REQUEST_SILENT_SECONDS_MAX - 1)
    assert not silent.is_closed

    world.sweep(2)
    assert silent.is_closed
    assert granted
    [warning] = [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]
    assert "10.0.0.1: a request has stopped arriving for 5 s, at 20000 of" in warning
    assert "others wait for request memory (client: User:ANONYMOUS)" in warning


async def test_silent_request_keeps_its_memory_while_nobody_waits(world: World) -> None:
    client = await world.client(REQUEST[:20_000])
    world.sweep(LONG_SECONDS)
    await client.send(REQUEST[20_000:])
    await client.arrived(1)


async def test_slow_but_steady_request_arrives_although_another_waits(world: World) -> None:
    client = await world.client(REQUEST[:2_000])
    world.another_waits()
    for start in range(2_000, len(REQUEST), 2_000):
        world.sweep(REQUEST_SILENT_SECONDS_MAX - 1)
        await client.send(REQUEST[start : start + 2_000])
    await client.arrived(1)


async def test_request_that_grows_by_a_byte_a_second_is_closed_when_another_waits(world: World) -> None:
    client = await world.client(REQUEST[:20_000])
    granted = world.another_waits()
    for _ in range(int(STEP_SECONDS_MAX)):
        world.sweep(1)
        await client.send(b"r")
    assert not client.is_closed
    world.sweep(2)
    assert client.is_closed
    assert granted


async def test_silent_requests_in_the_queue_for_memory_do_not_each_get_the_full_time(world: World) -> None:
    for _ in range(10):
        await world.client(REQUEST[:20_000])
    healthy = await world.client(REQUEST[:100_000])
    world.sweep(REQUEST_SILENT_SECONDS_MAX + 1)
    await healthy.send(REQUEST[100_000:])
    await healthy.arrived(1)


async def test_vanished_clients_with_filled_sockets_each_get_only_the_time_to_resume(world: World) -> None:
    vanished = [await world.client(REQUEST[:100_000]) for _ in range(10)]
    healthy = await world.client(REQUEST[:100_000])
    while not all(client.is_closed for client in vanished):
        assert world.now < 2 * REQUEST_SILENT_SECONDS_MAX + 9 * (RESUME_SECONDS_MAX + SWEEP_INTERVAL_S)
        world.sweep(SWEEP_INTERVAL_S)
        await healthy.turn()
    await healthy.send(REQUEST[100_000:])
    await healthy.arrived(1)


async def test_waiter_that_exceeds_its_own_share_closes_no_connection_of_another_user(world: World) -> None:
    silent = await world.client(produce(1, 200_000)[:20_000])
    world.requests.lease_exactly(len(REQUEST), lambda _lease: None, "another")
    world.another_waits()
    world.sweep(LONG_SECONDS)
    assert not silent.is_closed

    world.requests.lease_exactly(300_000, lambda _lease: None, "a third")
    world.sweep(1)
    assert silent.is_closed


@pytest.mark.parametrize(
    ("holder", "waiting"), [("@shop/User:a", 1), ("@shop/User:b", 1), ("@bank/User:a", 0), ("User:a", 0)]
)
def test_tenant_that_exceeds_its_share_waits_only_for_its_own_users(holder: str, waiting: int) -> None:
    budget = MemoryBudget(BUDGET_BYTES)
    budget.lease_exactly(len(REQUEST), lambda _lease: None, "@shop/User:b")
    budget.lease_exactly(len(REQUEST), lambda _lease: None, "@shop/User:a")
    assert budget.count_waiters_helped_by(holder) == waiting


async def test_waiters_are_told_apart_where_a_sandbox_forbids_counting_unread_bytes(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    def forbidden(*_arguments: object) -> None:
        raise PermissionError

    monkeypatch.setattr(fcntl, "ioctl", forbidden)
    held: list[Lease] = []
    world.requests.lease_exactly(BUDGET_BYTES, held.append)
    healthy = await world.client(REQUEST[:100_000])
    silent = await world.client(REQUEST[:2_000])
    world.sweep(LONG_SECONDS)
    assert silent.is_closed
    held[0].release()
    await healthy.send(REQUEST[100_000:])
    await healthy.arrived(1)


async def test_request_that_waits_for_memory_with_a_filled_socket_is_not_blamed(world: World) -> None:
    held: list[Lease] = []
    world.requests.lease_exactly(BUDGET_BYTES, held.append)
    client = await world.client(REQUEST[:100_000])
    world.another_waits()
    world.sweep(LONG_SECONDS)
    held[0].release()
    await client.turn()
    world.sweep(RESUME_SECONDS_MAX - SWEEP_INTERVAL_S)
    await client.send(REQUEST[100_000:101_000])
    world.sweep(REQUEST_SILENT_SECONDS_MAX - 1)  # It has shown that it is alive.
    await client.send(REQUEST[101_000:])
    await client.arrived(1)


async def test_request_whose_bytes_the_loop_has_not_read_is_not_blamed(world: World) -> None:
    client = await world.client(REQUEST[:20_000])
    world.another_waits()
    client.peer.sendall(REQUEST[20_000:20_100])
    world.sweep(LONG_SECONDS)
    await client.send(REQUEST[20_100:])
    await client.arrived(1)


async def test_pause_of_the_whole_broker_does_not_count_as_a_clients_silence(world: World) -> None:
    client = await world.client(REQUEST[:20_000])
    world.another_waits()
    world.sweep(1)
    world.now += LONG_SECONDS
    world.sweep(1)
    assert not client.is_closed


async def test_throttled_request_that_has_just_begun_lends_its_memory_and_goes_on_later(world: World) -> None:
    client = await world.client(REQUEST[:20_000])
    granted = world.another_waits()
    client.connection._throttle(1)  # It ends only when the event loop runs again.
    world.sweep(LONG_SECONDS)
    assert granted
    assert not client.is_closed

    await until(lambda: world.requests.waiting == 1)
    granted[0].release()
    await client.send(REQUEST[20_000:])
    await client.arrived(1)
    assert world.requests.used_bytes == len(REQUEST) - 4


async def test_half_read_request_keeps_its_memory_through_a_usual_throttle_only(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    client = await world.client(REQUEST[:300_000])
    granted = world.another_waits()
    client.connection._throttle(300_000)
    world.sweep(THROTTLED_SECONDS_MAX - 1)
    assert not client.is_closed
    world.sweep(2)
    assert client.is_closed
    assert granted
    assert "has been held up by the client's quota" in caplog.text


async def with_large_response(world: World, responses: MemoryBudget) -> Wired:
    """A connection with a response that its socket cannot hold, and that takes 1 MiB of `responses`."""
    client = await world.client()

    async def answer(context: RequestContext, _request: Any) -> m.MetadataResponse:
        context.access.used = True
        context.lease = responses.lease_fair_share(1 << 20, 1 << 20)
        return m.MetadataResponse(
            brokers=[m.MetadataResponse.MetadataResponseBroker(host="h" * 30_000) for _ in range(30)]
        )

    client.metadata = answer
    await client.send(metadata(1))
    await until(lambda: not client.nothing_to_read())
    assert responses.used_bytes
    return client


async def test_unread_response_is_dropped_with_a_warning_when_response_memory_is_short(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    responses = MemoryBudget(1 << 20)
    client = await with_large_response(world, responses)
    world.sweep(STEP_SECONDS_MAX - 1)
    assert not client.is_closed
    world.sweep(2)
    assert client.is_closed
    assert responses.used_bytes == 0
    assert "have not been read for 30 s, while response memory is short" in caplog.text


async def test_unread_response_is_kept_while_response_memory_is_plentiful(world: World) -> None:
    client = await with_large_response(world, MemoryBudget(100 << 20))
    world.sweep(LONG_SECONDS)
    assert await client.answers(1) == [1]


async def test_slowly_read_response_is_delivered_although_response_memory_is_short(world: World) -> None:
    responses = MemoryBudget(1 << 20)
    client = await with_large_response(world, responses)
    while responses.used_bytes:
        world.sweep(STEP_SECONDS_MAX / 4)
        with contextlib.suppress(BlockingIOError):
            client.peer.recv(40_000)
        await asyncio.sleep(0)
    assert world.now > LONG_SECONDS
    assert not client.is_closed
