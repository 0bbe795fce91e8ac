"""A broker's topics, roles, rights and masks, and the seeded events that change them."""

from collections import Counter
from dataclasses import replace
from itertools import count
from types import SimpleNamespace
from uuid import UUID

from msgspec import structs

from rivven.api.advertised_topology import Topology
from rivven.api.fetch import FetchHandler
from rivven.api.fetch_sessions import FetchSessions
from rivven.cluster.metadata.partition_state import PartitionRow
from rivven.cluster.metadata.topic_names import soft_deleted_name
from rivven.cluster.replicas import Replicas
from rivven.cluster.replication.leader_state import Leadership
from rivven.config.broker_settings import topic_defaults
from rivven.features.data_rules.topic_rules import TopicRules
from rivven.records.batch import Record, build_batch, parse_header
from rivven.records.control import Marker
from rivven.rights.authorizer import Decision
from rivven.telemetry import Metrics
from rivven.types import Operation
from tests.unit.api.masking import CARDS, Site
from tests.unit.api.requests import handles_of
from tests.unit.cluster.data_plane import NOW_MS, View

NAMES, PARTITIONS = "abc", 4


def version_for(seed, versions):
    """The first seeds take the versions in turn, from the newest down.

    Each further round is shifted by one, so that a version meets all that the seed's remainders decide.
    """
    return versions[::-1][(seed + seed // len(versions)) % len(versions)]


class Ample:
    """A memory budget that limits nothing, because the reference has none."""

    granted = 1 << 30

    def lease_fair_share(self, *_):
        return self

    def settle(self, *_):
        pass

    release = settle


class World(Site):
    """The broker's side: topics, roles, rights and masks. Each method without arguments is one event."""

    def __init__(self, random, clustered):
        super().__init__()
        self.random, self.denied, self.kept, self.topology = random, set(), {}, None
        self.sequences, self.ids, plane = Counter(), count(1), self.plane
        if clustered:
            plane.replicas = Replicas(plane.directory, topic_defaults({}), None, 1)
            nodes = {
                node: SimpleNamespace(alive=True, endpoints={"main": ("h", node)}, rack=rack, machine=node)
                for node, rack in ((1, "here"), (2, "there"))
            }
            plane.image.nodes = SimpleNamespace(by_id=nodes, alive=frozenset(nodes))
            membership = SimpleNamespace(controller=1, leased=True)
            self.topology = Topology(1, lambda: plane.image, membership, plane.replicas)
        self.handles, self.sessions = handles_of(plane.replicas), FetchSessions(count(1).__next__)
        self.handles.rules_of = lambda name, *_: (
            self.rules.get(name) and TopicRules(self.enforcer, name, [CARDS])
        )
        self.handler = FetchHandler(self.handles, self.sessions, Ample(), 1 << 30, Metrics(), self.topology)

    def authorize(self, _subject, actions):
        allowed = [
            self.unmasks
            if each.operation is Operation.UNMASK
            else (each.operation, each[2]) not in self.denied
            for each in actions
        ]
        return [Decision.allow("yes") if each else Decision.deny("no") for each in allowed]

    def some(self, fits=lambda _: True):
        """One partition that fits, or none."""
        found = [each for each in self.plane.replicas if not each.soft_deleted and each.online and fits(each)]
        return self.random.sample(found, min(len(found), 1))

    async def commit_metadata(self, old=None, new=None):
        image = self.plane.image
        image.version += 1
        if old:
            del image.topics[old.name]
        if new:
            image.topics[new.name] = replace(new, version=image.version)
        self.handles.invalidate_all()
        await self.plane.run(self.plane.replicas.sync_with(image))

    async def create(self):
        for name in NAMES:
            if name not in self.plane.image.topics:
                rows = (PartitionRow((1, 2), (1, 2), 1),) * PARTITIONS if self.topology else ()
                view = View(name, PARTITIONS, topic_id=UUID(int=next(self.ids)), rows=rows)
                await self.commit_metadata(new=view)
                for partition in self.plane.replicas.partitions_of(name) if rows else ():
                    self.assign(partition, rows[0])

    async def delete(self):
        if view := self.plane.image.topics.get(name := self.random.choice(NAMES)):
            if self.random.random() < 0.5:
                await self.commit_metadata(view)
            else:
                self.kept[name] = replace(view, name=soft_deleted_name(name, view.topic_id), kept=True)
                await self.commit_metadata(view, self.kept[name])

    async def restore(self):
        free = [name for name in NAMES if name not in self.plane.image.topics]
        if free and self.kept:
            view = self.kept.popitem()[1]
            await self.commit_metadata(view, replace(view, name=self.random.choice(free), kept=None))

    async def append(self):
        for partition in [each for _ in range(3) for each in self.some(lambda each: each.leads)]:
            records = [Record(0, NOW_MS, b"k", b'{"card":"%s"}' % (b"4" * self.random.randrange(1, 300)))]
            fields = {}
            if self.random.random() < 0.1:
                fields = {"producer_id": 7, "producer_epoch": 0, "base_sequence": self.sequences[partition]}
                self.sequences[partition] += 1
            batch = memoryview(build_batch(records, transactional=bool(fields), **fields))
            partition.append(batch, parse_header(batch), NOW_MS)
        if self.topology and self.random.random() < 0.8:
            await self.plane.settle()
            await self.replicate()

    async def replicate(self):
        for replica in self.plane.replicas if self.topology else ():
            replica.commit(replica.log.acknowledgeable_end)
            if replica.leadership:
                replica.leadership.followers[2].end = self.random.choice((-1, replica.high_watermark))

    async def end_transaction(self):
        for partition in self.some(lambda each: each.leads and each.has_open_transaction(7, 0)):
            partition.append_marker(7, 0, Marker(self.random.random() < 0.5, 0), NOW_MS)

    async def move_start(self):
        for partition in self.some():
            partition.log.advance_start(self.random.randint(0, partition.high_watermark))

    async def fail(self):
        for partition in self.some() if self.random.random() < 0.2 else ():
            partition.log.take_offline("the history says so")

    async def change_right(self):
        if self.denied:
            self.denied.clear()
        else:
            name, operations = self.random.choice(NAMES), (Operation.READ, Operation.DESCRIBE)
            self.denied = {(operation, name) for operation in operations[: self.random.randint(1, 2)]}

    async def change_masks(self):
        self.rules[self.random.choice(NAMES)] = self.random.choice((True, None))
        self.unmasks = self.random.random() < 0.5
        self.handles.invalidate_all()

    async def change_role(self):
        kind = self.random.randrange(3)
        for replica in self.some(lambda each: kind != 1 or each.row.leader == 2) if self.topology else ():
            row = replica.row
            if kind == 0 and replica.leadership:
                (replica.stop_serving if replica.leads else replica.resume_serving)()
            elif kind == 1:
                self.assign(replica, structs.replace(row, synced=(2,) if 1 in row.synced else (1, 2)))
            else:
                leader = self.random.choice((1, 2))
                self.assign(replica, PartitionRow((1, 2), (1, 2), leader, row.leader_epoch + 1))

    async def change_lease(self):
        if self.topology:
            self.topology.membership.leased = self.random.random() < 0.7
            self.plane.replicas.cut_off = self.random.random() < 0.2

    def assign(self, replica, row):
        old, topics = replica.row, self.plane.image.topics
        replica.adopt_partition_state(row)
        view, at = topics[replica.topic_name], replica.index
        topics[view.name] = replace(view, rows=(*view.rows[:at], row, *view.rows[at + 1 :]))
        if old is None or old.leader_epoch != row.leader_epoch:
            if row.leader == 1:
                replica.lead(Leadership(replica.log.key, row, 1, replica.log_end_offset))
            else:
                replica.resign()
