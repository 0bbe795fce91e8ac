"""A metadata machine with the supervisor's decisions on drains, without its loop."""

from rivven.cluster.metadata.assignment import Assigner
from rivven.cluster.metadata.drains import drain_target
from rivven.cluster.metadata.nodes import LEVELS, UpgradeCluster
from rivven.cluster.metadata.placement import DrainNode, PlanBasis, Reassign
from rivven.cluster.metadata.topics import Topics
from tests.unit.cluster.metadata.controller import Controller


class Drained(Controller):
    def __init__(self, nodes, racks="", level=None):
        super().__init__(0)
        for node in range(1, nodes + 1):
            self.add(node, rack=racks[node - 1] if racks else None)
        self.do(UpgradeCluster(level))

    def add(self, node, **fields):
        self.enrol(node, levels=LEVELS)
        self.register(node, **fields)

    def move(self, partition, target, **how):
        return self.do(Reassign(((partition, target),), **how))[0]

    def planned(self):
        """The supervisor's next command, if every node that is down has been down for long."""
        nodes, topics = self.image.nodes, self.image.of(Topics)
        assigner = Assigner(nodes, topics.replica_counts, topics.first_counts)
        moves, epochs = {}, {}
        for topic in topics.by_id.values():
            for index, row in enumerate(topic.rows):
                if target := drain_target(nodes, assigner, row, nodes.by_id.keys() - nodes.alive, 99):
                    moves[topic.topic_id, index], epochs[topic.topic_id, index] = target, row.partition_epoch
        return Reassign(tuple(moves.items()), supervised=True, basis=PlanBasis(nodes.draining, epochs))

    def supervise(self):
        errors = self.do(self.planned())
        assert not any(errors), f"a move of a drain is refused: {errors}"
        return len(errors)

    def drain(self, node, **how):
        self.do(DrainNode(node, **how))
        self.supervise()
