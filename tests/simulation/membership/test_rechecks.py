"""A node checks its open connections again whenever a peer may have ceased to be a member."""

import pytest
from msgspec import msgpack, structs

from rivven.cluster.membership.heartbeats import NodeHeartbeat
from rivven.cluster.metadata.nodes import LEVELS, EnrolNode
from rivven.cluster.peer_interfaces import Call
from rivven.errors import InvalidRequest
from tests.simulation.membership.world import simulated

pytestmark = pytest.mark.cluster


@simulated
async def test_links_are_rechecked_after_handshakes_a_refused_heartbeat_and_a_change_of_nodes(world):
    [host] = await world.grow(1)
    await world.wait(2)
    cluster, rechecks = host.process.cluster, []
    cluster.links.recheck = lambda: rechecks.append(world.monotonic())

    await host.process.spawn(cluster.handshaker.query_membership)
    assert len(rechecks) == 1

    stranger = structs.replace(cluster.links.peer(), node_id=9)
    with pytest.raises(InvalidRequest):
        await cluster.links.handlers[Call.HEARTBEAT](stranger, msgpack.encode(NodeHeartbeat(1, 1, 0, 0, ())))
    assert len(rechecks) == 2

    await host.submit(EnrolNode(2, "key", "other.invalid:1", LEVELS, approved=False))
    await world.wait(1)
    assert len(rechecks) == 3
