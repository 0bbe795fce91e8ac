"""A cluster, and the node that is restored from its backup, with every real part that makes segments.

The worlds of erasure and tiering bring replication, compaction, retention and the bucket. This one adds
re-encryption, a bridge and a cache's early roll.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import NamedTuple
from uuid import UUID

from rivven.cluster.metadata.commands import CreateTopic
from rivven.cluster.metadata.mirrors.bridges import Bridge, CreateBridge, ForMirror
from rivven.features.tiered_storage.backup import restore_preparation
from rivven.log.compaction import plan
from rivven.log.compaction.plan import ClosedSegment
from rivven.log.encryption.reencryption import Reencryptor
from rivven.log.encryption.reencryption_jobs import copy_part
from rivven.log.segment_rewrite import SourceSegment, Target, read_batches
from rivven.log.segment_rewrite_keys import source_job_fields
from rivven.records.batch import Record, build_batch, iterate_batches, read_records
from tests.simulation.bridges.sources import OwnPartition
from tests.simulation.bridges.world import MirrorWorld
from tests.simulation.erasure.world import Erasing, Workers
from tests.simulation.replication.nodes import Keys
from tests.simulation.tiering.single import SingleWorld
from tests.simulation.tiering.sites import Site, restore_into
from tests.simulation.tiering.world import TieredWorld
from tests.unit.log.encryption.reencryption_keys import ReencryptionTestKeys
from tests.unit.log.passing import append_in_a_pass
from tests.unit.remote.tiers import SegmentsOwnKeys

CACHE, SOURCE, MIRROR = "cache", "source", "mirror"


class Written(NamedTuple):
    key: bytes
    timestamp: int
    dated: int
    """The newest timestamp in the record's batch or before it, from which the manual counts its age."""


class RewritingKeys(Keys, ReencryptionTestKeys):
    """Retires no key, because in these worlds the nodes' keys also open the pieces in the bucket."""

    def older_key_ids(self, _topic_id):
        return set()


class ReencryptingWorkers(Workers):
    def reencrypt_part(self, source, position, target, written, size):
        return copy_part(self.process.files, SourceSegment(*source), position, Target(*target), written, size)


class Retaining(Erasing, Site):
    """What the cluster and the restored node share. `written` has each topic's records by offset."""

    async def started(self, process):
        await super().started(process)
        process.reencryptor = Reencryptor(
            logs=lambda: [each.log for each in process.replicas],
            keys=process.keys,
            claims=process.compactor._claims,
            workers=ReencryptingWorkers(process),
            clock=process.clock,
            bytes_per_second=1 << 20,
        )
        self.totals += process.compactor.totals, process.reencryptor.totals
        process.tasks.spawn(process.reencryptor.run(), "re-encryption")
        process.tasks.spawn(self.roll_cache_early(process), "early rolls")

    async def roll_cache_early(self, process):
        while True:
            await asyncio.sleep(0.5)
            if (copy := process.replicas.partition(CACHE, 0)) and copy.online and copy.log.loaded:
                active = copy.log.loaded.active
                copy.log.roll_early_if_due(process.clock.now_ms())
                self.done["early rolls"] += copy.log.loaded.active is not active

    def append(self, copy, *pairs, timestamps=None, in_a_pass=False):
        """Appends one batch, notes its records, and returns its last offset."""
        now_ms, written = copy.log.context.clock.now_ms(), self.written.setdefault(copy.topic_name, {})
        timestamps = timestamps or [now_ms] * len(pairs)
        batch = build_batch([Record(at, timestamps[at], *pair) for at, pair in enumerate(pairs)])
        if in_a_pass:
            [base], usual = append_in_a_pass([copy.log], [memoryview(batch)], now_ms)
            self.done["batches in a bulk pass"] += usual
        else:
            base = copy.append_internal(batch, now_ms) + 1 - len(pairs)
        assert base == len(written), "the history has lost a record"
        dated = max(self.newest_ms(copy.topic_name), *timestamps)
        written |= {base + at: Written(key, timestamps[at], dated) for at, (key, _) in enumerate(pairs)}
        return base + len(pairs) - 1

    def newest_ms(self, name):
        return next(reversed(self.written[name].values())).dated if self.written.get(name) else 0

    def offsets_in_files(self, copy):
        """The offsets of the records in each segment file of a replica, also in one that is deleted."""
        files, keys, found = copy.log.context.files, copy.log.context.keys, {}
        for name in files.list(copy.log.path):
            path = f"{copy.log.path}/{name}"
            if name.split(".")[1:2] == ["log"] and (
                content := bytes(files.open(path, "read").read(files.size(path), 0))
            ):
                if content not in self.parsed:
                    segment = ClosedSegment(int(name[:20]), 1 << 62, path, len(content))
                    [fields] = source_job_fields(files, keys, *copy.log.key, [segment])
                    batches = read_batches(files.open(path, "read"), SourceSegment(*fields))
                    self.parsed[content] = _offsets_in(bytes(batch) for batch, _, _ in batches)
                found[name] = self.parsed[content]
        return found

    def offsets_in_bucket(self, name):
        return _offsets_in(self.uploaded(0, name))


class RestoredNode(Retaining, SingleWorld):
    pass


class Cluster(Retaining, TieredWorld):
    """It is its own operator, whose loop and bucket the restored node joins."""

    source_is_down, quota, rules, fetch_version = False, None, (), 17

    def __init__(self, seed, size, monkeypatch):
        super().__init__(seed, size, backup=True)
        self.keys = {node: RewritingKeys(node) for node in self.ids}
        self.restored_keys = RewritingKeys(0)
        self.piece_keys = SegmentsOwnKeys(*self.keys.values(), self.restored_keys)
        self.operator, self.sites, self.threads, self.given_up = self, [self], None, {}
        self.written, self.parsed, self.totals, self.done = {}, {}, [], Counter()
        self.sources, self.streams_offsets = {MIRROR: OwnPartition(self, SOURCE)}, {}
        self.loop.step = self.step
        self.prepare(monkeypatch)
        monkeypatch.setattr(plan, "EARLY_ROLL_BYTES_MIN", 2000)
        monkeypatch.setattr(restore_preparation, "RestoredKeys", lambda *_, **__: self.piece_keys)
        self.piece_keys.found_plain = False

    def step(self):
        processes = [process for site in self.sites for process in site.up.values()]
        return sum(process.step() for process in processes) + bool(self.threads and self.threads.step())

    def watch(self, site, process):
        pass

    def run(self, scenario):
        async def then_end(world):
            try:
                await scenario(world)
            finally:
                self.sites.clear()

        super().run(then_end)

    async def started(self, process):
        await super().started(process)
        await MirrorWorld.started(self, process)

    def create_mirror(self, replicas, configs):
        bridge = Bridge(MIRROR, UUID(int=len(self.commits)), "source:9092", "source", {}, (MIRROR,))
        self.decide(CreateBridge(bridge))
        settings = tuple((key.replace("_", "."), str(value)) for key, value in configs.items())
        topic = CreateTopic(
            MIRROR, UUID(int=len(self.commits)), assignments=((0, replicas),), configs=settings
        )
        self.decide(ForMirror(MIRROR, bridge.bridge_id, self.sources[MIRROR].topic_id, topic, (0,)))
        self.written[MIRROR] = self.written[SOURCE]

    async def restored(self, room):
        """Loses all nodes, and returns a restored one. What does not fit `room` stays in the backup."""
        for node in list(self.up):
            self.kill(node)
        site = RestoredNode(0, backup=True).join(self, "restored")
        site.keys = {1: self.restored_keys}
        site.objects, site.piece_keys = self.objects, self.piece_keys
        site.written, site.parsed, site.totals, site.done = self.written, self.parsed, self.totals, self.done
        site.job_seconds, site.rate, site.audited = self.job_seconds, self.rate, self.audited
        await restore_into(site, self, room)
        await site.start(1)
        return site


def _offsets_in(batches):
    return {
        record.offset
        for data in batches
        for at, header in iterate_batches(data)
        for record in read_records(data, at, header)
    }
