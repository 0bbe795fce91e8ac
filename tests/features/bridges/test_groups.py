"""Consumer groups at a switch: offsets below the log start, and many groups at a distant source."""

from __future__ import annotations

import pytest
from confluent_kafka import OFFSET_STORED, ConsumerGroupTopicPartitions, TopicPartition
from confluent_kafka.admin import AdminClient

from tests.cli.in_process import Terminal
from tests.features.bridges.following import fill, numbered
from tests.features.bridges.sites import PATIENT, SECONDS, Site
from tests.shipped.broker import ShippedBroker

pytestmark = pytest.mark.slow

DISTANT = """
import asyncio
exchange = connection.SourceConnection._exchange
async def delayed(*arguments):
    await asyncio.sleep(0.04)
    return await exchange(*arguments)
connection.SourceConnection._exchange = delayed
"""
"""With this delay, a request for each of 1,000 groups would outlast even a patient target."""


@pytest.fixture(scope="module")
def target(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("target")).patch(PATIENT + DISTANT) as broker:
        yield Site(broker)


def test_forced_promotion_raises_only_the_copied_offsets_below_the_log_start(target, tmp_path):
    with ShippedBroker(tmp_path) as broker:
        source = Site(broker)
        source.create("orders")
        fill(source, "orders", 0, 100)
        source.commit("purging", "orders", 10)
        source.commit("ahead", "orders", 50)
        target.bridge("purged", source, ["orders"])
        target.until(lambda: target.committed("purging") == {("orders", 0): 10})
        target.until(lambda: target.committed("ahead") == {("orders", 0): 50})
        target.caught_up("purged")
        target.commit("local", "orders", 5)
        # The commit that belongs to this purge does not arrive before the source is lost.
        source.admin_call("delete_records", [TopicPartition("orders", 0, 30)])
        target.until(lambda: target.read("orders", 1) == numbered(30, 31))

    promoted = Terminal(target.node).json("bridge promote purged --force")

    offsets = {group: target.committed(group)["orders", 0] for group in ("purging", "ahead", "local")}
    assert offsets == {"purging": 30, "ahead": 50, "local": 5}
    assert target.read("orders", 70, group="purging", start=OFFSET_STORED) == numbered(30, 100)
    # The source had no share group, and has shown all that the pattern selects.
    assert [each["name"] for each in promoted["losses"]] == [promoted["address"], "local"]
    assert not promoted["queue_warnings"]


def test_describe_lists_no_silence_with_a_thousand_groups_at_a_distant_source(target, tmp_path):
    with ShippedBroker(tmp_path) as broker:
        source = Site(broker)
        source.create("events")
        fill(source, "events", 0, 10)
        admin = AdminClient(source.settings())
        every = (
            ConsumerGroupTopicPartitions(f"g{n}", [TopicPartition("events", 0, n % 10)]) for n in range(1000)
        )
        for commits in [admin.alter_consumer_group_offsets([each]) for each in every]:
            assert not any(each.result(SECONDS).topic_partitions[0].error for each in commits.values())
        del admin
        target.bridge("many", source, ["events"])

        target.until_status("many", lambda status: status["copied_groups"] == 1000)
        status = Terminal(target.node).json("bridge describe many")

        assert (status["lag"], status["problem"], status["losses"]) == (0, "", [])
        assert target.committed("g997") == {("events", 0): 7}
        target.rivven("bridge", "pause", "many")
