"""Redrives cross erasure orders that are placed, cancelled and completed at any moment, and are interrupted.

No redrive sends a job that an order lists, and in the end each job that was not erased is sent. Only a
redrive that is killed may repeat a job.
"""

import asyncio
import random
from collections import Counter

import pytest

from rivven_client.failures import ClientFailed
from rivven_client.jobs import dead_letters as letters
from rivven_client.jobs.dead_letters import HEADER_PREFIX, LetterRun, ReadRecord, RedrivePosition
from tests.seeds import seeds

SEEDS = seeds(40)

JOBS, LETTERS = "jobs", "dlq.jobs"


class Broker:
    """Implements `LetterLogs`. Each job fails once, so a letter has the offset of its job."""

    letters_at_once = 3

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.count = 0
        self.fates = {}
        """By topic and offset, for the records that an open or complete order lists."""
        self.marks = {}
        self.sent = Counter()
        self.killed = False

    def step(self):
        """Fails a job, or places, cancels or completes an order."""
        choice = self.random.choice(["fail", "fail", "order", "cancel", "complete"])
        ordered = [place for place, fate in self.fates.items() if fate == "listed"]
        if choice == "fail":
            self.count += 1
        elif choice == "order":
            place = self.random.choice([JOBS, LETTERS]), self.random.randrange(self.count + 3)
            if place[0] == JOBS or place[1] < self.count:
                self.fates.setdefault(place, "listed")
        elif choice == "cancel" and ordered:
            del self.fates[self.random.choice(ordered)]
        elif choice == "complete" and ordered:
            self.fates[self.random.choice(ordered)] = "erased"

    async def require(self, topics, group):
        pass

    async def masks(self, topic):
        return {"on_read": False, "on_write": False, "compacted": False, "erasable": True}

    async def ranges(self, topic, *, committed=True):
        return {0: range(self.count)}

    async def read(self, topic, partition, offsets, limit):
        def record(offset):
            if topic == JOBS:
                return ReadRecord(offset, 0, None, b"%d" % offset, [])
            facts = {"group": b"g", "topic": JOBS.encode(), "partition": b"0", "offset": b"%d" % offset}
            return ReadRecord(offset, 0, None, None, [(HEADER_PREFIX + k, v) for k, v in facts.items()])

        return [record(offset) for offset in offsets if self.fates.get((topic, offset)) != "erased"][:limit]

    async def fate(self, topic, partition, offset):
        return self.fates.get((topic, offset), "unlisted")

    async def send(self, topic, partition, record):
        assert not {(JOBS, record.offset), (LETTERS, record.offset)} & self.fates.keys(), (
            "a listed job is sent"
        )
        self.sent[record.offset] += 1

    async def positions(self, group, topic):
        return dict(self.marks)

    async def store(self, group, topic, partition, position):
        if not self.killed:
            self.marks[partition] = position


async def redrive(broker, *, disturbed, kills=False):
    run = LetterRun(broker, "g", JOBS, LETTERS, force=False, skip=False)
    outcomes = run.run(await run.begin(), dry_run=False)
    try:
        async for _ in outcomes:
            if disturbed:
                broker.step()
                if broker.random.random() < 0.1:
                    broker.killed = kills
                    break
    except ClientFailed as failure:
        assert "wait for erasure orders" in failure.reason
    await outcomes.aclose()
    broker.killed = False


async def play(seed):
    broker, kills = Broker(seed), seed % 2 == 1
    for _ in range(30):
        for _ in range(broker.random.randrange(8)):
            broker.step()
        await redrive(broker, disturbed=True, kills=kills)
    broker.fates = {place: fate for place, fate in broker.fates.items() if fate == "erased"}
    await redrive(broker, disturbed=False)
    erased = {offset for _, offset in broker.fates}
    assert set(range(broker.count)) - erased <= broker.sent.keys(), "a job is lost"
    assert kills or set(broker.sent.values()) <= {1}, "a job is repeated"
    assert not broker.marks.get(0, RedrivePosition(0)).held


@pytest.mark.parametrize("seed", SEEDS)
def test_redrive_sends_no_listed_job_and_loses_none_of_a_cancelled_order(seed, monkeypatch):
    monkeypatch.setattr(letters, "HELD_MAX", 2 + seed % 5)
    asyncio.run(play(seed))


class BrokerWithCopies(Broker):
    """Its letters have a copy of their job."""

    async def read(self, topic, partition, offsets, limit):
        records = await super().read(topic, partition, offsets, limit)
        return [record._replace(value=b"%d" % record.offset) for record in records]


def test_job_that_is_erased_after_its_batch_was_read_is_not_sent():
    async def results():
        broker = BrokerWithCopies(0)
        broker.count, found = 2, []
        run = LetterRun(broker, "g", JOBS, LETTERS, force=False, skip=True)
        async for outcome in run.run(await run.begin(), dry_run=False):
            found.append(outcome.result)
            broker.fates[JOBS, 1] = "erased"
        return found

    assert asyncio.run(results()) == ["sent", "gone"]


def test_copy_of_an_erased_job_is_not_forced_back_once_retention_has_passed_its_offset():
    class TrimmedBroker(BrokerWithCopies):
        async def ranges(self, topic, *, committed=True):
            return {0: range(1, 1) if topic == JOBS else range(1)}

    async def results():
        broker = TrimmedBroker(0)
        broker.fates[JOBS, 0] = "erased"
        run = LetterRun(broker, "g", JOBS, LETTERS, force=True, skip=True)
        return [outcome.result async for outcome in run.run(await run.begin(), dry_run=False)]

    assert asyncio.run(results()) == ["gone"]


def test_redrive_does_not_read_the_letters_between_held_ones_that_lie_far_apart():
    """A read fetches everything from its first offset to its last. The console gives up on a long one."""

    class CountingBroker(Broker):
        fetched = 0

        async def read(self, topic, partition, offsets, limit):
            self.fetched += offsets[-1] + 1 - offsets[0] if offsets else 0
            return await super().read(topic, partition, offsets, limit)

    broker = CountingBroker(0)
    broker.count = 9_000_000
    broker.marks[0] = RedrivePosition(broker.count, frozenset({0, 2, 3_000_000, 6_000_000, 8_000_000}))
    broker.fates = {(LETTERS, 0): "erased", (LETTERS, 3_000_000): "erased", (JOBS, 6_000_000): "listed"}
    asyncio.run(redrive(broker, disturbed=False))
    assert (list(broker.sent), broker.marks[0].held) == ([2, 8_000_000], {6_000_000})
    assert broker.fetched < 20


EXCLUDED = LetterRun._result_if_erased


async def excluding_only_erased(run, *letter):
    result = await EXCLUDED(run, *letter)
    return result if result and result[0] == "erased" else None


def holding_nothing(_mark, offset, _result):
    return RedrivePosition(offset + 1)


@pytest.mark.parametrize(
    ("owner", "name", "broken", "harm"),
    [
        (LetterRun, "_result_if_erased", excluding_only_erased, "a listed job is sent"),
        (RedrivePosition, "after", holding_nothing, "a job is lost"),
    ],
)
def test_simulation_fails_without_one_of_the_rules(owner, name, broken, harm, monkeypatch):
    monkeypatch.setattr(owner, name, broken)
    with pytest.raises(AssertionError, match=harm):
        asyncio.run(play(0))
