"""Simulated nodes on a store that allows one write a second to a key."""

from __future__ import annotations

import asyncio

import pytest

from rivven.remote.bucket import Throttled
from rivven.remote.faults import BucketFaults
from rivven.remote.probe import BucketProbe
from rivven.remote.write_pacing import LIMITED_SECONDS
from tests.simulation.tiering.uploads import TIERED, uploaded
from tests.simulation.tiering.world import Faults, TieredWorld


def probe_of(world):
    return BucketProbe(world.bucket, "bucket", BucketFaults(), world, world.random.randbytes)


def test_bucket_probe_paces_its_writes_only_after_the_store_has_throttled_it():
    async def scenario(world):
        async def seconds():
            began = world.monotonic()
            assert await probe.probe_once() and not [key for key in world.objects if key.startswith("probe/")]
            return world.monotonic() - began

        probe = probe_of(world)
        assert await seconds() < 1
        world.bucket.gap_s = 1
        assert await seconds() > 4 and await seconds() > 4
        assert world.bucket.throttled == 1
        world.bucket.gap_s, hour_later = 0, world.monotonic() + LIMITED_SECONDS
        probe.pace._now = lambda: hour_later
        assert await seconds() < 1

    TieredWorld(size=1).run(scenario)


def test_bucket_probe_does_not_mistake_rate_limiting_for_support_of_conditional_writes():
    async def scenario(world):
        world.bucket.gap_s, world.bucket.ignores_conditions = 1, True
        assert not await probe_of(world).probe_once()
        world.bucket.gap_s, world.bucket.ignores_conditions = 100, False
        assert not await probe_of(world).probe_once()
        world.bucket.refusal = Throttled("slow down")
        assert not await probe_of(world).probe_once()

    TieredWorld(size=1).run(scenario)


@pytest.mark.medium
@pytest.mark.nightly_variants
@pytest.mark.parametrize("seed", range(4))
def test_three_busy_leaders_share_one_bucket_fencing_object_on_a_rate_limited_store_without_errors(
    seed, monkeypatch
):
    reported = []
    monkeypatch.setattr(Faults, "report", lambda _, *fault: reported.append(fault))

    async def scenario(world):
        def all_uploaded():
            return all(
                world.head(at) and world.head(at).end == world.leader(at).log_end_offset for at in range(3)
            )

        await world.topic((1, 2, 3), (2, 3, 1), (3, 1, 2), **TIERED)
        for _ in range(20):
            for index in range(3):
                await world.produce((b"key", bytes(7000)), index=index)
            await asyncio.sleep(0.5)
        await world.until(all_uploaded, seconds=40)
        await uploaded(world)
        assert world.bucket.throttled and not reported + world.objects.complaints

    world = TieredWorld(seed, size=3, backup=True)
    world.bucket.gap_s = 1
    world.run(scenario)
