"""Mirrors under random faults on both sides. A mirror equals its source, or has stopped for a true reason."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext, suppress
from functools import partial
from uuid import UUID

import pytest

from rivven.cluster.metadata.mirrors.bridges import Bridges, Mirror
from rivven.cluster.replicas import Replicas
from rivven.cluster.replication.replica import Replica
from rivven.core.agreed_clock import AgreedClock
from rivven.errors import RivvenError
from rivven.features.bridges import batches, record_comparison
from rivven.features.bridges.partition_mirror import PartitionCopy
from rivven.features.bridges.record_comparison import KeyComparison
from rivven.log.offline.verify import verify
from rivven.records.batch import (
    LOCAL_PRODUCER_IDS,
    Record,
    assemble_batch,
    build_batch,
    iterate_batches,
    parse_header,
)
from rivven.records.control import Marker
from rivven.rules.rule import DataRule, Validate
from tests.seeds import seeds
from tests.simulation.bridges.sources import ModelPartition, OwnPartition, committed
from tests.simulation.bridges.world import MirrorWorld
from tests.unit.cluster.markers import write_marker

SEEDS = seeds(1)
HOUR_MS = 3_600_000


def table(records):
    return {key: value for key, value in {key: value for key, value, _ in records.values()}.items() if value}


def expect_stop(world, reason):
    assert reason in world.stop_of("t"), f"no stop for '{reason}'"


class History:
    def __init__(self, world, *, compacted):
        self.world, self.random, self.compacted = world, world.random, compacted
        # The world compacts all segments into one, which cannot span such a start.
        start = self.random.choice((0, 0, 17, 1000 if compacted else 2**33 + 5))
        self.source = ModelPartition(world, HOUR_MS, start)
        self.configs = {
            "segment_ms": 1000,
            "encryption_enabled": self.random.choice(("true", "false")),
            "cleanup_policy": "compact" if compacted else "delete",
            "delete_retention_ms": HOUR_MS,
        }
        self.promised, self.open, self.sequences, self.count = {}, {}, {}, 0

    async def begin(self):
        for _ in range(self.random.choice((0, 20))):
            self.write()
        self.source.delete_before(self.source.start + min(len(self.source.batches), 2))
        self.first = self.source.start  # What was deleted before can reach no mirror.
        await self.world.mirror("t", self.source, **self.configs)
        self.world.loss = 0.02

    def write(self):
        for _ in range(self.random.randint(0, 3)):
            self.source.produce()
        self.source.end_transaction(self.random.randrange(4))

    async def live(self, steps, *names, tidy=True):
        """Only what the mirror has committed is deleted at the source."""
        world, random, source = self.world, self.random, self.source
        for _ in range(steps):
            self.write()
            leader, name = world.leader("t"), random.choice(names)
            match random.randrange(16):
                case 0:
                    source.elect()
                case 1 | 2 if self.compacted:
                    source.compact()
                case 1 if leader and tidy:
                    source.delete_before(min(leader.high_watermark - random.randrange(30), source.end))
                case 3 if self.compacted and leader and tidy:
                    world.up[world.row().leader].request(self.compact(leader))
                case 4 if world.bridge(name).state in ("following", "paused"):
                    world.move(name, random.choice(("paused", "following", "following")))
            await asyncio.sleep(random.choice((0.0003, 0.002, 0.02, 0.1, 0.3)))
            await world.disturb(name)

    async def compact(self, copy):
        if not copy.log.loaded or not copy.log.loaded.replacing:
            with suppress(RivvenError, OSError):
                await self.world.compact(copy.log)

    async def settle(self, name="t"):
        """Wait until the mirror has stopped, or has had the time to notice what there is to notice."""
        world, source = self.world, self.world.sources[name]
        await world.recover()
        if world.bridge(name).state == "paused":
            world.move(name, "following")
        await asyncio.sleep(6)
        await world.until(lambda: world.stop_of(name) or world.leader(name).high_watermark == source.end, 30)
        await asyncio.sleep(1)
        await world.whole()

    async def expect(self, expected, name="t", *, start=None):
        """All replicas give a consumer these records. Compaction may leave fewer, with the same meaning."""
        for node in self.world.ids:
            copy = self.world.copy(node, 0, name)
            found = await self.world.read_committed(copy)
            assert copy.last_stable_offset == copy.log_end_offset, "a transaction stays open"
            assert start in (None, copy.log_start_offset), "the mirror starts elsewhere than its source"
            wanted = {offset: each for offset, each in expected.items() if offset >= copy.log_start_offset}
            if self.compacted:
                assert found.items() <= wanted.items()
                assert table(found) == table(wanted)
            else:
                assert found == wanted

    async def expect_the_source(self):
        assert not self.world.stop_of("t"), f"needless stop: {self.world.stop_of('t')}"
        assert not self.world.gaps_of("t"), "needless gap"
        await self.expect(committed(self.source.history), start=self.source.start)

    def end_transactions(self):
        for producer in list(self.source.open):
            self.source.end_transaction(producer)

    # -- after a promotion -----------------------------------------------------------------------------------

    async def promote(self, name, *, source_goes_on):
        world = self.world
        world.move(name, "closing")
        for _ in range(300):
            if world.is_closed(name):
                break
            if source_goes_on:
                self.write()
            await asyncio.sleep(self.random.choice((0.0003, 0.002, 0.02, 0.1)))
            await world.disturb(name)
        else:
            await world.recover()
            await world.until(lambda: world.is_closed(name))
        if self.random.random() < 0.5:
            world.kill(leader := world.row(0, name).leader)
            world.fence(leader)
        world.move(name, "promoted")

    async def produce_here(self, name):
        """Local producers with the ids and sequences of the source's. Each batch is a transaction's only."""
        world, random = self.world, self.random
        for producer in range(4):
            await world.until(
                lambda: (
                    world.leader(name) and not world.up[world.row(0, name).leader].replicas.is_mirror(name)
                )
            )
            copy, now, commit = world.leader(name), world.now_ms(), random.random() < 0.5
            record = Record(0, now, b"%d" % producer, f"{name} {producer}".encode())
            fields = {"producer_id": producer, "producer_epoch": 0, "base_sequence": 0, "transactional": True}
            batch = memoryview(build_batch([record], **fields))
            appended = copy.append(batch, parse_header(batch), now)
            assert not appended.duplicate, "a local producer's batch is taken for a copied one"
            self.open[producer] = commit
            if commit:
                self.promised[appended.base_offset] = record.key, record.value, now
        for producer, commit in self.open.items():
            await write_marker(copy, producer, 0, Marker(commit, 0), now)

    async def producers_of(self, name):
        data = b"".join(await self.world.batches(self.world.leader(name)))
        return [header for _, header in iterate_batches(data) if not header.is_control]


async def following(history):
    await history.begin()
    await history.live(80, "t")
    history.end_transactions()
    await history.settle()
    await history.expect_the_source()


async def with_expiring_tombstones(history):
    """The mirror is paused, perhaps for longer than its source keeps tombstones and markers."""
    world, source = history.world, history.source
    await history.begin()
    await history.live(30, "t")
    await history.settle()
    world.move("t", "paused")
    await asyncio.sleep(1)
    for _ in range(20):
        history.write()
    history.end_transactions()
    compacts = history.random.random() < 0.7
    for skipped_ms in (0, history.random.choice((HOUR_MS // 2, HOUR_MS * 2))):
        world.skipped_ms = skipped_ms
        if compacts:
            source.compact()
    await asyncio.sleep(1)
    if history.random.random() < 0.5:
        world.kill(world.row().leader)
        await world.recover()
        await asyncio.sleep(1)
    await history.settle()
    if world.skipped_ms > HOUR_MS:
        expect_stop(world, "delete.retention.ms")
    else:
        assert "delete.retention.ms" not in world.stop_of("t")
    world.move("t", "following")
    await history.settle()
    if not (compacts and world.skipped_ms > HOUR_MS and "deletions may be missing" in world.stop_of("t")):
        await history.expect_the_source()
        return
    world.accept_gaps("t")
    await history.settle()
    assert not world.stop_of("t") and [gap.cause for gap in world.gaps_of("t")] == ["compacted"]


async def held_up_by_a_rule(history):
    """A rule that refuses all comes while a batch is judged under one that only warns."""
    world = history.world
    world.rules = (DataRule("lenient", ("t",), Validate("warn")),)
    await history.begin()
    history.source.produce(producer=-1)
    await history.live(20, "t", tidy=False)
    await history.settle()
    end = world.leader("t").log_end_offset
    world.while_judging = lambda: setattr(world, "rules", (DataRule("strict", ("t",), Validate()),))
    history.source.produce(producer=-1)
    await history.live(20, "t", tidy=False)
    await world.recover()
    world.move("t", "following")

    def problems():
        return [each.problem for process in world.up.values() for each in process.mirroring.reports()]

    await world.until(lambda: any("the rule strict" in each for each in problems()), 30)
    assert world.leader("t").log_end_offset == end, "a batch was stored although a rule refuses it"
    world.rules = ()
    history.end_transactions()
    await history.settle()
    await history.expect_the_source()


async def harmed(history, harm, reason, *, restarts=True, before_harm=None):
    """The source loses what the mirror has or needs, while the mirror does not look. Nothing changes here."""
    world = history.world
    await history.begin()
    await history.live(20, "t", tidy=False)
    history.end_transactions()
    for _ in range(5):
        history.source.produce(producer=-1)
    if before_harm:
        await before_harm(history)
    await history.settle()
    before = await stored(history)
    world.source_is_down = True
    await asyncio.sleep(1)
    harm(history.source)
    if restarts and history.random.random() < 0.7:
        for node in world.ids:
            world.kill(node)
    await history.settle()
    expect_stop(world, reason)
    assert await stored(history) == before


async def stored(history):
    """Replicas may end the gaps of compaction with different empty batches."""
    leader = history.world.leader("t")
    data = b"".join(await history.world.batches(leader))
    kept = [(at, h) for at, h in iterate_batches(data) if h.record_count or not history.compacted]
    return leader.log_end_offset, [data[at : at + header.size_bytes] for at, header in kept]


async def going_on(history, harm, reason, **more):
    """Only an accepted gap ends the stop. The mirror then has all but what that gap names."""
    world, source = history.world, history.source
    await harmed(history, harm, reason, **more)
    kept = await world.read_committed(world.leader("t"))
    world.move("t", "following")
    await history.settle()
    assert not world.gaps_of("t"), "a gap was recorded that nobody has accepted"
    expect_stop(world, reason)
    world.accept_gaps("t")
    for _ in range(15):
        source.produce(producer=-1)
    await history.live(15, "t", tidy=False)
    history.end_transactions()
    await history.settle()
    assert not world.stop_of("t")
    assert len(world.gaps_of("t")) == 1
    [gap] = world.gaps_of("t")
    later = {offset: each for offset, each in committed(source.history).items() if offset >= gap.end}
    await history.expect(kept | later, start=source.start)


async def leave_a_transaction_open(history):
    history.source.produce(producer=7, key=b"open")


async def outrun(history, delete):
    """The source deletes records that are not copied, and with them the marker of a transaction."""
    world, source = history.world, history.source
    await history.begin()
    await history.live(20, "t", tidy=False)
    await leave_a_transaction_open(history)
    await history.settle()
    world.source_is_down, copied = True, source.end
    await asyncio.sleep(1)
    history.end_transactions()
    delete(source)
    start = source.start
    await history.live(history.random.choice((0, 20)), "t", tidy=False)
    history.end_transactions()
    await history.settle()
    assert not world.stop_of("t"), f"needless stop: {world.stop_of('t')}"
    gaps = [(gap.cause, gap.first, gap.end) for gap in world.gaps_of("t")]
    assert gaps == [("deleted", copied, start)], "the gap is not listed"
    await history.expect(committed(source.history), start=source.start)


def purge(source):
    """As Kafka Streams does in a repartition topic."""
    source.produce(producer=-1)
    source.delete_before(source.end)


async def less_compacted(history):
    """The source's next leader has records that the mirror never got, and whose successors lie ahead."""
    world, source = history.world, history.source
    for _ in range(20):
        source.produce(producer=-1)
    source.add(2, records=tuple(Record(source.end + at, 1, key, b"v") for at, key in enumerate((b"a", b"b"))))
    copied_end = source.end
    source.produce(1, producer=-1, key=b"b")
    source.compact()
    source.batches, source.end = source.batches[:-1], copied_end
    await world.mirror("t", source, **history.configs)
    await history.settle()
    source.batches, source.end = [*source.history], copied_end + 1
    source.elect()
    await history.settle()
    await history.expect_the_source()


async def erased(history):
    """The source erases what the mirror ends with, and what it has yet to copy. It never stops for that."""
    world, random, source = history.world, history.random, history.source
    await history.begin()
    never_copied = set()
    for unseen in (0, 0, 8):
        await history.live(10, "t", tidy=False)
        history.end_transactions()
        source.produce(producer=-1)
        await history.settle()
        world.source_is_down, copied = True, source.end
        await asyncio.sleep(1)
        for _ in range(unseen):
            source.produce()
        history.end_transactions()
        offsets = {at for at in range(copied - 12, source.end) if at == copied - 1 or random.random() < 0.7}
        source.erase(offsets)
        never_copied |= {at for at in offsets if at >= copied}
        await history.settle()
        assert not world.stop_of("t")
    await history.expect(
        {at: each for at, each in committed(source.history).items() if at not in never_copied}
    )


async def write_keyless(history):
    add_keyless(history.source, b"old")


def add_keyless(source, value):
    for _ in range(2):
        source.add(2, records=tuple(Record(source.end + at, 1, None, value) for at in range(2)))


def regrow_and_erase(source):
    """Only the values tell the new records from the old ones, because each batch has lost a record."""
    source.truncate(2)
    add_keyless(source, b"new")
    source.erase({source.end - 1, source.end - 3})


async def idle(history):
    """A long time without records, and then a short one without the mirror, in which the source compacts."""
    world, source = history.world, history.source
    await history.begin()
    await history.live(20, "t")
    history.end_transactions()
    source.produce(producer=-1)
    await history.settle()
    world.skipped_ms = 3 * HOUR_MS
    await asyncio.sleep(2)
    for node in world.ids:
        world.kill(node)
    for _ in range(60):
        source.produce(producer=-1)
    source.compact()
    await history.settle()
    await history.expect_the_source()


async def under_wrong_clocks(history):
    """The nodes start days ahead and apart, and find that the source has compacted. They are not behind."""
    world, source = history.world, history.source
    await history.begin()
    history.end_transactions()
    source.produce(producer=-1)
    await history.settle()
    for node in world.ids:
        world.kill(node)
        world.clocks.machines[node].leap(200 * HOUR_MS * node)
    for _ in range(60):
        source.produce(producer=-1)
    source.compact()
    await world.start(*world.ids)
    await asyncio.sleep(5)
    await history.settle()
    await history.expect_the_source()


def truncate(source):
    """It grows again by batches of the same or other sizes. A single node keeps its leader epoch."""
    random, lost = source.random, source.batches[-source.random.randint(1, 3) :]
    source.truncate(len(lost))
    if random.random() < 0.5:
        source.elect()
    for batch in random.choice((lost, lost * 2, [])):
        source.produce(random.choice((batch.last - batch.base + 1,) * 3 + (None,)), producer=-1)


def truncate_and_delete(source):
    """Only the leader epoch tells, because all that would be compared is gone."""
    end = source.end
    source.truncate(2)
    source.elect()
    while source.end <= end:
        source.produce(1, producer=-1)
    source.delete_before(end)


async def write_own_keys(history):
    for key in (b"first", b"second"):
        history.source.produce(1, producer=-1, key=key)


def regrow_and_compact(source, keys):
    """It keeps its leader epoch, and compaction removes the batch that the mirror ends with."""
    source.truncate(2)
    for key in keys:
        source.produce(1, producer=-1, key=key)
    source.compact()


async def delete_all(history):
    await history.settle()
    history.source.delete_before(history.source.end)


def restore_and_regrow(source):
    """The mirror has no record left to compare."""
    source.start, source.batches = source.history[-3].base, source.history[-3:]
    end = source.end
    source.truncate(2)
    while source.end <= end:
        source.produce(1, producer=-1)


def delete_ahead(source):
    end = source.end
    for _ in range(3):
        source.produce(producer=-1)
    source.delete_before(source.random.randint(end + 1, source.end))


def damage(source):
    """The last batch comes with a wrong bit, or with a right checksum over records that do not parse."""
    source.produce(producer=-1)
    good = source.batches[-1].encode()
    if source.random.random() < 0.5:
        source.damaged[source.end - 1] = good[:-1] + bytes([good[-1] ^ 1])
    else:
        source.damaged[source.end - 1] = assemble_batch(parse_header(good), good[61:-9])


def write_old_format(source):
    for _ in range(source.random.choice((1, 12))):
        source.produce(1, producer=-1)
        source.damaged[source.end - 1] = source.batches[-1].base.to_bytes(8) + (22).to_bytes(4) + bytes(22)


def make_anew(source):
    """The new topic has the same records and more, so only its id tells."""
    source.topic_id = UUID(int=source.topic_id.int + 1)
    source.produce()


async def promoting(history):
    """Whatever is copied ends where the promotion has cut it, and producers here come after all of it."""
    world = history.world
    await history.begin()
    await history.live(30, "t")
    await history.promote("t", source_goes_on=True)
    await asyncio.sleep(history.random.choice((0, 0.3)))
    await world.recover()
    await world.whole()
    await history.produce_here("t")
    await asyncio.sleep(1)
    await world.whole()
    found = await history.producers_of("t")
    local = [0 <= header.producer_id < LOCAL_PRODUCER_IDS for header in found]
    assert local == sorted(local)
    assert sum(local) == 4
    data = b"".join(await world.batches(world.leader("t")))
    aborts = [
        h.base_offset
        for _, h in iterate_batches(data)
        if h.is_control and h.max_timestamp != _time_at(history, h)
    ]
    cut = min([*aborts, found[-4].base_offset])
    copied = committed(each for each in history.source.history if each.last < cut)
    await history.expect({at: each for at, each in copied.items() if at >= history.first} | history.promised)


def _time_at(history, header):
    """When the source wrote a marker at this offset, if it did."""
    same = (
        each for each in history.source.history if each.base == header.base_offset and each.commit is not None
    )
    return next((each.time for each in same), None)


async def chained(history):
    """From the source to t to u, with producers of the same ids in all three. The way back is the same."""
    world = history.world
    await history.begin()
    await world.until(
        lambda: not world.up[world.row().leader].replicas.is_below_source_start(world.leader("t"))
    )
    await world.mirror("u", OwnPartition(world, "t"), **history.configs)
    await history.live(40, "t", "u", tidy=False)
    history.end_transactions()
    await history.settle()
    expected = committed(history.source.history)
    for name in ("t", "u"):
        await history.settle(name)
        assert not world.stop_of(name), f"needless stop: {world.stop_of(name)}"
        assert not world.gaps_of(name), "needless gap"
        await history.promote(name, source_goes_on=False)
        await world.recover()
        await world.whole()
        await history.produce_here(name)
    await asyncio.sleep(1)
    await world.whole()
    await history.expect(expected | history.promised, "u")
    last = [header.producer_id for header in await history.producers_of("u")]
    assert not set(last[:-8]) & set(last[-8:]), "producers of different clusters share an id"
    assert len(set(last[-8:])) == 8


def regrown(*keys):
    harm = partial(regrow_and_compact, keys=keys)
    return lambda history: harmed(history, harm, "truncated", before_harm=write_own_keys)


SCENARIOS = {
    "following": (following, False),
    "compaction": (following, True),
    "tombstones": (with_expiring_tombstones, True),
    "truncation": (lambda history: going_on(history, truncate, "truncated"), False),
    "epochs": (lambda history: harmed(history, truncate_and_delete, "truncated", restarts=False), False),
    "lost keys": (regrown(b"hot", b"hot", b"hot"), True),
    "other keys": (regrown(b"new", b"first", b"first", b"second"), True),
    "other values": (regrown(b"first", b"second"), True),
    "emptied": (
        lambda history: harmed(history, restore_and_regrow, "truncated", before_harm=delete_all),
        False,
    ),
    "erasure": (erased, False),
    "truncation and erasure": (
        lambda history: harmed(history, regrow_and_erase, "truncated", before_harm=write_keyless),
        False,
    ),
    "less compacted": (less_compacted, True),
    "idle": (idle, True),
    "clock": (under_wrong_clocks, True),
    "purged": (partial(outrun, delete=purge), False),
    "retention": (partial(outrun, delete=delete_ahead), False),
    "retention of a table": (partial(outrun, delete=delete_ahead), True),
    "anew": (lambda history: harmed(history, make_anew, "made anew"), False),
    "damage": (lambda history: going_on(history, damage, "corrupt"), False),
    "format": (lambda history: going_on(history, write_old_format, "old record format"), False),
    "rules": (held_up_by_a_rule, False),
    "promotion": (promoting, False),
    "chain": (chained, False),
}


def simulate(scenario, seed):
    world, (run, compacted) = MirrorWorld(seed), SCENARIOS[scenario]

    async def main(_world):
        await run(History(world, compacted=compacted))
        for node in world.ids:
            world.kill(node, power=False)
            assert not verify(world.disks[node], "/data").damaged

    world.run(main)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_mirror_topic_equals_its_source_or_stops_with_a_correct_reason_under_random_faults(scenario, seed):
    simulate(scenario, seed)


@pytest.mark.medium
def test_late_command_of_a_former_leader_does_not_shrink_a_recorded_mirror_gap(monkeypatch):
    monkeypatch.setattr(MirrorWorld, "wanders", False)
    simulate("format", 498753005)


@pytest.mark.nightly
@pytest.mark.parametrize("seed", [194, 334])
def test_bridge_promotion_waits_until_all_mirror_replicas_apply_the_sources_log_start_offset(
    seed, monkeypatch
):
    monkeypatch.setattr(MirrorWorld, "wanders", False)
    simulate("promotion", seed)


async def _passes(copy, *_):
    copy.compared = True
    return True


async def _closes_without_aborting(copy):
    copy._closed_in = copy.partition.leader_epoch


def _without_epoch(copy, position=PartitionCopy.position):
    return position(copy)._replace(last_epoch=-1)


def _begins_at_the_start(copy, asked, earliest, *_):
    copy.compared, copy.begin = True, earliest


async def _remembers_its_rules(copy, *given, store=PartitionCopy._store_batches):
    rules = copy._rules()
    copy._rules = lambda: rules
    try:
        return await store(copy, *given)
    finally:
        del copy._rules


async def _agrees(*_):
    return True


def _resume_accepts(bridges, bridge, patterns, image, resumed=Bridges._resumed_mirrors):
    stopped = any(mirror.stopped for mirror in bridges.mirrors.values())
    return resumed(bridges, bridge, ("*",) if stopped else patterns, image)


_REAL_BEGIN = PartitionCopy._lowest_offset.fget
MISSED_TRUNCATION = "no stop for 'truncated'"
MISSED_TOMBSTONES = "no stop for 'delete.retention.ms'"
STOP_FOR_COMPACTION = "needless stop: the source has compacted"
OPEN_TRANSACTION = "a transaction stays open"
SWITCHED_OFF = {
    "the comparison": (
        "truncation and erasure",
        MISSED_TRUNCATION,
        [(PartitionCopy, "_compare_last_batch", _passes)],
    ),
    "the checksum in the comparison": (
        "other values",
        MISSED_TRUNCATION,
        [(batches, "is_same_batch", lambda *_: True)],
    ),
    "the source's epoch": ("epochs", MISSED_TRUNCATION, [(PartitionCopy, "position", _without_epoch)]),
    "the comparison of keys": (
        "other keys",
        MISSED_TRUNCATION,
        [(KeyComparison, "compare_records", _agrees)],
    ),
    "later records for missing keys": (
        "lost keys",
        MISSED_TRUNCATION,
        [(record_comparison, "_live_keys", lambda *_: {})],
    ),
    "the checksum in a checkpoint": ("emptied", MISSED_TRUNCATION, [(PartitionCopy, "_saved_crc", -1)]),
    "the time in a checkpoint": ("idle", STOP_FOR_COMPACTION, [(PartitionCopy, "checkpoint_due", None)]),
    "the aborts in a gap": ("purged", OPEN_TRANSACTION, [(PartitionCopy, "_abort_markers", lambda _: [])]),
    "asking for a gap": (
        "damage",
        "a gap was recorded that nobody has accepted",
        [(Bridges, "_resumed_mirrors", _resume_accepts)],
    ),
    "the age of tombstones": (
        "tombstones",
        MISSED_TOMBSTONES,
        [(PartitionCopy, "_check_compaction_lag", lambda *_: None)],
    ),
    "doubt about the time": ("clock", STOP_FOR_COMPACTION, [(AgreedClock, "expiry_ms", AgreedClock.now_ms)]),
    "the length of a pause": (
        "tombstones",
        MISSED_TOMBSTONES,
        [(PartitionCopy, "_check_pause", lambda *_: None)],
    ),
    "the source's start": (
        "retention",
        "the gap is not listed",
        [
            (PartitionCopy, "handle_out_of_range", _begins_at_the_start),
            (
                PartitionCopy,
                "_lowest_offset",
                property(lambda copy: vars(copy).get("begin") or _REAL_BEGIN(copy)),
            ),
        ],
    ),
    "the topic's id": (
        "anew",
        "no stop for 'made anew'",
        [(Mirror, "source_id", property(lambda _: UUID(int=0)))],
    ),
    "the checks of records": (
        "damage",
        "no stop for 'corrupt'",
        [(batches, "passes_quick_check", lambda *_: True)],
    ),
    "the second look at the rules": (
        "rules",
        "a batch was stored although a rule refuses it",
        [(PartitionCopy, "_store_batches", _remembers_its_rules)],
    ),
    "following the start": (
        "following",
        "the mirror starts elsewhere",
        [(PartitionCopy, "due_start_offset", None)],
    ),
    "waiting for a chain's middle to begin": (
        "chain",
        "needless gap",
        [(Replicas, "is_below_source_start", lambda *_: False)],
    ),
    "other producer ids": (
        "promotion",
        "a local producer's batch is taken for a copied one",
        [(batches, "mirrored_producer_id", lambda producer: producer)],
    ),
    "more than one bit": (
        "chain",
        "producers of different clusters share an id",
        [(batches, "mirrored_producer_id", lambda each: each | 1 << 62 if each >= 0 else each)],
    ),
    "the aborts": (
        "promotion",
        OPEN_TRANSACTION,
        [
            (PartitionCopy, "close", _closes_without_aborting),
            (PartitionCopy, "_open_transactions", lambda _: []),
        ],
    ),
    "the commit of the aborts": (
        "promotion",
        OPEN_TRANSACTION,
        [(PartitionCopy, "closed", property(lambda copy: copy._closed_in >= 0))],
    ),
    "waiting for the leader to close": (
        "promotion",
        OPEN_TRANSACTION,
        [(MirrorWorld, "is_closed", lambda *_: True)],
    ),
}
"""For each rule: a scenario, how its failure begins without the rule, and the patches that switch it off."""


@pytest.mark.nightly
@pytest.mark.parametrize("rule", SWITCHED_OFF)
def test_mirror_simulation_detects_each_disabled_safety_rule(rule, monkeypatch):
    scenario, failure, changes = SWITCHED_OFF[rule]
    for change in changes:
        monkeypatch.setattr(*change)
    with pytest.raises(AssertionError, match=f"^{failure}"):
        for seed in range(30):
            simulate(scenario, seed)


@pytest.mark.medium
@pytest.mark.parametrize("waits", [True, False])
def test_promotion_waits_for_a_follower_that_has_the_copies_of_an_earlier_leader(waits, monkeypatch):
    async def scenario(world):
        source = ModelPartition(world, HOUR_MS)
        source.produce(producer=-1)
        await world.mirror("t", source, min_insync_replicas=1)
        await world.until(lambda: world.copy(2).high_watermark == source.end)
        # Node 3 gets the beginning of a transaction, and node 2, which leads next, does not.
        world.cut = {(2, 1), (3, 2)}
        source.produce(producer=0)
        await world.until(lambda: world.copy(3).log_end_offset == source.end)
        world.move("t", "closing")
        world.kill(1)
        world.fence(1)
        await world.until(lambda: world.is_closed("t"))
        await world.stop(2)
        world.move("t", "promoted")
        await world.recover()
        await world.whole()
        leader = world.leader("t")
        assert await world.read_committed(leader) == committed(source.history)
        assert leader.last_stable_offset == leader.log_end_offset, OPEN_TRANSACTION

    if not waits:
        monkeypatch.setattr(Replica, "follower_end", lambda replica, _: replica.log_end_offset)
    with nullcontext() if waits else pytest.raises(AssertionError, match=f"^{OPEN_TRANSACTION}"):
        MirrorWorld(0).run(scenario)
