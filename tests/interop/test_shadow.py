"""A candidate beside what is in force, and recorded decisions put to it: the shipped broker and command."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import KafkaError, Producer
from confluent_kafka.admin import (
    AclOperation,
    ResourceType,
)

from tests.interop.logs import assert_logs
from tests.interop.reference import Reference
from tests.shipped.broker import RIVVEN, BrokerDidNotStart, ShippedBroker
from tests.shipped.command import execute
from tests.shipped.connection import Account

pytestmark = [pytest.mark.slow, pytest.mark.interop]

WAIT = 15.0
WRITER = Account("writer", "Str0ng-password")
CANDIDATE = """
@id("mine-only") permit(principal == User::"writer", action == Action::"Write", resource == Topic::"mine");
@id("new") permit(principal == User::"writer", action == Action::"Write", resource == Topic::"new");
"""


@pytest.fixture(scope="module")
def policies(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("policies")
    (directory / "candidate.cedar").write_text(CANDIDATE)
    return directory


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory, policies: Path) -> Iterator[ShippedBroker]:
    """In force: an ACL for the topics mine and theirs. Tried: policies for the topics mine and new."""
    authorization = {
        "super_users": ["User:admin"],
        "shadow": {"authorizers": ["cedar"], "cedar": {"policy_dir": str(policies)}},
    }
    with ShippedBroker(tmp_path_factory.mktemp("broker"), extra={"authorization": authorization}) as broker:
        admin = Reference(broker.connection())
        admin.create_user(WRITER.user, WRITER.password)
        for name in ("mine", "theirs", "new"):
            admin.create_topic(name)
        for name in ("mine", "theirs"):
            admin.allow(WRITER.user, AclOperation.WRITE, ResourceType.TOPIC, name)
        yield broker


def produce(broker: ShippedBroker, topic: str) -> KafkaError | None:
    reports: list[KafkaError | None] = []
    producer = Producer(broker.connection(account=WRITER).librdkafka(message_timeout_ms=5000))
    producer.produce(topic, b"value", on_delivery=lambda error, _message: reports.append(error))
    producer.flush(WAIT)
    return reports[0]


def compared(broker: ShippedBroker) -> dict[str, float]:
    """The shadow's counters by outcome."""
    name = "rivven_shadow_decisions_total"
    lines = (line for line in broker.metrics().splitlines() if line.startswith(f"{name}{{"))
    return {line.partition('outcome="')[2].partition('"')[0]: float(line.split()[-1]) for line in lines}


def replayed(broker: ShippedBroker, tried: Path, option: str = "--policies") -> tuple[int, dict[str, Any]]:
    command = ["authz", "replay", "--since", "1h", option, tried, "--audit-log", broker.data / "audit"]
    done = execute([RIVVEN, *command, "-o", "json"])
    assert done.stdout, done.stderr
    return done.returncode, json.loads(done.stdout)


def test_shadow_policy_changes_no_decision_and_its_differences_are_reported(broker: ShippedBroker) -> None:
    assert produce(broker, "mine") is None
    assert produce(broker, "theirs") is None, "the candidate has no say"
    error = produce(broker, "new")
    assert error is not None
    assert error.code() == KafkaError.TOPIC_AUTHORIZATION_FAILED, "nor when it would allow"
    deadline = time.monotonic() + WAIT
    broker.until(lambda: {"same", "would_deny", "would_allow"} <= set(compared(broker)), WAIT)
    assert_logs(broker, "the candidate would deny")
    assert_logs(broker, "policy new")
    events: list[dict[str, Any]] = []
    while not {"would_deny", "would_allow"} <= {event["result"] for event in events}:
        assert time.monotonic() < deadline
        lines = (broker.data / "audit" / "audit.log").read_text().split("\n")[:-1]  # Only whole lines.
        events = [json.loads(line) for line in lines if '"event_type":"authorization"' in line]
    denied = next(event for event in events if event["result"] == "would_deny")
    assert (denied["principal"], denied["resource"]) == ("user:writer", "topic:theirs")
    assert denied["reason"] == "no policy permits it"
    assert "ALLOW" in denied["details"]["in_force"]


def test_authz_replay_reports_decisions_that_a_candidate_policy_would_change(
    broker: ShippedBroker, policies: Path, tmp_path: Path
) -> None:
    assert produce(broker, "theirs") is None
    deadline = time.monotonic() + WAIT
    code, found = replayed(broker, policies)
    while not found["changes"]:  # the trail writes behind
        assert time.monotonic() < deadline
        code, found = replayed(broker, policies)
    assert code == 1
    assert found["cannot_tell"] == found["not_understood"] == 0
    assert found["same"] > 0
    assert {row["resource"] for row in found["rows"]} <= {"topic:theirs", "topic:new"}
    (tmp_path / "wider.cedar").write_text(
        CANDIDATE.replace('"new"', '"theirs"')
        + '@id("no") forbid(principal, action, resource == Topic::"new");'
    )
    code, found = replayed(broker, tmp_path)
    assert (code, found["changes"], found["cannot_tell"]) == (0, 0, 0)


def test_authz_replay_reports_no_changed_decisions_under_the_original_rules(
    broker: ShippedBroker, tmp_path: Path
) -> None:
    """What `rivven acl list` prints is the rules in force; without one of them the log tells what changes."""
    assert produce(broker, "mine") is None
    properties = broker.connection().librdkafka_file(tmp_path / "admin")
    command = [RIVVEN, "--command-config", properties, "acl", "list", "-o", "json"]
    listed = execute(command, timeout=30, check=True).stdout
    rules = tmp_path / "acl.json"
    rules.write_text(listed)
    deadline = time.monotonic() + WAIT
    while True:  # the trail writes behind
        code, found = replayed(broker, rules, "--acls")
        assert (code, found["changes"], found["cannot_tell"]) == (0, 0, 0)
        rules.write_text(json.dumps([rule for rule in json.loads(listed) if rule["resource"] != "mine"]))
        code, found = replayed(broker, rules, "--acls")
        if {row["resource"] for row in found["rows"]} == {"topic:mine"}:
            break
        rules.write_text(listed)
        assert time.monotonic() < deadline
    assert code == 1


def test_shadow_authorizer_evaluates_with_its_own_roles_and_super_users(tmp_path: Path) -> None:
    roles = tmp_path / "rbac.yaml"
    roles.write_text("bindings:\n  producer: {users: [writer]}\n")
    authorization = {
        "super_users": ["User:admin"],
        "shadow": {"authorizers": ["rbac"], "super_users": ["User:nobody"], "rbac": {"file": str(roles)}},
    }
    with ShippedBroker(tmp_path / "broker", extra={"authorization": authorization}) as broker:
        Reference(broker.connection()).create_topic("mine")
        broker.until(lambda: "would_deny" in compared(broker), WAIT)
        assert_logs(broker, "no rbac rule allows it")


def test_shadow_policy_evaluates_acls_in_the_format_that_the_cli_lists(tmp_path: Path) -> None:
    """List the rules, edit the list, see who would lose what; the rules in force stay."""
    rules = tmp_path / "acl.json"
    rules.write_text("[]")
    authorization = {"super_users": ["User:admin"], "shadow": {"acl": {"file": str(rules)}}}
    with ShippedBroker(tmp_path / "broker", extra={"authorization": authorization}) as broker:
        admin = Reference(broker.connection())
        admin.create_user(WRITER.user, WRITER.password)
        for name in ("orders-1", "orders-2", "other"):
            admin.create_topic(name)
        properties = broker.connection().librdkafka_file(tmp_path / "admin")

        def cli(*words: str) -> str:
            command = [RIVVEN, "--command-config", properties, *words]
            return execute(command, timeout=30, check=True).stdout

        grant = ("acl", "add", "--principal", "user:writer", "--action", "produce", "--allow")
        cli(*grant, "--resource", "topic:orders-*")
        listed = json.loads(cli("acl", "list", "-o", "json"))
        for rule in listed:
            if rule["principal"] == "User:writer":
                rule.update(resource="orders-1", pattern="literal")
        rules.write_text(json.dumps(listed))
        assert_logs(broker, "ACLs of the candidate loaded")
        assert produce(broker, "orders-1") is None
        assert produce(broker, "orders-2") is None, "the candidate has no say"
        assert_logs(broker, "would deny write on topic 'orders-2'")
        assert "on topic 'orders-1'" not in broker.logged()
        rules.write_text(json.dumps([{**listed[0], "host": "nowhere"}]))
        assert_logs(broker, "the candidate's ACLs are not used")
        assert_logs(broker, "ACL 1: the host of an ACL must be")
        before = compared(broker)
        assert produce(broker, "orders-1") is None
        assert produce(broker, "orders-2") is None
        # The candidate's last good rules deny orders-2,
        broker.until(lambda: compared(broker)["would_deny"] != before["would_deny"], WAIT)
        assert "on topic 'orders-1'" not in broker.logged(), "and allow orders-1"
        (kept,) = json.loads(cli("acl", "list", "--principal", "user:writer", "-o", "json"))
        assert (kept["resource"], kept["pattern"]) == ("orders-", "prefixed")


def test_invalid_shadow_acls_stop_the_broker_from_starting(tmp_path: Path) -> None:
    rules = tmp_path / "acl.json"
    rules.write_text('[{"principal": "User:x"}]')
    broker = ShippedBroker(
        tmp_path / "broker", extra={"authorization": {"shadow": {"acl": {"file": str(rules)}}}}
    )
    with pytest.raises(BrokerDidNotStart, match="exit code 3") as refused:
        broker.start()
    assert "authorization.shadow.acl.file: acl.json: ACL 1" in str(refused.value)
