"""Both coordinators of a single node over real logs, whose commit rounds end only when a test says so."""

from collections import defaultdict
from functools import cache
from itertools import count
from types import SimpleNamespace

from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.topic_names import GROUP_TOPIC, TRANSACTION_TOPIC
from rivven.core.tasks import Tasks
from rivven.groups.service import GroupCoordinator
from rivven.groups.settings import GroupSettings
from rivven.telemetry import Metrics
from rivven.transactions.markers import Markers
from rivven.transactions.service import Transactions
from tests.unit.cluster.data_plane import DataPlane


class SingleNode:
    """It also stands for the metadata. The topic `t` has twelve partitions."""

    node_id = 1

    async def start(self, shards=2):
        self.plane = plane = DataPlane()
        self.tasks, self.numbers, self.rounds = Tasks(), count(1), 0
        for name, partitions in (("t", 12), (GROUP_TOPIC, shards), (TRANSACTION_TOPIC, shards)):
            await plane.topic(name, partitions, internal=name != "t")
        self.image = SimpleNamespace(
            topics=plane.image.topics, deleted_under=lambda _name: [], realms=SimpleNamespace(last_number=0)
        )
        self.static_broker_values = defaultdict(lambda: 10**9)
        clock, metrics = plane.clock, Metrics()
        stores = plane.replicas.by_index(GROUP_TOPIC)
        self.groups = GroupCoordinator(
            shards, stores.__getitem__, GroupSettings(), clock, self.tasks, bool, cache(MetadataImage)
        )
        self.groups.start()
        markers = Markers(self, plane.replicas, self.groups.submit_to, None, None, clock, metrics)
        self.transactions = Transactions(self, plane.replicas, markers, None, clock, self.tasks, metrics)
        await plane.run(self.groups.wait_loaded())
        await plane.run((await plane.run(self.transactions.coordinator())).wait_loaded())
        stores[0].log.context.committer._on_round = self._count_round
        return self

    def _count_round(self, *_):
        self.rounds += 1

    async def create_internal_topic(self, name, *_):
        return self.image.topics[name]

    async def next_producer_id(self):
        return next(self.numbers)
