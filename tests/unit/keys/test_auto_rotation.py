"""`key_rotation_days`: an old KEK is replaced once, recorded, and whatever was in the way is tried again."""

from __future__ import annotations

import asyncio

import pytest

from rivven.audit.sinks import AuditUnavailable
from rivven.keys import auto_rotation
from rivven.keys.keks import DAY_MS
from rivven_keys.provider import KeyRefused, ProviderUnavailable
from tests.unit.keys.key_site import LOGS, Site, states
from tests.unit.waiting import until


async def test_kek_older_than_key_rotation_days_is_rotated_once(site: Site) -> None:
    site.days = 90
    async with site.process() as operations:
        made = site.world.provider.describe("")[0].created_ms
        assert made is not None
        site.world.clock.ms = made + 90 * DAY_MS - 1
        assert await operations.age.rotate_old() == []
        site.world.clock.ms = made + 90 * DAY_MS
        [rotated] = await operations.age.rotate_old()
        assert site.keys.kek_ids() == {rotated.key_id}
        assert site.trail.events == [("rotate", "kek:", "intent"), ("rotate", "kek:", "success")]
        assert states(site) == ["enabled", "enabled"]


async def test_keys_that_a_crash_left_under_an_older_kek_are_rewrapped(site: Site) -> None:
    site.days = 90
    async with site.process() as operations:
        made = await operations.rotate("")
        assert await operations.age.rotate_old() == []
        assert site.keys.kek_ids() == {made.key_id}
        assert await operations.age.rotate_old() == []


async def test_kek_that_cannot_be_rotated_does_not_block_the_rotation_of_others(site: Site) -> None:
    site.days = 1
    async with site.process() as operations:
        await operations.rotate("payments")
        await site.keys.prepare({LOGS: "payments"})
        site.world.clock.ms = 10**15
        rotate = site.world.provider.rotate

        def only_named(key: str) -> str:
            if not key:
                raise KeyRefused("a key without an alias")
            return rotate(key)

        site.world.provider.rotate = only_named  # type: ignore[method-assign]
        with pytest.raises(KeyRefused, match="without an alias"):
            await operations.age.rotate_old()
        assert [item.current for item in site.world.provider.describe("payments")] == [False, True]
        wrapped = site.keys.stored()[LOGS].wrapped.key_id
        assert wrapped == site.world.provider.current_id("payments")


async def test_automatic_kek_rotation_is_skipped_if_it_cannot_be_audited(site: Site) -> None:
    site.days, site.trail.refuses = 1, True
    async with site.process() as operations:
        site.world.clock.ms = 10**15
        with pytest.raises(AuditUnavailable):
            await operations.age.rotate_old()
        assert states(site) == ["enabled"]


async def test_failed_automatic_kek_rotation_is_audited(site: Site) -> None:
    site.days = 1
    async with site.process() as operations:
        site.world.clock.ms = 10**15
        site.fails("rotate")
        with pytest.raises(ProviderUnavailable):
            await operations.age.rotate_old()
        assert site.trail.events[-1] == ("rotate", "kek:", "failure")
        site.fails()
        await operations.rotate("")


async def test_failed_automatic_kek_rotation_is_retried_before_the_next_hourly_check(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(auto_rotation, "AGAIN_SECONDS", 0.001)
    site.days = 1
    async with site.process() as operations:
        site.world.clock.ms = 10**15
        site.fails("rotate")
        following = asyncio.create_task(operations.age.follow())
        await until(lambda: site.trail.events.count(("rotate", "kek:", "failure")) >= 3, 10)
        site.fails()
        await until(lambda: states(site) == ["enabled", "enabled"], 10)
        newest = site.world.provider.current_id("")
        await until(lambda: site.keys.kek_ids() == {newest}, 10)
        following.cancel()


async def test_tenant_kek_is_rotated_by_the_tenants_own_age_limit(site: Site) -> None:
    async with site.process() as operations:
        await operations.rotate("tenant-acme")
        await site.keys.prepare({LOGS: "tenant-acme"})
        operations.age.own_days = lambda: {"tenant-acme": 7}
        made = site.world.provider.describe("tenant-acme")[0].created_ms
        site.world.clock.ms = made + 7 * DAY_MS - 1
        assert await operations.age.rotate_old() == []
        site.world.clock.ms = 10**15
        [rotated] = await operations.age.rotate_old()
        assert (rotated.name, site.keys.stored()[LOGS].wrapped.key_id) == ("tenant-acme", rotated.key_id)
