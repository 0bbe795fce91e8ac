"""A seeded history of a tiered topic: transactions, deletions, retention, and faults of nodes and bucket."""

from __future__ import annotations

import asyncio
import errno
from collections import defaultdict
from contextlib import suppress
from itertools import count

import pytest

from rivven.cluster.metadata.commands import DeleteTopic
from rivven.cluster.metadata.placement import ElectLeaders, Reassign
from rivven.errors import RivvenError
from rivven.log.encryption.sealing import FRAME_OVERHEAD_BYTES
from rivven.records.batch import Record, build_batch, parse_header
from rivven.records.control import build_marker
from rivven.testing.files import Fault
from tests.simulation.tiering.asking import Comparison, Overtaken
from tests.simulation.tiering.compacted import CompactedBackup
from tests.simulation.tiering.twin import Appends, twin_of
from tests.unit.cluster.markers import write_marker
from tests.unit.log.transactional import ABORT, COMMIT

INDEXES = (0, 1)
STEPS = 120
RETENTIONS = ({}, {"retention_ms": 8000}, {}, {"retention_bytes": 60_000}, {})


def outcome(producer_id):
    """Each transaction has a producer of its own, and ends the same way on whichever leader."""
    return COMMIT if producer_id % 2 else ABORT


class History:
    def __init__(self, world, seed):
        self.world, self.random = world, world.random
        self.sealed, self.unclean, self.relaxed = seed % 2 == 1, seed % 3 == 2, seed % 12 == 11
        self.tiered, self.switches = not world.backup or seed % 8 < 4, seed % 7 == 3
        if len(world.ids) == 1:  # Relaxed flushing loses acknowledged records, as an unclean election does.
            self.tiered, self.switches, self.relaxed = True, False, self.unclean
        self.retention = RETENTIONS[seed % len(RETENTIONS)]
        self.appends = {index: Appends() for index in INDEXES}
        self.acknowledged = {index: [] for index in INDEXES}
        self.uploaded = defaultdict(dict)
        self.deleted, self.asked_to_delete = dict.fromkeys(INDEXES, 0), dict.fromkeys(INDEXES, 0)
        self.times, self.producers, self.opened = [world.now_ms()], count(1), set()

    # -- clients ---------------------------------------------------------------------------------------------

    def append(self, copy, batch):
        written = self.appends[copy.index].append(copy, bytearray(batch), self.world.now_ms())
        acknowledged = self.acknowledged[copy.index]
        copy.when_committed(written.end_offset - 1, lambda error: error or acknowledged.append(written))

    def open_transactions(self, copy):
        transactions = copy.log.usable().producers.transactions
        return list(transactions.open) if transactions else []

    def end_transaction(self, copy, producer):
        self.append(copy, build_marker(producer, 0, outcome(producer), self.world.now_ms()))

    def produce(self, copy):
        random = self.random
        running = self.open_transactions(copy)
        if running and random.random() < 0.3:
            self.end_transaction(copy, random.choice((running[0], *running)))
            return
        producer = random.choice((-1, -1, *running, *(() if len(running) > 2 else [next(self.producers)])))
        times = [self.world.now_ms() - random.choice((0, 0, 5, 900)) for _ in range(random.randint(1, 3))]
        self.times += times
        values = [random.randbytes(random.choice((1, 100, 1500))) for _ in times]
        records = [Record(at, time, b"", values[at]) for at, time in enumerate(times)]
        fields = {"producer_id": producer, "producer_epoch": 0, "transactional": True} if producer > 0 else {}
        if not fields and random.random() < 0.2:
            fields = {"producer_id": next(self.producers), "producer_epoch": 0, "base_sequence": 0}
        self.append(copy, build_batch(records, **fields))

    async def delete_records(self, copy):
        start = copy.log_start_offset
        offset = min(copy.high_watermark, start + self.random.choice((1, 5, 20, 20, 500)))
        if offset > start:
            self.asked_to_delete[copy.index] = max(self.asked_to_delete[copy.index], offset)
            with suppress(RivvenError):
                await copy.delete_records(offset)
                if (
                    self.tiered and not self.switches
                ):  # Without a head, a replica that was away may forget it.
                    self.deleted[copy.index] = max(self.deleted[copy.index], offset)

    # -- faults ----------------------------------------------------------------------------------------------

    async def disturb(self, node, index):
        world, random = self.world, self.random
        process, copy = world.up[node], world.copy(node, index)
        partition = world.image.topics["t"].topic_id, index
        match random.randrange(32):
            case 0:
                world.kill(node, power=random.random() < 0.7)
            case 1:
                process.power_left = random.randint(1, 60)
            case 2 if process.epoch:
                await world.stop(node)
            case 3:
                world.cut = {(a, b) for a in world.ids for b in world.ids if node in (a, b)}
            case 4 | 5:  # It does not hear that it has a successor, and still reaches the bucket.
                process.deaf = True
                world.fence(node)
            case 6:
                process.disk_stalls = True
            case 7 | 8:
                world.decide(
                    Reassign(
                        (
                            (
                                partition,
                                tuple(random.sample(world.ids, min(len(world.ids), random.choice((2, 3))))),
                            ),
                        )
                    )
                )
            case 9:
                world.decide(ElectLeaders((partition,)))
            case 10:
                path = random.choice((".log", "remote-start"))
                process.files.faults.append(Fault("write", path=path, error=errno.ENOSPC))
            case 11:
                world.bucket.down = True
            case 12:
                process.way.cut = True
            case 13 if copy and copy.leads:
                process.request(self.delete_records(copy))
            case 14 | 15 | 16 | 17 | 18:
                self.heal()
            case 19 | 20 | 21:
                with suppress(Overtaken, RivvenError):
                    await self.compare(index, questions=3)
            case 22 | 23 if self.unclean:
                self.overthrow(index)
            case 24 if self.switches:
                world.switch_tiering(random.choice(("true", "false")))
            case 25 | 26 | 27 if self.unclean and world.backup:
                self.overthrow(0, "c")

    def overthrow(self, index, name="t"):
        """Let a replica fall behind, or if one has, lose all the others."""
        world, row = self.world, self.world.row(index, name)
        behind = [node for node in row.replicas if node not in row.synced]
        for node in row.synced if behind else [self.random.choice(row.replicas)]:
            if node in world.up:
                world.up[node].deaf = True
            world.fence(node)
        for node in behind:
            world.spawn(node)
            world.up[node].deaf = False

    def heal(self):
        self.world.cut, self.world.bucket.down = set(), False
        for process in self.world.up.values():
            process.deaf = process.disk_stalls = process.way.cut = False

    def partitions(self):
        return [
            (topic, index) for topic in self.world.image.topics.values() for index in range(topic.partitions)
        ]

    def elect_anybody(self):
        if self.unclean:
            for topic, index in self.partitions() if len(self.world.ids) > 1 else ():
                self.world.start_unclean_election(index, topic.name)

    async def run(self, world):
        random = self.random
        settings = {"remote_storage_enable": str(self.tiered).lower(), "remote_log_delete_on_disable": "true"}
        settings |= {"local_retention_bytes": 1, "retention_ms": -1}
        settings |= {"segment_ms": 1500, "encryption_enabled": str(self.sealed).lower(), **self.retention}
        if self.unclean:
            settings |= {"min_insync_replicas": 1, "flush_messages": 20 if self.relaxed else 1}
        await world.topic((1, 2, 3), (2, 3, 4), **settings)
        compacted = CompactedBackup(world, unclean=self.unclean) if world.backup else None
        if compacted:
            await compacted.begin(self.sealed)
        world.loss, world.bucket.lose, world.bucket.delay = 0.03, 0.05, 0.05
        for _ in range(STEPS):
            for index in random.choices(INDEXES, k=3):
                for copy in filter(None, (world.copy(node, index) for node in world.ids)):
                    with suppress(RivvenError):
                        if copy.leads:
                            self.produce(copy)
            await asyncio.sleep(random.choice((0.0003, 0.002, 0.02, 0.1, 0.3, 0.5)))
            self.check_tiers()
            world.clocks.wander()
            node, index = random.choice(world.ids), random.choice(INDEXES)
            if node in world.up:
                await self.disturb(node, index)
            else:
                await asyncio.sleep(0.001)
                random.choice((world.fence, world.spawn))(node)
            self.elect_anybody()
            if compacted:
                compacted.step()
        await self.recover()
        if compacted:
            await compacted.check()
        await self.check_at_last()

    async def recover(self):
        world = self.world
        world.loss = world.bucket.lose = world.bucket.delay = 0
        world.clocks.mend()
        self.heal()
        if self.tiered:
            world.switch_tiering("true")
        for node in world.ids:
            world.disks[node].faults.clear()
            if node in world.up:
                world.up[node].power_left = None
        await world.start(*world.ids)
        world.bucket.settle()
        await asyncio.sleep(2)
        for topic, index in self.partitions():  # An operator looks after a last copy that is offline.
            for node in set(world.row(index, topic.name).failed) & set(world.row(index, topic.name).synced):
                await world.stop(node)
                await world.start(node)
                await asyncio.sleep(1)
            self.elect_anybody()
        await world.whole()

    # -- checks ----------------------------------------------------------------------------------------------

    def check_tiers(self):
        """What no disk has must be in the bucket, and what was listed there once never changes."""
        world = self.world
        for index in INDEXES if self.tiered and not self.switches else ():
            end = world.objects.ends.get(world.folder(index), 0)
            for copy in filter(None, (world.copy(node, index) for node in world.ids)):
                assert copy.local_start_offset <= end, "records are in no tier"
        assert not world.objects.complaints + world.alarms, (world.objects.complaints + world.alarms)[0]
        for index in INDEXES:
            folder = world.folder(index)
            for old in world.objects.ends.keys() - {folder}:  # Turning tiering off deletes records too.
                if old.startswith(folder[:36]) and old.endswith(f"/{index}/"):
                    self.asked_to_delete[index] = max(self.asked_to_delete[index], world.objects.ends[old])
            for piece in world.objects.pieces.get(folder, ()):
                if piece.name not in self.opened:
                    self.opened.add(piece.name)
                    self.uploaded[folder] |= {
                        parse_header(b).base_offset: b for b in world.batches_in(folder, piece)
                    }

    def check_kept(self, index, history, start):
        """Only DeleteRecords and retention take records, and an unclean election those outside the bucket."""
        kept = {written.base_offset: written.batch for written in history}
        for offset, batch in self.uploaded[self.world.folder(index)].items():
            assert offset < start or kept.get(offset) == batch, "the bucket has a batch that the log lacks"
        for written in () if self.unclean else self.acknowledged[index]:
            assert kept.get(written.base_offset) == written.batch, "an acknowledged record is lost"
        expired = [each for each in history if self.asked_to_delete[index] < each.end_offset <= start]
        if "retention_ms" in self.retention:
            limit = self.world.now_ms() - self.retention["retention_ms"]
            assert all(parse_header(each.batch).max_timestamp < limit for each in expired), (
                "expired too early"
            )
        elif "retention_bytes" in self.retention and expired:
            overhead = FRAME_OVERHEAD_BYTES + 128 if self.sealed else 0
            left = sum(
                len(each.batch) + overhead for each in history if each.end_offset > expired[-1].end_offset
            )
            assert self.unclean or left >= self.retention["retention_bytes"], "expired too early"
        else:
            assert not expired, "expired too early"

    async def compare(self, index, questions=None):
        world = self.world
        if (copy := world.leader(index)) is None:
            raise Overtaken
        copy.check_online()
        for producer in self.open_transactions(copy) if self.unclean or questions is None else ():
            self.end_transaction(copy, producer)
        await asyncio.sleep(0.05)
        if copy is not world.leader(index) or copy.high_watermark < copy.log_end_offset:
            raise Overtaken
        history, state = self.appends[index].history_of(copy), (copy.log, copy.leader_epoch)
        self.check_tiers()
        self.check_kept(index, history, copy.log_start_offset)
        for header in (
            () if self.unclean or self.switches else map(parse_header, (each.batch for each in history))
        ):
            if header.base_sequence == 0 and header.base_offset >= copy.log_start_offset:
                assert copy.log.usable().producers.check(header), "a repeated batch would be stored twice"
        twin = await twin_of(world, copy, history)
        if self.unclean:  # The bucket knows how a transaction ended whose marker the election has lost.
            for producer in self.open_transactions(twin):
                await write_marker(twin, producer, 0, outcome(producer), 0)
        if copy is not world.leader(index) or state != (copy.log, copy.leader_epoch):
            raise Overtaken
        comparing = world.up[world.row(index).leader].request(
            Comparison(world, copy, twin).run(self.times, questions)
        )
        await asyncio.wait([comparing], timeout=None if questions is None else 3)
        if comparing.cancel() or comparing.cancelled():
            raise Overtaken
        comparing.result()

    async def check_at_last(self):
        """Every replica leads once and agrees with the twin. In the end the bucket holds no garbage."""
        world, topic_id = self.world, self.world.image.topics["t"].topic_id
        for index in INDEXES:
            for _ in (replicas := world.row(index).replicas):
                replicas = (*replicas[1:], replicas[0])
                world.decide(Reassign((((topic_id, index), replicas),)))
                world.decide(ElectLeaders(((topic_id, index),)))
                await world.whole()
                await world.until(lambda index=index: world.leader(index) and world.leader(index).remote.log)
                assert world.leader(index).log_start_offset >= self.deleted[index], "deleted records are back"
                await self.compare_all(index)
            if world.backup:
                await world.until(
                    lambda index=index: world.head(index).end == world.leader(index).log_end_offset
                )
        for remote in [remote for process in world.up.values() for remote in process.tiering.logs()]:
            await remote.rewrite_head()  # An idle partition is not swept again, even after a late write.
        with suppress(AssertionError):
            await world.until(lambda: not world.objects.unlisted(), seconds=20)
        assert not world.objects.unlisted(), "garbage stays in the bucket"
        self.check_tiers()
        world.decide(DeleteTopic(topic_id))
        # A late write into the folder of an earlier era waits for that folder's second sweep.
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("rivven.cluster.metadata.bucket_folders.SECOND_SWEEP_MS", 3000)
            await world.until(lambda: not any(key.startswith(str(topic_id)) for key in world.objects))
        assert not world.objects.complaints + world.alarms

    async def compare_all(self, index):
        for _ in range(20):  # Retention may move the start meanwhile.
            with suppress(Overtaken):
                return await self.compare(index)
            await asyncio.sleep(0.5)
        raise AssertionError("the leader does not answer")
