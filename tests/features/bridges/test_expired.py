"""The list of losses names what a mirror has expired while its source still serves it.

The source never checks its retention, and so keeps old records as Kafka's merged segments do.
"""

from __future__ import annotations

import time

import pytest
from confluent_kafka import Producer, TopicPartition

from tests.cli.in_process import Terminal
from tests.features.bridges.sites import PATIENT, SECONDS, Site
from tests.shipped.broker import ShippedBroker

pytestmark = pytest.mark.slow

DAY_MS = 86_400_000
CHECK_INTERVAL = "log.retention.check.interval.ms"


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("source"), settings={CHECK_INTERVAL: DAY_MS}) as broker:
        yield Site(broker)


@pytest.fixture(scope="module")
def target(tmp_path_factory):
    broker = ShippedBroker(tmp_path_factory.mktemp("target"), settings={CHECK_INTERVAL: 100})
    with broker.patch(PATIENT):
        yield Site(broker)


def write_history(source, topic, policy):
    """Offsets 0 to 2 are beyond the retention, and 3 and 4 are within it."""
    source.create(topic, cleanup_policy=policy, retention_ms=30 * DAY_MS, segment_ms=DAY_MS)
    producer = Producer(source.settings())
    for days in 300, 200, 100, 10, 0:
        producer.produce(topic, b"value", b"%d" % days, timestamp=int(time.time() * 1000) - days * DAY_MS)
        assert not producer.flush(SECONDS)


def until_expired(target, bridge, topic):
    target.caught_up(bridge)
    target.until(lambda: target.read(topic, 1) == [(3, "value")])


def expired(answer):
    """By kind and name: the offsets."""
    losses = (each for each in answer["losses"] if "expired here" in each["reason"])
    return {(each["kind"], each["name"]): each["reason"].rpartition(": ")[2] for each in losses}


@pytest.mark.parametrize("flags", ["", "--force"])
def test_status_and_promotion_name_a_compacted_partition_and_the_groups_below_a_start(source, target, flags):
    rivven, name = Terminal(target.node), "forced" if flags else "plain"
    prices, events = f"{name}-prices", f"{name}-events"
    write_history(source, prices, "compact,delete")
    write_history(source, events, "delete")
    source.commit(f"{name}-behind", events, 2)
    source.commit(f"{name}-level", events, 3)
    source.begin_share_group(f"{name}-queue", events)
    target.bridge(name, source, [prices, events], [f"{name}-*"])
    for topic in prices, events:
        until_expired(target, name, topic)

    expected = {
        ("records", f"{prices}-0"): "offsets 0 to 2",
        ("group", f"{name}-behind"): f"offsets 2 to 2 of {events}-0",
        ("group", f"{name}-queue"): f"offsets 0 to 2 of {events}-0",
    }
    status = target.status(name)
    assert (status["lag"], expired(status)) == (0, expected)
    assert f"{prices}-0 (offsets 0 to 2)" in rivven(f"bridge promote {name} --dry-run {flags}").err
    assert expired(rivven.json(f"bridge promote {name} {flags}")) == expected
    assert expired(target.status(name)) == expected


def test_ordinary_mirror_that_expires_first_lists_nothing_once_its_groups_have_caught_up(source, target):
    write_history(source, "clicks", "delete")
    target.bridge("ordinary", source, ["clicks"], ["counter"])
    until_expired(target, "ordinary", "clicks")
    assert source.read("clicks", 1) == [(0, "value")]
    assert target.status("ordinary")["losses"] == []

    source.commit("counter", "clicks", 0)
    assert set(expired(target.status("ordinary"))) == {("group", "counter")}
    source.commit("counter", "clicks", 3)
    target.until_status("ordinary", lambda status: status["losses"] == [])


def test_compacted_partition_leaves_the_list_when_the_source_has_deleted_the_records_too(source, target):
    write_history(source, "stock", "compact,delete")
    target.bridge("both", source, ["stock"], ["nobody"])
    until_expired(target, "both", "stock")
    assert set(expired(target.status("both"))) == {("records", "stock-0")}
    source.admin_call("delete_records", [TopicPartition("stock", 0, 3)])
    assert target.status("both")["losses"] == []


def test_list_keeps_the_partition_when_the_source_is_gone(target, tmp_path):
    with ShippedBroker(tmp_path, settings={CHECK_INTERVAL: DAY_MS}) as broker:
        write_history(Site(broker), "rates", "compact,delete")
        target.bridge("gone", Site(broker), ["rates"])
        until_expired(target, "gone", "rates")
        assert expired(target.status("gone"))
    promoted = Terminal(target.node).json("bridge promote gone --force")
    assert expired(promoted) == {("records", "rates-0"): "offsets 0 to 2"}
