"""A metadata machine of a cluster, whose commands, replies and events all go through their encodings."""

from uuid import uuid4

from msgspec.structs import replace

from rivven.cluster.metadata.commands import CreateTopic
from rivven.cluster.metadata.controller import MetadataMachine
from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.cluster.metadata.forwarding import pack, unpack
from rivven.cluster.metadata.nodes import EnrolNode
from rivven.cluster.metadata.placement import AlterSynced, FenceNode, RegisterNode, SyncedChange
from rivven.config.broker_settings import broker_defaults


class Controller:
    def __init__(self, nodes=3, racks=""):
        self.machine = MetadataMachine(
            EffectiveBrokerConfigs(1, {**broker_defaults(), "min.insync.replicas": 2})
        )
        self.image = self.machine.image
        for node_id in range(1, nodes + 1):
            self.enrol(node_id)
            self.register(node_id, rack=racks[node_id - 1] if racks else None)

    def do(self, command):
        outcome = self.machine.decide(unpack(pack(command)), 0, 0)
        for event in outcome.events:
            assert self.machine.decode(self.machine.encode(event)) == event
            self.machine.apply(event)
        return unpack(pack(outcome.replies[0][1]))

    def node(self, node_id):
        return self.image.nodes.by_id[node_id]

    def enrol(self, node_id, key="key", approved=True, levels=(1, 1)):
        return self.do(EnrolNode(node_id, f"{key}{node_id}", f"host{node_id}:9393", levels, approved))

    def register(self, node_id, clean=True, **fields):
        return self.do(RegisterNode(replace(self.node(node_id), software="1", **fields), clean))

    def fence(self, *node_ids):
        for node_id in node_ids:
            self.do(FenceNode(node_id, self.node(node_id).epoch))

    def topic(self, partitions=1, factor=-1):
        return self.do(CreateTopic(uuid4().hex, uuid4(), partitions, factor))

    def partition(self, *replicas, **configs):
        settings = tuple((name.replace("_", "."), value) for name, value in configs.items())
        return self.do(
            CreateTopic(uuid4().hex, uuid4(), assignments=((0, replicas),), configs=settings)
        ).topic_id, 0

    def row(self, partition):
        return self.image.topics_by_id[partition[0]].rows[partition[1]]

    def state(self, partition):
        return self.row(partition).leader, self.row(partition).synced

    def alter(self, partition, joining=(), leaving=()):
        row, lives = self.row(partition), tuple((node, self.node(node).epoch) for node in joining)
        self.do(AlterSynced(row.leader, (SyncedChange(partition, row.partition_epoch, lives, leaving),)))


def decided(machine, command, now_ms=0):
    """Decide, write and read back each event, and apply it. Returns the reply and the events."""
    outcome = machine.decide(command, 1, now_ms)
    for event in outcome.events:
        again = machine.decode(machine.encode(event))
        assert again == event
        machine.apply(again)
    [(_, reply)] = outcome.replies
    return reply, outcome.events


def do(machine, command, now_ms=0):
    return decided(machine, command, now_ms)[0]


def finished(planning):
    try:
        while True:
            next(planning)
    except StopIteration as end:
        return end.value
