"""A bridge's status, a dry run and a promotion tell the same list of what a fail-over loses."""

from __future__ import annotations

import shlex

import pytest
from confluent_kafka import OFFSET_STORED
from confluent_kafka.admin import ConfigResource, ConfigSource

from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.cli.in_process import Terminal
from tests.conformance.client import Client
from tests.dev.runbook import blocks
from tests.dev.transcript import assert_shown, parse_steps
from tests.features.bridges.following import PAGE, fill, numbered, until_told
from tests.features.bridges.sites import PATIENT, Site
from tests.shipped.broker import ShippedBroker

pytestmark = pytest.mark.slow

WEEK_MS = 7 * 86_400_000


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("source")) as broker:
        yield Site(broker)


@pytest.fixture(scope="module")
def target(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("target")).patch(PATIENT) as broker:
        yield Site(broker)


def login_file(source, name, topics, groups=("*",)):
    file = source.allow(name, topics, groups).librdkafka_file(source.node.directory / f"{name}.properties")
    return shlex.quote(str(file))


def named(answer):
    return {(each["kind"], each["name"]) for each in answer["losses"]}


def reason_of(answer, name):
    [reason] = [each["reason"] for each in answer["losses"] if each["name"] == name]
    return reason


def until_named(target, bridge, expected):
    return target.until_status(bridge, lambda status: status["partitions"] and named(status) == expected)


def test_groups_that_would_skip_records_are_named_before_the_promotion_and_move_once_mended(source, target):
    rivven = Terminal(target.node)
    source.create("orders", retention_ms=WEEK_MS, segment_ms=WEEK_MS)
    fill(source, "orders", 0, 100)
    for group in ("billing", "shipping", "reports"):
        source.commit(group, "orders", 40)
    narrow = login_file(source, "narrow", ["orders"], ["shipping", "reports"])
    created = rivven(f"bridge create from-central --from {narrow} --topics orders --groups billing,shipping")
    assert "billing" in created.err and "shipping" not in created.err
    target.until(lambda: target.committed("shipping") == {("orders", 0): 40})
    target.commit("shipping", "orders", 100)  # Somebody tries the consumer here.
    source.commit("shipping", "orders", 50)

    three = {("group", name) for name in ("billing", "shipping", "reports")}
    status = target.until_status("from-central", lambda status: status["copied_groups"] == 0)
    assert named(status) == three and set(status["group_problems"]) == {"billing", "shipping"}
    assert "orders-0 has 100 here and 50 there" in reason_of(status, "shipping")
    for flags in ("", "--force"):
        assert rivven.json(f"bridge promote from-central --dry-run {flags}")["losses"] == status["losses"]
    [step] = parse_steps(blocks(PAGE, "See what a fail-over would lose")[0][1])
    printed = rivven(step.command.removeprefix("rivven "))
    assert_shown(step.shown, printed.err + printed.out)

    assert "*" in rivven("bridge alter from-central --groups *").err
    target.until_status("from-central", lambda status: ("group", "*") in named(status))
    rivven(f"bridge alter from-central --from {login_file(source, 'wide', ['orders'])}")
    rivven("group delete shipping --yes")
    until_named(target, "from-central", set())

    # A group that loses its permission stays known by its name.
    rivven(f"bridge alter from-central --from {narrow}")
    until_named(target, "from-central", {("group", "*"), ("group", "billing")})
    rivven(f"bridge alter from-central --from {login_file(source, 'wide-again', ['orders'])}")
    promoted = rivven.json("bridge promote from-central")
    assert (promoted["losses"], promoted["note"], promoted["lag"]) == ([], "", 0)
    for group, offset in (("billing", 40), ("shipping", 50)):
        assert target.read("orders", 1, group=group, start=OFFSET_STORED) == numbered(offset, offset + 1)

    [settings] = target.admin_call("describe_configs", [ConfigResource("topic", "orders")])
    own = {name for name, each in settings.items() if each.source == ConfigSource.DYNAMIC_TOPIC_CONFIG.value}
    assert {"retention.ms", "segment.ms"} <= own and "max.message.bytes" not in own


def test_hidden_topic_and_deleted_mirror_are_copied_again_and_never_count_as_level(source, target):
    rivven = Terminal(target.node)
    source.create("events")
    fill(source, "events", 0, 5)
    login = login_file(source, "events", ["events"], ["readers"])
    rivven(f"bridge create events --from {login} --topics events* --groups readers")
    target.caught_up("events")

    rivven(f"bridge alter events --from {login_file(source, 'blind', ['other'])}")
    until_told(target, "events", "may not see it", stopped=True)
    assert "end here" in rivven("bridge resume events --accept-gaps events").err
    status = target.status("events")
    assert status["lag"] is None and ("topic", "events") in named(status)
    target.until(lambda: target.node.metric('rivven_bridge_skipped{bridge="events"') == 1)
    assert 'rivven_bridge_lag_records{bridge="events"' not in target.node.metrics()
    fill(source, "events", 5, 10)
    rivven(f"bridge alter events --from {login}")
    assert target.read("events", 10) == numbered(0, 10)

    rivven("bridge pause events")
    target.admin_call("delete_topics", ["events"])
    asked = [m.MetadataRequest.MetadataRequestTopic(name=name) for name in ("events", "unrelated")]
    with Client(target.served.connection()) as client:
        answer = client.call(
            ApiKey.METADATA, 12, m.MetadataRequest(topics=asked, allow_auto_topic_creation=True)
        )
    codes = {each.name: each.error_code for each in answer.topics}
    assert codes == {"events": ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "unrelated": ErrorCode.NONE}
    status = target.status("events")
    assert status["lag"] is None and named(status) == {("topic", "events")}
    rivven("bridge resume events")
    target.caught_up("events")
    assert target.read("events", 10) == numbered(0, 10)

    rivven("bridge pause events")
    fill(source, "events", 10, 17)
    assert "events-0 (7 of 17 offsets)" in rivven("bridge promote events --force").err
    status = target.status("events")
    assert status["lag"] is None and named(status) == {("records", "events-0")}
    assert "events-0" in status["note"]


def test_without_the_source_the_list_has_what_was_last_known_also_after_a_restart(target, tmp_path):
    with ShippedBroker(tmp_path) as broker:
        lost = Site(broker)
        lost.create("payments", flush_ms=7)
        lost.create("refunds")
        fill(lost, "payments", 0, 5)
        lost.commit("ledger", "payments", 2)
        for group in ("tried", "deleted", "untouched"):
            lost.commit(group, "payments", 1)
        selected = "--topics payments --groups tried,deleted,untouched"
        Terminal(target.node)(f"bridge create lost --from {login_file(lost, 'all', ['*'])} {selected}")
        lasting = {("topic", "refunds"), ("group", "ledger"), ("setting", "payments")}
        until_named(target, "lost", lasting)
        Terminal(target.node)("bridge pause lost")
        fill(lost, "payments", 5, 8)
        until_named(target, "lost", lasting | {("records", "payments-0")})
    silent = "records", target.status("lost")["address"]
    target.commit("tried", "payments", 4)
    Terminal(target.node)("group delete deleted --yes")
    lasting.add(("group", "tried"))

    dry_run = Terminal(target.node).json("bridge promote lost --force --dry-run")
    assert named(dry_run) >= lasting | {silent}
    assert "3 of 8 offsets" in reason_of(dry_run, "payments-0")
    assert "last known" in reason_of(dry_run, silent[1])
    assert "payments-0 has 4" in reason_of(dry_run, "tried") and "none here" in reason_of(dry_run, "deleted")
    assert ("group", "untouched") not in named(dry_run)

    target.node.restart()
    with Client(target.served.connection()) as client:  # It waits until the group is loaded.
        assert client.committed("tried", "payments").committed_offset == 4
    promoted = Terminal(target.node).json("bridge promote lost --force")
    assert named(promoted) >= lasting | {silent, ("records", "payments-0")}
    assert promoted["lag"] is None and target.status("lost")["losses"] == promoted["losses"]
    fill(target, "payments", 5, 6)
