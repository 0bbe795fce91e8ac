"""The metadata of three nodes that encrypt."""

from uuid import uuid4

from rivven.cluster.metadata import records
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.key_operations import ClaimKeys, GiveOrder, KeyOrder, KeyOrders, MemberKeys
from rivven.cluster.metadata.nodes import ENCRYPTED, Node, NodeChanged, member_of
from rivven.cluster.metadata.partition_state import PartitionRow
from rivven.cluster.metadata.topics import Placed, TopicCreated

ONE, TWO, THREE = (member_of(node, node) for node in (1, 2, 3))


class World:
    """Three nodes that encrypt. The image is rebuilt from its stored snapshot after every change."""

    def __init__(self):
        self.image = MetadataImage()
        for node, member in enumerate((ONE, TWO, THREE), 1):
            self.apply(NodeChanged(Node(node, member, "key", "a:1", epoch=1, defaults={ENCRYPTED: "true"})))
            self.ask(ClaimKeys(MemberKeys(member, (f"kek-{node}",), (("id", "pem"),))))

    def apply(self, *events):
        for event in events:
            self.image.apply(records.decode(records.encode(event)))
        old, self.image = self.image, MetadataImage()
        for event in old.events():
            self.image.apply(records.decode(records.encode(event)))

    def ask(self, command, family=KeyOrders):
        events, reply = self.image.of(family).decide(command, self.image, 7)
        self.apply(*events)
        return reply

    def topic(self, *places):
        topic_id = uuid4()
        placed = (Placed(topic_id, ((0, PartitionRow((node,), (node,), node)),)) for node in places)
        self.apply(TopicCreated("orders", topic_id, 1, {}, False), *placed)
        return topic_id

    def shred(self, topic_id, **fields):
        return self.ask(GiveOrder(KeyOrder(uuid4().hex, "shred", "orders", topic_id, **fields)))
