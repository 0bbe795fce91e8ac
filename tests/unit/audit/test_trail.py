"""The trail: one chain for every sink, durable or refused intents, and what happens beyond the bounds."""

import json
import random
import sys

import pytest

from rivven.audit.events import AuditEvent
from rivven.audit.sinks import RETRY_SECONDS, AuditUnavailable, SinkBroken, SinkFailed
from rivven.audit.trail import (
    CHECKPOINT_LINES,
    LINES_AT_ONCE,
    PERIOD_SECONDS,
    SCARCE_EVENTS_MAX,
    TrailSettings,
)
from rivven.rights.authorizer import Subject
from rivven.testing.files import Fault
from rivven.types import Principal
from tests.unit.audit.world import (
    ALICE,
    ALLOW,
    DENY,
    WRITE,
    MemorySink,
    assert_chained,
    file_world,
    memory_world,
)

CHANGE = AuditEvent("acl_change", "create", "topic:t", "intent")
LOGIN = AuditEvent("authentication", "login")


async def test_every_audit_sink_gets_the_same_bytes_in_one_chain() -> None:
    one, two = MemorySink(), MemorySink()
    world = await file_world(extra=[(one, False), (two, True)])
    for _ in range(3):
        world.trail.event(LOGIN)
    world.trail.decided(ALICE, WRITE, DENY)
    await world.run()
    assert [line.data for line in one.lines] == [line.data for line in two.lines]
    assert world.content() == b"".join(line.data + b"\n" for line in one.lines)
    assert_chained([line.data for line in one.lines])
    assert len(one.lines) == 4


async def test_audit_events_from_before_the_start_are_kept_in_order() -> None:
    world = await file_world(start=False)
    world.trail.event(LOGIN)
    await world.done(world.trail.start())
    await world.run()
    assert [event["action"] for event in world.events()] == ["login"]


async def test_audit_intent_is_on_stable_storage_when_the_call_returns() -> None:
    world = await file_world()
    await world.done(world.trail.intent(CHANGE, CHANGE))
    world.files.crash(random.Random(1))
    assert [event["result"] for event in world.events()] == ["intent", "intent"]


async def test_stored_audit_chain_hash_survives_a_power_failure() -> None:
    world = await file_world()
    world.trail.event(LOGIN)
    await world.run()
    head = await world.done(world.trail.stored_head())
    world.files.crash(random.Random(1))
    assert len(world.events()) == head.next_sequence == 1


async def test_stored_audit_chain_head_never_passes_a_line_that_a_required_sink_failed_to_write() -> None:
    sink = MemorySink()
    world = await memory_world((sink, True))
    world.trail.event(LOGIN)
    head = await world.done(world.trail.stored_head())
    sink.failure = SinkFailed("the disk is full")
    world.trail.event(LOGIN)
    assert await world.done(world.trail.stored_head()) == head != world.trail.head


async def test_failing_required_audit_sink_refuses_changes_at_once_and_recovers() -> None:
    sink = MemorySink()
    world = await memory_world((sink, True))
    sink.failure = SinkFailed("the disk is full")
    with pytest.raises(AuditUnavailable):
        await world.done(world.trail.intent(CHANGE))
    with pytest.raises(AuditUnavailable):
        await world.done(world.trail.intent(CHANGE))
    world.trail.event(LOGIN)  # what clients do goes on
    await world.run()
    assert sink.lines == [] and world.trail.queues[0].failure == "the disk is full"
    sink.failure = None
    world.threads.advance(RETRY_SECONDS)
    await world.done(world.trail.intent(CHANGE))
    assert_chained([line.data for line in sink.lines])
    assert [event["event_type"] for event in sink.events] == ["acl_change"] * 2 + [
        "authentication",
        "acl_change",
    ]


async def test_failing_optional_audit_sink_never_refuses_a_change() -> None:
    good, bad = MemorySink(), MemorySink()
    world = await memory_world((good, True), (bad, False))
    bad.failure = SinkFailed("unreachable")
    await world.done(world.trail.intent(CHANGE))
    assert len(good.lines) == 1
    bad.failure = None
    world.threads.advance(RETRY_SECONDS)
    await world.run()
    assert bad.lines == good.lines


async def test_audit_sink_that_missed_lines_is_reported_with_their_numbers() -> None:
    good, slow = MemorySink(), MemorySink()
    world = await memory_world((good, True), (slow, False), lines_max=10)
    slow.failure = SinkFailed("unreachable")
    for _ in range(25):
        world.trail.event(LOGIN)
        await world.run()
    slow.failure = None
    world.threads.advance(RETRY_SECONDS)
    await world.run()
    gap = good.events[-1]
    assert (gap["event_type"], gap["action"]) == ("audit", "sink_gap")
    assert gap["details"] == {"sink": "memory1", "first": 10, "last": 24, "count": 15}
    assert [line.sequence for line in slow.lines] == [*range(10), 25]
    assert world.trail.queues[1].missed == 15


async def test_permanently_broken_audit_sink_is_not_retried() -> None:
    sink = MemorySink()
    world = await memory_world((sink, True))
    sink.failure = SinkBroken("fsync failed")
    with pytest.raises(AuditUnavailable):
        await world.done(world.trail.intent(CHANGE))
    sink.failure = None
    world.threads.advance(60)
    await world.run()
    assert sink.lines == []


async def test_audit_flood_of_one_principal_leaves_room_for_the_events_of_others() -> None:
    sink = MemorySink()
    world = await memory_world((sink, True), settings=TrailSettings(backlog_max=20))
    for _ in range(2):
        sink.failure, dropped = SinkFailed("slow"), world.trail.dropped
        for _ in range(50):
            world.trail.event(AuditEvent("authentication", "login", principal="user:greedy"))
        world.trail.event(AuditEvent("authentication", "login", principal="user:other"))
        assert world.trail.dropped - dropped == 50 - 18
        sink.failure = None
        await world.run()
    assert [event.get("principal") for event in sink.events].count("user:other") == 2


async def test_audit_flood_of_one_principal_delays_only_its_own_requests() -> None:
    world = await memory_world((MemorySink(), True), settings=TrailSettings(backlog_max=20, block=True))
    greedy, other = (Subject(Principal("User", name), "10.0.0.1", "l") for name in ("greedy", "other"))
    while not world.trail.is_congested_for(greedy):
        world.trail.event(AuditEvent("authentication", "login", principal="user:greedy"))
    assert not world.trail.is_congested_for(other)
    await world.run()
    assert not world.trail.is_congested_for(greedy)


@pytest.mark.parametrize("block", [False, True])
async def test_audit_events_beyond_the_backlog_are_counted_and_the_gap_is_recorded(block: bool) -> None:
    sink = MemorySink()
    world = await memory_world((sink, True), settings=TrailSettings(backlog_max=10, block=block))
    sink.failure = SinkFailed("slow")
    for _ in range(25):
        world.trail.event(LOGIN)
        await world.run()
    kept = 20 if block else 10
    assert world.trail.dropped == 25 - kept
    assert world.trail.congested is block
    resumed: list[int] = []
    world.trail.when_room(lambda: resumed.append(1))
    sink.failure = None
    world.threads.advance(RETRY_SECONDS)
    await world.run()
    assert resumed == [1] and not world.trail.congested
    gap = sink.events[-1]
    assert (gap["action"], gap["result"]) == ("gap", "failure")
    assert gap["details"] == {"count": 25 - kept, "of_authentication": 25 - kept}
    assert_chained([line.data for line in sink.lines])


@pytest.mark.parametrize("block", [False, True])
async def test_reserved_audit_space_on_a_full_disk_is_kept_for_changes_that_free_space(block: bool) -> None:
    sink = MemorySink()
    world = await memory_world((sink, True), settings=TrailSettings(block=block))
    full = True
    world.trail.scarce = lambda: full
    for _ in range(SCARCE_EVENTS_MAX + 7):
        world.trail.event(LOGIN)
        await world.run()
    assert world.trail.dropped == (0 if block else 7)
    world.threads.advance(10 * PERIOD_SECONDS)
    await world.run()
    assert len(sink.lines) == SCARCE_EVENTS_MAX + (7 if block else 0), "time alone costs nothing"
    with pytest.raises(AuditUnavailable, match="full"):
        await world.done(world.trail.intent(AuditEvent("topic_create", "create", "topic:t", "intent")))
    await world.done(world.trail.intent(AuditEvent("topic_delete", "delete", "topic:t", "intent")))
    assert sink.events[-1]["action"] == "delete"
    full = False
    world.trail.event(LOGIN)
    await world.run()
    assert sink.events[-1]["action"] == "login"


async def test_audit_trail_writes_decision_counts_each_minute() -> None:
    sink = MemorySink()
    world = await memory_world((sink, True))
    for _ in range(5):
        world.trail.decided(ALICE, WRITE, ALLOW)
    await world.run()
    assert len(sink.lines) == 1
    world.threads.advance(PERIOD_SECONDS)
    await world.run()
    assert [event["details"]["count"] for event in sink.events] == [1, 4]


async def test_audit_trail_records_only_the_configured_event_types() -> None:
    sink = MemorySink()
    world = await memory_world((sink, True), settings=TrailSettings(types=frozenset({"acl_change"})))
    world.trail.event(LOGIN)
    world.trail.decided(ALICE, WRITE, DENY)
    await world.done(world.trail.intent(AuditEvent("topic_create", "create")))
    await world.done(world.trail.intent(CHANGE))
    assert [event["event_type"] for event in sink.events] == ["acl_change"]


async def test_audit_checkpoints_are_signed_at_once_each_minute_after_many_lines_and_at_stop() -> None:
    sink = MemorySink()
    world = await memory_world((sink, True), settings=TrailSettings(backlog_max=10_000))
    signed: list[bytes] = []

    def sign(data: bytes) -> bytes:
        signed.append(data)
        return b"s" * 64

    world.trail.event(LOGIN)
    await world.run()
    world.trail.sign_with(sign, "key")
    await world.run()
    assert len(signed) == 1
    for _ in range(CHECKPOINT_LINES):
        world.trail.event(LOGIN)
    await world.run()
    assert len(signed) == 2
    world.threads.advance(PERIOD_SECONDS)
    await world.run()
    assert len(signed) == 2, "nothing new to sign"
    await world.done(world.trail.close(AuditEvent("lifecycle", "stop")))
    await world.run()
    assert [event["action"] for event in sink.events[-2:]] == ["stop", "checkpoint"]
    assert_chained([line.data for line in sink.lines])


async def test_audit_intent_times_out_instead_of_waiting_forever(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rivven.audit.trail.INTENT_SECONDS_MAX", 0.01)
    world = await memory_world((MemorySink(), True))
    with pytest.raises(AuditUnavailable, match="in time"):
        await world.trail.intent(CHANGE)  # the threads are never moved


async def test_full_audit_trail_refuses_changes() -> None:
    sink = MemorySink()
    world = await memory_world((sink, True), settings=TrailSettings(backlog_max=5, block=True))
    for _ in range(30):
        world.trail.event(LOGIN)
    with pytest.raises(AuditUnavailable, match="full"):
        await world.trail.intent(CHANGE)


async def test_required_audit_sink_that_cannot_be_opened_fails_the_start() -> None:
    world = await file_world(start=False)
    world.files.faults.append(Fault("open"))
    with pytest.raises(OSError):
        await world.done(world.trail.start())


async def test_opening_an_optional_audit_sink_is_retried_until_it_works() -> None:
    late = MemorySink()
    late.failure = SinkFailed("unreachable")
    world = await file_world(extra=[(late, False)])
    world.trail.event(LOGIN)
    await world.run()
    late.failure = None
    world.threads.advance(RETRY_SECONDS)
    await world.run()
    assert len(late.lines) == 1


async def test_restart_continues_the_audit_hash_chain() -> None:
    world = await file_world()
    world.trail.event(LOGIN)
    await world.run()
    await world.done(world.trail.close())
    again = await file_world(world.files)
    again.trail.event(LOGIN)
    await again.run()
    assert_chained(again.content().splitlines())
    assert [event["sequence"] for event in again.events()] == [0, 1]


async def test_written_audit_lines_are_synced_within_the_interval() -> None:
    sink = MemorySink()
    world = await memory_world((sink, True))
    world.trail.event(LOGIN)
    await world.run()
    assert (len(sink.lines), sink.synced) == (1, 0)
    world.threads.advance(1.0)
    await world.run()
    assert sink.synced == 1


@pytest.mark.usefixtures("no_collection")
async def test_repeated_decision_is_only_counted_in_the_audit_trail() -> None:
    """It is on the hot path, so it may cost one call in the trail and one in its counters."""
    world = await memory_world((MemorySink(), True))
    world.trail.decided(ALICE, WRITE, ALLOW)
    calls = []
    sys.setprofile(lambda frame, event, _: calls.append(frame.f_code.co_name) if event == "call" else None)
    try:
        world.trail.decided(ALICE, WRITE, ALLOW)
    finally:
        sys.setprofile(None)
    assert calls == ["decided", "decided"]


async def test_audit_lines_are_json_objects_of_one_shape() -> None:
    sink = MemorySink()
    world = await memory_world((sink, True))
    world.trail.event(LOGIN)
    world.trail.decided(ALICE, WRITE, DENY)
    await world.run()
    shapes = {tuple(name for name in json.loads(line.data) if name != "details") for line in sink.lines}
    assert len(shapes) == 1


async def test_audit_lines_unsigned_for_over_a_minute_are_signed_before_the_next_line() -> None:
    """The machine slept: its timers stood still, the clock did not."""
    sink = MemorySink()
    world = await memory_world((sink, True))
    world.trail.sign_with(lambda _data: b"s" * 64, "key")
    world.trail.event(LOGIN)
    await world.run()
    world.clock.ms += 3_600_000
    world.trail.event(LOGIN)
    await world.run()
    assert [event["action"] for event in sink.events] == ["login", "checkpoint", "login"]


async def test_retried_audit_output_is_unhealthy_until_it_has_accepted_a_line() -> None:
    sink = MemorySink()
    world = await memory_world((sink, True))
    sink.failure = SinkFailed("unreachable")
    world.trail.event(LOGIN)
    await world.run()
    (queue,) = world.trail.queues
    world.threads.advance(RETRY_SECONDS)
    assert queue.failure == "unreachable", "while it is tried"
    with pytest.raises(AuditUnavailable):
        await world.trail.intent(CHANGE)
    sink.failure = None
    await world.run()
    world.threads.advance(RETRY_SECONDS)
    await world.run()
    assert not queue.failure
    assert [event["action"] for event in sink.events] == ["login", "create"]


async def test_audit_trail_yields_to_the_event_loop_between_chunks_and_changes_wait_their_turn() -> None:
    sink = MemorySink()
    world = await memory_world((sink, True))
    for _ in range(10 * LINES_AT_ONCE):
        world.trail.event(LOGIN)
    world.threads.step()
    assert world.trail.lines == LINES_AT_ONCE
    await world.done(world.trail.intent(CHANGE))
    assert [event["action"] for event in sink.events] == ["login"] * (10 * LINES_AT_ONCE) + ["create"]
    assert_chained([line.data for line in sink.lines])


async def test_audit_counts_wait_for_room_instead_of_displacing_other_events() -> None:
    sink = MemorySink()
    world = await memory_world((sink, True), settings=TrailSettings(backlog_max=10))
    sink.failure = SinkFailed("slow")
    for number in range(300):
        for _ in range(2):
            world.trail.decided(ALICE, WRITE._replace(resource_name=f"t{number}"), ALLOW)
    dropped = world.trail.dropped
    world.threads.advance(PERIOD_SECONDS)
    assert world.trail.dropped == dropped, "no count was dropped"
    sink.failure = None
    world.threads.advance(RETRY_SECONDS)
    await world.run()
    counts = [event for event in sink.events if event["event_type"] == "authorization"]
    assert sum(event["details"]["count"] for event in counts) + dropped == 600


async def test_audit_trail_schedules_only_one_chunk_of_hashing_per_event_loop_turn() -> None:
    world = await file_world()
    await world.run()
    scheduled = []
    world.threads.soon = scheduled.append
    for _ in range(10 * LINES_AT_ONCE):
        world.trail.event(LOGIN)
    for _ in range(5):
        world.trail._drain()
    assert scheduled.count(scheduled[0]) == 1
