"""Each leader of a mirror applies the target's rules on write, and any node tells what waits."""

import pytest

from tests.features.bridges.sites import Site
from tests.features.bridges.target_rules import ORDER, mask, put_rules
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster

pytestmark = [pytest.mark.slow, pytest.mark.nightly, pytest.mark.cluster]


def test_all_mirror_leaders_wait_on_a_refusing_write_rule_and_resume_when_it_is_removed(tmp_path_factory):
    with (
        ShippedBroker(tmp_path_factory.mktemp("source")) as broker,
        ShippedCluster(tmp_path_factory.mktemp("target")) as cluster,
    ):
        source, target = Site(broker), Site(cluster)
        source.create("orders", 3)
        for index in range(3):
            source.produce("orders", [ORDER], index)
        put_rules(target, mask("orders"))
        target.bridge("b", source, ["orders"])

        def all_wait(status):
            return ["the rule cards" in each["problem"] for each in status["partitions"]] == [True] * 3

        rows = target.until_status("b", all_wait)["partitions"]
        assert {each["end"] for each in rows} == {0} and len({each["leader"] for each in rows}) > 1
        put_rules(target)
        assert [target.read("orders", 1, index) for index in range(3)] == [[(0, ORDER)]] * 3
