"""Node 1 of three, in the racks a, b and c. Its metadata is real, and the other nodes are only entries."""

from types import SimpleNamespace
from uuid import uuid4

from msgspec.structs import replace

from rivven.api.advertised_topology import Topology
from rivven.clock import SystemClock
from rivven.cluster.metadata.commands import CreateTopic
from rivven.cluster.metadata.nodes import EnrolNode
from rivven.cluster.metadata.partition_state import LogEnd
from rivven.cluster.metadata.placement import FenceNode, RegisterNode
from rivven.cluster.replication.unclean_elections import UncleanElections
from rivven.errors import RivvenError
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.unit.api.administration import NODE, World


class Clustered(World):
    async def start(self):
        self.membership = SimpleNamespace(controller=2, leased=True, node_id=NODE)
        self.ends = {}
        """By node: where its logs end, if they are not empty."""
        self.unclean_elections = UncleanElections(self.metadata, self.membership, self, SystemClock())
        self.topology = Topology(NODE, lambda: self.metadata.image, self.membership)
        await super().start()
        for node_id, rack in enumerate("abc", 1):
            node = await self.metadata.submit(EnrolNode(node_id, rack, f"[::{node_id}]:40000", (1, 2), True))
            node = replace(node, software="1", rack=rack, endpoints={"main": (f"host{node_id}", 9092)})
            await self.metadata.submit(RegisterNode(node, True))
        return self

    async def collect(self, questions, _silent):
        """Stands for the replicas' answers in an unclean election."""
        nodes = self.metadata.image.nodes.by_id
        return [
            [LogEnd(node, nodes[node].epoch, 0, self.ends.get(node, 0), 0, 0, 0) for node in asked]
            for _, asked in questions
        ]

    async def placed(self, *replicas, name="t"):
        configs = (("min.insync.replicas", "2"),)
        command = CreateTopic(
            name, uuid4(), assignments=tuple(enumerate(replicas)), configs=configs, internal=name[0] == "_"
        )
        return await self.metadata.submit(command)

    async def fence(self, *node_ids):
        for node_id in node_ids:
            await self.metadata.submit(FenceNode(node_id, self.metadata.image.nodes.by_id[node_id].epoch))

    def lose_quorum(self, code):
        """Returns the list of the commands that fail from now on."""
        tried = []

        async def submit(command):
            tried.append(command)
            raise RivvenError("no quorum", code)

        self.metadata.submit = submit
        return tried


async def reassign(node, *targets, **options):
    asked = m.AlterPartitionReassignmentsRequest
    parts = [asked.ReassignablePartition(partition_index=at, replicas=to) for at, to in enumerate(targets)]
    request = asked(topics=[asked.ReassignableTopic(name="t", partitions=parts)], **options)
    answer = await node.call(ApiKey.ALTER_PARTITION_REASSIGNMENTS, 1, request)
    return [entry.error_code for entry in answer.responses[0].partitions]
