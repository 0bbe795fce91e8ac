"""A seeded operator who makes mistakes: old copies, clones, restores beside a living cluster, and settings.

The checks know nothing of tokens. They know which copy has begun which change of the bucket, and which
acknowledged records `remote status` has vouched for.
"""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress
from itertools import count
from typing import NamedTuple
from uuid import UUID

from rivven.cluster.metadata.commands import (
    AlterTopicConfigs,
    ConfigChange,
    ConfigOperation,
    CreateTopic,
    DeleteTopic,
)
from rivven.errors import RivvenError
from rivven.testing.bucket import FakeBucket
from tests.simulation.replication.nodes import VirtualLoop, World
from tests.simulation.tiering.sites import Acknowledged, backed_up_image, new_site, restored, values_in

TOPICS = ("a", "b")
TIERED = {
    "remote.storage.enable": "true",
    "remote.log.delete.on.disable": "true",
    "segment.bytes": "5000",
    "local.retention.bytes": "0",
    "retention.ms": "-1",
}
STEPS = 10
CALM_SECONDS = 3
"""A running node has covered its changes by then."""


class Landed(NamedTuple):
    number: int
    generation: int
    process: object
    key: str


class Operator:
    now_ms, monotonic = World.now_ms, World.monotonic

    def __init__(self, seed):
        self.random, self.sites, self.threads = random.Random(seed), [], None
        self.loop = VirtualLoop(self._step)
        self.bucket, self.numbers = FakeBucket(self, seed), count()
        self.uses_backup = seed % 2 == 0
        self.current = new_site(self, 3 if seed % 4 >= 2 else 1, self.uses_backup, "original")
        self.shelf, self.vouched, self.complaints = [], set(), []
        self.settled, self.recent = [], []
        """An upload or a deletion is recent as long as a kill may keep its node from covering it."""
        self.on_change = lambda key: None

    def _step(self):
        processes = [process for site in self.sites for process in site.up.values()]
        return sum(process.step() for process in processes) + bool(self.threads and self.threads.step())

    def run(self):
        with asyncio.Runner(loop_factory=lambda: self.loop) as runner:
            try:
                runner.run(self.live())
            finally:
                self.sites.clear()
                self.loop.turns = 0

    async def live(self):
        for node in self.current.ids:
            self.current.enrol(node)
        await self.start(self.current)
        for name in TOPICS:
            self.make_anew(self.current, name)
        await self.settle()
        steps = [self.crash, self.copy, self.clone, self.go_back, self.go_back_at_once, self.cut_off]
        steps += [self.switch_backup, self.restore] if self.uses_backup else []
        for _ in range(STEPS):
            await self.work(self.current)
            await self.random.choice(steps)()
            await self.check()
        if self.uses_backup and not self.current.backup:
            await self.switch_backup()
        await self.produce(self.current, *TOPICS)
        await self.settle()
        assert self.vouched, "nothing was vouched for"

    # -- checks ----------------------------------------------------------------------------------------------

    def watch(self, site, process):
        def watched(call):
            async def change(key, *more):
                name = key if isinstance(key, str) else f"{key[:1]} (deleted)"
                if not key or (call.__name__ == "put" and "/node-" not in name):
                    return await call(key, *more)  # A piece counts only once a head lists it.
                site.known.add(number := next(self.numbers))
                newer = [each for each in self.settled if self.is_news(site, each)]
                answer = await call(key, *more)
                if newer:
                    self.complaints.append(f"older state has changed {name} after {newer[-1].key}")
                if "/node-" in name:
                    self.settle_changes(lambda each: each.process is process and each.number < number)
                else:
                    landed = Landed(number, site.generation, process, name)
                    (self.settled if name.startswith("backup/") else self.recent).append(landed)
                self.on_change(name)
                return answer

            return change

        store = process.store
        store.put, store.put_if, store.delete = map(watched, (store.put, store.put_if, store.delete))

    def is_news(self, site, change):
        return change.generation == site.generation and change.number not in site.known

    def settle_changes(self, which):
        self.settled += filter(which, self.recent)
        self.recent = [each for each in self.recent if not which(each)]

    async def ask_status(self, site):
        """Without a backup, a record is vouched for once the leader counts it as uploaded."""
        for process in list(site.up.values())[:1]:
            complete_ms = (await process.inspection.status()).get("complete_ms") or 0
            self.vouched.update(each for each in site.acknowledged if each.at_ms < complete_ms)
        for name in TOPICS if not self.uses_backup else ():
            if (leader := site.leader(0, name)) and leader.remote:
                own = [each for each in site.acknowledged if each.topic_id == leader.topic_id]
                self.vouched.update(each for each in own if each.offset < leader.remote.end)

    async def check(self):
        site = self.current
        await self.ask_status(site)
        assert not self.complaints, self.complaints[0]
        assert not any("superseded" in alarm for alarm in site.alarms), "the rightful copy was fenced"
        image, found = backed_up_image(site) if self.uses_backup else site.image, {}
        for topic_id, offset, value, _ in self.vouched:
            if offset >= site.given_up.get(topic_id, 0):
                if topic_id not in found:
                    found[topic_id] = values_in(self.bucket.objects, image, topic_id)
                assert found[topic_id].get(offset) == value, "a record that was vouched for is missing"

    async def settle(self):
        """Wait until the rightful copy uses the bucket, and its backup has all that it has acknowledged."""
        site = self.current
        for _ in range(40):
            await self.check()
            kept = {each for each in site.acknowledged if each.offset >= site.given_up.get(each.topic_id, 0)}
            if site.admitted() and (not site.backup or kept <= self.vouched):
                return
            await asyncio.sleep(0.7)
        raise AssertionError(f"the rightful copy does not upload: {site.alarms}")

    async def calm_down(self):
        await self.settle()
        before, processes = next(self.numbers), list(self.current.up.values())
        await asyncio.sleep(CALM_SECONDS)
        self.settle_changes(lambda each: each.number < before and each.process in processes)

    async def verdict(self, site):
        """Whether a copy that has started may use the bucket."""
        for _ in range(100):
            if site.admitted() or site.superseded():
                return site.admitted()
            await asyncio.sleep(0.3)
        await self.check()
        raise AssertionError("a copy neither uses the bucket nor says why")

    # -- what clients and administrators do to any copy ------------------------------------------------------

    async def start(self, site):
        await site.start(*site.ids)
        await site.whole()

    def kill(self, site):
        for node in list(site.up):
            site.kill(node)

    async def stop(self, site):
        for node, process in list(site.up.items()):
            await process.fence.stop()
            await site.stop(node)

    async def produce(self, site, *names):
        await site.whole()
        for name in names:
            leader, value = site.leader(0, name), self.random.randbytes(self.random.choice((100, 7000)))
            offset = site.append(leader, (b"key", value))
            await leader.wait_committed(offset)
            site.acknowledged.append(Acknowledged(leader.topic_id, offset, value, self.now_ms()))

    def make_anew(self, site, name):
        if topic := site.image.topics.get(name):
            site.given_up[topic.topic_id] = 1 << 62
            site.decide(DeleteTopic(topic.topic_id))
        topic_id, replicas = UUID(int=self.random.getrandbits(128)), tuple(site.ids)
        site.decide(CreateTopic(name, topic_id, assignments=((0, replicas),), configs=tuple(TIERED.items())))

    async def trim(self, site, name):
        await site.whole()
        leader = site.leader(0, name)
        offset = (leader.log_start_offset + leader.high_watermark) // 2
        site.given_up[leader.topic_id] = max(offset, site.given_up.get(leader.topic_id, 0))
        with suppress(RivvenError, TimeoutError):
            async with asyncio.timeout(1):
                await leader.remote.delete_records(offset) if leader.remote else None

    def switch_tiering(self, site, name):
        """Turning it off counts as giving up all records of the topic so far."""
        topic = site.image.topics[name]
        if tiered := topic.configs["remote.storage.enable"] == "true":
            ends = [each.offset + 1 for each in site.acknowledged if each.topic_id == topic.topic_id]
            site.given_up[topic.topic_id] = max([site.given_up.get(topic.topic_id, 0), *ends])
        change = ConfigChange("remote.storage.enable", ConfigOperation.SET, str(not tiered).lower())
        site.decide(AlterTopicConfigs(name, (change,)))

    async def work(self, site):
        for _ in range(self.random.randint(1, 3)):
            name, chance = self.random.choice(TOPICS), self.random.random()
            if chance < 0.15:
                self.make_anew(site, name)
            elif chance < 0.25:
                await self.trim(site, name)
            elif chance < 0.35:
                self.switch_tiering(site, name)
            await asyncio.sleep(self.random.choice((0.4, 1)))
            await self.produce(site, name, name)

    async def misuse(self, site):
        """Somebody works with a copy that must not touch the bucket, and tidies it up."""
        await self.work(site)
        await asyncio.sleep(2)
        await self.ask_status(site)
        for name in TOPICS:
            self.make_anew(site, name)
        await asyncio.sleep(5)
        self.kill(site)

    # -- the steps -------------------------------------------------------------------------------------------

    async def crash(self):
        """Nodes die between any two steps of a write, and may come back on other machines."""
        site, decide = self.current, self.current.decide
        victims = self.random.choice((site.ids, site.ids[-1:]))

        def decide_and_crash(command):
            site.decide = decide
            for node in victims:
                self.loop.call_later(delay, site.kill, node)
            return decide(command)

        self.bucket.lose = self.bucket.delay = self.random.choice((0, 0.2))
        delay = self.random.choice((0, 0.002, 0.004, 0.3))
        await self.produce(site, *TOPICS)
        site.decide = decide_and_crash
        await asyncio.sleep(2.5)
        site.decide = decide
        await asyncio.sleep(0.4)
        for node in victims:
            site.kill(node)
        self.bucket.lose = self.bucket.delay = 0
        if self.random.random() < 0.3:
            site.site = f"moved {next(self.numbers)}"
        await self.start(site)
        await self.settle()

    async def copy(self):
        if stopped := self.random.random() < 0.5:
            await self.stop(self.current)
        self.shelf.append(self.current.copy_of_disks())
        if stopped:
            await self.start(self.current)
            await self.settle()

    async def clone(self):
        """An old or a fresh copy starts beside the running cluster."""
        await self.calm_down()
        clone = self.random.choice([self.current, *self.shelf[-1:]]).copy_of_disks()
        clone.site = f"clone {next(self.numbers)}"
        await self.start(clone)
        if await self.verdict(clone):
            self.complaints.append("a clone has taken the bucket from its running original")
        await self.misuse(clone)

    async def go_back(self):
        """The cluster ends, and an old copy of its disks starts in its place."""
        old = self.shelf.pop() if self.shelf else self.current.copy_of_disks()
        await self.work(self.current)
        await self.calm_down()
        await self.stop(self.current) if self.random.random() < 0.5 else self.kill(self.current)
        await self.try_instead(old)

    async def go_back_at_once(self):
        """The copy is moments old, and the cluster dies with the next change of the bucket."""
        site, wanted = (
            self.current,
            self.random.choice(("/metadata", "/node-")) if self.current.backup else "",
        )
        await self.produce(site, *TOPICS)
        await asyncio.sleep(self.random.random())
        old = site.copy_of_disks()
        await self.produce(site, *TOPICS)
        if wanted != "/node-":
            self.make_anew(site, TOPICS[0])
        self.on_change = lambda key: wanted in key and self.loop.call_soon(self.kill, site)
        await asyncio.sleep(3)
        self.on_change = lambda key: None
        self.kill(site)
        await self.try_instead(old)

    async def try_instead(self, old):
        old.site = self.current.site
        await self.start(old)
        if await self.verdict(old):
            self.go_on_with(old)
        else:
            await self.misuse(old)
            await self.start(self.current)
        await self.settle()

    def go_on_with(self, site):
        """The copy was as new as the bucket, except for recent changes. Those make its partitions diverge."""
        if newer := [each for each in self.settled if self.is_news(site, each)]:
            self.complaints.append(f"older state was admitted after {newer[-1].key}")
        if any(self.is_news(site, each) for each in self.recent):
            site.given_up |= self.current.given_up
            for name in TOPICS:
                self.make_anew(site, name)
        self.current, self.recent = site, []

    async def cut_off(self):
        """The cluster cannot reach the bucket, a clone takes over, and then the cluster returns."""
        await self.calm_down()
        former, processes = self.current, list(self.current.up.values())
        for process in processes:
            process.way.cut = True
        await asyncio.sleep(0.1)
        clone = former.copy_of_disks()
        clone.site = f"clone {next(self.numbers)}"
        await self.start(clone)
        assert await self.verdict(clone), "the rightful copy was fenced"
        self.go_on_with(clone)
        await self.produce(clone, *TOPICS)
        await self.calm_down()
        self.make_anew(former, TOPICS[0])
        await asyncio.sleep(self.random.uniform(2, 4))
        for process in processes:
            process.way.cut = False
        await self.misuse(former)

    async def switch_backup(self):
        await self.stop(self.current)
        self.current.backup = not self.current.backup
        await self.start(self.current)
        await self.settle()

    async def restore(self):
        """The old cluster goes on beside the restored one."""
        if (former := self.current).backup:
            await self.settle()
            await self.produce(former, *TOPICS)
            self.current = await restored(former, f"restored {next(self.numbers)}")
            self.current.acknowledged = [each for each in former.acknowledged if each in self.vouched]
            self.shelf.clear()
            await self.start(self.current)
            await self.settle()
            await self.misuse(former)
