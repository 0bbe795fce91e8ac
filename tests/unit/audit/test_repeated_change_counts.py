"""Routine repeats are counted without a loss of evidence, and taking access away is never refused."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest

from rivven.api.audit_events import DELETE_RECORDS
from rivven.api.authorization_gate import Gate
from rivven.audit.change_recording import RecordedRequest
from rivven.audit.decision_counts import HOUR_MS
from rivven.audit.events import AuditEvent
from rivven.audit.flood_guard import TrailBudget
from rivven.audit.repeated_change_counts import WRITTEN_FIRST, RepeatedChanges
from rivven.audit.sinks import ShareUsedUp
from rivven.errors import ErrorCode
from rivven.protocol.messages import DeleteRecordsResponse
from tests.unit.audit.world import MemorySink, memory_world

BOUND = 1 << 18


def intent(event_type, action, resource="topic:t", **details):
    return AuditEvent(event_type, action, resource, "intent", "user:app", request_id="1", details=details)


PURGE = intent("records_delete", "delete")
SETTING = intent("config_change", "alter-configs")


class Requests:
    def __init__(self, world, sink):
        self.world, self.sink, self.trail = world, sink, world.trail
        self.version = 0
        self.trail.metadata_version = lambda: self.version
        self.trail.guard.measured(TrailBudget(BOUND, 0, 12 * HOUR_MS))

    async def make(self, change, result="success", *, changes=False, **details):
        request = RecordedRequest(self.trail)
        await self.world.done(request.announce([change]))
        self.version += changes
        await self.world.done(request.conclude([replace(change, result=result, details=details)]))

    async def repeat(self, change, times=WRITTEN_FIRST):
        for _ in range(times):
            await self.make(change)

    async def use_up_share(self):
        with pytest.raises(ShareUsedUp):
            for _ in range(BOUND // 600):
                await self.make(SETTING, changes=True)


@pytest.fixture
async def requests():
    sink = MemorySink()
    return Requests(await memory_world((sink, True)), sink)


async def test_counted_purges_name_every_partitions_start_before_the_topic_is_deleted(requests):
    await requests.repeat(PURGE)
    assert requests.sink.events[-1]["details"]["repeats_counted"]
    for partition in range(150):
        await requests.make(PURGE, log_starts=[f"{partition}:7"])
    await requests.make(intent("topic_delete", "delete"), changes=True)
    _, first, second, deleted = requests.sink.events[2 * WRITTEN_FIRST :]
    assert deleted["event_type"] == "topic_delete"
    assert first["details"]["count"] + second["details"]["count"] == 150
    assert first["details"]["log_starts"] + second["details"]["log_starts"] == [f"{n}:7" for n in range(150)]


async def test_real_changes_after_repeats_are_written_in_full_and_use_up_the_share(requests):
    await requests.repeat(SETTING, 30)
    await requests.make(SETTING, changes=True)
    assert [event["result"] for event in requests.sink.events] == ["intent", "success"] * (WRITTEN_FIRST + 1)
    await requests.use_up_share()
    assert requests.trail.highest_fair_share_used() >= 1


async def test_cancelled_repeat_gets_its_intent(requests):
    await requests.repeat(PURGE)
    request = RecordedRequest(requests.trail)
    await requests.world.done(request.announce([PURGE]))
    request.abandon([replace(PURGE, result="unknown")])
    await requests.world.run()
    assert [event["result"] for event in requests.sink.events[-2:]] == ["intent", "unknown"]


async def test_count_is_written_when_the_hour_ends_and_its_series_goes_on(requests):
    await requests.repeat(PURGE)
    for _ in range(2):
        await requests.repeat(PURGE, 5)
        requests.world.clock.ms += HOUR_MS
        requests.trail._on_period_timer()
        await requests.world.run()
    purges = [event for event in requests.sink.events if event["event_type"] == "records_delete"]
    assert [event["details"]["count"] for event in purges[2 * WRITTEN_FIRST :]] == [5, 5]


@pytest.mark.parametrize(
    ("used", "hour", "written", "goes_on"),
    [(0.3, 5, False, True), (0.3, 24, True, True), (1, 5, True, False)],
)
def test_counts_get_rarer_as_a_share_fills_and_end_with_it(used, hour, written, goes_on):
    repeats = RepeatedChanges(lambda: hour * HOUR_MS)
    for _ in range(WRITTEN_FIRST + 1):
        repeats.end(repeats.begin([PURGE]), [replace(PURGE, result="success")], metadata_changed=False)
    assert any(list(repeats.end_hour(lambda _: used))) == written
    assert repeats.begin([PURGE]).held_back == goes_on


@pytest.mark.medium
@pytest.mark.parametrize("result", ["success", "failure"])
async def test_flood_of_revocations_is_not_refused_and_neither_fills_the_trail_nor_hides_others(
    requests, result
):
    await requests.use_up_share()
    for number in range(300):
        deny = intent("acl_change", "create", f"topic:{number}", permission="deny")
        await requests.make(deny, result, changes=True)
    assert len(requests.sink.lines) * 600 < BOUND * 3 // 4
    await requests.make(intent("user_change", "delete", "user:eve"), changes=True)
    assert requests.sink.events[-1]["resource"] == "user:eve"


async def test_grant_cannot_pass_beside_a_revocation(requests):
    await requests.use_up_share()
    both = [intent("acl_change", "create", permission=word) for word in ("deny", "allow")]
    with pytest.raises(ShareUsedUp):
        await requests.world.done(RecordedRequest(requests.trail).announce(both))


async def test_revocations_beyond_the_share_cause_no_counts_of_repeats(requests):
    await requests.repeat(PURGE)
    await requests.use_up_share()
    for _ in range(2 * WRITTEN_FIRST):
        await requests.make(PURGE)
        await requests.make(intent("acl_change", "create", permission="deny"))
    [count] = [line for lines in requests.trail.repeats.take() for line in lines]
    assert (count.event_type, count.details["count"]) == ("records_delete", 2 * WRITTEN_FIRST)


@pytest.mark.medium
@pytest.mark.parametrize(
    "change",
    [
        intent("user_change", "alter", change="set credential"),
        intent("user_change", "alter", add_groups=["admins"]),
        intent("role_change", "alter"),
        intent("acl_change", "delete", permission="any"),
        intent("token_change", "create", route="POST /v1/tokens/{id}/rotate"),
    ],
)
async def test_no_flood_hides_a_change_that_may_give_access(requests, change):
    await requests.use_up_share()
    for number in range(60):
        await requests.make(replace(change, resource=f"unchanged:{number}"))
    made = 0
    with pytest.raises(ShareUsedUp):
        for made in range(100):
            await requests.make(replace(change, resource=f"changed:{made}"), changes=True)
            line = requests.sink.events[-1]
            assert line["resource"] == f"changed:{made}"
            assert change.details.items() <= line.get("details", {}).items()
    assert made > 1
    await requests.make(intent("user_change", "alter", enabled=False), changes=True)
    await requests.make(intent("acl_change", "delete", permission="allow"), changes=True)


async def test_repeat_that_is_cancelled_after_its_handler_gets_its_intent(requests):
    async def cancelled(_answer):
        raise asyncio.CancelledError

    await requests.repeat(PURGE)
    request = SimpleNamespace(
        access=SimpleNamespace(used=True),
        intents=lambda: asyncio.sleep(0, [PURGE]),
        handle=lambda: asyncio.sleep(0),
        results=cancelled,
        abandoned=lambda: [replace(PURGE, result="unknown")],
    )
    with pytest.raises(asyncio.CancelledError):
        await Gate._handle_with_audit(requests.trail, request)
    await requests.world.run()
    assert [event["result"] for event in requests.sink.events[-2:]] == ["intent", "unknown"]


@pytest.mark.parametrize(("second", "counted"), [(0, True), (ErrorCode.REQUEST_TIMED_OUT, False)])
def test_refused_purge_is_counted_unless_a_partitions_outcome_is_open(second, counted):
    kind = DeleteRecordsResponse
    codes = ErrorCode.OFFSET_OUT_OF_RANGE, second
    partitions = [kind.DeleteRecordsPartitionResult(error_code=code) for code in codes]
    response = kind(topics=[kind.DeleteRecordsTopicResult(name="t", partitions=partitions)])
    [outcome] = DELETE_RECORDS.outcomes(None, response, 2)
    result = replace(PURGE, result="failure", reason=ErrorCode(outcome.code).name)
    repeats = RepeatedChanges(lambda: 0)
    for _ in range(WRITTEN_FIRST):
        repeats.end(repeats.begin([PURGE]), [result], metadata_changed=False)
    assert repeats.begin([PURGE]).held_back == counted
