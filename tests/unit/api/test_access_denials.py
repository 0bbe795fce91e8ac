"""Denials are logged and kept within bounds, whatever clients send."""

import logging

import msgspec
import pytest

from rivven.api import access_denials as module
from rivven.api.access_denials import Denial, RecentDenials
from rivven.rights.authorizer import Action, Decision, Subject
from rivven.types import Operation, Principal, ResourceType
from tests.unit.clock import ManualClock

NOTHING = Decision.no_opinion("no rule allows it")


@pytest.fixture
def clock():
    return ManualClock()


@pytest.fixture
def denials(clock):
    return RecentDenials(clock, lambda: True)


@pytest.fixture
def lines(caplog):
    caplog.set_level(logging.INFO, "rivven.authorization")

    def taken():
        found = [(each.getMessage(), each.fields) for each in caplog.records]
        caplog.clear()
        return found

    return taken


def deny(denials, user="shop", name="billing", realm="", **facts):
    subject = Subject(Principal("User", user, realm), "10.0.0.7", **facts)
    denials.denied(subject, Action(Operation.READ, ResourceType.GROUP, name), NOTHING)


def names(denials, user="", realm="", seconds=10**6):
    return [each.name for each in denials.newest([realm], user and f"User:{user}", seconds, 10**6)]


def test_repeatedly_denied_client_causes_one_log_line_a_minute(denials, lines):
    what = {"principal": "user:shop", "action": "join", "resource": "group:billing"}
    deny(denials)
    [(event, fields)] = lines()
    assert event == "request denied" and fields.items() >= what.items()
    for _ in range(2):
        for _ in range(100):
            deny(denials)
        denials.end_period()
        assert lines() == [("request denied again", what | {"count": 100})]
    denials.end_period()
    assert lines() == []
    deny(denials)
    assert [event for event, _ in lines()] == ["request denied"]
    assert [each.count for each in denials.newest([""], "", 60, 10)] == [202]


def test_denials_for_invented_names_do_not_evict_those_of_other_users(denials, lines, clock):
    deny(denials, "early")
    for number in range(1_000):
        clock.ms += 1
        deny(denials, "noisy", f"g{number}")
    deny(denials, "late")
    denials.end_period()
    logged = lines()
    assert len(logged) == module.LINES_PER_PRINCIPAL_MAX + 3
    rest = {"principal": "user:noisy", "count": 1_000 - module.LINES_PER_PRINCIPAL_MAX}
    assert logged[-1] == ("further requests denied", rest)
    kept = names(denials, "noisy")
    assert kept[0] == "g999" and len(kept) == module.KEPT_PER_PRINCIPAL_MAX
    assert names(denials, "early") == names(denials, "late") == ["billing"]


def test_denials_of_a_tenant_with_many_users_leave_room_for_other_tenants(denials, lines, monkeypatch):
    monkeypatch.setattr(module, "KEPT_BYTES_MAX", 100_000)
    for number in range(1_000):
        deny(denials, f"u{number}", realm="acme/prod", client_id="c" * 30_000)
    deny(denials)
    denials.end_period()
    logged = lines()
    assert len(logged) <= module.LINES_MAX and logged[-2][1]["principal"] == "user:shop"
    assert sum(fields.get("count", 1) for _, fields in logged) == 1_001
    assert names(denials) == ["billing"] and 0 < len(names(denials, realm="acme/prod")) < 60


def test_denial_log_drops_old_denials_and_those_of_a_deleted_namespace(denials, clock):
    deny(denials, name="old")
    clock.ms += module.KEPT_SECONDS * 1000 + 1
    deny(denials, name="new")
    deny(denials, realm="acme/prod")
    assert names(denials, seconds=60) == ["new"] != names(denials)
    denials.end_period()
    denials.forget("acme/prod")
    assert names(denials) == ["new"] and names(denials, realm="acme/prod") == []


def test_denial_is_passed_to_another_node_without_secrets(denials):
    token = "rvn_" + "a" * 16 + "b2" * 20
    for name in token, "x" * 1_000 + token, "\udcff":
        deny(denials, name=name, client_id=name, groups=("staff",), scope=("topic:a:list",))
    kept = denials.newest([""], "", 60, 10)
    sent = msgspec.msgpack.encode(kept)
    assert b"b2b2" not in sent and not any(each.exact for each in kept)
    received = msgspec.convert(msgspec.msgpack.decode(sent), list[Denial])
    assert received == kept and received[0].subject.session_key == kept[0].subject.session_key
