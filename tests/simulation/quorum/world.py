"""Members in one thread: the real engine, journal and machine over simulated disks and a simulated network.

Everything that must always hold is checked as it happens. One seed is one run.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter, defaultdict
from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from typing import Any
from uuid import UUID

import pytest

from rivven.cluster.metadata.commands import CreateTopic
from rivven.cluster.metadata.controller import MetadataMachine
from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.config.broker_settings import broker_defaults
from rivven.core.tasks import Tasks
from rivven.log.committer import Committer
from rivven.machine.journal_sealing import JournalKey
from rivven.machine.local_journal import LocalJournal
from rivven.machine.replicated_runner import CommitUnknown, NotLeading, ReplicatedRunner
from rivven.machine.state_machine import JournalRecord
from rivven.testing.files import CrashFiles, PowerCut
from rivven.testing.threads import StepThreads
from tests.unit.clock import ManualClock

try:
    from rivven.machine import raft_member as driver
except ModuleNotFoundError:  # The mark `cluster` skips the tests then.
    driver = None

PATH = "/data/quorum.journal"
ROOM = 1 << 40
SETTINGS = broker_defaults()


class Violation(AssertionError):
    """Something that must always hold does not."""


def metadata_machine() -> MetadataMachine:
    return MetadataMachine(EffectiveBrokerConfigs(1, SETTINGS))


class Host:
    """One member's disk, and the process that runs on it."""

    def __init__(self, world: World, member_id: int) -> None:
        self.world, self.id = world, member_id
        self.files = CrashFiles()
        self.files.make_directory("/data")
        self.files.sync_directory("/")
        self.up = False
        self.life = 0
        self.ticks = True
        self.speed = 1.0
        """The chance that the disk works in a step."""

    @property
    def topics(self) -> set[str]:
        return set(self.runner.committed.image.topics)

    def journal(self) -> LocalJournal:
        self.threads = StepThreads(self.world.random)
        committer = Committer(self.files, "/data", self.threads, lambda error: None)
        return LocalJournal(self.files, PATH, committer, self.threads, self.world.key)

    async def finish(self, work: Coroutine[Any, Any, Any]) -> Any:
        """Let the disk work until this is done."""
        task = asyncio.ensure_future(work)
        while not task.done():
            self.threads.run_until_idle()
            await asyncio.sleep(0)
        return task.result()

    async def start(self) -> None:
        world = self.world
        self.runner = ReplicatedRunner(world.machine, ManualClock(0))
        self.runner.on_commit.append(partial(world.committed, self.runner))
        self.runner.on_restore.append(lambda old: world.counts.update(["snapshots"]))
        send = partial(world.send, self, self.life)
        self.member = driver.RaftMember(self.id, self.journal(), self.runner, world.tasks, send, world.failed)
        await self.member.start()
        self.up = True

    def kill(self, *, power: bool = False) -> None:
        self.up = False
        self.life += 1
        self.world.counts["power cuts" if power else "kills"] += 1
        if power:
            self.files.crash(self.world.random)
        else:
            self.files.restart()

    def work(self) -> None:
        try:
            while self.world.random.random() < self.speed and self.threads.step():
                pass
        except PowerCut:
            self.kill(power=True)


class World:
    """Each step is one tick, and a message takes at least one step."""

    def __init__(self, patch: pytest.MonkeyPatch, seed: int = 0) -> None:
        self.random = random.Random(seed)
        patch.setattr(driver, "randrange", self.random.randrange)
        self.machine: Callable[[], Any] = metadata_machine
        self.key: JournalKey | None = None
        self.tasks = Tasks()
        self.hosts: dict[int, Host] = {}
        self.now = 0
        self.cuts: set[tuple[int, int]] = set()
        self.loss = 0.0
        self.delays: tuple[int, ...] = (1,)
        self.refuses: Callable[[int, bytes, bool], bool] = lambda to, message, is_snapshot: False
        self.under_way: dict[int, list[tuple[Host, int, int, bytes, bool]]] = defaultdict(list)
        self.counts: Counter[str] = Counter()
        self.violations: list[str] = []
        self.log: dict[int, tuple[Any, ...]] = {}
        self.leaders: dict[int, int] = {}
        self.lives: dict[int, int] = {}
        """The life of each term's leader in which it sent messages."""
        self.acknowledged: set[str] = set()
        self.refused: set[str] = set()
        self.open: dict[asyncio.Future[Any], tuple[Host, int]] = {}

    @property
    def running(self) -> list[Host]:
        return [host for host in self.hosts.values() if host.up]

    @property
    def leader(self) -> Host | None:
        leading = [host for host in self.running if host.runner.leads]
        return max(leading, key=lambda host: host.member.status().term, default=None)

    async def add(self, member_id: int, founding: Iterable[JournalRecord] | None = None) -> Host:
        host = self.hosts[member_id] = Host(self, member_id)
        if founding is not None:
            await host.finish(driver.create_quorum(host.journal(), member_id, founding))
        await host.start()
        return host

    async def close(self) -> None:
        await asyncio.sleep(0)
        while len(self.tasks):
            await self.tasks.cancel_all()

    # -- time and the network --------------------------------------------------------------------------------

    async def step(self, count: int = 1) -> None:
        for _ in range(count):
            self.now += 1
            for parcel in self.under_way.pop(self.now, ()):
                self.deliver(*parcel)
            running = self.running
            for host in running:
                if host.ticks:
                    host.member.tick()
            await asyncio.sleep(0)
            for host in running:
                if host.member.leader == host.id:
                    first = self.leaders.setdefault(host.member.status().term, host.id)
                    self.require(first == host.id, "two leaders in one term")
            if len(self.tasks):
                await asyncio.sleep(0)
                for host in running:
                    host.work()
                await asyncio.sleep(0)
            self.raise_violations()

    async def until(self, condition: Callable[[], Any], steps: int = 400) -> None:
        for _ in range(steps):
            if condition():
                return
            await self.step()
        raise Violation(f"no progress: { ({host.id: host.member.status() for host in self.running}) }")

    def isolate(self, host: Host) -> None:
        self.cuts |= {pair for other in self.hosts for pair in ((host.id, other), (other, host.id))}

    def send(self, sender: Host, life: int, to: int, message: bytes, is_snapshot: bool) -> bool:
        receiver = self.hosts.get(to)
        if sender.life != life or receiver is None or not receiver.up:
            return False
        if sender.member.leader == sender.id and not sender.runner.leads:
            self.require(self.lives.setdefault(sender.member.status().term, life) == life, "a term led twice")
        if self.refuses(to, message, is_snapshot) or self.random.random() < self.loss:
            return False
        self.under_way[self.now + self.random.choice(self.delays)].append(
            (sender, life, to, message, is_snapshot)
        )
        return True

    def deliver(self, sender: Host, life: int, to: int, message: bytes, is_snapshot: bool) -> None:
        receiver = self.hosts.get(to)
        lost = (sender.id, to) in self.cuts or self.random.random() < self.loss
        arrives = receiver is not None and receiver.up and not lost
        if arrives:
            receiver.member.receive(sender.id, message)
        if is_snapshot and sender.life == life:
            sender.member.snapshot_sent(to, arrives)

    # -- clients and the supervisor --------------------------------------------------------------------------

    def create(self, host: Host) -> asyncio.Future[Any]:
        """Ask for a topic with a new name."""
        self.counts["asked"] += 1
        number = self.counts["asked"]
        future = host.runner.submit(CreateTopic(f"t{number}", UUID(int=number, version=4), 1))
        self.open[future] = host, host.life
        future.add_done_callback(partial(self.answered, f"t{number}"))
        return future

    def answered(self, name: str, future: asyncio.Future[Any]) -> None:
        del self.open[future]
        error = future.exception()
        if error is None:
            self.acknowledged.add(name)
        elif isinstance(error, NotLeading):
            self.refused.add(name)
        else:
            self.require(isinstance(error, CommitUnknown), f"answered with {error!r}")
        self.counts[type(error).__name__ if error else "acknowledged"] += 1

    def probe(self, host: Host, name: str) -> None:
        """Ask whether an acknowledged topic's name is free. That writes nothing, and nobody may say yes."""
        future = host.runner.submit(CreateTopic(name, UUID(int=0, version=4), 1, validate_only=True))
        future.add_done_callback(lambda _: self.require(future.exception(), "an outdated answer"))

    def arrange(self, voters: set[int], learners: Iterable[int] = ()) -> bool:
        """Take the next step towards these members. Returns whether they are reached."""
        if (leader := self.leader) is None:
            return False
        status, everybody = leader.member.status(), voters | set(learners)
        if everybody - status.voters - status.learners:
            leader.member.change_members(set(status.voters), everybody - status.voters)
            return False
        leader.member.change_members(voters, set(learners))
        return (status.voters, status.learners, status.changing) == (voters, set(learners), False)

    # -- checks ----------------------------------------------------------------------------------------------

    def require(self, holds: object, violation: str) -> None:
        """Note a violation. Raising it here would only reach the code under test."""
        if not holds:
            self.violations.append(violation)

    def raise_violations(self) -> None:
        if self.violations:
            raise Violation(f"step {self.now}: {self.violations.pop(0)}")

    def failed(self, reason: str) -> None:
        self.violations.append(f"a member failed: {reason}")

    def committed(self, runner: ReplicatedRunner[Any], events: tuple[Any, ...]) -> None:
        self.require(self.log.setdefault(runner.applied_index, events) == events, "two entries at one index")

    def is_settled(self) -> bool:
        if (leader := self.leader) is None or any(host.life == life for host, life in self.open.values()):
            return False
        return {host.runner.applied_index for host in self.running} == {leader.member.status().last_index}

    async def settle(self) -> None:
        """Wait until every command is answered and all running members agree, then judge all answers."""
        await self.until(self.is_settled)
        images = [list(host.runner.committed.snapshot()) for host in self.running]
        self.require(all(image == images[0] for image in images), "the images differ")
        self.require(self.acknowledged <= self.leader.topics, "acknowledged and lost")
        self.require(not self.refused & self.leader.topics, "refused and done")
        self.raise_violations()
