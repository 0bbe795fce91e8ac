"""The nodes and the bucket of the other simulations, with the real erasure and compaction on each node.

Whenever an order becomes complete, `ErasingWorld` seeks the person in every file and object, decrypted too.
"""

from __future__ import annotations

import asyncio
import copy
import random
import secrets
from collections import defaultdict
from contextlib import suppress
from functools import partial

from rivven.cluster.metadata.erasure_orders import (
    ErasedRange,
    ErasedTopic,
    ErasureOrder,
    ErasureOrders,
    ErasureStatus,
    NoteTombstones,
    OrderErasure,
)
from rivven.cluster.metadata.placement import AlterSynced
from rivven.errors import RivvenError
from rivven.features.erasure.certificates import CertificateStore, records_digest
from rivven.features.erasure.eraser import Eraser
from rivven.features.erasure.old_replicas import OldReplicaEraser
from rivven.features.erasure.replica import Tools
from rivven.features.erasure.schedule import WAIT_SETTING, ErasureSchedule
from rivven.log.compaction.cleaning_pass import CompactionPass, PassSettings
from rivven.log.compaction.compactor import Compactor
from rivven.log.encryption.sealing import DataKey
from rivven.log.erasure import jobs, record_list
from rivven.log.erasure.segments import SegmentEraser, Throttle
from rivven.log.segment_rewrite import SourceSegment, Target
from rivven.records.batch import iterate_batches, read_records
from rivven.remote import manifest_writer
from rivven.testing.files import Directory
from rivven.workers.threads import run_on_worker
from tests.simulation.replication.nodes import SETTINGS
from tests.simulation.tiering.single import SingleWorld
from tests.simulation.tiering.world import TieredWorld

WAIT_MS = 3_000
MARK = b"<person "


class CanaryFound(AssertionError):
    pass


def canary(person):
    return b"%s%d>" % (MARK, person)


class Workers:
    """Runs a process's jobs on one of its threads, where the power can go."""

    def __init__(self, process):
        self.process, self.worker, self.passes = process, process.threads.worker("cleaner"), {}

    async def run(self, name, *args):
        await asyncio.sleep(self.process.world.job_seconds.get((self.process.node_id, name), 0.001))
        job = getattr(self, name, None) or partial(getattr(jobs, name), files=self.process.files)
        return await run_on_worker(self.process.threads, self.worker, partial(job, *args))

    erase_batches = staticmethod(jobs.erase_batches)

    def compaction_begin(self, tag, sources, first_dirty, end, settings, _seconds):
        work = self.passes[tag] = CompactionPass(self.process.files, PassSettings(*settings))
        return work.map_keys([SourceSegment(*each) for each in sources], first_dirty, end)

    def compaction_clean(self, tag, group, target):
        return self.passes[tag].rewrite([SourceSegment(*each) for each in group], Target(*target))

    def compaction_end(self, tag):
        if work := self.passes.pop(tag, None):
            work.close()


class AnyNodesKeys:
    """A node's keys, which also open the pieces of other nodes, as the remote key does."""

    def __init__(self, world, own):
        self.world, self.create, self.only_sealed = world, own.create, own.only_sealed

    def export(self, header):
        return next(each for each in self.world.keys.values() if header.topic_key_id in each._keys).export(
            header
        )


class Erasing:
    """What both kinds of world add."""

    def prepare(self, monkeypatch):
        self.job_seconds, self.rate, self.broken, self.persons, self.audited = {}, 1 << 20, [], {}, []
        self.with_old_disks = set()
        self.sealed = defaultdict(list)
        """By canary: the beginning of each ciphertext that holds it."""
        names, seal = random.Random(0), DataKey.seal

        def noting(key, nonce, plain, associated, into):
            seal(key, nonce, plain, associated, into)
            for found in {each.partition(b">")[0] for each in bytes(plain).split(MARK)[1:]}:
                self.sealed[MARK + found + b">"].append(bytes(into[:16]))

        async def at_once(function, *args):
            return function(*args)

        monkeypatch.setattr(DataKey, "seal", noting)
        monkeypatch.setattr(asyncio, "to_thread", at_once)
        monkeypatch.setattr(secrets, "token_hex", lambda size: names.randbytes(size).hex())
        monkeypatch.setitem(SETTINGS, WAIT_SETTING, WAIT_MS)
        monkeypatch.setattr(manifest_writer, "DELETE_DELAY_SECONDS", WAIT_MS / 1000)
        return self

    async def started(self, process):
        await super().started(process)
        clock, workers, claims = process.clock, Workers(process), set()
        throttle = Throttle(clock, self.rate)
        process.compactor = Compactor(
            logs=lambda: [each.log for each in process.replicas],
            workers=workers,
            files=process.files,
            keys=process.keys,
            claims=claims,
            clock=clock,
            dedupe_buffer_bytes=4096,
            backoff_ms=1500,
        )
        tools = Tools(
            SegmentEraser(workers, process.keys, clock, throttle), process.compactor, claims, throttle, clock
        )
        process.shelf = CertificateStore(
            process.directory.context, "/data", partial(asyncio.sleep, 0, bytes(32)), "simulated"
        )
        keys = AnyNodesKeys(self, process.keys)
        eraser = Eraser(
            process.metadata, process.replicas, tools, process.shelf, workers, keys, process.store
        )
        schedule = ErasureSchedule(
            process.metadata, clock, partial(self.sweeps, process), self.audited.append, clock.monotonic()
        )
        process.metadata.on_commit(schedule.announce)
        old = OldReplicaEraser(process.metadata, process.replicas, tools, process.shelf)
        for work in (eraser, old, schedule, process.compactor):
            process.tasks.spawn(work.run(), type(work).__name__)

    def decide(self, command):
        before = len(self.commits)
        reply = super().decide(command)
        for event in (event for events in self.commits[before:] for event in events):
            if isinstance(event, ErasureStatus) and event.state == "complete":
                self.bucket.settle()
                self.broken += self.places_of(self.persons[event.key])
        if isinstance(command, AlterSynced):
            self.check_joining(command)
        return reply

    def put_back(self, node, disk):
        super().put_back(node, disk)
        self.with_old_disks.add(node)

    # -- the check -------------------------------------------------------------------------------------------

    def places_of(self, person, nodes=None):
        """The files and objects that hold the person, also those that a power cut could bring back."""
        marks, contents = [canary(person), *self.sealed[canary(person)]], dict(self.objects)
        for node in nodes or self.ids:
            after_a_cut = copy.deepcopy(self.disks[node])
            after_a_cut.crash(random.Random(len(self.commits)))
            for state, disk in (("", self.disks[node]), (" after a power cut", after_a_cut)):
                contents |= {f"node {node}{state}: {path}": data for path, data in _files(disk._root, "")}
        return [place for place, data in contents.items() if any(mark in data for mark in marks)]

    def check_joining(self, command):
        """A replica from an old disk must be clean before it may be read, elected or copied."""
        orders = self.image.of(ErasureOrders).in_state("complete")
        for change in command.changes:
            topic_id, index = change.partition
            joined = {node for node, _ in change.joining} & set(
                self.image.topics_by_id[topic_id].rows[index].synced
            )
            for node in joined & self.with_old_disks:
                for order in orders:
                    places = self.places_of(self.persons[order.key], [node])
                    self.broken += [each for each in places if f"{topic_id}-{index}/" in each]

    def check(self):
        if self.broken:
            raise CanaryFound(f"a certificate exists, and the person is in {self.broken}")
        assert not self.objects.complaints

    # -- the client ------------------------------------------------------------------------------------------

    def status(self, key):
        return self.image.of(ErasureOrders).status[key]

    def problems(self, key):
        return {
            node: each.problem for node, each in self.image.of(ErasureOrders).reports.get(key, {}).items()
        }

    async def ended(self, key, seconds=40):
        end = self.loop.now + seconds
        while self.status(key).open:
            assert self.loop.now < end, self.image.of(ErasureOrders).reports
            await asyncio.sleep(0.05)
        self.check()
        return self.status(key)

    async def stays_open(self, key, seconds=15):
        await asyncio.sleep(seconds)
        self.check()
        assert self.status(key).state == "running"

    async def records(self, copy):
        """The committed records of both tiers by offset, and the range that was read."""
        start, end, batches = copy.log_start_offset, copy.high_watermark, []
        offset = copy.local_start_offset
        if start < offset:
            batches += self.uploaded(copy.index, copy.topic_name)
        while (result := await copy.read_from(offset, 1 << 20)).size:
            batches.append(b"".join(result.buffers))
            offset = result.next_offset
        return {at: each for at, each in _records_in(batches).items() if start <= at < end}, start, end

    def uploaded(self, index, name):
        folder = self.folder(index, name)
        return [
            batch for piece in self.objects.pieces.get(folder, ()) for batch in self.batches_in(folder, piece)
        ]

    async def search(self, person, index, name):
        """Reads a partition after a write of its leader, which rules out that earlier records come back."""
        while True:
            with suppress(RivvenError, TimeoutError, OSError):
                if (leader := self.leader(index, name)) is not None:
                    async with asyncio.timeout(3):
                        await leader.wait_committed(self.append(leader, (b"search", b"search")))
                        found, start, end = await self.records(leader)
                    own = [(at, each.timestamp) for at, each in sorted(found.items()) if _is_of(each, person)]
                    return ErasedRange(index, start, end, record_list.encode_pairs(own)), found
            await asyncio.sleep(0.2)

    async def plan(self, person, names):
        topics = []
        for topic in [self.image.topics[name] for name in names]:
            ranges = [(await self.search(person, index, topic.name))[0] for index in range(topic.partitions)]
            topics.append(ErasedTopic(topic.name, topic.topic_id, tuple(ranges)))
        return tuple(topics)

    def submit(self, person, topics, wait_ms=WAIT_MS):
        key = f"0-{len(self.persons):032x}"
        self.persons[key] = person
        self.decide(
            OrderErasure(ErasureOrder(key, "", "user:a", "User:a", topics, wait_ms, records_digest(topics)))
        )
        return key

    async def order(self, person, *names):
        return self.submit(person, await self.plan(person, names or ("t",)))

    async def write_tombstones(self, key, name="c"):
        """The second command: a tombstone for each key whose newest value is the person's."""
        await self.until(lambda: self.status(key).state != "waiting", 120)
        person, topic, ranges = self.persons[key], self.image.topics[name], []
        for index in range(topic.partitions):
            while True:
                searched, found = await self.search(person, index, name)
                newest = {each.key: each for _, each in sorted(found.items())}
                if not (
                    due := [
                        (each.key, None) for each in newest.values() if _is_of(each, person) and each.value
                    ]
                ):
                    break
                with suppress(RivvenError):
                    if leader := self.leader(index, name):
                        self.append(leader, *due)
            own = [(each.offset, each.timestamp) for each in newest.values() if _is_of(each, person)]
            ranges.append(ErasedRange(index, 0, searched.end, record_list.encode_pairs(sorted(own))))
        if self.status(key).open:  # An order without a match needs no tombstones.
            self.decide(NoteTombstones(key, (ErasedTopic(name, topic.topic_id, tuple(ranges)),)))


class ErasingWorld(Erasing, TieredWorld):
    pass


class SingleErasingWorld(Erasing, SingleWorld):
    pass


def _is_of(record, person):
    return canary(person) in (record.key or b"") + (record.value or b"")


def _records_in(batches):
    return {
        record.offset: record
        for data in batches
        for at, header in iterate_batches(data)
        if not header.is_control
        for record in read_records(data, at, header)
    }


def _files(directory, path):
    for name, entry in directory.entries.items():
        if isinstance(entry, Directory):
            yield from _files(entry, f"{path}/{name}")
        else:
            yield f"{path}/{name}", bytes(entry.content)
