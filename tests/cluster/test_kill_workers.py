"""Workers and nodes are killed at random. A ledger shows every job done or in the dead-letter topic."""

import random
import subprocess
import sys
import time
from collections import Counter, defaultdict
from contextlib import ExitStack

import pytest

from rivven_client import TLS, sync
from rivven_client.jobs.queues import create_queue
from rivven_shared.job_delays import NOT_BEFORE_HEADER
from tests.cluster.served import coordinator
from tests.conformance.client import now_ms
from tests.interop.reference import Reference
from tests.seeds import seeds
from tests.shipped.clocks import DAY, HOUR, OFTEN, WallClock
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import admin_of
from tests.shipped.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.timeout(900)]

SEEDS = seeds(1)
ROUNDS, JOBS_PER_ROUND, DELIVERIES = 4, 300, 8
LOCK_S, LONG_S, TIME_LIMIT_S = 4, 17, 22
"""A long job outlasts even a lock that was taken over, unless that is renewed."""
FATAL_S, CRASHED = 3, 9
"""When a fatal job ends its process, and with which exit code."""
SETTINGS = OFTEN | {
    "offsets.topic.num.partitions": 3,
    "group.share.min.record.lock.duration.ms": 1000,
    "group.share.record.lock.duration.ms": 1000 * LOCK_S,
    "group.share.delivery.count.limit": DELIVERIES,
}

PROGRAM = """
import asyncio, json, os, time
from rivven_client import TLS, Reject, Worker, sync
from rivven_client.jobs.lock_renewal import PREFIX, CoordinatorLink

ledger, ask = open({ledger!r}, "ab", buffering=0), CoordinatorLink.ask

def write(event, job, delivery):
    ledger.write(f"{{event}} {{job}} {{delivery}} {{time.time()}}\\n".encode())

def ask_and_write(line, texts):
    errors = ask(line, texts)
    for place, text in texts.items():
        for note in () if errors[place] else json.loads(text.removeprefix(PREFIX))["notes"]:
            if note["verdict"] == "release":
                write("released", f"{{place[1]}}@{{note['offset']}}", note["delivery"])
    return errors

def begin(job):
    write("start", job.value.decode(), job.deliveries)
    write("place", f"{{job.partition}}@{{job.offset}}={{job.value.decode()}}", job.deliveries)
    if job.value.startswith(b"hung") and job.deliveries == 1:
        return {hung_s}
    if job.value.startswith(b"fatal"):
        return {fatal_s}
    return {long_s} if job.value.startswith(b"long") else job.offset % 10 / 100

def end(job):
    kind = job.value.decode().partition("-")[0]
    if kind == "fatal":
        os._exit({crashed})
    if kind == "rejected":
        raise Reject
    if job.deliveries <= dict(failing=99, retried=3, flaky=1, hung=1).get(kind, 0):
        write("failed", job.value.decode(), job.deliveries)
        raise OSError
    write("done", job.value.decode(), job.deliveries)

def on_a_thread(job):
    time.sleep(begin(job))
    end(job)

async def in_a_task(job):
    await asyncio.sleep(begin(job))
    end(job)

CoordinatorLink.ask = ask_and_write
if {asynchronous}:
    asyncio.run(Worker("jobs", group="workers", handler=in_a_task, **{options!r}).run())
else:
    sync.Worker("jobs", group="workers", handler=on_a_thread, **{options!r}).run()
"""


class JobLedger:
    """Three workers, and what they have written down. A job is named by its kind and a number."""

    def __init__(self, stack, cluster, chance, **options):
        self.cluster, self.chance, self._stack, self._options = cluster, chance, stack, options
        self._path, self._log = cluster.directory / "ledger", cluster.directory / "workers.log"
        self._path.touch()
        self._way = way = cluster.connection()
        self.login = {
            "servers": way.bootstrap,
            "auth": (way.account.user, way.account.password),
            "tls": TLS(str(way.ca)),
        }
        self.jobs, self.dates, self._workers = [], {}, {}

    def start_workers(self):
        for number in {0, 1, 2} - self._workers.keys():
            code = PROGRAM.format(
                ledger=str(self._path),
                options=self.login | self._options,
                asynchronous=number % 2,
                long_s=LONG_S,
                fatal_s=FATAL_S,
                crashed=CRASHED,
                hung_s=TIME_LIMIT_S + 30,
            )
            with self._log.open("a") as log:
                worker = self._workers[number] = subprocess.Popen([sys.executable, "-c", code], stderr=log)
            self._stack.callback(worker.wait, 60)
            self._stack.callback(worker.kill)

    def queue(self, weights, delays_s=lambda _kind: None):
        """Queues a round of jobs, and waits until the workers are busy with them."""
        enough = self.done().total() + self.chance.randrange(20, 100)
        with sync.PipelinedClient(**self.login) as producer:
            for kind in self.chance.choices([*weights], [*weights.values()], k=JOBS_PER_ROUND):
                self.jobs.append(job := f"{kind}-{len(self.jobs)}")
                headers = {NOT_BEFORE_HEADER: b"soon"} if kind == "invalid" else {}
                if (delay_s := delays_s(kind)) is not None:
                    self.dates[job] = now_ms() + round(1000 * delay_s)
                    headers = {NOT_BEFORE_HEADER: b"%d" % self.dates[job]}
                producer.submit("jobs", job.encode(), headers=headers, partition=self.chance.randrange(3))
        until(lambda: self.done().total() >= enough, 120, self.tail)

    def kill(self, node_id):
        self._workers.pop(self.chance.randrange(3)).kill()
        self.cluster[node_id].kill()
        time.sleep(self.chance.uniform(0, 8))  # Some nodes return before their fail-over, and some after it.

    def mend(self):
        self.cluster.start()
        self.cluster.wait_whole()
        self.start_workers()

    def replace_crashed_workers(self):
        """Starts the workers anew that a fatal job has ended, as a supervisor does."""
        if crashed := [number for number, worker in self._workers.items() if worker.poll() == CRASHED]:
            for number in crashed:
                del self._workers[number]
            self.start_workers()

    def tail(self):
        return self._log.read_text()[-3000:]

    def errors(self):
        """The client's exceptions in the workers' log, which the tracebacks of failing jobs would bury."""
        return [line for line in self._log.read_text().splitlines() if line.startswith("rivven_client.")]

    def events(self, wanted):
        """Each event's job, delivery count and time."""
        self.replace_crashed_workers()
        codes = [worker.poll() for worker in self._workers.values()]
        assert set(codes) <= {None, CRASHED}, f"the workers' exit codes are {codes}: {self.errors()}"
        rows = (line.split() for line in self._path.read_text().split("\n")[:-1])
        return [(job, int(delivery), float(at)) for event, job, delivery, at in rows if event == wanted]

    def done(self):
        return Counter(job for job, _, _ in self.events("done"))

    def letters(self):
        found = Reference(self._way).read("dlq.jobs")
        return [(letter.value.decode(), dict(letter.headers)) for letter in found]

    def of_kinds(self, *kinds):
        return {job for job in self.jobs if job.startswith(kinds)}

    def wait_for_all(self, but=()):
        def missing():
            time.sleep(1)  # Each look logs in at all nodes.
            return set(self.jobs).difference(but, self.done(), dict(self.letters()))

        until(lambda: not missing(), 240, lambda: f"{missing()} {self.tail()}")
        done, letters = self.done(), self.letters()
        print(f"{len(done)} done in {done.total()} runs, {len(dict(letters))} in {len(letters)} letters")

    def pauses(self):
        """The job, delivery count and pause of each retry that the coordinator has confirmed to its worker.

        A failure whose note was lost with its worker has no pause.
        """
        jobs = dict(text.split("=") for text, _, _ in self.events("place"))
        confirmed = {(jobs.get(place), delivery) for place, delivery, _ in self.events("released")}
        starts = defaultdict(list)
        for job, delivery, at in self.events("start"):
            starts[job].append((delivery, at))
        return [
            (job, delivery, at - failed_at)
            for job, delivery, failed_at in self.events("failed")
            for later, at in starts[job]
            if (job, delivery) in confirmed and later > delivery and not job.startswith("hung")
        ]


@pytest.mark.parametrize("seed", SEEDS)
def test_every_job_is_done_or_dead_lettered_after_worker_and_node_kills(tmp_path, seed):
    """In a plain share group."""
    chance = random.Random(seed)
    with ShippedCluster(tmp_path, settings=SETTINGS) as cluster, ExitStack() as stack:
        ledger = JobLedger(stack, cluster, chance, concurrency=4, retry_after_s=0.005)
        cluster.create_topic(3, name="jobs")
        with sync.Admin(**ledger.login) as admin:
            admin.create_topic(
                "dlq.jobs", partitions=2, settings={"errors.deadletterqueue.group.enable": "true"}
            )
            letters = {"topic.name": "dlq.jobs", "copy.record.enable": "true"}
            admin.alter_group("workers", {f"errors.deadletterqueue.{k}": v for k, v in letters.items()})
        ledger.start_workers()
        for _ in range(ROUNDS):
            ledger.queue({"good": 87, "flaky": 5, "rejected": 5, "failing": 3})
            ledger.kill(chance.choice(cluster.running))
            ledger.mend()
        ledger.wait_for_all()
        assert set(dict(ledger.letters())) == ledger.of_kinds("rejected", "failing")


@pytest.mark.parametrize("seed", SEEDS)
def test_job_that_kills_its_workers_costs_no_long_job_its_last_delivery(tmp_path, seed):
    chance, deliveries = random.Random(seed), 4
    with ShippedCluster(tmp_path, settings=SETTINGS) as cluster, ExitStack() as stack:
        ledger = JobLedger(stack, cluster, chance, concurrency=12)
        limit = {"share.delivery.count.limit": str(deliveries)}
        with admin_of(cluster[1]) as admin:
            create_queue(admin.connection, "jobs", group="workers", partitions=3, of_group=limit)
        kinds = ["fatal", *["long"] * 5]
        chance.shuffle(kinds)
        with sync.PipelinedClient(**ledger.login) as producer:  # The first fetch there takes them all.
            for kind in kinds:
                ledger.jobs.append(job := f"{kind}-{len(ledger.jobs)}")
                producer.submit("jobs", job.encode(), partition=0)
        ledger.start_workers()
        until(lambda: ledger.events("start"), 120, ledger.tail)
        ledger.queue({"good": 1})
        ledger.wait_for_all()
        assert set(dict(ledger.letters())) == ledger.of_kinds("fatal")
        runs = Counter(job for job, _, _ in ledger.events("start"))
        assert max(runs[job] for job in ledger.of_kinds("long")) > 1, "no crash has hit a long job"


KINDS = {"good": 55, "delayed": 20, "retried": 8, "rejected": 4, "failing": 3, "long": 1.5, "hung": 1}
KINDS |= {"later": 3, "invalid": 2, "unreachable": 2}
FIRST_PAUSE_S = 0.25
EARLY_S = 0.5
"""A node with a wrong clock knows the agreed time only as well as heartbeats are quick."""


def set_wrong(cluster, clocks, node_id, offset):
    """Only one clock is wrong at any time."""
    for node in sorted(clocks, key=node_id.__eq__):
        clocks[node].set(wanted := offset * (node == node_id))
        cluster.until(
            lambda node=node, wanted=wanted: (
                abs(cluster[node].metric("rivven_clock_skew_seconds") - wanted) < 20
            ),
            "the skew",
        )


@pytest.mark.parametrize("seed", SEEDS)
def test_with_a_wrong_clock_no_job_of_a_queue_is_lost_or_early(tmp_path, seed):
    chance, cluster = random.Random(seed), ShippedCluster(tmp_path, settings=SETTINGS)
    clocks = {node_id: WallClock(node) for node_id, node in cluster.nodes.items()}

    def delay_s(kind):
        return {"delayed": chance.uniform(0, 40), "later": HOUR, "unreachable": 60 * DAY}.get(kind)

    with cluster, ExitStack() as stack:
        options = {"concurrency": 12, "retry_after_s": FIRST_PAUSE_S, "time_limit_s": TIME_LIMIT_S}
        ledger = JobLedger(stack, cluster, chance, **options)
        limit = {"share.delivery.count.limit": str(DELIVERIES)}
        with admin_of(cluster[1]) as admin:
            create_queue(admin.connection, "jobs", group="workers", partitions=3, of_group=limit)
        ledger.start_workers()
        for offset in chance.sample([2 * HOUR, -2 * HOUR, 40 * DAY, -40 * DAY], ROUNDS):
            wrong = coordinator(cluster, "workers")
            set_wrong(cluster, clocks, wrong, offset)
            ledger.queue(KINDS, delay_s)
            ledger.kill(victim := chance.choice([wrong, *cluster.running]))
            print(f"node {wrong} was {offset} s ahead, and node {victim} was killed")
            if victim == wrong:  # The others would refuse a node that starts more than five minutes off.
                clocks[wrong].set(chance.choice([240, -240]))
            ledger.mend()
        ledger.wait_for_all(but=(later := ledger.of_kinds("later")))
        letters, starts = dict(ledger.letters()), ledger.events("start")
        assert set(letters) == ledger.of_kinds("rejected", "failing", "invalid", "unreachable")
        assert not ledger.of_kinds("invalid").intersection(job for job, _, _ in starts)
        assert [job for job, _, at in starts if at + EARLY_S < ledger.dates.get(job, 0) / 1000] == []
        pauses = ledger.pauses()
        assert [each for each in pauses if each[2] + EARLY_S < FIRST_PAUSE_S * 2 ** (each[1] - 1)] == []
        assert max(delivery for _, delivery, _ in pauses) == DELIVERIES - 1
        runs = Counter(job for job, _, _ in starts if job.startswith("long"))
        print(f"{len(pauses)} pauses, and {len(runs)} long jobs in {runs.total()} runs")
        assert 1 in runs.values()
        with admin_of(cluster[1]) as admin:
            until(lambda: sum(each.lag for each in admin.group("workers").offsets) == len(later))
