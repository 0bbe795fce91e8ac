"""Whole memberships in one loop: the real `Cluster` and `Storage`, started and stopped as a broker does it.

Replication has its own simulation. Here one partition is a count on each disk, which follows the real row.
"""

from __future__ import annotations

import asyncio
import contextvars
import logging
import random
from collections import Counter
from contextlib import suppress
from functools import wraps
from types import SimpleNamespace
from uuid import UUID

import pytest

from rivven.app import storage
from rivven.cluster.metadata.commands import CreateTopic
from rivven.cluster.metadata.nodes import node_of
from rivven.cluster.metadata.partition_state import NO_LEADER, LogEnd
from rivven.cluster.metadata.placement import AlterSynced, ComparedLogs, ElectLongestLogs, SyncedChange
from rivven.config.models import Config
from rivven.core.agreed_clock import LEAP_MS, AgreedClock
from rivven.core.start_failures import StartFailed
from rivven.errors import ErrorCode, RivvenError
from rivven.log import disk_reserve
from rivven.telemetry import Metrics
from tests.simulation.membership.machines import CURRENT, Disk, Loop, PeerCalls, Threads
from tests.unit.clock import WanderingClock

with suppress(ModuleNotFoundError):  # The mark `cluster` skips the tests then.
    from rivven.app import cluster, cluster_setup
    from rivven.machine import raft_member

RECORDS = UUID(int=0, version=4)


class Violation(AssertionError):
    """Something that must always hold does not."""


async def nothing(*_):
    pass


class Process:
    """A killed process unwinds on a disk and links that nobody else sees any more."""

    def __init__(self, host, work):
        self.host, self.world, self.disk = host, host.world, host.disk
        self.dead = self.paused = self.ready = self.disk_hangs = False
        self.tasks, self.held, self.cluster, self.failure, self.hint = {}, [], None, None, ""
        self.clock = AgreedClock(host.clock, clustered=True)
        self.stopping = asyncio.Event()
        self.context = contextvars.Context()
        self.context.run(CURRENT.set, self)
        self.spawn(self.run, work)

    def spawn(self, function, *arguments):
        return self.context.copy().run(self.world.loop.create_task, function(*arguments))

    async def run(self, work):
        try:
            await work(self)
        except (StartFailed, RivvenError) as failure:
            self.fail(failure)
        self.kill()

    async def serve(self):
        config, trail = self.host.config(), SimpleNamespace(event=lambda event: None)
        self.storage = storage.Storage(config, self.clock, self.world.metrics, None)
        self.cluster = cluster.Cluster(config, None, self.storage, trail, self.clock, self.fail)
        starting = self.spawn(self.start)
        await self.stopping.wait()
        starting.cancel()
        await asyncio.wait([starting])
        if self.ready:
            await self.cluster.membership.leave()
        await self.cluster.close(nothing)
        await self.storage.close()

    async def start(self):
        try:
            await self.cluster.open_storage()
            before = set(self.world.acknowledged)
            image = (await self.cluster.open_metadata()).image
            self.world.require(before <= image.topics.keys(), "a start went on with an old image")
            await asyncio.sleep(self.host.opening_seconds)
            self.cluster.membership.shards_settled = lambda: None  # These nodes run no coordinators.
            await self.cluster.register({}, "", None)
            self.ready = True
        except StartFailed as failure:
            self.fail(failure)

    def fail(self, failure):
        if not self.dead and not self.failure:
            self.failure, self.hint = str(failure), getattr(failure, "hint", "")
            self.world.note(f"node {self.host.id} ends: {failure}")
            self.world.require(self.host.may_fail, f"sound node {self.host.id} ended: {failure}")
        self.stopping.set()

    def resume(self):
        self.paused = False
        while self.held:
            callback, args = self.held.pop(0)
            self.world.loop.call_soon(callback, *args, context=self.context)

    def kill(self, *, power=False):
        if self.dead:
            return
        self.dead, self.ready = True, False
        self.host.disk = self.disk.copy()
        if power:
            self.host.disk.crash(self.world.random)
        if self.cluster:
            self.cluster.links.unbind()
        self.resume()
        for task in self.tasks:
            self.world.loop.call_soon(task.cancel, context=self.context)


class Host:
    def __init__(self, world, node_id, join):
        self.world, self.id, self.join = world, node_id, join
        self.disk, self.process, self.rack = Disk(), None, None
        self.clock = WanderingClock(world, world.clock_random.uniform(-0.0005, 0.0005))
        self.may_fail, self.opening_seconds, self.settings = False, 0, {}
        self.move()

    def move(self):
        self.world.counts["addresses"] += 1
        self.address = f"host-{self.world.counts['addresses']}.invalid:1"

    def config(self):
        section = {"listener": {"bind": self.address}, "join": [host.address for host in self.join]}
        return Config.model_validate(
            {
                "insecure": True,
                "data_dir": "/data",
                "node": {"id": self.id, "rack": self.rack},
                "listeners": [{"name": "clients", "bind": "127.0.0.1:1", "protocol": "PLAINTEXT"}],
                "cluster": section | self.world.settings | self.settings,
            }
        )

    up = property(lambda self: self.process is not None and not self.process.dead)
    ready = property(lambda self: self.up and self.process.ready and not self.process.stopping.is_set())
    log = property(lambda self: self.process.cluster and self.process.cluster._log)
    image = property(lambda self: self.log.committed.image)
    membership = property(lambda self: self.process.cluster.membership)
    voters = property(lambda self: set(map(node_of, self.log.member.status().voters)))

    def start(self):
        if not self.up:
            self.process = Process(self, Process.serve)

    def kill(self, *, power=False):
        self.process.kill(power=power)

    async def stop(self):
        self.process.stopping.set()
        await self.ended()

    async def ended(self, seconds=15):
        await self.world.until(lambda: not self.up, f"the end of node {self.id}", seconds)
        return self.process.failure

    async def recover(self, *, dry_run=False):
        self.process = Process(self, lambda _: cluster_setup._recover(self.config(), dry_run))
        return await self.ended()

    async def submit(self, command):
        """The reply or the error."""
        future, process = self.log.submit(command), self.process
        future.add_done_callback(lambda _: future.exception())
        await self.world.until(lambda: future.done() or process.dead, "an answer", 90)
        return (future.exception() or future.result()) if future.done() else RivvenError("killed")


class World(logging.Handler):
    def __init__(self, seed=0):
        super().__init__()
        self.random, self.loop = random.Random(seed), Loop()
        self.clock_random = random.Random(seed)
        self.loop.set_exception_handler(self.unhandled)
        self.hosts, self.ports, self.settings, self.cuts = {}, {}, {}, set()
        self.counts, self.story, self.violations = Counter(), [], []
        self.acknowledged, self.refused, self.records = set(), set(), 0
        self.calls, self.metrics = Counter(), Metrics()
        self.delays = (0.001, 0.003)
        self.one_history = True
        """False while a test lets two parts of a cluster run that do not know of each other."""

    def run(self, scenario):
        logger = logging.getLogger()
        with pytest.MonkeyPatch.context() as patch, asyncio.Runner(loop_factory=lambda: self.loop) as runner:
            for name in ("OsFiles", "PrivateOsFiles"):
                patch.setattr(storage, name, lambda: CURRENT.get().disk)
            patch.setattr(storage, "LoopThreads", Threads)
            patch.setattr(storage.Storage, "open_keys", nothing)
            is_new = property(lambda self: not self.files.exists("/data/identity.json"))
            patch.setattr(storage.Storage, "is_new", is_new)
            patch.setattr(disk_reserve, "BYTES_MIN", 4096)
            patch.setattr(cluster, "PeerNetwork", PeerCalls)
            patch.setattr(raft_member, "randrange", self.random.randrange)
            patch.setattr(logger, "handlers", [self])
            try:
                runner.run(self.play(scenario))
            except BaseException:
                print(*self.story[-60:], sep="\n")
                raise

    async def play(self, scenario):
        try:
            await scenario(self)
            self.check()
        finally:
            for links in list(self.ports.values()):
                links.process.kill()
            await asyncio.sleep(1)

    def emit(self, record):
        process = CURRENT.get()
        if process is not None and not process.dead:
            self.note(f"node {process.host.id}: {self.format(record)}")
            self.require(not record.exc_info, self.story[-1])

    def unhandled(self, _loop, context):
        """This is not logged, because the garbage collector may report it while a later world runs."""
        process = CURRENT.get()
        self.require("handle" not in context or (process and process.dead), str(context))

    def note(self, line):
        self.story.append(f"{self.loop.now:7.2f} {line}")

    def now_ms(self):
        return 1_800_000_000_000 + int(self.loop.now * 1000)

    def expiry_ms(self):
        return self.now_ms()

    def monotonic(self):
        return self.loop.now

    def delay(self):
        return self.random.choice(self.delays)

    def connects(self, one, other):
        return (one, other) not in self.cuts and (other, one) not in self.cuts

    def cut(self, host, *others):
        self.cuts |= {(host.address, other.address) for other in others or self.hosts.values()}

    async def until(self, condition, what="a condition", seconds=30):
        end = self.loop.now + seconds
        while not condition():
            if self.loop.now > end:
                for host in self.hosts.values():
                    self.note(f"{host.id}: {host.ready} {host.up and host.log and host.log.member.status()}")
                raise Violation(f"waited in vain for {what}")
            await asyncio.sleep(0.05)
            self.check()

    async def wait(self, seconds):
        end = self.loop.now + seconds
        await self.until(lambda: self.loop.now >= end, seconds=seconds + 1)

    # -- the operator and the clients ------------------------------------------------------------------------

    def add(self, node_id, *join):
        host = self.hosts[node_id] = Host(self, node_id, join or list(self.hosts.values()))
        host.start()
        return host

    async def grow(self, size):
        """Node ids begin at 0, which must not be taken for "none"."""
        for node_id in range(len(self.hosts), size):
            self.add(node_id)
        await self.whole()
        return list(self.hosts.values())

    @property
    def leader(self):
        leading = [host for host in self.hosts.values() if host.up and host.log and host.log.runner.leads]
        return max(leading, key=lambda host: host.log.member.status().term, default=None)

    async def create(self, host):
        self.counts["topics"] += 1
        name, topic_id = f"t{self.counts['topics']}", UUID(int=self.counts["topics"], version=4)
        reply = await host.submit(CreateTopic(name, topic_id, 1))
        if not isinstance(reply, RivvenError):
            self.acknowledged.add(name)
        elif reply.code is ErrorCode.NOT_CONTROLLER:
            self.refused.add(name)

    async def produce(self):
        """If all synced copies can be reached, the partition gets a record. Other copies then catch up."""
        if not self.leader or RECORDS not in (image := self.leader.image).topics_by_id:
            return
        [row] = image.topics_by_id[RECORDS].rows
        hosts = {node: self.hosts[node] for node in row.replicas if node in self.hosts}
        hosts = {node: host for node, host in hosts.items() if host.ready and host.membership.leased}
        if row.leader == NO_LEADER and (doubted := row.crashed_isr_candidates(hosts)):
            await self.compare_logs(row, [hosts[node] for node in doubted])
            [row] = image.topics_by_id[RECORDS].rows
        if row.leader not in hosts or set(row.synced) - hosts.keys():
            return
        self.require(hosts[row.leader].disk.records >= self.records, "a leader lacks acknowledged records")
        joining = tuple((node, hosts[node].membership.epoch) for node in hosts if not row.is_trusted(node))
        self.records += len(row.synced) == len(row.replicas)
        for host in hosts.values():
            host.disk.records = self.records
        if joining:
            change = SyncedChange((RECORDS, 0), row.partition_epoch, joining)
            await hosts[row.leader].submit(AlterSynced(row.leader, (change,)))

    async def compare_logs(self, row, hosts):
        """What the replicas do when all members that are up have crashed."""
        ends = tuple(
            LogEnd(host.membership.node_id, host.membership.epoch, 0, host.disk.records, 0, 0, 0)
            for host in hosts
        )
        await hosts[0].submit(ElectLongestLogs((ComparedLogs((RECORDS, 0), row.leader_epoch, ends),)))

    # -- checks ----------------------------------------------------------------------------------------------

    def require(self, holds, violation):
        """Note a violation. Raising it here might only reach the code under test."""
        if not holds and self.one_history:
            self.violations.append(violation)

    def check(self):
        for host in self.hosts.values():
            if host.up and host.process.ready:
                early_ms = host.process.clock.expiry_ms() - self.now_ms()
                self.require(early_ms <= LEAP_MS + 5000, f"node {host.id} expires things {early_ms} ms early")
        if leader := self.leader:
            for host in self.hosts.values():
                node = leader.image.nodes.by_id.get(host.id)
                if node and host.up and host.process.ready and host.membership.leased:
                    fenced = not node.alive and node.epoch == host.membership.epoch
                    self.require(not fenced, f"node {host.id} is fenced and has a lease")
        if self.violations:
            raise Violation(self.violations[0])

    def is_whole(self):
        hosts, leader = self.hosts.values(), self.leader
        if not leader or not all(host.ready and host.membership.leased for host in hosts):
            return False
        status, nodes = leader.log.member.status(), leader.image.nodes
        return (
            nodes.alive == self.hosts.keys()
            and status.voters | status.learners == {nodes.by_id[host.id].member for host in hosts}
            and len(status.voters) == min(self.settings.get("voters", 3), len(hosts) - 1 + len(hosts) % 2)
            and not status.changing
            and all(host.log.applied_index == status.last_index for host in hosts)
        )

    async def whole(self):
        """Wait for full health, and judge all answers."""
        await self.until(self.is_whole, "full health")
        images = [list(host.log.runner.snapshot()) for host in self.hosts.values()]
        self.require(all(image == images[0] for image in images), "the images differ")
        self.require(self.acknowledged <= self.leader.image.topics.keys(), "acknowledged and lost")
        self.require(self.refused.isdisjoint(self.leader.image.topics), "refused and done")
        self.check()


def simulated(scenario):
    """Makes a test of a coroutine that takes a world."""

    @wraps(scenario)
    def test():
        World().run(scenario)

    del test.__wrapped__
    return test
