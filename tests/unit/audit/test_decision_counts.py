"""Counting decisions: first use, denials up to a rate, and counts that lose no attribute."""

from dataclasses import fields, replace

import pytest

from rivven.audit import decision_counts
from rivven.audit.decision_counts import (
    ALLOWED_BYTES_MAX,
    DENIALS_PER_PERIOD,
    DENIED_BYTES_MAX,
    LINE_BYTES,
    Decisions,
)
from rivven.audit.events import TEXT_CHARS_MAX
from rivven.rights.authorizer import Decision, Subject
from rivven.types import ANONYMOUS, Operation, Principal, ResourceType
from tests.unit.audit.world import ALICE, ALLOW, DENY, WRITE


def total(events) -> int:
    return sum(event.details["count"] for event in events)


def test_audit_logs_the_first_allowed_access_as_an_event_and_only_counts_repeats() -> None:
    decisions = Decisions(each=False)
    events = [decisions.decided(ALICE, WRITE, ALLOW) for _ in range(1000)]
    assert events[0] is not None and events[1:] == [None] * 999
    assert events[0].details["first_use"] is True and events[0].reason == "rule 7"
    (count,) = decisions.counts()
    assert (count.details["count"], count.details["first_use"]) == (999, False)
    assert (count.principal, count.action, count.resource) == ("user:alice", "produce", "topic:orders")
    assert list(decisions.counts()) == []


def test_audit_keeps_the_counts_of_closed_connections_but_no_entry_for_each() -> None:
    decisions = Decisions(each=False)
    subjects = [replace(ALICE) for _ in range(3)]
    for subject in subjects:
        decisions.decided(subject, WRITE, ALLOW)
        decisions.release(subject)
    assert not decisions._by_subject
    assert total(decisions.counts()) == 2  # The first use has had its own event.


def test_audit_does_not_repeat_the_first_use_event_in_the_next_period() -> None:
    decisions = Decisions(each=False)
    decisions.decided(ALICE, WRITE, ALLOW)
    list(decisions.counts())
    assert decisions.decided(ALICE, WRITE, ALLOW) is None
    assert total(decisions.counts()) == 1


def test_denials_are_audited_singly_up_to_a_rate_and_counted_beyond_it() -> None:
    decisions = Decisions(each=False)
    events = [decisions.decided(ALICE, WRITE, DENY) for _ in range(DENIALS_PER_PERIOD + 40)]
    assert sum(event is not None for event in events) == DENIALS_PER_PERIOD
    (rest,) = decisions.counts()
    assert (rest.result, rest.details["count"]) == ("denied", 40)


def test_audit_aggregation_truncates_long_resource_names_to_the_logged_length() -> None:
    decisions, name = Decisions(each=False), "n" * TEXT_CHARS_MAX
    for end in ("", "a", "b"):
        for _ in range(2):
            decisions.decided(ALICE, WRITE._replace(resource_name=name + end * 30_000), ALLOW)
    assert all(len(kind.resource_name) <= TEXT_CHARS_MAX for kind in decisions._seen._recent)
    (count,) = decisions.counts()
    assert (count.resource, count.details["count"]) == (f"topic:{name}", 5), "one was the first use"


def test_audit_mode_each_writes_an_event_for_every_decision() -> None:
    decisions = Decisions(each=True)
    events = [decisions.decided(ALICE, WRITE, ALLOW) for _ in range(200)]
    assert None not in events and total(events) == 200
    assert list(decisions.counts()) == []


OTHERS = {
    "principal": Principal("User", "bob"),
    "host": "10.0.0.2",
    "listener": "other",
    "groups": ("g",),
    "mechanism": "SCRAM-SHA-256",
    "tls": False,
    "client_id": "x",
    "scope": ("role:reader",),
    "token_id": "t",
}


@pytest.mark.parametrize("attribute", OTHERS)
def test_audit_counts_are_separate_for_every_attribute_that_a_rule_can_use(attribute: str) -> None:
    decisions = Decisions(each=False)
    other = replace(ALICE, **{attribute: OTHERS[attribute]})
    for subject in (ALICE, other, ALICE, other):
        decisions.decided(subject, WRITE, ALLOW)
    assert [event.details["count"] for event in decisions.counts()] == [1, 1]


def test_audit_aggregation_tests_cover_every_attribute_of_a_subject() -> None:
    # These only take rights away, which shows in the decision and its rule. No audit line has them.
    narrowing = {"owner_groups", "with_suspended_roles"}
    assert {field.name for field in fields(Subject) if field.init} - narrowing == set(OTHERS)


def test_audit_aggregation_counts_separately_per_reason_and_together_for_equal_subjects() -> None:
    decisions = Decisions(each=False)
    for reason in ("a", "b", "a"):
        decisions.decided(ALICE, WRITE, Decision.allow(reason))
    twin = replace(ALICE)
    assert twin is not ALICE
    assert decisions.decided(twin, WRITE, Decision.allow("a")) is None
    assert sorted(event.details["count"] for event in decisions.counts()) == [2]


def test_audit_event_of_a_single_decision_carries_the_request_id() -> None:
    event = Decisions(each=False).decided(ALICE, WRITE, DENY, lambda: "req-1")
    assert event is not None and event.request_id == "req-1"


def about(name: str):
    return WRITE._replace(resource_name=name)


def test_invented_names_cause_a_limited_number_of_audit_lines_and_then_a_count() -> None:
    decisions, names = Decisions(each=False), 10_000
    single = [decisions.decided(ALICE, about(f"made-up-{number}"), DENY) for number in range(names)]
    events = [event for event in single if event is not None]
    assert 100 < len(events) <= DENIED_BYTES_MAX / LINE_BYTES + 1
    bob = replace(ALICE, principal=Principal("User", "bob"))
    assert decisions.decided(bob, WRITE, DENY) is not None, "others are recorded as ever"
    counts = list(decisions.counts())
    (together,) = [event for event in counts if event.resource == "topic:*"]
    assert (together.result, together.principal) == ("denied", "user:alice")
    assert together.details["count"] == names - len(events)
    assert len(counts) == 1 and "together" in together.reason


def test_limit_on_audit_lines_resets_each_minute() -> None:
    decisions = Decisions(each=False)
    for number in range(1_000):
        decisions.decided(ALICE, about(f"made-up-{number}"), DENY)
    assert decisions.decided(ALICE, about("one more"), DENY) is None
    list(decisions.counts())
    assert decisions.decided(ALICE, about("another"), DENY) is None, "a period that ends early gives no room"
    decisions.renew()
    assert decisions.decided(ALICE, about("a third"), DENY) is not None


def test_audit_line_limit_is_not_reset_by_a_new_client_id_but_by_a_new_anonymous_address() -> None:
    decisions = Decisions(each=False)
    nobody = replace(ALICE, principal=ANONYMOUS)
    for subject in (ALICE, nobody):
        for number in range(1_000):
            decisions.decided(replace(subject, client_id=f"c{number}"), about(f"made-up-{number}"), DENY)
    assert decisions.decided(replace(ALICE, host="10.9.9.9", client_id="new"), WRITE, DENY) is None
    assert decisions.decided(replace(nobody, client_id="new"), WRITE, DENY) is None
    assert decisions.decided(replace(nobody, host="10.9.9.9"), WRITE, DENY) is not None


@pytest.mark.medium
def test_audit_rate_limit_lets_one_user_access_twenty_thousand_topics_with_an_event_each() -> None:
    decisions = Decisions(each=False)
    events = [decisions.decided(ALICE, about(f"topic-{number}"), ALLOW) for number in range(20_000)]
    assert None not in events
    assert ALLOWED_BYTES_MAX > 20_000 * LINE_BYTES


READ = WRITE._replace(operation=Operation.READ)
DESCRIBE = WRITE._replace(operation=Operation.DESCRIBE)
ROOM_LINES = 50


@pytest.fixture
def small_room(monkeypatch) -> Decisions:
    monkeypatch.setattr(decision_counts, "ALLOWED_BYTES_MAX", ROOM_LINES * LINE_BYTES)
    return Decisions(each=False)


def flood(decisions, action) -> list:
    """The lines that one principal causes at once with twice as many client ids as it has room for."""
    subjects = (replace(ALICE, client_id=f"pod-{number}") for number in range(2 * ROOM_LINES))
    return [event for subject in subjects if (event := decisions.decided(subject, action, ALLOW))]


def test_connections_and_requests_that_repeat_a_kind_use_up_no_room(small_room) -> None:
    for _ in range(10 * ROOM_LINES):
        small_room.decided(replace(ALICE), DESCRIBE, ALLOW)
    assert small_room.decided(ALICE, DESCRIBE._replace(resource_name="another"), ALLOW) is not None
    assert [(event.resource, event.details["count"]) for event in small_room.counts()] == [
        ("topic:orders", 10 * ROOM_LINES - 1)
    ]


@pytest.mark.parametrize("action", [READ, WRITE])
def test_first_access_to_a_topic_has_its_line_whatever_else_the_principal_does(small_room, action) -> None:
    for busy in DESCRIBE, READ, WRITE, READ._replace(resource_type=ResourceType.GROUP):
        assert len(flood(small_room, busy)) <= ROOM_LINES + 1
    event = small_room.decided(ALICE, action._replace(resource_name="salaries"), ALLOW)
    assert (event.resource, event.first_access, event.details["first_use"]) == ("topic:salaries", True, True)


def test_requests_for_metadata_leave_each_client_of_a_topic_its_line(small_room) -> None:
    flood(small_room, DESCRIBE)
    lines = flood(small_room, READ)
    assert [event.first_access for event in lines[:3]] == [True, False, False]


def test_busy_principal_that_returns_to_a_topic_after_an_hour_is_counted_by_name(small_room) -> None:
    salaries = READ._replace(resource_name="salaries")
    small_room.decided(ALICE, salaries, ALLOW)
    list(small_room.counts())
    for _ in range(61):
        small_room.renew()
    flood(small_room, READ)
    small_room.decided(ALICE, salaries, ALLOW)
    assert "topic:salaries" in [event.resource for event in small_room.counts()]


def test_allowed_writes_to_invented_topics_cause_a_limited_number_of_lines(small_room) -> None:
    events = [small_room.decided(ALICE, about(f"made-up-{number}"), ALLOW) for number in range(1_000)]
    assert ROOM_LINES // 2 < sum(map(bool, events)) <= ROOM_LINES
    (together,) = small_room.counts()
    assert (together.resource, together.details["count"]) == ("topic:*", events.count(None))


def test_subjects_that_are_never_released_take_bounded_memory_and_are_all_counted(monkeypatch) -> None:
    monkeypatch.setattr(decision_counts, "SHORTCUTS_MAX", 100)
    decisions = Decisions(each=False)
    for number in range(2_000):
        subject = replace(ALICE)
        decisions.decided(subject, WRITE, ALLOW)
        if number < 1_000:
            assert id(subject) in decisions._by_subject, "a closed connection gives its room back"
            decisions.release(subject)
    assert 0 < len(decisions._by_subject) < 20
    assert total(decisions.counts()) == 1_999
