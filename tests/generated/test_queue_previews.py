"""A queue works at random, and an operator resets it, trims it, shortens its retention or deletes its group.

Each change is previewed, made, and followed by a worker that takes all it can get. The jobs that come again,
and those that neither come nor still wait on the broker, must be as many as the preview has said.

A job that is set aside is lost to a shorter retention only hours later, so the model judges that case.
`tests/cli/test_queue_previews.py` sees it happen.
"""

from __future__ import annotations

import itertools
from contextlib import contextmanager
from typing import NamedTuple

import pytest

from rivven.records.batch import build_batch
from rivven.records.compression import NONE, ZSTD
from rivven.records.record import Record
from rivven_shared.job_delays import NOT_BEFORE_HEADER
from tests.cli.in_process import Terminal, quick_broker
from tests.conformance.client import Client, fresh, now_ms
from tests.conformance.sharing import ACCEPT, REJECT, RELEASE, Sharer, configure
from tests.conformance.transactional import Transactional
from tests.generated.driver import Scenario, play_until_complete, step
from tests.seeds import seeds
from tests.shipped.tenants import api_of
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

SEEDS = seeds(2)
STEPS = 30
PARTITIONS = (0, 1)
HOUR_MS = 3_600_000
LONG_MS, SHORT_MS = 10 * HOUR_MS, HOUR_MS
"""The two retentions. The broker waits as long again for an unfinished job."""
DELAYS_MS = (SHORT_MS, SHORT_MS + 1, SHORT_MS + 2, 2 * SHORT_MS, 2 * SHORT_MS + 1, LONG_MS)
"""On both sides of each bound. A first fetch allows a millisecond for rounding."""


class Job(NamedTuple):
    partition: int
    offset: int
    delay_ms: int = 0


class QueueHistory(Scenario):
    def __init__(self, broker, wire):
        super().__init__()
        self.wire, self.rivven, self.api = wire, Terminal(broker), api_of(broker)
        self.name = fresh("jobs")
        self.rivven(f"queue create {self.name} --partitions 2 --set retention.ms={LONG_MS}")
        self.values = (str(number).encode() for number in itertools.count())
        self.jobs: dict[bytes, Job] = {}
        """The committed jobs that the topic still has."""
        self.unfinished: set[bytes] = set()
        self.set_aside: set[bytes] = set()

    def check(self):
        counts = self.counts()
        assert (counts["delayed"], counts["running"]) == (len(self.set_aside), 0)

    def counts(self):
        return self.api.get(f"/v1/groups/{self.name}")["jobs"]

    def end_of(self, partition):
        offsets = self.api.get(f"/v1/groups/{self.name}")["offsets"]
        return next(row["end"] for row in offsets if row["partition"] == partition)

    @step(5)
    def send(self):
        partition, now = self.pick(PARTITIONS), now_ms()
        count = self.pick(range(1, 8))
        delays = {next(self.values): self.pick(DELAYS_MS) if self.chance(0.4) else 0 for _ in range(count)}
        self.note(f"partition {partition}: {delays}")
        records = [
            Record(at, now, None, value, [(NOT_BEFORE_HEADER, b"%d" % (now + delay))] if delay else [])
            for at, (value, delay) in enumerate(delays.items())
        ]
        batch = bytes(build_batch(records, codec=self.pick((NONE, ZSTD))))
        first = self.wire.produce(self.name, batch, partition=partition).base_offset
        for offset, (value, delay) in enumerate(delays.items(), first):
            self.jobs[value] = Job(partition, offset, delay)
        self.unfinished.update(delays)

    @step(2)
    def send_in_transaction(self):
        value, commits, offset = next(self.values), self.chance(0.5), self.end_of(0)
        self.note(f"{value} at {offset}, committed: {commits}")
        producer = Transactional(self.wire)
        assert not (producer.init() or producer.send(self.name, value) or producer.end(commits))
        until(lambda: self.end_of(0) == offset + 2)
        if commits:
            self.jobs[value] = Job(0, offset)
            self.unfinished.add(value)

    @step(3)
    def work(self):
        """Takes all that is due in one partition. Some jobs succeed, some die, and some are to be retried."""
        partition, held = self.pick(PARTITIONS), []
        with self.member() as member:
            end = self.end_of(partition)
            for _ in range(3):  # The first fetch after a change may only correct the position.
                held += [value for value, _ in member.fetch(partitions=(partition,), max_wait_ms=0)]
            for value in held:
                verdict, offset = self.pick((ACCEPT, ACCEPT, REJECT, RELEASE)), self.jobs[value].offset
                self.note(f"{value} of {end} records in partition {partition}: verdict {verdict}")
                assert not member.acknowledge((offset, offset, verdict), partitions=(partition,))
                if verdict != RELEASE:
                    self.unfinished.remove(value)
        self.set_aside |= {value for value in self.delayed() if self.jobs[value].partition == partition}
        until(lambda: not self.counts()["unwritten"])

    @step()
    def reset(self):
        partition = self.pick(PARTITIONS)
        cut = self.pick(range(self.end_of(partition) + 1))
        line = f"group reset-offsets {self.name} --topic {self.name}:{partition} --to-offset {cut}"
        [told] = self.change(line)
        self.compare(told, lambda job: job.partition == partition and job.offset < cut, [partition])

    @step()
    def trim(self):
        partition = self.pick(PARTITIONS)
        cut = self.pick(range(self.end_of(partition) + 1))
        [told] = self.change(f"topic trim {self.name} --partition {partition} --offset {cut}")

        def is_cut(job):
            return job.partition == partition and job.offset < cut

        self.compare(told, is_cut, [])
        self.jobs = {value: job for value, job in self.jobs.items() if not is_cut(job)}

    @step()
    def delete_group(self):
        start = self.pick(("earliest", "earliest", "latest"))
        assert not configure(self.wire, self.name, auto_offset_reset=start)
        [told] = self.change(f"group delete {self.name}")
        self.compare(told, lambda job: start == "latest", PARTITIONS)

    @step()
    def shorten_retention(self):
        doomed = {value for value in self.set_aside if self.jobs[value].delay_ms > 2 * SHORT_MS}
        refused = {
            value for value in self.delayed() - self.set_aside if self.jobs[value].delay_ms > SHORT_MS + 1
        }
        [told] = self.change(f"topic alter {self.name} --set retention.ms={SHORT_MS}")
        told["lost_jobs"] = told.get("lost_jobs", 0) - len(doomed)
        self.compare(told, {self.jobs[value] for value in refused}.__contains__, [])
        self.rivven(f"topic alter {self.name} --set retention.ms={LONG_MS}")

    def change(self, line):
        """Makes a change, and returns what its dry run has printed."""
        told = self.rivven.json(f"{line} --dry-run")
        self.note(f"{line}: {told}")
        self.rivven(f"{line} --yes")
        return told

    def compare(self, told, is_dropped, read_anew):
        """Runs all that is due. The arguments only update the model, whose delayed jobs `check` verifies."""
        ran = self.drain()
        # Delayed jobs that an earlier change has dropped wait again if the queue reads them anew.
        revived = {
            value
            for value, job in self.jobs.items()
            if job.delay_ms and value not in self.unfinished
            if job.partition in read_anew and not is_dropped(job)
        }
        waits = self.counts()["delayed"]
        repeated = len(ran - self.unfinished) + len(revived)
        lost = len(self.unfinished - ran) - (waits - len(revived))
        assert (told.get("repeated_jobs", 0), told.get("lost_jobs", 0)) == (repeated, lost)
        self.unfinished = {value for value in self.delayed() if not is_dropped(self.jobs[value])} | revived
        self.set_aside = set(self.unfinished)

    def delayed(self):
        return {value for value in self.unfinished if self.jobs[value].delay_ms}

    def drain(self):
        ran = set()

        def is_idle():
            for partition in PARTITIONS:
                with self.member() as member:
                    for value, _ in member.fetch(partitions=(partition,), max_wait_ms=0):
                        offset = self.jobs[value].offset
                        assert not member.acknowledge((offset, offset, ACCEPT), partitions=(partition,))
                        ran.add(value)
            counts = self.counts()
            return not any(counts[state] for state in ("waiting", "retrying", "lost", "unwritten"))

        until(is_idle)
        return ran

    @contextmanager
    def member(self):
        member = Sharer(self.wire, self.name)
        yield member
        member.beat(member_epoch=-1)


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {"offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1}
    with quick_broker(tmp_path_factory.mktemp("broker"), settings) as running:
        yield running


@pytest.mark.parametrize("seed", SEEDS)
def test_what_a_change_of_a_queue_repeats_or_loses_equals_its_preview(broker, seed):
    with Client(broker.connection()) as wire:
        play_until_complete(QueueHistory(broker, wire), seed, STEPS)
