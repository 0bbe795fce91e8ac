"""Repeated HTTP logins are counted, and none is lost or counted twice."""

from dataclasses import replace

import pytest

from rivven.audit import login_counts
from rivven.audit.decision_counts import HOUR_MS, MINUTE_MS
from rivven.audit.events import AuditEvent, timestamp
from rivven.audit.flood_guard import TrailBudget
from rivven.audit.login_counts import RepeatedLogins
from rivven.audit.trail import TrailSettings
from rivven.types import Principal
from tests.unit.audit.world import MemorySink, memory_world

ANN = Principal("User", "ann")
LOGIN = AuditEvent(
    "authentication",
    "login",
    principal="user:ann",
    client_ip="10.0.0.1",
    listener="admin",
    mechanism="BEARER",
    details={"token_id": "first"},
)


@pytest.fixture
async def world():
    return await memory_world((MemorySink(), True))


def log_in(world, times, login=LOGIN):
    for _ in range(times):
        world.trail.logged_in(login, ANN, "credential")


async def counts(world):
    """The count of each line about logins, or None for a single one."""
    await world.run()
    return [event["details"].get("count") for event in world.sinks[0].events if event["action"] == "login"]


async def wait(world, minutes):
    for _ in range(minutes):
        world.clock.ms += MINUTE_MS
        world.threads.advance(60)
        await world.run()


async def test_first_login_is_written_at_once_and_its_repeats_at_the_end_of_the_hour(world):
    began_ms = world.clock.ms
    log_in(world, 3)
    await wait(world, 5)
    log_in(world, 2)
    assert await counts(world) == [None]
    await wait(world, 20)
    assert await counts(world) == [None, 4]
    assert [event["details"] for event in world.sinks[0].events if event["action"] == "login"][1] == {
        "token_id": "first",
        "count": 4,
        "counted_since": timestamp(began_ms),
        "counted_until": timestamp(began_ms + 5 * MINUTE_MS),
    }


async def test_login_after_a_pause_of_over_an_hour_is_written_at_once(world):
    log_in(world, 1)
    await wait(world, 61)
    log_in(world, 2)
    assert await counts(world) == [None, None]


async def test_report_and_stop_each_write_the_open_count_once(world):
    log_in(world, 5)
    await world.done(world.trail.catch_up())
    log_in(world, 2)
    await world.done(world.trail.close())
    assert await counts(world) == [None, 4, 2]


async def test_setting_each_writes_every_login():
    world = await memory_world((MemorySink(), True), settings=TrailSettings(each=True))
    log_in(world, 3)
    assert await counts(world) == [None] * 3


@pytest.mark.parametrize("end", ["catch_up", "close"])
async def test_logins_from_a_flood_of_addresses_add_up_exactly(world, end):
    world.trail.guard.measured(TrailBudget(1 << 18, 0, 12 * HOUR_MS))
    for number in range(150):
        log_in(world, 3, replace(LOGIN, client_ip=f"10.0.1.{number}"))
    await world.done(getattr(world.trail, end)())
    found = await counts(world)
    assert len(found) < 150
    assert sum(count or 1 for count in found) == 450


@pytest.mark.parametrize("field", ["principal", "client_ip", "listener", "mechanism", "tenant", "namespace"])
def test_login_that_differs_is_no_repeat(field):
    logins = RepeatedLogins(lambda: 0)
    assert not logins.count_if_repeated(LOGIN, ANN, "one")
    assert not logins.count_if_repeated(replace(LOGIN, **{field: "other"}), ANN, "one")
    assert not logins.count_if_repeated(LOGIN, ANN, "two")
    assert logins.count_if_repeated(LOGIN, ANN, "one")


def test_one_user_cannot_take_all_memory_and_idle_kinds_give_it_back(monkeypatch):
    monkeypatch.setattr(login_counts, "LOGIN_BYTES_MAX", 100_000)
    now_ms = 0
    logins = RepeatedLogins(lambda: now_ms)

    def is_counted(principal, credential):
        logins.count_if_repeated(LOGIN, principal, credential)
        return logins.count_if_repeated(LOGIN, principal, credential)

    assert 50 < sum(is_counted(ANN, number) for number in range(200)) <= 90
    assert is_counted(Principal("User", "bob"), "his")
    assert not is_counted(ANN, "one more")
    now_ms = 2 * HOUR_MS
    assert all(logins.end_hour())
    assert is_counted(ANN, "one more")


def test_namesake_of_a_deleted_tenant_inherits_no_count():
    logins, login = RepeatedLogins(lambda: 0), replace(LOGIN, tenant="acme")
    for _ in range(3):
        logins.count_if_repeated(login, ANN, "one")
    assert [line.details["count"] for line in logins.end_tenant("acme")] == [2]
    assert not logins.count_if_repeated(login, ANN, "one")
