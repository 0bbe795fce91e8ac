"""Steady use is counted by the hour, and reports made of such counts stay true."""

import json

import pytest

from rivven.audit.decision_counts import COUNT_SECONDS, HOUR_MS, MINUTE_MS
from rivven.audit.disk_space import DAY_MS, Volume, default_size_limit, measure_trail_space
from rivven.audit.events import EVENT_TYPES, AuditEvent, timestamp
from rivven.audit.file_sink import FileRules, StoredFile
from rivven.audit.flood_guard import TrailBudget
from rivven_client.audit.report import ReportDraft
from tests.unit.audit.world import ALICE, ALLOW, DENY, WRITE, MemorySink, World, memory_world

NEXT_HOUR = 1_770_001_200_000
"""Twenty minutes after a world's start."""
GIB = 1 << 30


async def started() -> World:
    world = await memory_world((MemorySink(), True))
    details = {"events": EVENT_TYPES, "after_pause": False, **COUNT_SECONDS}
    world.trail.event(AuditEvent("lifecycle", "start", details=details))
    return world


async def run(world: World, minutes: int, uses: int = 10) -> None:
    """Alice writes so often at the beginning of each minute."""
    for _ in range(minutes):
        for _ in range(uses):
            world.trail.decided(ALICE, WRITE, ALLOW)
        await world.run()
        world.clock.ms += MINUTE_MS
        world.threads.advance(60)
        await world.run()


def decisions(world: World) -> list[dict]:
    return [event for event in world.sinks[0].events if event["event_type"] == "authorization"]


def report(world: World, since_ms: int, until_ms: int) -> dict:
    draft = ReportDraft(timestamp(since_ms), timestamp(until_ms))
    chain = draft.chain("node 1")
    for line in world.sinks[0].lines:
        chain.feed(line.data)
    chain.reaches(0, EVENT_TYPES)
    draft.verdicts.append(chain.verdict(()))
    return draft.finish({}, {})


async def test_continuous_access_is_audited_as_one_count_per_hour_and_shutdown_loses_no_count() -> None:
    world = await started()
    await run(world, 150)
    await world.done(world.trail.close())
    counts = [event["details"] for event in decisions(world)]
    assert [each["count"] for each in counts] == [1, 9, 190, 600, 600, 100]
    hour = counts[3]["counted_since"], counts[3]["counted_until"]
    assert hour == (timestamp(NEXT_HOUR), timestamp(NEXT_HOUR + HOUR_MS))


async def test_first_access_denials_and_access_after_a_pause_are_audited_without_the_hourly_delay() -> None:
    world = await started()
    await run(world, 5)
    world.trail.decided(ALICE, WRITE._replace(resource_name="new"), ALLOW)
    world.trail.decided(ALICE, WRITE, DENY)
    await world.run()
    newest = [(event["resource"], event["result"]) for event in decisions(world)[-2:]]
    assert newest == [("topic:new", "allowed"), ("topic:orders", "denied")]
    await run(world, 65, uses=0)
    await run(world, 1, uses=3)
    assert decisions(world)[-1]["details"]["count"] == 3


async def test_audit_report_of_full_hours_is_exact_and_a_partial_hour_is_flagged() -> None:
    world = await started()
    await run(world, 150)
    (whole,) = report(world, NEXT_HOUR, NEXT_HOUR + HOUR_MS)["topics"]
    assert (whole["wrote"], whole["note"]) == (pytest.approx(600, abs=1), "")
    (cut,) = report(world, NEXT_HOUR + 10 * MINUTE_MS, NEXT_HOUR + 40 * MINUTE_MS)["topics"]
    assert cut["wrote"] == pytest.approx(300, abs=1)
    assert "estimates" in cut["note"]


async def test_audit_report_dates_an_access_by_when_it_happened_and_not_when_its_count_was_written() -> None:
    world = await started()
    await run(world, 25)
    await run(world, 60, uses=0)
    (row,) = report(world, NEXT_HOUR + 2 * MINUTE_MS, NEXT_HOUR + 20 * MINUTE_MS)["topics"]
    assert row["until"] <= timestamp(NEXT_HOUR + 5 * MINUTE_MS)
    assert report(world, NEXT_HOUR + 20 * MINUTE_MS, world.clock.ms)["topics"] == []


async def test_audit_report_includes_the_unwritten_count_of_the_current_hour() -> None:
    world = await started()
    await run(world, 10)
    await world.done(world.trail.catch_up())
    await run(world, 15)
    await world.done(world.trail.catch_up())
    assert sum(event["details"]["count"] for event in decisions(world)) == 250


async def test_audit_report_after_a_crash_shows_a_gap_from_the_start_of_the_unwritten_hourly_counts() -> None:
    world = await started()
    await run(world, 50)
    world.trail.decided(ALICE, WRITE, DENY)
    await run(world, 1)
    world.trail.event(AuditEvent("lifecycle", "start", details={"after_pause": False}))  # without a stop
    await world.run()
    (gap,) = report(world, NEXT_HOUR - 10 * MINUTE_MS, world.clock.ms)["gaps"]
    assert (gap["since"], gap["reason"]) == (timestamp(NEXT_HOUR), "the node did not stop in order")


async def test_audit_report_states_when_flood_events_were_aggregated_without_resource_names() -> None:
    world = await started()
    world.trail.guard.measured(TrailBudget(1 << 20, 0, DAY_MS))
    for number in range(500):
        world.trail.decided(ALICE, WRITE._replace(resource_name=f"t{number}"), ALLOW)
    await run(world, 25, uses=0)
    assert (
        sum(json.loads(line.data).get("details", {}).get("count", 0) for line in world.sinks[0].lines) == 500
    )
    found = report(world, NEXT_HOUR - 20 * MINUTE_MS, NEXT_HOUR - 10 * MINUTE_MS)
    assert ["user:alice were counted together" in gap["reason"] for gap in found["gaps"]] == [True]


def test_default_audit_size_limit_follows_the_volume_and_is_shared_by_processes() -> None:
    assert default_size_limit(Volume(20 * GIB, GIB, shared=True), 1) == 2 * GIB
    assert default_size_limit(Volume(20 * GIB, GIB, shared=True), 4) == GIB // 2
    assert default_size_limit(Volume(20 * GIB, GIB, shared=False), 1) == 10 * GIB


@pytest.mark.parametrize(
    ("days", "rules", "warning"),
    [
        (2, FileRules(keep_ms_max=365 * DAY_MS), "would fill its volume in 51 days"),
        (2, FileRules(keep_ms_max=7 * DAY_MS), ""),
        (2, FileRules(keep_bytes_max=2 * GIB), ""),
        (2, FileRules(keep_files_max=10), ""),
        (30, FileRules(keep_ms_max=30 * DAY_MS), "over a quarter of the data volume"),
    ],
)
def test_audit_growth_warning_comes_months_ahead_unless_retention_stops_the_growth(
    days: int, rules: FileRules, warning: str
) -> None:
    files = [StoredFile(200 << 20, (day + 1) * DAY_MS, compressed=False) for day in range(days)]
    found = measure_trail_space(
        files, rules, Volume(20 * GIB, 10 * GIB, shared=True), (days + 1) * DAY_MS
    ).warning
    assert warning in found and bool(found) == bool(warning)
