"""Random histories of a cluster's life."""

import asyncio
import errno
from collections import Counter

import pytest

from rivven.cluster.membership.member_file import MemberFile
from rivven.cluster.metadata.commands import CreateTopic
from rivven.cluster.metadata.placement import DrainNode, RemoveNode, ReplaceNode
from rivven.testing.files import Fault
from tests.seeds import seeds
from tests.simulation.membership.machines import Disk
from tests.simulation.membership.world import RECORDS, Violation, World, nothing

pytestmark = pytest.mark.cluster

SEEDS = seeds(2)


class History:
    """Each round has one deed of the operator, with faults before and during it, and ends in full health."""

    def __init__(self, world):
        self.world, self.random = world, world.random
        self.spared = None
        """The node that the operator works on. Faults do not start it."""

    def any_host(self):
        hosts = list(self.world.hosts.values())
        return self.random.choice([*hosts, *(host for host in hosts if host is self.world.leader)])

    async def run(self):
        world, random = self.world, self.random
        world.settings["voters"] = random.choice((3, 3, 5))
        world.delays = random.choice(((0.001, 0.003), (0.001, 0.001, 0.01, 0.04)))
        first, *_ = await world.grow(random.choice((3, 3, 4, 5)))
        await first.submit(CreateTopic("records", RECORDS, assignments=((0, (0, 1, 2)),)))
        for _ in range(3):
            deed = random.choice(
                (self.join, self.drain, self.remove, self.replace, self.restore, self.recover)
            )
            world.counts[deed.__name__] += 1
            host = self.any_host()
            world.note(f"{deed.__name__} {host.id}")
            await world.produce()
            await deed(host)
            self.spared = None
            self.heal()
            await world.whole()
            host.may_fail = False
            await world.produce()

    def heal(self):
        self.world.note("healing")
        self.world.cuts.clear()
        for host in self.world.hosts.values():
            host.disk.fuse, host.process.disk_hangs = 0, False
            host.disk.faults.clear()
            host.process.resume()
            if host is not self.spared:
                host.start()

    async def faults(self):
        world, random, clients = self.world, self.random, []
        for _ in range(random.randrange(2, 9)):
            await world.wait(random.choice((0.01, 0.1, 0.3, 1, 1, 3)))
            self.fault(self.any_host())
            if (host := self.any_host()).ready:
                clients += map(asyncio.create_task, (world.create(host), world.produce()))
        self.heal()
        await world.until(lambda: not any(h.up and h.process.stopping.is_set() for h in world.hosts.values()))
        self.heal()
        await asyncio.gather(*clients)

    def fault(self, host):
        # One clock is wrong throughout. Its leaps have their own dice, so that they change no other choice.
        wrong, dice = self.world.hosts.get(1), self.world.clock_random
        if wrong is not None and dice.random() < 0.5:
            wrong.clock.mend()
            wrong.clock.leap(dice.choice((-(10**9), -30_000, 0, 30_000, 10**9)))
        kinds = ("kill", "power", "fuse", "pause", "stop", "cut", "isolate", "full", "hang", "heal")
        kind = self.random.choice(kinds) if host.up else "start"
        self.world.note(f"{kind} {host.id}")
        self.world.counts[kind] += 1
        match kind:
            case "start" if host is not self.spared:
                host.start()
            case "kill" | "power":
                host.kill(power=kind == "power")
            case "fuse":
                host.disk.fuse = self.random.randrange(1, 20)
            case "pause":
                host.process.paused = True
            case "stop":
                host.process.stopping.set()
            case "cut":
                self.world.cut(host, self.any_host())
            case "isolate":
                self.world.cut(host)
            case "full" if host.ready:
                host.disk.faults.append(Fault("write", errno.ENOSPC, times=1 << 30))
            case "hang":
                host.process.disk_hangs = True
            case "heal":
                self.heal()

    async def insist(self, command):
        end = self.world.loop.now + 60
        while self.world.loop.now < end:
            if (host := self.any_host()).ready:
                reply = await host.submit(command)
                self.world.note(f"{command} at {host.id}: {reply}")
                if reply is None or "there is no node" in str(reply):
                    return
            await self.world.wait(0.5)
        raise Violation(f"{command} never succeeds")

    async def join(self, _host):
        self.world.add(self.world.counts["addresses"])
        await self.faults()

    async def drain(self, host):
        await asyncio.gather(self.faults(), self.insist(DrainNode(host.id)))
        await self.insist(DrainNode(host.id, draining=False))

    async def remove(self, host):
        world = self.world
        if len(world.hosts) == 3 or len(world.leader.image.topics["records"].rows[0].synced) < 3:
            await self.join(host)
            return
        host.may_fail = True
        await asyncio.gather(self.faults(), self.insist(RemoveNode(host.id, force=True)))
        await world.hosts.pop(host.id).ended()

    async def replace(self, host):
        self.spared = host
        host.kill()
        await asyncio.gather(self.faults(), self.insist(ReplaceNode(host.id, force=True)))
        host.join = list(self.world.hosts.values())
        if self.random.random() < 0.5:
            host.disk = Disk()
            host.move()
        await self.rejoin(host)

    async def rejoin(self, *hosts):
        """A node that learns late that it was replaced ends, and joins at its next start."""
        self.spared = None
        for host in hosts:
            host.may_fail = True
            host.start()
        await self.faults()
        await self.world.until(lambda: self.start_all(hosts), "a return", 60)
        for host in hosts:
            host.may_fail = False

    def start_all(self, hosts):
        for host in hosts:
            host.start()
        return all(host.ready for host in hosts)

    async def restore(self, host):
        world, backup = self.world, host.disk.copy()
        await world.wait(3)
        await world.produce()
        for other in world.hosts.values() if self.random.random() < 0.5 else [host]:
            other.kill(power=True)
        host.disk, host.may_fail = backup, True
        self.heal()
        await world.until(lambda: host.ready or not host.up)
        world.require(not host.up, "a backup serves")
        await self.replace(host)

    async def recover(self, host):
        """All others are lost, and then come back after all."""
        world = self.world
        # A recovery loses what its node has not heard of, and the first one may follow that topic at once.
        await world.until(lambda: "records" in host.image.topics)
        for other in world.hosts.values():
            other.kill(power=True)
        await host.recover()
        host.start()
        await world.until(lambda: host.ready, "the recovered node")
        await world.create(host)
        others = [other for other in world.hosts.values() if other is not host]
        self.heal()
        await world.wait(1)  # Without contact to the recovered node they would go on as the old cluster.
        await self.rejoin(*others)


def simulate(seed):
    world = World(seed)
    try:
        with pytest.MonkeyPatch.context() as patch:
            if seed % 2:  # Then nodes that were away get snapshots.
                patch.setattr("rivven.machine.local_journal.COMPACTION_BYTES_MIN", 1)
            world.run(lambda world: History(world).run())
    except Violation as violation:
        raise Violation(f"seed {seed}: {violation}") from None
    return world.counts + Counter(acknowledged=len(world.acknowledged), records=world.records)


@pytest.mark.medium
@pytest.mark.timeout(120 + 10 * len(SEEDS))
def test_cluster_membership_keeps_its_invariants_in_random_histories():
    counts = sum(map(simulate, SEEDS), Counter())
    print(dict(counts))
    assert counts["acknowledged"] and counts["records"]


async def never_written(file):
    if file.state.counter > 1:
        file.durable_counter = file.state.counter
    else:
        await SAVE(file)


def own_time(clock):
    return clock.own.now_ms()


SAVE = MemberFile.save
BROKEN = {
    "a backup serves": ("membership.service.NodeMembership._advance_counter", nothing, 4),
    "sound node . ended.*outdated": ("membership.member_file.MemberFile.save", never_written, 0),
    "an old image": ("membership.service.NodeMembership.catch_up", nothing, 0),
    "fenced and has a lease": ("membership.heartbeats.LEASE_SECONDS", 10, 0),
    "never succeeds": ("membership.metadata_log.RETIRING_SECONDS", 0, 0),
    "expires things .* early": ("membership.metadata_log.AgreedClock.expiry_ms", own_time, 0),
}
"""What the checks must say when a rule is broken, with a seed that showed it. Later seeds are tried too."""


@pytest.mark.nightly_variants
@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("said", BROKEN)
def test_membership_simulation_detects_each_disabled_safety_rule(said, monkeypatch):
    name, broken, first = BROKEN[said]
    monkeypatch.setattr(f"rivven.cluster.{name}", broken)
    with pytest.raises(Violation, match=said) as noticed:
        for seed in range(first, first + 25):
            simulate(seed)
    print("noticed:", noticed.value)
