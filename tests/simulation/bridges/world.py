"""The nodes of the replication's simulation, each with the real `Mirroring`."""

from __future__ import annotations

import asyncio
import errno
from types import SimpleNamespace
from uuid import UUID

from rivven.cluster.metadata.commands import CreateTopic
from rivven.cluster.metadata.mirrors.bridges import Bridge, Bridges, CreateBridge, ForMirror, MoveBridge
from rivven.cluster.metadata.placement import ElectLeaders, Reassign
from rivven.features.bridges.data_rule_check import RuleCheck
from rivven.features.bridges.mirroring import Mirroring
from rivven.records.batch import iterate_batches, read_records
from rivven.records.control import read_marker
from rivven.rules.outcomes import RecordRefusal
from rivven.testing.files import Fault
from rivven.workers.registry import find_job
from tests.simulation.bridges.sources import SimulatedSource
from tests.simulation.replication.nodes import World


class MirrorWorld(World):
    """Each topic has one partition, and a bridge of the same name."""

    wanders = True

    def __init__(self, seed):
        super().__init__(seed)
        self.thread_write_bytes = (1, 500, 20_000)
        self.sources, self.source_is_down, self.quota = {}, False, None
        self.rules, self.while_judging = (), lambda: None
        self.fetch_version = self.random.choice((12, 17))
        self.skipped_ms, decide = 0, self.machine.decide
        self.machine.decide = lambda command, ticket, _now_ms: decide(command, ticket, self.now_ms())

    def now_ms(self):
        return super().now_ms() + self.skipped_ms

    async def started(self, process):
        async def source_of(_bridge):
            return SimulatedSource(self, self.sources)

        workers = ModelWorkers(self)
        process.mirroring = Mirroring(
            process.metadata,
            process.replicas,
            workers,
            process.tasks,
            process.clock,
            source_of,
            lambda _: self.quota,
            lambda *_: None,
            RuleCheck(
                process.metadata,
                workers,
                lambda _topic: self.rules,
                lambda _topic, rules: ModelRules(self, rules),
            ),
            lambda *_: None,
        )
        process.mirroring.start()

    async def mirror(self, name, source, **configs):
        self.sources[name] = source
        bridge = Bridge(name, UUID(int=len(self.commits)), "source:9092", "source", {}, (name,))
        self.decide(CreateBridge(bridge))
        settings = tuple((key.replace("_", "."), str(value)) for key, value in configs.items())
        topic = CreateTopic(
            name, UUID(int=len(self.commits)), assignments=((0, (1, 2, 3)),), configs=settings
        )
        self.decide(ForMirror(name, bridge.bridge_id, source.topic_id, topic, (source.start,)))
        await self.until(lambda: self.leader(name))

    def bridge(self, name):
        return self.image.of(Bridges).by_name[name]

    def move(self, name, state):
        self.decide(MoveBridge(name, self.bridge(name).bridge_id, state))

    def accept_gaps(self, name):
        self.decide(MoveBridge(name, self.bridge(name).bridge_id, "following", accept_gaps=(name,)))

    def gaps_of(self, name):
        return self.image.mirrors[self.image.topics[name].topic_id].gaps.get(0, ())

    def stop_of(self, name):
        mirror = self.image.mirrors.get(self.image.topics[name].topic_id)
        return "" if mirror is None else mirror.stop_of(0)

    def leader(self, name):
        copy = self.copy(self.row(0, name).leader, 0, name)
        return copy if copy and copy.leads and copy.online else None

    def is_closed(self, name):
        """What the controller would hear from the node that it takes for the leader."""
        mirroring = getattr(self.up.get(self.row(0, name).leader), "mirroring", None)
        topic_id = self.image.topics[name].topic_id
        return any(
            each.closed for each in (mirroring.reports() if mirroring else ()) if each.topic_id == topic_id
        )

    # -- faults ----------------------------------------------------------------------------------------------

    async def disturb(self, name):
        random, node = self.random, self.random.choice((*self.ids, self.row(0, name).leader))
        if self.wanders:
            self.clocks.wander()
        if (process := self.up.get(node)) is None:
            await asyncio.sleep(0.001)
            if node in self.ids:
                random.choice((self.fence, self.spawn, self.spawn))(node)
            return
        partition = self.image.topics[name].topic_id, 0
        match random.randrange(24):
            case 0:
                self.kill(node, power=random.random() < 0.7)
            case 1:
                process.power_left = random.randint(1, 40)
            case 2:
                self.cut = {(a, b) for a in self.ids for b in self.ids if node in (a, b)}
            case 3:
                process.deaf = True
                self.fence(node)
            case 4:
                process.disk_stalls = True
            case 5 | 6:
                self.decide(Reassign(((partition, tuple(random.sample(self.ids, 3))),)))
                self.decide(ElectLeaders((partition,)))
            case 7:
                process.files.faults.append(Fault("write", path=".log", error=errno.ENOSPC))
            case 8:
                self.source_is_down = True
            case 9:
                self.quota = "the quota is used up"
            case 16:  # Its free space is below the reserve.
                process.directory._context.accepting = False
            case 10 | 11 | 12 | 13 | 14 | 15:
                self.heal()

    def heal(self):
        self.cut, self.source_is_down, self.quota = set(), False, None
        for process in self.up.values():
            process.deaf = process.disk_stalls = False
            process.directory._context.accepting = True

    async def recover(self):
        self.loss = 0
        self.clocks.mend()
        self.heal()
        for node in self.ids:
            self.disks[node].faults.clear()
            if node in self.up:
                self.up[node].power_left = None
        await self.start(*self.ids)
        await asyncio.sleep(1)
        for node in {node for topic in self.image.topics.values() for node in topic.rows[0].failed}:
            await self.stop(node)
            await self.start(node)
            await asyncio.sleep(1)

    # -- reading ---------------------------------------------------------------------------------------------

    async def batches(self, copy):
        found, offset = [], copy.log_start_offset
        while (result := await copy.read_from(offset, 1 << 20)).size:
            found += result.buffers
            offset = result.next_offset
        return found

    async def read_committed(self, copy):
        """What a consumer gets, which goes by the last stable offset and the list of aborted transactions."""
        copy.check_online()
        start, stable, buffers = copy.log_start_offset, copy.last_stable_offset, await self.batches(copy)
        listed, found, aborting = [], {}, set()
        if buffers and (transactions := copy.log.transactions):
            listed, buffers = await copy.log.reader.with_aborted(
                start, stable, buffers, transactions.forgotten_end
            )
        data = b"".join(buffers)
        for at, header in iterate_batches(data):
            while listed and listed[0].first_offset <= header.last_offset:
                aborting.add(listed.pop(0).producer_id)
            if header.is_control:
                aborting -= set() if read_marker(data, at, header).commit else {header.producer_id}
            elif not (header.is_transactional and header.producer_id in aborting):
                for record in read_records(data, at, header):
                    if start <= record.offset < stable:
                        found[record.offset] = record.key, record.value, record.timestamp
        return found


class ModelRules:
    """A rule that rejects refuses every batch. Judging takes a while, in which the rules may change."""

    def __init__(self, world, rules):
        self.world, self.rules = world, rules

    async def dry_run_write(self, _batch):
        await self.world.travel()
        self.world.while_judging()
        refusals = [
            RecordRefusal(0, rule.name, "", "") for rule in self.rules if rule.config.action == "reject"
        ]
        return SimpleNamespace(batch=None, refusals=refusals, _replace=lambda **_: None)

    def report(self, _subject, _outcome):
        pass


class ModelWorkers:
    """Jobs take a while, in which leaders may change."""

    def __init__(self, world):
        self.world = world

    async def run(self, name, *args):
        await self.world.travel()
        return find_job(name)(*args)

    async def run_on_thread(self, function):
        await self.world.travel()
        return function()
