"""The real drivers and logs under random faults. Afterwards all copies are equal and nothing was lost."""

from __future__ import annotations

import asyncio
import errno
import re
from contextlib import suppress

import pytest

from rivven.cluster.metadata.placement import ElectLeaders, Reassign
from rivven.cluster.retention import run_retention
from rivven.errors import RivvenError
from rivven.log.offline.verify import verify
from rivven.log.reader import LogReader
from rivven.log.retention import delete_records_before
from rivven.testing.files import Fault
from tests.seeds import seeds
from tests.simulation.clocks import believe_every_machine
from tests.simulation.log.logged import with_wal_everywhere
from tests.simulation.replication.nodes import World, table
from tests.simulation.replication.shortcuts import compare_shortcuts

SEEDS = seeds(5)
STOPPED_WHILE_REPLACED = 230442027
"""In this seed, a clean stop interrupts the replacement of a damaged replica, and a power cut follows."""
WRITTEN_WHILE_REPLACED = 824156055
"""In this seed, a queued write reaches the write-ahead log during such a replacement, before a power cut."""
PLACES = ((0, "t"), (1, "t"), (0, "c"))
EXCUSED = re.compile(r"by the test|No such file or directory: '[^']*-\d'|No space|is full|It leaves the ISR")
"""Why a copy may be offline. Its directory is missing if the power went while it was being replaced. A member
of the ISR goes offline before it is copied anew.
"""


class Expiring(World):
    """Its records are far younger than the default retention."""

    async def started(self, process):
        process.tasks.spawn(
            run_retention(process.replicas, process.directory, process.clock, 0.5), "retention"
        )


class History:
    def __init__(self, world, seed):
        self.world, self.random = world, world.random
        self.sealed, self.unclean, self.relaxed = seed % 2 == 1, seed % 6 >= 4, seed % 12 >= 10
        self.loses_leases = seed % 3 != 2
        self.promised = {place: {} for place in PLACES}
        self.deleted = dict.fromkeys(PLACES, 0)
        self.last_sent = {}
        self.count = 0

    def promise(self, place, records):
        for offset, record in records.items():
            assert self.promised[place].setdefault(offset, record) == record or self.unclean

    def produce(self, node, place):
        copy, random = self.world.copy(node, *place), self.random
        if copy is None or not copy.leads:
            return
        self.count += 1
        value = (b"%d " % self.count) * random.choice((1, 30, 1000))
        pairs = [
            (b"%d" % random.randrange(20), random.choice((value, value, None)))
            for _ in range(random.randint(1, 3))
        ]
        with suppress(RivvenError):
            last = self.world.append(copy, *pairs)
            records = dict(enumerate(pairs, last + 1 - len(pairs)))
            for offset, (key, _) in records.items():
                self.last_sent[place, key] = max(offset, self.last_sent.get((place, key), 0))
            copy.when_committed(last, lambda error: error or self.promise(place, records))

    async def use(self, copy, place):
        with suppress(RivvenError, OSError):
            self.promise(place, await self.world.read(copy))
            if place[1] == "c":
                await self.world.compact(copy.log)
                await self.world.compact(copy.log)
            elif copy.leads and self.random.random() < 0.5:
                offset = self.random.randint(0, copy.high_watermark)
                self.deleted[place] = max(self.deleted[place], offset)
                await delete_records_before(copy.log, offset)

    async def disturb(self, node, place):
        world, random = self.world, self.random
        process, copy = world.up[node], world.copy(node, *place)
        partition = world.image.topics[place[1]].topic_id, place[0]
        match random.randrange(22):
            case 0 | 1:
                world.kill(node, power=random.random() < 0.7)
            case 2 | 3:
                process.power_left = random.randint(1, 60)
            case 4 if process.epoch:
                await world.stop(node)
            case 5 if random.random() < 0.3:
                for each in world.ids:
                    world.kill(each)
            case 6:
                world.cut = {(a, b) for a in world.ids for b in world.ids if node in (a, b)}
            case 7:
                process.deaf, process.leased = True, not self.loses_leases
                world.fence(node)
            case 8:
                process.disk_stalls = True
            case 9:
                target = tuple(random.sample(world.ids, random.choice((2, 3, 3))))
                world.decide(Reassign(((partition, random.choice((target, target, None))),)))
            case 10:
                world.decide(ElectLeaders((partition,)))
            case 11 if copy:
                copy.log.take_offline("by the test")
            case 12:
                process.files.faults.append(
                    Fault("write", path=random.choice((".log", "leader-epochs")), error=errno.ENOSPC)
                )
            case 13 | 14:
                self.heal()
            case _ if copy and f"use {place}" not in {task.get_name() for task in process.tasks._tasks}:
                process.tasks.spawn(self.use(copy, place), f"use {place}")

    def heal(self):
        self.world.cut = set()
        for process in self.world.up.values():
            process.deaf = process.disk_stalls = False
            process.leased = True

    async def run(self, world):
        random = self.random
        configs = {"segment_ms": 1000, "encryption_enabled": str(self.sealed).lower()}
        if self.unclean:
            configs |= {"min_insync_replicas": 1, "flush_messages": 20 if self.relaxed else 1}
        await world.topic((1, 2, 3), (2, 3, 4), **configs)
        await world.topic((1, 3, 4), name="c", cleanup_policy="compact", **configs)
        world.loss = 0.03
        for _ in range(120):
            if isinstance(world, Expiring):
                world.clocks.wander()
            node, place = random.choice(world.ids), random.choice(PLACES)
            for each in random.choices(PLACES, k=2):
                for sender in world.ids:
                    self.produce(sender, each)
            await asyncio.sleep(random.choice((0.0003, 0.002, 0.02, 0.1, 0.3)))
            if node in world.up:
                await self.disturb(node, place)
            else:
                await asyncio.sleep(0.001)
                random.choice((world.fence, world.spawn))(node)
            if self.unclean:
                world.start_unclean_election(*place)
        await self.recover(world)
        await self.compare(world)

    async def recover(self, world):
        world.loss = 0
        self.heal()
        for node in world.ids:
            world.disks[node].faults.clear()
            if node in world.up:
                world.up[node].power_left = None
        await world.start(*world.ids)
        await asyncio.sleep(1)
        for place in PLACES:  # An operator looks after a last copy that is offline.
            for node in set(world.row(*place).failed) & set(world.row(*place).synced):
                await world.stop(node)
                await world.start(node)
                await asyncio.sleep(1)
                if self.unclean:
                    await world.elect_uncleanly(place[0], name=place[1])
        await world.whole()
        for index, name in PLACES:
            await world.produce((b"last", b"word"), index=index, name=name)
        await world.whole()

    async def compare(self, world):
        for place in PLACES:
            assert not world.row(*place).moving
            views = []
            for node in world.row(*place).replicas:
                records = await world.read(world.copy(node, *place))
                for offset, (key, value) in () if self.unclean else self.promised[place].items():
                    may_go = place[1] == "c" and (value is None or offset < self.last_sent[place, key])
                    if offset in records or not (may_go or offset < self.deleted[place]):
                        assert records.get(offset) == (key, value), "a promised record is lost"
                kept = {offset: record for offset, record in records.items() if offset >= self.deleted[place]}
                views.append(table(records) if place[1] == "c" else kept)
            assert all(view == views[0] for view in views), f"the copies of {place} differ"
        await asyncio.sleep(1)
        for node in world.ids:
            hosted = {
                world.copy(node, *place).log.path for place in PLACES if node in world.row(*place).replicas
            }
            assert {
                f"/data/partitions/{name}" for name in world.disks[node].list("/data/partitions")
            } == hosted
        for node in world.ids:
            world.kill(node, power=False)
            assert not verify(world.disks[node], "/data").damaged


@pytest.mark.medium
@pytest.mark.parametrize("seed", sorted({*SEEDS, STOPPED_WHILE_REPLACED}))
def test_replicas_agree_and_lose_nothing_under_random_faults(seed, caplog, monkeypatch):
    live(seed, caplog, monkeypatch)


@pytest.mark.medium
@pytest.mark.parametrize("seed", sorted({*SEEDS, WRITTEN_WHILE_REPLACED}))
@pytest.mark.slow_variants
def test_replicas_with_a_wal_agree_and_lose_nothing_under_random_faults(seed, caplog, monkeypatch):
    replayed = with_wal_everywhere(monkeypatch, seed)
    live(seed, caplog, monkeypatch)
    assert seed or replayed


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2))
def test_shortcut_for_followers_in_step_agrees_with_the_general_way_under_random_faults(seed, monkeypatch):
    compared, world = compare_shortcuts(monkeypatch), World(seed, size=4)
    world.run(History(world, seed).run)
    assert compared["batches"] and compared["declined"] and not compared["different"], compared


def live(seed, caplog, monkeypatch):
    world, read = Expiring(seed, size=4), LogReader.read
    monkeypatch.setattr(
        LogReader, "read", lambda *args, **more: None if world.unlucky() else read(*args, **more)
    )
    monkeypatch.setattr("rivven.cluster.replication.service.CUT_OFF_TICKS", 1)
    monkeypatch.setattr("rivven.cluster.replication.service.LEASE_TICK_SECONDS", 0.02)
    world.thread_write_bytes = (1, 500, 20_000)
    for disk in world.disks.values():
        disk.syncfs = world.random.random() < 0.5
    world.run(History(world, seed).run)
    assert not [line for line in caplog.messages if " is offline: " in line and not EXCUSED.search(line)]


def test_replication_simulation_loses_records_if_wrong_clocks_are_trusted(monkeypatch):
    believe_every_machine(monkeypatch)
    with pytest.raises(AssertionError, match="a promised record is lost"):
        for seed in range(0, 120, 6):
            world = Expiring(seed, size=4)
            world.run(History(world, seed).run)
