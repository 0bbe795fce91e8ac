"""The nodes of the simulation of replication, with the real tiering on one simulated bucket."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from rivven.cluster.metadata.bucket_folders import RemoteFolders
from rivven.cluster.metadata.commands import (
    AlterTopicConfigs,
    ConfigChange,
    ConfigOperation,
    InitialiseCluster,
)
from rivven.cluster.metadata.identifiers import Identifiers
from rivven.cluster.metadata.placement import RegisterNode
from rivven.errors import RivvenError
from rivven.features.tiered_storage.backup.former_bucket_folders import FormerFolders
from rivven.features.tiered_storage.bucket_fencing import Fence
from rivven.features.tiered_storage.service import Tiering
from rivven.features.tiered_storage.sweeper import Sweeper, register_folder
from rivven.log.encryption.frame_runs import decrypt_frame_at
from rivven.log.encryption.sealing import Seal, parse_frame
from rivven.records.batch import iterate_batches
from rivven.remote.cache import ReadCache
from rivven.remote.faults import BucketFaults
from rivven.remote.manifest import topic_folder
from rivven.remote.store import RemoteStore, Sizes
from rivven.testing.bucket import FakeBucket
from tests.simulation.replication.nodes import Process, World
from tests.simulation.tiering.watched_bucket import WatchedObjects, Way
from tests.unit.remote.tiers import SegmentsOwnKeys

SIZES = Sizes(piece_bytes=6000, page_pieces=4)


class Faults(BucketFaults):
    """Nobody but the nodes changes the bucket, so a fault is a false alarm unless an outage explains it.

    Only a node that is behind the metadata may be surprised by a sweep or by its successor.
    """

    def __init__(self, process):
        super().__init__()
        self._process, self._world = process, process.world

    def report(self, subject, reason, message):
        super().report(subject, reason, message)
        surprise = reason in ("missing_object", "conflict", "unknown_topic")
        behind = surprise and self._process.applied_index < len(self._world.commits)
        overtaken = behind or (reason == "missing_object" and not self._world.in_use(subject))
        if reason not in ("unreachable", "not_downloaded") and not overtaken:
            self._world.alarms.append(f"{subject}: {reason}: {message}")


class TieredWorld(World):
    process_kind = Process
    site = "original"

    def __init__(self, seed=0, size=4, *, backup=False):
        super().__init__(seed, size)
        self.bucket, self.backup, self.alarms = FakeBucket(self, seed), backup, []
        self.objects = self.bucket.objects = WatchedObjects(self, self.in_use)
        self.piece_keys = SegmentsOwnKeys(*self.keys.values())
        self.twin_threads, nodes = None, self.loop.step
        self.loop.step = lambda: nodes() + (self.twin_threads is not None and self.twin_threads.step())
        decide = self.machine.decide
        self.machine.decide = lambda command, ticket, _: decide(command, ticket, self.now_ms())
        self.decide(InitialiseCluster("simulated"))

    def decide(self, command):
        if isinstance(command, RegisterNode):
            command = replace(command, node=replace(command.node, bucket="simulated"))
        return super().decide(command)

    def spawn(self, node):
        if node in self.up:
            return
        process = self.up[node] = self.process_kind(self, node)
        metadata, replicas, process.way = process.metadata, process.replicas, Way(self)
        replicas.has_bucket, replicas.backs_up = True, self.backup
        replicas.era_of = lambda topic_id: metadata.image.of(RemoteFolders).era(topic_id)
        process.store = RemoteStore(
            process.way,
            Faults(process),
            process.clock,
            lambda: True,
            sizes=SIZES,
            random_bytes=self.random.randbytes,
        )
        process.store.cache = ReadCache(process.tasks, 100_000)
        process.tiering = Tiering(
            replicas, process.store, node, partial(register_folder, metadata), process.tasks
        )
        process.tiering.keys_of = lambda _partition: self.piece_keys
        process.tiering.flush_ms = 700 if self.backup else None

    async def started(self, process):
        process.fence = Fence(process.store, process.metadata, f"{self.site} {process.node_id}")
        process.fence.start(process.tasks)
        process.tiering.start()
        sweeper = Sweeper(process.store, process.metadata, partial(self.sweeps, process))
        if self.backup:
            sweeper.needed = FormerFolders(process.store, lambda: process.metadata.image).is_needed
        process.tasks.spawn(sweeper.run(), "sweep")
        process.tasks.spawn(self.claim(process), "claim")
        process.tasks.spawn(self.apply_retention(process), "retention")

    def sweeps(self, process):
        return process.node_id == min(self.up)

    async def claim(self, process):
        while process.store.owner is None:
            with suppress(RivvenError):
                await process.store.claim("simulated", self.image.of(Identifiers).generation)
            await asyncio.sleep(0.05)

    async def apply_retention(self, process):
        while True:
            await asyncio.sleep(0.25)
            for partition in list(process.replicas):
                with suppress(RivvenError):
                    if partition.online:
                        await partition.delete_expired(process.clock.expiry_ms())

    def switch_tiering(self, value):
        self.decide(
            AlterTopicConfigs("t", (ConfigChange("remote.storage.enable", ConfigOperation.SET, value),))
        )

    def in_use(self, key):
        return key.startswith(
            tuple(topic_folder(*pair) for pair in self.image.of(RemoteFolders).eras.items())
        )

    def folder(self, index=0, name="t"):
        topic_id = self.image.topics[name].topic_id
        return f"{topic_folder(topic_id, self.image.of(RemoteFolders).era(topic_id))}{index}/"

    def batches_in(self, folder, piece):
        stored, at = memoryview(self.objects[folder + piece.name])[: piece.size], 0
        if not piece.header:
            yield from (bytes(stored[at : at + header.size_bytes]) for at, header in iterate_batches(stored))
        while piece.header and at < piece.size:
            seal, size = Seal(piece.sealed, self.piece_keys.sealer(piece.sealed)), parse_frame(stored, at)[1]
            yield b"".join(decrypt_frame_at(seal, piece.position + at, stored[at : at + size]))
            at += size

    def head(self, index=0, name="t"):
        return self.objects.heads.get(self.folder(index, name))

    def leader(self, index=0, name="t"):
        """The copy that serves in the partition's present epoch, or None."""
        row = self.row(index, name)
        copy = self.copy(row.leader, index, name)
        return copy if copy and copy.leads and copy.online and copy.leader_epoch == row.leader_epoch else None
