"""The same world with one node and no cluster. Its leader epoch rises only when recovery cuts its log."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

from msgspec.structs import replace

from rivven.app.metadata import follow_metadata
from rivven.cluster.metadata.commands import CreateTopic
from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.cluster.metadata.placement import ElectLeaders, Reassign
from rivven.config.broker_settings import HAS_BUCKET
from tests.simulation.replication.nodes import SETTINGS, Process
from tests.simulation.tiering.world import TieredWorld


class SingleProcess(Process):
    clustered = False

    async def live(self):
        follow_metadata(self.metadata, self.replicas, self.tasks)
        await self.replicas.sync_with(self.metadata.image)
        await self.world.started(self)
        self.epoch = 1
        while True:
            await asyncio.sleep(0.3)
            self.catch_up()


class SingleWorld(TieredWorld):
    process_kind = SingleProcess

    def __init__(self, seed, *, backup):
        super().__init__(seed, 1, backup=backup)
        self.image.broker = EffectiveBrokerConfigs(1, SETTINGS | {HAS_BUCKET: True})

    def enrol(self, node):
        pass

    def fence(self, node):
        pass

    def decide(self, command):
        if isinstance(command, CreateTopic):
            configs = tuple(pair for pair in command.configs if pair[0] != "min.insync.replicas")
            command = replace(command, partitions=len(command.assignments), assignments=(), configs=configs)
        return None if isinstance(command, ElectLeaders | Reassign) else super().decide(command)

    def row(self, index=0, name="t"):
        """A log that is offline counts as failed, so that the history starts the node again."""
        failed = () if self.leader(index, name) else (1,)
        return SimpleNamespace(leader=1, replicas=(1,), synced=(1,), failed=failed)

    def leader(self, index=0, name="t"):
        copy = self.copy(1, index, name)
        return copy if copy and copy.online else None

    async def whole(self):
        def is_whole(index, name):
            copy = self.leader(index, name)
            is_current = copy and copy.topic_id == topics[name].topic_id  # The topic may have been made anew.
            return is_current and copy.high_watermark == copy.log_end_offset

        topics = self.image.topics
        await self.until(
            lambda: all(is_whole(at, name) for name in topics for at in range(topics[name].partitions))
        )
