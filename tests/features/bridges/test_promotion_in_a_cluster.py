"""A promotion on three nodes finishes although the controller and leaders are killed during it."""

from __future__ import annotations

import signal

import pytest
from confluent_kafka import OFFSET_STORED, Producer

from rivven_client.admin.http import path
from tests.cluster.processes import Machine
from tests.features.bridges.sites import SECONDS, Site
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import api_of, make_tenant

pytestmark = [pytest.mark.nightly, pytest.mark.cluster]

PARTITIONS, RECORDS = 6, 50
GROUPS = [f"group-{number}" for number in range(4)]


@pytest.mark.parametrize("state", ["promoting", "closing"])
def test_bridge_promotion_finishes_although_controller_and_leaders_are_killed(tmp_path, state):
    with ShippedBroker(tmp_path / "source") as broker, ShippedCluster(tmp_path / "target") as cluster:
        source, target = Site(broker), Site(cluster)
        source.create("orders", PARTITIONS)
        unfinished = Producer(source.settings(transactional_id="unfinished", transaction_timeout_ms=900_000))
        unfinished.init_transactions(SECONDS)
        unfinished.begin_transaction()
        for index in range(PARTITIONS):
            assert not source.produce("orders", map(str, range(RECORDS)), index)
            unfinished.produce("orders", "never committed", partition=index)
        assert not unfinished.flush(SECONDS)
        target.bridge("west", source, ["orders"])
        assert {row["leader"] for row in target.caught_up("west")["partitions"]} == {1, 2, 3}
        for index, group in enumerate(GROUPS):
            source.commit(group, "orders", RECORDS - 1, index)

        controller = cluster.quorum().leader_id
        if state == "closing":
            target.until(lambda: all(map(target.committed, GROUPS)))
            victim = cluster[min({1, 2, 3} - {controller})]
            victim.signal(signal.SIGSTOP)  # Its partitions stay open, so the bridge stays in this state.
        begun = api_of(cluster[controller]).post(
            path("bridges", "west", "promote"), {"force": state == "closing"}
        )
        assert begun["state"] == state
        cluster[controller].kill()
        if state == "closing":
            victim.kill()
            cluster.start()
        target.until_status("west", lambda status: status["state"] == "promoted")

        for index in range(PARTITIONS):
            assert not target.produce("orders", ["here"], index)
            # The record of the open transaction and one abort lie between.
            assert target.read("orders", RECORDS + 1, index)[-2:] == [
                (RECORDS - 1, str(RECORDS - 1)),
                (RECORDS + 2, "here"),
            ]
        for index, group in enumerate(GROUPS):
            assert target.read("orders", 1, index, group, OFFSET_STORED) == [(RECORDS - 1, str(RECORDS - 1))]


def test_encrypted_multi_process_broker_mirrors_a_cluster_into_a_namespace(tmp_path):
    machine = Machine(
        ShippedBroker(tmp_path / "target", extra={"storage": {"encryption": {"enabled": True}}})
    )
    with ShippedCluster(tmp_path / "source") as cluster, machine.with_count(2) as broker:
        source, target = Site(cluster), Site(broker, make_tenant(broker, "acme").account())
        source.create("orders", PARTITIONS)
        for index, group in enumerate(GROUPS):
            assert not source.produce("orders", map(str, range(RECORDS)), index)
            source.commit(group, "orders", RECORDS - 1, index)
        target.bridge("west", source, ["orders"], into="acme/prod")
        assert len({row["leader"] for row in target.caught_up("west")["partitions"]}) == 2
        cluster[cluster.leader("orders")].kill()
        assert not source.produce("orders", ["later"])
        cluster.wait_whole()
        target.until_status("west", lambda status: status["lag"] == 0 and not status["problem"])
        target.rivven("bridge", "promote", "west")
        assert target.read("orders", RECORDS + 1)[-1] == (RECORDS, "later")
        for index, group in enumerate(GROUPS):
            assert target.committed(group) == {("orders", index): RECORDS - 1}
