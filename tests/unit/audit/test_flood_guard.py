"""No flood fills a trail to its bound, its events are all counted, and others are recorded as ever."""

import random
from collections.abc import Callable
from dataclasses import replace

import pytest

from rivven.audit.decision_counts import HOUR_MS
from rivven.audit.events import AuditEvent, encode
from rivven.audit.flood_guard import ACCOUNTS_MAX, TOGETHER, FloodGuard, TrailBudget
from rivven.audit.sinks import AuditUnavailable
from rivven.audit.user_bytes_file import FairSharesFile
from rivven.testing.files import CrashFiles
from tests.unit.audit.world import ALICE, ALLOW, WRITE, MemorySink, memory_world

BOUND = 1 << 20
HOURS = 12
"""How long the trails of these tests should keep their lines."""


def decision(
    who: str, resource: str, result: str = "allowed", action: str = "consume", **details
) -> AuditEvent:
    facts = {"count": 1, "first_use": True, "token_id": None, "client_id": "app", **details}
    return AuditEvent("authorization", action, resource, result, who, client_ip="10.0.0.1", details=facts)


def login(number: int, who: str = "", address: str = "10.0.0.1") -> AuditEvent:
    result = "success" if who else "failure"
    reason = "" if who else f"unknown user #{number:016x}"
    return AuditEvent("authentication", "login", f"session:{number}", result, who, reason, address)


FLOODS: dict[str, Callable[[int], AuditEvent]] = {
    "allowed requests": lambda _: decision("user:eve", "topic:t", first_use=False),
    "new names": lambda n: decision("user:eve", f"topic:{n}"),
    "long names": lambda n: decision("user:eve", f"topic:{n}" + "\x01" * 1000, client_id="\x02" * 1000),
    "new client ids": lambda n: decision("user:eve", "topic:t", client_id=f"c{n}"),
    "long scopes": lambda n: decision("user:eve", f"topic:{n}", scope=("s" * 250,) * 60),
    "denials": lambda n: decision("user:eve", f"topic:{n}", "denied"),
    "logins": lambda n: login(n, "user:eve"),
    "failed logins": login,
    "failed logins from many addresses": lambda n: login(n, address=f"10.{n >> 16}.{n >> 8 & 255}.{n & 255}"),
    "failed logins to invented tenants": lambda n: replace(login(n), tenant=f"{n}" + "x" * 500),
    "many users": lambda n: decision(f"user:eve{n}", "topic:t"),
}


class GuardedTrail:
    """Adds up the lines that a guard lets through, at their real size."""

    def __init__(self) -> None:
        self.now_ms = 0
        self.size = 0
        self.written: list[AuditEvent] = []
        self.restart()

    def restart(self) -> None:
        self.guard = FloodGuard(lambda: self.now_ms)
        self.measure()

    def measure(self) -> None:
        self.guard.measured(TrailBudget(BOUND, self.size, HOURS * HOUR_MS))

    def offer(self, event: AuditEvent) -> AuditEvent | None:
        if (admitted := self.guard.admit(event)) is not None:
            self._write(admitted)
        return admitted

    def change(self, event: AuditEvent) -> None:
        self.guard.charge_change(event)
        self._write(event)

    def end_hour(self) -> None:
        self.now_ms += HOUR_MS
        for event in self.guard.end_hour():
            self._write(event)
        self.measure()

    def _write(self, event: AuditEvent) -> None:
        self.written.append(event)
        self.size += len(encode(event, self.now_ms, len(self.written), "0" * 64))


@pytest.mark.medium
@pytest.mark.parametrize("flood", FLOODS)
def test_audit_flood_over_the_entire_retention_stays_within_the_size_limit_and_is_counted(flood: str) -> None:
    trail, events = GuardedTrail(), 400
    assert HOURS * events * len(encode(FLOODS[flood](0), 0, 0, "0" * 64)) > BOUND, "unguarded, it is too much"
    for hour in range(HOURS):
        for number in range(hour * events, (hour + 1) * events):
            trail.offer(FLOODS[flood](number))
        trail.end_hour()
    assert trail.size < BOUND
    assert sum(event.details.get("count", 1) for event in trail.written) == HOURS * events


@pytest.mark.medium
@pytest.mark.parametrize("flood", sorted(FLOODS.keys() - {"many users"}))
def test_other_users_and_all_changes_are_audited_in_full_during_a_flood(flood: str) -> None:
    trail = GuardedTrail()
    for number in range(1_000):
        trail.offer(FLOODS[flood](number))
    assert trail.offer(FLOODS[flood](1_000)) is None
    for event in (
        decision("user:bob", "topic:salaries"),
        decision("user:bob", "topic:secrets", "denied"),
        login(1, "user:bob"),
        AuditEvent("topic_delete", "delete", "topic:payments", principal="user:eve"),
    ):
        assert trail.offer(event) is event


@pytest.mark.medium
@pytest.mark.parametrize("flood", ["new client ids", "denials", "logins"])
def test_audit_flood_does_not_hide_which_topic_the_flooding_user_reads_next(flood: str) -> None:
    trail = GuardedTrail()
    for number in range(1_000):
        trail.offer(FLOODS[flood](number))
    read = decision("user:eve", "topic:salaries")
    assert trail.offer(read) is read


def test_aggregated_auditing_of_a_flooding_user_begins_with_an_event_and_ends_after_the_flood() -> None:
    trail = GuardedTrail()
    for number in range(1_000):
        trail.offer(FLOODS["denials"](number))
    last = trail.written[-1]
    assert (last.principal, last.resource, last.result, last.reason) == (
        "user:eve",
        "topic:*",
        "denied",
        TOGETHER,
    )
    for _ in range(3):
        trail.end_hour()
    denial = FLOODS["denials"](0)
    assert trail.offer(denial) is denial


def test_restarts_do_not_reset_the_audit_write_limit_of_a_flooding_user() -> None:
    trail = GuardedTrail()
    for _ in range(25):
        for number in range(300):
            trail.offer(FLOODS["new names"](number))
        trail.restart()
    assert trail.size < BOUND * 0.8


def test_audit_flood_by_a_tenants_many_users_does_not_affect_root_users() -> None:
    trail, dice = GuardedTrail(), random.Random(1)
    for number in range(3_000):
        trail.offer(replace(decision(f"user:u{dice.randrange(50)}", f"topic:{number}"), tenant="acme"))
    reads = [decision("user:bob", f"topic:{number}") for number in range(50)]
    assert [trail.offer(read) for read in reads] == reads


async def test_changes_of_a_user_over_its_audit_write_limit_are_refused_and_others_proceed() -> None:
    world = await memory_world((MemorySink(), True))
    change = AuditEvent("config_change", "alter", "topic:t", "intent", "user:eve")
    world.trail.guard.measured(TrailBudget(BOUND, 0, HOURS * HOUR_MS))
    await world.done(world.trail.intent(*[change] * 400))
    await world.done(world.trail.intent(change))  # There is room still.
    world.trail.guard.measured(TrailBudget(BOUND, BOUND * 3 // 4, HOURS * HOUR_MS))
    with pytest.raises(AuditUnavailable, match="used up their share"):
        await world.done(world.trail.intent(change))
    await world.done(world.trail.intent(replace(change, principal="user:admin")))


async def test_frequent_audit_report_requests_neither_flood_the_trail_nor_use_up_other_users_limits() -> None:
    sink = MemorySink()
    world = await memory_world((sink, True))
    world.trail.guard.measured(TrailBudget(BOUND // 8, 0, HOURS * HOUR_MS))
    for _ in range(200):
        world.clock.ms += 1_000
        world.trail.decided(ALICE, WRITE, ALLOW)
        complete_ms, _ = await world.done(world.trail.catch_up())
    assert len(sink.lines) < 50
    assert complete_ms < world.clock.ms - 100_000, "the report ends where the counts are complete"
    world.trail.decided(ALICE, WRITE._replace(resource_name="other"), ALLOW)
    await world.run()
    assert sink.events[-1]["resource"] == "topic:other"


def test_one_flooding_user_among_thousands_does_not_force_aggregated_auditing_on_later_users() -> None:
    guard = FloodGuard(lambda: 0)
    guard.measured(TrailBudget(64 * BOUND, 0, HOURS * HOUR_MS))
    for number in range(ACCOUNTS_MAX):
        guard.admit(decision(f"user:u{number}", "topic:t"))
    for number in range(1_000):
        last = guard.admit(FLOODS["long names"](number))
    assert last is None
    reads = [decision(f"user:late{number}", "topic:salaries") for number in range(100)]
    repeats = [guard.admit(read) for read in reads * 2][100:]
    assert sum(repeat is read for repeat, read in zip(repeats, reads, strict=True)) >= 90


def change_until_refused(trail: GuardedTrail, who: str) -> None:
    change = AuditEvent("config_change", "alter", "topic:t", "intent", who, details={"value": "x" * 1000})
    while not trail.guard.must_wait(change):
        trail.offer(change)
        trail.measure()


def test_changes_of_one_user_leave_audit_space_for_the_reads_of_others() -> None:
    trail = GuardedTrail()
    change_until_refused(trail, "user:eve")
    reads = [decision("user:bob", f"topic:{number}") for number in range(50)]
    assert [trail.offer(read) for read in reads] == reads


def test_changes_by_many_users_evict_no_audit_events_and_do_not_block_a_further_user() -> None:
    trail = GuardedTrail()
    for number in range(60):
        change_until_refused(trail, f"user:eve{number}")
    assert trail.size < BOUND * 7 // 8, "from here on, files are removed"
    assert not trail.guard.must_wait(AuditEvent("user_change", "delete", "user:eve0", "intent", "user:admin"))


def test_bulk_changes_through_one_node_are_not_limited_while_the_shared_audit_trail_has_room() -> None:
    guard = FloodGuard(lambda: 0)
    change = AuditEvent("topic_create", "create", "topic:t", "intent", "user:ci")
    for _ in range(BOUND // 600):
        guard.measured(TrailBudget(BOUND, BOUND // 12, HOURS * HOUR_MS, writers=12))
        guard.charge_change(change)
    assert not guard.must_wait(change)


def fail_until_refused(trail: GuardedTrail, who: str) -> None:
    intent = AuditEvent("topic_delete", "delete", "topic:" + "x" * 240, "intent", who)
    while not trail.guard.must_wait(intent):
        trail.change(intent)
        trail.change(replace(intent, result="failure", reason="TOPIC_AUTHORIZATION_FAILED"))
        trail.measure()


def test_failed_changes_use_no_more_audit_space_than_denials_and_block_no_other_user() -> None:
    trail = GuardedTrail()
    fail_until_refused(trail, "user:eve")
    assert trail.size < BOUND // 6
    for number in range(30):
        fail_until_refused(trail, f"user:eve{number}")
    assert trail.size < BOUND // 2
    assert not trail.guard.must_wait(AuditEvent("user_change", "delete", "user:eve", "intent", "user:admin"))


@pytest.mark.parametrize("flood", [fail_until_refused, change_until_refused])
def test_user_over_its_audit_write_limit_stays_blocked_across_restarts(
    flood: Callable[[GuardedTrail, str], None],
) -> None:
    trail, files = GuardedTrail(), CrashFiles()
    files.make_directory("/audit")
    flood(trail, "user:eve\ud800")
    size = trail.size
    for _ in range(5):
        list(trail.guard.end_hour())  # As a stop does.
        FairSharesFile(files, "/audit").store({"": trail.guard.charges()})
        trail.restart()
        trail.guard.restore(FairSharesFile(files, "/audit").load()[""])
        flood(trail, "user:eve\ud800")
    assert trail.size == size


def test_damaged_file_of_per_user_audit_limits_is_logged_and_treated_as_empty(
    caplog: pytest.LogCaptureFixture,
) -> None:
    files = CrashFiles()
    files.make_directory("/audit")
    files.open("/audit/shares", "create").write([b"no shares" * 10], 0)
    assert FairSharesFile(files, "/audit").load() == {}
    assert "begin anew" in caplog.text
