"""What a node that is cut off tells clients about leaders, and whom it sends away."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from rivven.api.advertised_topology import AWAY_MS, Topology
from rivven.api.groups import FindCoordinatorHandler
from rivven.api.metadata import MetadataHandler
from rivven.cluster.metadata.nodes import NodeChanged
from rivven.cluster.metadata.topic_names import GROUP_TOPIC
from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from tests.unit.api.requests import context
from tests.unit.clock import ManualClock


class CutOff:
    """Node 1, which still serves the topics in `served`. All requests come over one connection."""

    def __init__(self, node):
        self.served, self.context = {"single", "kept"}, context(12, image=node.metadata.image)
        self.replicas = SimpleNamespace(
            cut_off=True, version=0, partition=lambda name, _: SimpleNamespace(leads=name in self.served)
        )
        self.clock = ManualClock()
        self.topology = Topology(
            1, lambda: node.metadata.image, node.membership, self.replicas, self.clock.monotonic
        )
        self._handler = MetadataHandler(self.topology, "c", self.replicas, None)

    async def metadata(self, *names, after_ms=1000):
        self.clock.ms += after_ms
        topics = [m.MetadataRequest.MetadataRequestTopic(name=name) for name in names]
        return await self._handler.metadata(self.context, m.MetadataRequest(topics=topics or None))

    async def leaders(self, *names):
        return [entry.topic.partitions[0].leader_id for entry in (await self.metadata(*names)).topics]


@pytest.fixture
async def cut_off(node):
    placed = {"gone": (1, 2, 3), "kept": (1, 2), "single": (1,), "other": (2, 3), "lone": (2,)}
    for name, replicas in (placed | {GROUP_TOPIC: (1, 2, 3)}).items():
        await node.placed(replicas, name=name)
    return CutOff(node)


async def test_isolated_node_names_itself_leader_only_of_partitions_that_it_serves(cut_off):
    assert await cut_off.leaders("gone", "kept", "single", "other") == [-1, 1, 1, 2]
    response, entry = m.ProduceResponse(), m.ProduceResponse.PartitionProduceResponse()
    cut_off.topology.add_current_leader(response, entry, "gone", 0, cut_off.context.session.listener)
    assert not response.node_endpoints
    cut_off.served.add("gone")
    cut_off.replicas.version += 1
    assert await cut_off.leaders("gone") == [1]


async def test_isolated_node_names_a_sibling_process_as_leader_only_of_unreplicated_partitions(cut_off, node):
    image = node.metadata.image
    image.apply(NodeChanged(replace(image.nodes.by_id[2], beside=1)))
    node.membership.controller = -1
    assert await cut_off.leaders("other", "lone") == [-1, 2]
    for names, listed in ((("other", "lone"), [1, 2, 3]), (("other",), [1, 3])):
        assert [broker.node_id for broker in (await cut_off.metadata(*names)).brokers] == listed
    cut_off.replicas.cut_off = False
    assert await cut_off.leaders("other", "lone") == [2, 2]


@pytest.mark.parametrize("name", ["gone", "other", "created-since"])
async def test_isolated_node_disconnects_a_client_that_keeps_asking_for_metadata(cut_off, name):
    assert [(await cut_off.metadata("single", name)).throttle_time_ms for _ in range(3)] == [0, 0, AWAY_MS]
    assert cut_off.context.session.closing


async def test_isolated_node_keeps_connections_that_request_metadata_rarely_or_for_topics_it_serves(cut_off):
    for _ in range(5):
        await cut_off.metadata("single", "kept", "lone")
    for _ in range(5):
        await cut_off.metadata("gone", after_ms=300_000)
    for _ in range(5):
        await cut_off.metadata()
    assert not cut_off.context.session.closing


async def test_isolated_node_is_no_coordinator_and_disconnects_clients_that_look_for_one(cut_off):
    handler, asking = FindCoordinatorHandler(cut_off.topology, None), context(3)
    for _ in range(3):
        assert not asking.session.closing
        cut_off.clock.ms += 1000
        answer = await handler.find_coordinator(asking, m.FindCoordinatorRequest(key="g"))
        assert answer.error_code == E.COORDINATOR_NOT_AVAILABLE
    assert asking.session.closing
