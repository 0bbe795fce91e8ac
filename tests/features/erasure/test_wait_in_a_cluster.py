"""In a cluster, an order crosses a dead letter that is under way, and a fail-over."""

import pytest

from rivven_client.jobs.redrive import Redrive
from tests.cluster.served import coordinator, write
from tests.conformance.client import fresh
from tests.conformance.sharing import REJECT, Sharer, send_dead_letters
from tests.features.dead_letters.queues import letters
from tests.shipped.cluster import ShippedCluster
from tests.shipped.erasures import CANARY, let_erase, order_erasure, searched
from tests.shipped.tenants import admin_of, api_of

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.timeout(300)]

SETTINGS = {"offsets.topic.num.partitions": 1}

GATED_PRODUCE = """
import asyncio, pathlib
from rivven.http.relay.in_process_client import InProcessClient
from rivven.protocol.api import ApiKey

send, gate = InProcessClient.send_at_once, pathlib.Path({gate!r})

async def gated(self, call, key, *rest):
    while key is ApiKey.PRODUCE and gate.exists():
        gate.with_suffix(".reached").touch()
        await asyncio.sleep(0.05)
    return await send(self, call, key, *rest)

InProcessClient.send_at_once = gated
"""
"""Holds a node's own produce requests while a file exists, as a slow network would."""


def new_queue(cluster, group, replicas, *values):
    cluster.create_topic(name=group, replicas=[replicas])
    cluster.create_topic(name=f"dlq.{group}", replicas=[replicas])
    with admin_of(cluster[replicas[0]]) as admin, cluster.client(replicas[0]) as client:
        admin.alter_topic(group, {"erasure.enable": "true"})
        admin.alter_topic(f"dlq.{group}", {"errors.deadletterqueue.group.enable": "true"})
        write(cluster, group, *values)
        assert send_dead_letters(client, group, f"dlq.{group}") == 0


def reject(cluster, group, leader, count):
    with cluster.client(coordinator(cluster, group)) as home, cluster.client(leader) as client:
        member = Sharer(home, group)
        member.connect(client)
        assert (len(member.wait()), member.acknowledge((0, count - 1, REJECT))) == (count, 0)


def order(cluster, topic, leader):
    with cluster.client(leader) as client:
        return order_erasure(api_of(cluster[leader]), searched(client, topic))


def copies(cluster, group, leader, count):
    """The copy in each job's last letter, or why it has none, once `count` jobs have letters."""

    def read():
        with cluster.client(leader) as client:
            found = {each["offset"]: each.get("omitted", each["value"]) for each in letters(client, group)}
        return len(found) == count and list(found.values())

    return cluster.until(read)


def redrive(node, group):
    with admin_of(node) as admin:
        return [each.result for each in Redrive(admin.connection, group, group, f"dlq.{group}").run()]


def test_letter_under_way_fails_the_order_and_a_new_coordinator_keeps_held_letters(tmp_path):
    cluster, gate = ShippedCluster(tmp_path, settings=SETTINGS), tmp_path / "gate"
    for node in 1, 2, 3:
        cluster.patch(node, GATED_PRODUCE.format(gate=str(gate)))
    with cluster:
        cluster.wait_whole()
        own = coordinator(cluster, crossed := fresh())
        leader, third = {1, 2, 3} - {own}
        let_erase(api_of(cluster[leader]), "admin")

        new_queue(cluster, crossed, (leader, third, own), CANARY)
        gate.touch()
        reject(cluster, crossed, leader, 1)
        cluster.until(gate.with_suffix(".reached").exists)
        too_late = order(cluster, crossed, leader)
        gate.unlink()
        with admin_of(cluster[leader]) as admin:
            cluster.until(lambda: admin.erasure(too_late)["state"] == "failed")
            assert f"a dead letter in dlq.{crossed} may have copied" in admin.erasure(too_late)["problems"][0]
        assert redrive(cluster[leader], crossed) == ["sent"]

        new_queue(cluster, held := fresh(), (leader, third, own), CANARY, b"other")
        new_queue(cluster, pending := fresh(), (leader, third, own), CANARY, b"other")
        waiting = order(cluster, held, leader)
        order(cluster, pending, leader)
        reject(cluster, held, leader, 2)
        assert copies(cluster, held, leader, 2) == ["erasure", b"other"]
        assert redrive(cluster[third], held) == ["listed", "sent"]
        gate.touch()
        reject(cluster, pending, leader, 2)
        cluster[own].kill()
        gate.unlink()

        assert copies(cluster, pending, leader, 2) == ["erasure", b"other"]
        assert redrive(cluster[leader], held) == ["listed"]
        with admin_of(cluster[leader]) as admin:
            admin.cancel_erasure(waiting)
        assert redrive(cluster[third], held) == ["sent"]
