"""A bridge whose source loses a topic, and then stops."""

from tests.cli.in_process import Terminal, quick_broker
from tests.features.bridges.sites import Site
from tests.health.stage import proves
from tests.shipped.broker import ShippedBroker


@proves("BRIDGE_STOPPED", "BRIDGE_SOURCE_DOWN")
def bridge_that_does_not_copy(stage):
    with ShippedBroker(stage.directory / "source") as far, quick_broker(stage.directory / "target") as near:
        source, target, rivven = Site(far), Site(near), Terminal(near)
        source.create("orders")
        assert not source.produce("orders", ["tea"])
        target.bridge("west", source, ["orders"])
        target.caught_up("west")

        source.admin_call("delete_topics", ["orders"])
        target.until_status("west", lambda status: status["partitions"][0]["stopped"])
        [finding] = stage.see(near, "BRIDGE_STOPPED")
        assert finding.subject == "bridge west"
        rivven("bridge resume west --accept-gaps orders")
        stage.see_gone(near, "BRIDGE_STOPPED")

        assert far.stop() == 0
        stage.see(near, "BRIDGE_SOURCE_DOWN")
        assert not rivven.json("cluster status --wait")["healthy"]
        rivven("bridge pause west")
        stage.see_gone(near)
