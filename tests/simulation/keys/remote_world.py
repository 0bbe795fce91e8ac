"""Five nodes with real key stores, keepers and metadata, whose images lag. The manifests are a model.

Nodes crash at any `await`, calls and commands lose their answers, replicas move, and disks are lost.
"""

import asyncio
import random
from collections import Counter
from contextlib import suppress
from types import SimpleNamespace
from uuid import UUID

from rivven.cluster.metadata import placement
from rivven.cluster.metadata.bucket_key_holders import (
    PartitionResealed,
    RenewRemoteKey,
    rotation_round_of_key,
)
from rivven.cluster.metadata.controller import MetadataMachine
from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.cluster.metadata.nodes import ENCRYPTED, LEVELS, ClusterChanged, Node, NodeChanged, member_of
from rivven.cluster.metadata.partition_state import PartitionRow
from rivven.cluster.metadata.topics import Placed, TopicCreated
from rivven.cluster.peer_interfaces import Unanswered, Unreachable
from rivven.config.broker_settings import broker_defaults
from rivven.core.tasks import Tasks
from rivven.errors import RivvenError
from rivven.features.tiered_storage.key_manager import RemoteKeyManager
from rivven.features.tiered_storage.partition_keys import PartitionKeys
from rivven.features.tiered_storage.reencryption import reseal
from rivven.keys.key_store_backup import StoreCopies
from rivven.log.encryption.sealing import open_frame, seal_batch
from rivven.remote.bucket import Conflict
from rivven.remote.manifest import Piece
from rivven.remote.sealing import signer_of
from tests.unit.keys import key_world
from tests.unit.log.harness import batch_of

TOPIC = UUID(int=7)
NODES = (1, 2, 3, 4, 5)
PLACES = ((1, 2, 3), (4, 5), (3, 1, 2))
BATCH = batch_of(b"value")


def machine(node_id):
    return MetadataMachine(EffectiveBrokerConfigs(node_id, broker_defaults()))


class Manifest:
    """A partition in the bucket. A write succeeds only on the version that its writer has read."""

    def __init__(self):
        self.head, self.epoch, self.version, self.pieces = b"", -1, 0, ()

    def key_ids(self):
        return {signer_of(self.head), *(piece.sealed.topic_key_id for piece, _ in self.pieces)} - {None}


class Writer:
    """What `reseal` needs of a `RemoteLog`."""

    def __init__(self, life, index, epoch):
        self.life, self.epoch, self.manifest = life, epoch, life.world.manifests[index]
        self.keys = PartitionKeys(life, life.keeper, TOPIC, index)
        self.log = SimpleNamespace(topic_id=TOPIC, partition=index)
        self.lock = asyncio.Lock()

    async def change(self, changed):
        async with self.lock:
            manifest = self.manifest
            version, pieces = manifest.version, manifest.pieces
            if manifest.head:
                await self.keys.verify(manifest.head)
            pieces = await changed(pieces)
            head = await self.keys.sign(b"head")
            await self.life.world.delay()
            if manifest.version != version or manifest.epoch > self.epoch:
                raise Conflict("fenced")
            manifest.head, manifest.epoch, manifest.pieces = head, self.epoch, pieces
            manifest.version += 1

    async def upload(self):
        header, sealer = self.life.keys.create(TOPIC, self.log.partition)
        frame = seal_batch(sealer, header, 128, BATCH)

        async def appended(pieces):
            return (*pieces[-3:], listed(self.manifest.version, frame, await self.keys.admit(header), 128))

        await self.life.world.delay()
        await self.change(appended)

    async def rewrite_head(self):
        await self.change(lambda pieces: asyncio.sleep(0, pieces))

    async def reseal(self, wanted, change, _offset=0):
        made = []

        async def replaced(pieces):
            for at, (piece, frame) in enumerate(pieces):
                if wanted(piece):
                    made.append(listed(piece.base_offset, *await change(piece, memoryview(frame))))
                    return (*pieces[:at], made[0], *pieces[at + 1 :])
            return pieces

        await self.change(replaced)
        return made[0][0] if made else None


def listed(offset, frame, header, position):
    return Piece(offset, offset + 1, len(frame), 0, "", b"", 1, position, header), frame


class Life:
    """One start of a node. It is its own metadata service and its own links."""

    def __init__(self, world, node_id, disk):
        self.world, self.node_id, self.tasks, self.writers = world, node_id, Tasks(), {}
        self.machine, self.index = machine(node_id), 0
        self.image = self.machine.image
        self.catch_up(len(world.log))
        self.keys = disk.keys(self.tasks)
        self.keeper = RemoteKeyManager(self, self.keys, StoreCopies(), self, world.random.randbytes)

    def catch_up(self, index):
        for events in self.world.log[self.index : index]:
            for event in events:
                self.machine.apply(event)
        self.index = max(self.index, min(index, len(self.world.log)))

    def on_commit(self, _listener):
        """The world decides when a keeper looks."""

    def topic_config(self, _topic):
        return SimpleNamespace(encryption_enabled=True, encryption_key="")

    async def submit(self, command):
        if self.world.happens(0.1):
            self.world.spawn(self.world.decide_later(command))
            raise Unanswered()
        await self.world.delay()
        try:
            return self.world.decide(command)
        except RivvenError:
            self.world.seen["two leaders made a key"] += 1
            raise
        finally:
            index = len(self.world.log)
            await self.world.delay()
            self.catch_up(index)

    def serve(self, _call, handler):
        self.handler = handler

    async def call(self, node_id, _call, request, _seconds):
        await self.world.delay()
        if node_id not in self.world.lives or self.world.happens(0.1):
            raise Unreachable("no link")
        peer = SimpleNamespace(node_id=self.node_id)
        [answer] = await self.world.lives[node_id].handler(peer, memoryview(request[0]))
        await self.world.delay()
        return memoryview(answer)

    def writer(self, index):
        row = self.image.topics_by_id[TOPIC].rows[index]
        if row.leader != self.node_id:
            raise Conflict("not the leader")
        if index not in self.writers or self.writers[index].epoch != row.leader_epoch:
            self.writers[index] = Writer(self, index, row.leader_epoch)
        return self.writers[index]

    async def upload(self, index):
        await self.writer(index).upload()

    async def reseal(self, index):
        state, writer = self.keeper.state(TOPIC), self.writer(index)
        if state.resealing and index not in state.resealed:
            async for _ in reseal(writer, self.keeper, state.round):
                self.world.seen["a piece was replaced"] += 1
            await self.submit(PartitionResealed(TOPIC, index, writer.epoch, state.round))


class World:
    def __init__(self, seed):
        self.random, self.seen, self.faulty = random.Random(seed), Counter(), True
        self.leader, self.log, self.disks, self.lives, self.running = machine(0), [], {}, {}, {}
        self.image = self.leader.image
        self.manifests = [Manifest() for _ in PLACES]
        self.bereft = set()
        """Keys of which a disk has taken a copy with it."""

    def happens(self, chance):
        return self.faulty and self.random.random() < chance

    async def delay(self):
        for _ in range(self.random.choice((0, 1, 3, 30)) if self.faulty else 0):
            await asyncio.sleep(0)

    def commit(self, *events):
        self.log.append(events)
        for event in events:
            self.leader.apply(event)

    def decide(self, command):
        outcome = self.leader.decide(command, 1, 0)
        self.commit(*outcome.events)
        return outcome.replies[0][1]

    async def decide_later(self, command):
        await self.delay()
        self.decide(command)

    def spawn(self, work, owner=None):
        self.running[asyncio.ensure_future(work)] = owner

    def reap(self):
        for task in [task for task in self.running if task.done()]:
            del self.running[task]
            with suppress(RivvenError, asyncio.CancelledError):
                task.result()

    @property
    def rows(self):
        return self.image.topics_by_id[TOPIC].rows

    def give_disk(self, node_id):
        disk = self.disks[node_id] = key_world.World()
        disk.threads = key_world.InlineThreads()
        member = member_of(node_id, len(self.log) + 1)
        self.commit(
            NodeChanged(
                Node(node_id, member, "key", "a:1", software="1", levels=LEVELS, defaults={ENCRYPTED: "true"})
            )
        )

    async def start(self, node_id):
        disk = self.disks[node_id]
        disk.provider.failure = lambda *_: None
        self.decide(placement.RegisterNode(self.image.nodes.require_node(node_id), True))
        life = Life(self, node_id, disk)
        await life.keys.open()
        await life.keys.prepare({TOPIC: ""})
        disk.provider.failure = lambda *given: disk.down(*given) if self.happens(0.1) else None
        self.lives[node_id] = life

    async def crash(self, node_id):
        life = self.lives.pop(node_id)
        for task, owner in self.running.items():
            if owner is life:
                task.cancel()
        await life.tasks.cancel_all()
        self.disks[node_id].files.crash(self.random)

    def copies(self, key_id):
        """The nodes on whose disks a key is."""
        text = key_id.hex().encode()
        path = f"/data-keys/topics/{TOPIC}.keys"
        return {
            node
            for node, disk in self.disks.items()
            if disk.files.exists(path) and text in disk.files.content(path)
        }

    def check(self):
        for row, manifest in zip(self.rows, self.manifests, strict=True):
            for key_id in manifest.key_ids():
                copies = self.copies(key_id)
                assert set(row.synced) <= copies, "a synced replica lacks a key"
                assert len(copies) >= 2 - (key_id in self.bereft), "one disk has the only copy of a key"

    async def run(self, steps=400):
        self.commit(ClusterChanged(LEVELS[1], 0))
        for node_id in NODES:
            self.give_disk(node_id)
            await self.start(node_id)
        rows = tuple(enumerate(PartitionRow(place, place, place[0]) for place in PLACES))
        configs = {"min.insync.replicas": self.random.choice("12")}
        self.commit(TopicCreated("orders", TOPIC, len(rows), configs, False), Placed(TOPIC, rows))
        for life in self.lives.values():
            life.catch_up(len(self.log))
        try:
            for _ in range(steps):
                await (self.fault() if self.happens(0.12) else self.work())
                for _ in range(self.random.randrange(8)):
                    await asyncio.sleep(0)
                self.reap()
                self.check()
            await self.heal()
        finally:
            for node_id in list(self.lives):
                await self.crash(node_id)
            await asyncio.gather(*self.running, return_exceptions=True)
        return self.seen

    async def work(self):
        index, node_id = self.random.randrange(len(PLACES)), self.random.choice(NODES)
        step = self.random.choice(("upload", "upload", "reseal", "look", "look", "learn", "learn", "join"))
        if step in ("upload", "reseal") and self.happens(0.8):
            node_id = self.rows[index].leader
        if (life := self.lives.get(node_id)) is None:
            return
        if step == "learn":
            life.catch_up(life.index + self.random.choice((1, 2, 50)))
        elif step == "join":
            self.alter(index, joining=[node for node in self.rows[index].replicas if node in self.lives])
        else:
            self.spawn(life.keeper.reconcile(TOPIC) if step == "look" else getattr(life, step)(index), life)

    def alter(self, index, joining=(), leaving=()):
        row = self.rows[index]
        epochs = tuple(
            (node, self.image.nodes.require_node(node).epoch) for node in joining if node not in row.synced
        )
        change = placement.SyncedChange((TOPIC, index), row.partition_epoch, epochs, tuple(leaving))
        self.decide(placement.AlterSynced(row.leader, (change,)))

    async def fault(self):
        index, node_id = self.random.randrange(len(PLACES)), self.random.choice(NODES)
        fault = self.random.choice(("crash", "start", "start", "start", "lag", "move", "lose", "renew"))
        down = [node for node in NODES if node not in self.lives]
        if fault == "crash" and node_id in self.lives:
            await self.crash(node_id)
            self.decide(placement.FenceNode(node_id, self.image.nodes.require_node(node_id).epoch))
        elif fault == "start" and down:
            await self.start(self.random.choice(down))
        elif fault == "lag":
            self.alter(index, leaving=[node_id])
        elif fault == "move":
            among = NODES if self.happens(0.5) else self.rows[index].replicas
            target = tuple(self.random.sample(among, min(len(among), self.random.choice((2, 3)))))
            self.decide(placement.Reassign((((TOPIC, index), target),)))
        elif fault == "lose" and down and self.lose(down[0]):
            await self.start(down[0])
        elif fault == "renew":
            self.decide(RenewRemoteKey(TOPIC))

    def lose(self, node_id):
        """One loss at a time is tolerated, unless it takes a partition's only synced copy."""
        if any(len(self.copies(key_id)) < 2 for key_id in self.bereft & self.listed_keys()):
            return False
        state = self.image.remote_keys.get(TOPIC)
        keys = {
            key for key in map(bytes.fromhex, state.holders if state else ()) if node_id in self.copies(key)
        }
        if any(len(self.copies(key_id)) < 2 for key_id in self.bereft & keys):
            return False
        try:
            self.decide(placement.ReplaceNode(node_id))
        except RivvenError:
            return False
        self.bereft |= keys
        self.seen["a disk was lost"] += 1
        self.give_disk(node_id)
        return True

    def listed_keys(self):
        return set().union(*(manifest.key_ids() for manifest in self.manifests))

    async def heal(self):
        """Without faults, a last re-encryption ends, and exactly the replicas have exactly its keys."""
        self.faulty = False
        for node_id in sorted(set(NODES) - self.lives.keys()):
            await self.start(node_id)
        await asyncio.gather(*self.running, return_exceptions=True)
        for turn in range(16):
            if turn == 5:
                self.decide(RenewRemoteKey(TOPIC))
            if turn == 11:
                moves = (((TOPIC, index), NODES[: len(place)]) for index, place in enumerate(PLACES))
                assert not any(self.decide(placement.Reassign(tuple(moves))))
            for life in self.lives.values():
                life.catch_up(len(self.log))
            for life in self.lives.values():
                await life.keeper.reconcile(TOPIC)
            for index, row in enumerate(self.rows):
                self.alter(index, joining=row.replicas)
                life = self.lives[self.rows[index].leader]
                life.catch_up(len(self.log))
                with suppress(RivvenError):
                    await life.upload(index)
                    await life.reseal(index)
            self.check()
        self.check_rest()

    def check_rest(self):
        state, hosts = self.image.remote_keys[TOPIC], {node for row in self.rows for node in row.replicas}
        assert not state.resealing and not any(row.moving for row in self.rows), "it does not come to rest"
        assert {rotation_round_of_key(key_id) for key_id in state.holders} == {state.round}
        for node_id, life in self.lives.items():
            wanted = set(state.holders) if node_id in hosts else set()
            assert set(life.keeper.stored(TOPIC)) == wanted, "a node keeps a key that it has no use for"
        for row, manifest in zip(self.rows, self.manifests, strict=True):
            assert manifest.pieces and set(row.synced) == set(row.replicas)
            for node_id in row.replicas:
                for piece, frame in manifest.pieces:
                    sealer = self.lives[node_id].keys.sealer(piece.sealed)
                    parts = open_frame(sealer, piece.sealed, piece.position, memoryview(frame))
                    assert b"".join(parts) == bytes(BATCH)
