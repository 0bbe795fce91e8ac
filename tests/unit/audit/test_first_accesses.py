"""A user's other events take neither the queue nor the trail's share from its first read of a topic."""

from dataclasses import replace

import pytest

from rivven.audit.decision_counts import HOUR_MS, LINE_BYTES
from rivven.audit.flood_guard import TrailBudget
from rivven.audit.trail import TrailSettings
from tests.unit.audit.world import ALICE, ALLOW, WRITE, MemorySink, memory_world

SALARIES = WRITE._replace(resource_name="salaries")


def be_busy(trail, client_ids):
    for number in range(client_ids):
        trail.decided(replace(ALICE, client_id=f"pod-{number}"), WRITE, ALLOW)


@pytest.mark.parametrize("block", [False, True])
async def test_first_access_waits_for_room_in_a_queue_that_its_user_has_filled(block):
    world = await memory_world(
        (sink := MemorySink(), True), settings=TrailSettings(backlog_max=20, block=block)
    )
    be_busy(world.trail, 100)
    dropped = world.trail.dropped
    world.trail.decided(ALICE, SALARIES, ALLOW)
    await world.run()
    assert world.trail.dropped == dropped > 0
    assert [event["resource"] for event in sink.events].count("topic:salaries") == 1


async def test_waiting_first_accesses_are_bounded_and_leave_room_for_those_of_others():
    world = await memory_world((sink := MemorySink(), True), settings=TrailSettings(backlog_max=20))
    for number in range(100):
        world.trail.decided(ALICE, WRITE._replace(resource_name=f"made-up-{number}"), ALLOW)
    assert world.trail.dropped == 100 - 2 * 18
    bob = replace(ALICE, principal=replace(ALICE.principal, name="bob"))
    for number in range(4):
        world.trail.decided(bob, WRITE._replace(resource_name=f"real-{number}"), ALLOW)
    await world.run()
    assert sum(event["principal"] == "user:bob" for event in sink.events) == 4


@pytest.mark.parametrize("each", [False, True])
async def test_first_access_is_named_although_its_user_has_used_up_its_share_of_the_trail(each):
    world = await memory_world((sink := MemorySink(), True), settings=TrailSettings(each=each))
    world.trail.guard.measured(TrailBudget(1 << 20, 0, 12 * HOUR_MS))
    topics = [WRITE._replace(resource_name=f"orders-{number}") for number in range(100)]
    for number in range(4):
        for topic in topics:
            world.trail.decided(replace(ALICE, client_id=f"pod-{number}"), topic, ALLOW)
    world.trail.decided(ALICE, SALARIES, ALLOW)
    await world.run()
    assert {"topic:*", "topic:salaries"} <= {event["resource"] for event in sink.events}


async def test_first_accesses_to_invented_topics_take_one_share_of_the_trail_and_no_other():
    world = await memory_world((sink := MemorySink(), True))
    world.trail.guard.measured(TrailBudget(bound := 1 << 20, 0, 12 * HOUR_MS))
    for number in range(400):
        world.trail.decided(ALICE, WRITE._replace(resource_name=f"made-up-{number}"), ALLOW)
    world.trail.decided(replace(ALICE, client_id="another"), WRITE._replace(resource_name="made-up-0"), ALLOW)
    await world.run()
    free_room = bound * 3 // 4
    assert len(sink.events) * LINE_BYTES < free_room // 6
    assert [event["resource"] for event in sink.events[-2:]] == ["topic:*", "topic:made-up-0"]
