"""Records expire when the manual says, however their segments came to be.

A history mixes writes with live, old, jumping and backfilled timestamps, compaction, replication,
reassignments, restarts, a bridge, re-encryption and an erasure, and ends on a node that is restored from the
backup. After each step, the files of every replica and the bucket are read: no record is there beyond
retention.ms and segment.ms, none is gone before retention.ms, and the segments are few.
"""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from rivven.cluster.metadata.placement import ElectLeaders, Reassign
from rivven.config.settings import LONG_MAX
from rivven.log import retention, segment_roll
from rivven.log.compaction import plan
from tests.seeds import seeds
from tests.simulation.erasure.world import canary
from tests.simulation.retention.world import CACHE, MIRROR, SOURCE, Cluster
from tests.simulation.tiering.sites import BACKUP_SECONDS

SEEDS = seeds(6)
RETENTION_MS, SEGMENT_MS, AHEAD_MS = 12_000, 2_000, 1_000
EVENTS, STATE = "events", "state"
ERASED_IN = EVENTS, STATE
POLICIES = {EVENTS: "delete", STATE: "compact,delete", CACHE: "compact,delete", MIRROR: "delete"}
CHECK_SECONDS = 0.6
"""Retention runs twice within this time, because it passes over a log whose segment is being replaced."""
BUCKET_SECONDS = 3.0
"""The bucket, and a tiered replica with it, follows after an upload and a change of the manifest."""
SEGMENTS_MAX = 2 * (RETENTION_MS + SEGMENT_MS + AHEAD_MS) // SEGMENT_MS + 5
"""One for each segment.ms of the clock and of the timestamps, and those that restarts and rewrites begin."""
BURST = SEGMENTS_MAX + 5


class Outlived(AssertionError):
    pass


class GoneEarly(AssertionError):
    pass


class TooManySegments(AssertionError):
    pass


class History:
    def __init__(self, world, seed):
        self.world, self.random, self.done = world, world.random, world.done
        self.sealed, self.tiered = seed % 2 == 1, seed % 3 == 2
        self.names, self.persons, self.erased, self.count = [], [0, 1, 2], (), 0

    def configs(self, name):
        configs = {
            "cleanup_policy": POLICIES[name],
            "retention_ms": RETENTION_MS,
            "segment_ms": SEGMENT_MS,
            "file_delete_delay_ms": 0,
            "min_cleanable_dirty_ratio": 0.01,
            "delete_retention_ms": 1000,
            "encryption_enabled": str(self.sealed).lower(),
        }
        if self.tiered and name == EVENTS:
            configs |= {"remote_storage_enable": "true", "local_retention_ms": RETENTION_MS // 2}
        return configs

    def some_nodes(self):
        return tuple(self.random.sample(self.world.ids, min(3, len(self.world.ids))))

    async def create(self, *names):
        for name in names:
            await self.world.topic(self.some_nodes(), name=name, erasure_enable="true", **self.configs(name))
            self.names.append(name)

    # -- the checks ------------------------------------------------------------------------------------------

    def copies(self, name):
        return {node: copy for node in self.world.up if (copy := self.world.copy(node, 0, name))}

    def is_tiered(self, name):
        return any(
            copy.log.config.remote_storage_enable or copy.log_start_offset < copy.local_start_offset
            for copy in self.copies(name).values()
        )

    def overdue(self, name, now_ms, *, in_bucket):
        """By place: the offsets of the records that should be gone at this time."""
        world, before_ms = self.world, now_ms - RETENTION_MS - SEGMENT_MS
        places = {"the bucket": world.offsets_in_bucket(name)} if in_bucket else {}
        for node, copy in self.copies(name).items():
            places[f"node {node}"] = set().union(*world.offsets_in_files(copy).values())
            places[f"node {node}"] |= set(range(copy.log_start_offset, copy.local_start_offset))
        due = {at for at, each in world.written.get(name, {}).items() if each.dated < before_ms}
        return {place: sorted(offsets & due) for place, offsets in places.items() if offsets & due}

    async def check_none_outlives(self, name, *, in_bucket=False):
        world = self.world
        now_ms = world.now_ms()
        end = world.loop.now + (BUCKET_SECONDS if in_bucket or self.is_tiered(name) else CHECK_SECONDS)
        while overdue := self.overdue(name, now_ms, in_bucket=in_bucket):
            if world.loop.now >= end:
                raise Outlived(f"{name} still has {overdue}")
            await asyncio.sleep(CHECK_SECONDS / 2)

    def check_the_rest(self, name):
        world, written = self.world, self.world.written.get(name, {})
        newest = {each.key: at for at, each in written.items()}
        for node, copy in self.copies(name).items():
            files = world.offsets_in_files(copy)
            if len(files) > SEGMENTS_MAX:
                raise TooManySegments(f"{name} has {len(files)} segments on node {node}")
            held = set().union(*files.values())
            if copy.log_start_offset < copy.local_start_offset:
                held |= world.offsets_in_bucket(name)
            for at, each in written.items():
                replaced = copy.log.config.compacted and newest[each.key] > at
                expired = each.timestamp < world.now_ms() - RETENTION_MS
                may_go = expired or replaced or each.key.startswith(self.erased) or at >= copy.high_watermark
                if not may_go and (at < copy.log_start_offset or at not in held):
                    raise GoneEarly(f"{name} has lost offset {at} on node {node}")

    async def check(self, *, in_bucket=False):
        await self.world.whole()
        await asyncio.gather(*(self.check_none_outlives(name, in_bucket=in_bucket) for name in self.names))
        await self.world.whole()
        for name in self.names:
            self.check_the_rest(name)

    # -- the steps -------------------------------------------------------------------------------------------

    async def write(self, name, timestamps):
        """Writes a batch for each timestamp. Most keys come again, so that compaction has work."""
        world, random = self.world, self.random
        await world.whole()
        leader = world.leader(0, name)
        for timestamp in timestamps:
            pairs = []
            for _ in range(random.randint(1, 2)):
                self.count += 1
                owner = canary(random.choice(self.persons)) if name in ERASED_IN else b""
                key = owner + b"%d" % random.choice((0, 0, self.count))
                pairs.append((key, b"value " * random.choice((1, 30))))
            times = [timestamp, timestamp - random.randrange(3 * SEGMENT_MS)][: len(pairs)]
            last = world.append(leader, *pairs, timestamps=times, in_a_pass=random.random() < 0.5)
            if random.random() < 0.5:  # A bulk pass overtakes no queued batch.
                await leader.wait_committed(last)
        await leader.wait_committed(last)

    async def backfill(self, name):
        """Timestamps advance from where the topic is, or from beyond retention, much faster than time."""
        now_ms = self.world.now_ms()
        first = min(now_ms, max(self.world.newest_ms(name), now_ms - 2 * RETENTION_MS))
        last = self.random.randint((first + 3 * now_ms) // 4, now_ms)
        await self.write(name, [first + (last - first) * at // BURST for at in range(BURST)])

    async def write_live(self, name):
        await self.write(name, [self.world.now_ms()] * self.random.randint(1, 3))

    async def write_old(self, name):
        await self.write(name, [self.world.now_ms() - self.random.randrange(2 * RETENTION_MS)] * 3)

    async def write_jumping(self, name):
        jumps = [self.random.randint(-3 * RETENTION_MS, AHEAD_MS) for _ in range(BURST)]
        await self.write(name, [self.world.now_ms() + jump for jump in jumps])

    async def work(self, names, seconds):
        writes = (self.backfill, self.write_old, self.write_jumping, *[self.write_live] * 4)
        end = self.world.loop.now + seconds
        while self.world.loop.now < end:
            await self.random.choice(writes)(self.random.choice(names))
            await asyncio.sleep(self.random.choice((0.05, 0.3, 0.8)))
            await self.check()

    async def restart(self):
        """The node misses some writes, which it then copies all at once."""
        world, node = self.world, self.random.choice(self.world.ids)
        if self.random.random() < 0.5:
            await world.stop(node)
        else:
            world.kill(node, power=False)
            world.fence(node)
        for _ in range(self.random.randrange(4) if world.up else 0):
            await asyncio.sleep(1)
            await self.write_live(self.random.choice((EVENTS, STATE)))
        await world.start(node)

    async def reassign(self):
        for name in self.random.sample(self.names, 2):
            partition, target = (self.world.image.topics[name].topic_id, 0), self.some_nodes()
            self.world.decide(Reassign(((partition, target),)))
            await self.world.until(
                lambda name=name, target=target: self.world.row(0, name).replicas == target
            )
            self.world.decide(ElectLeaders((partition,)))
            await self.world.whole()

    async def bridge(self):
        self.world.create_mirror(self.some_nodes(), self.configs(MIRROR))
        self.names.append(MIRROR)
        await self.until_mirrored()

    async def until_mirrored(self):
        world, end = self.world, len(self.world.written[SOURCE])
        await world.until(lambda: (copy := world.leader(0, MIRROR)) and copy.high_watermark == end, 30)

    async def reencrypt(self):
        for name in self.names if self.sealed else ():
            topic_id = self.world.image.topics[name].topic_id
            for node in self.copies(name):
                self.world.keys[node].renew(topic_id)
                await self.world.up[node].reencryptor.request(topic_id)

    async def erase(self):
        person = self.persons.pop()
        self.erased += (canary(person),)
        key = await self.world.order(person, *ERASED_IN)
        await self.world.write_tombstones(key, STATE)

    async def restore(self):
        world = self.world
        for key in world.persons:
            assert (await world.ended(key)).state == "complete"
        for name in self.names:
            await self.backfill(SOURCE if name == MIRROR else name)
        if MIRROR in self.names:
            await self.until_mirrored()
        await world.until(
            lambda: all(
                (head := world.head(0, name)) and head.end == len(world.written[name]) for name in self.names
            )
        )
        await asyncio.sleep(BACKUP_SECONDS)
        self.world = await world.restored(room=self.random.choice((0, 1 << 40, 1 << 40)))

    # -- histories -------------------------------------------------------------------------------------------

    async def run(self, world):
        await self.create(EVENTS, STATE, CACHE)
        await world.topic(self.some_nodes(), name=SOURCE, retention_ms=-1)
        written = [*self.names, SOURCE]
        for name in written:
            await self.backfill(name)
        steps = [self.restart, self.reassign] * 2 + [self.bridge, self.reencrypt, self.erase]
        for step in self.random.sample(steps, len(steps)):
            await step()
            await self.check()
            await self.work(written, self.random.uniform(1, 3))
        await self.check(in_bucket=True)
        await self.restore()
        await self.work([EVENTS, STATE, CACHE], 3)
        await self.restart()
        await self.fill_cache_until_an_early_roll()
        await self.run_out()

    async def fill_cache_until_an_early_roll(self):
        """The random writes nearly always cause one."""
        for _ in range(20):
            if not self.done["early rolls"]:
                await self.write(CACHE, [self.world.now_ms()] * BURST)
                await asyncio.sleep(0.5)

    async def run_briefly(self, _world):
        """One compacted topic, until half of its records have expired."""
        await self.create(STATE)
        await self.backfill(STATE)
        for _ in range(5):
            await asyncio.sleep(1)
            await self.check()
        assert self.world.leader(0, STATE).log_start_offset
        assert self.totals()["records_removed"]

    async def run_out(self):
        """Ends when every record has expired."""
        end_ms = max(map(self.world.newest_ms, self.names)) + RETENTION_MS + SEGMENT_MS
        while self.world.now_ms() <= end_ms:
            await asyncio.sleep(1)
            await self.check()
        await self.check(in_bucket=True)
        totals = self.totals()
        assert totals["records_removed"] and self.done["batches in a bulk pass"] and self.done["early rolls"]
        assert totals["segments"] or not self.sealed, "nothing was re-encrypted"
        assert not totals["failures"]

    def totals(self):
        names = ("records_removed", "segments", "failures")
        return Counter({name: sum(getattr(each, name, 0) for each in self.world.totals) for name in names})


def live(seed, monkeypatch, *, briefly=False):
    world = Cluster(seed, 2 if briefly else 4, monkeypatch)
    history = History(world, seed)
    world.run(history.run_briefly if briefly else history.run)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_records_expire_in_time_on_every_replica_however_their_segments_came_to_be(seed, monkeypatch):
    live(seed, monkeypatch)


def test_backfilled_and_compacted_records_expire_in_time_on_leader_and_follower(monkeypatch):
    live(0, monkeypatch, briefly=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "limit", "failure"),
    [
        pytest.param(segment_roll, LONG_MAX, Outlived, id="the writer ignores the rule"),
        pytest.param(plan, LONG_MAX, Outlived, id="compaction ignores the rule"),
        pytest.param(segment_roll, 0, TooManySegments, id="the writer rolls for each batch"),
    ],
)
def test_simulation_fails_without_the_rule(module, limit, failure, monkeypatch):
    monkeypatch.setattr(module, "timestamp_limit", lambda *_: limit)
    with pytest.raises(failure):
        live(0, monkeypatch)


@pytest.mark.slow
def test_simulation_fails_if_retention_judges_a_segment_by_its_first_batch(monkeypatch):
    def expired(_log, segment, expiry_ms, **_):
        return 0 <= segment.first_timestamp < expiry_ms - RETENTION_MS

    monkeypatch.setattr(retention, "_expired", expired)
    with pytest.raises(GoneEarly):
        live(0, monkeypatch)
