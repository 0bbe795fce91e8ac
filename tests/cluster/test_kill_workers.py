"""Workers and nodes are killed at random. A ledger shows every job done or in the dead-letter topic."""

import random
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack

import pytest

from rivven_client import TLS, sync
from tests.interop.reference import Reference
from tests.seeds import seeds
from tests.shipped.cluster import ShippedCluster
from tests.shipped.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.timeout(900)]

SEEDS = seeds(1)
ROUNDS, JOBS_PER_ROUND, DELIVERIES = 4, 300, 8
SETTINGS = {
    "offsets.topic.num.partitions": 3,
    "group.share.min.record.lock.duration.ms": 1000,
    "group.share.record.lock.duration.ms": 4000,
    "group.share.delivery.count.limit": DELIVERIES,
}

PROGRAM = """
import asyncio, time
from rivven_client import TLS, Reject, Worker, sync

ledger = open({ledger!r}, "ab", buffering=0)

def handle(job):
    time.sleep(job.offset % 10 / 100)
    if job.value.startswith(b"rejected"):
        raise Reject
    if job.value.startswith(b"failing") or (job.value.startswith(b"flaky") and job.deliveries == 1):
        raise OSError
    ledger.write(job.value + b" ")

options = dict(group="workers", concurrency=4, retry_after_s=0.005, **{login!r})
if {asynchronous}:
    asyncio.run(Worker("jobs", handler=lambda job: asyncio.to_thread(handle, job), **options).run())
else:
    sync.Worker("jobs", handler=handle, **options).run()
"""


@pytest.mark.parametrize("seed", SEEDS)
def test_every_job_is_done_or_a_dead_letter(tmp_path, seed):
    chance, ledger, log = random.Random(seed), tmp_path / "ledger", tmp_path / "workers.log"
    kinds = chance.choices(["good", "flaky", "rejected", "failing"], [87, 5, 5, 3], k=ROUNDS * JOBS_PER_ROUND)
    jobs = [f"{kind}-{number}".encode() for number, kind in enumerate(kinds)]
    ledger.touch()
    with ShippedCluster(tmp_path, settings=SETTINGS) as cluster, ExitStack() as stack:
        way, output = cluster.connection(), stack.enter_context(log.open("a"))
        login = {
            "servers": way.bootstrap,
            "auth": (way.account.user, way.account.password),
            "tls": TLS(str(way.ca)),
        }
        cluster.create_topic(3, name="jobs")
        with sync.Admin(**login) as admin:
            admin.create_topic(
                "dlq.jobs", partitions=2, settings={"errors.deadletterqueue.group.enable": "true"}
            )
            letters = {"topic.name": "dlq.jobs", "copy.record.enable": "true"}
            admin.alter_group("workers", {f"errors.deadletterqueue.{k}": v for k, v in letters.items()})

        def start(number):
            code = PROGRAM.format(ledger=str(ledger), login=login, asynchronous=number % 2)
            worker = stack.enter_context(subprocess.Popen([sys.executable, "-c", code], stderr=output))
            stack.callback(worker.kill)
            return worker

        def done():
            assert all(worker.poll() is None for worker in workers), log.read_text()[-3000:]
            return Counter(ledger.read_bytes().split())

        def dead():
            return Counter(letter.value for letter in Reference(way).read("dlq.jobs"))

        def missing():
            return set(jobs).difference(done(), dead())

        workers = [start(number) for number in range(3)]
        for first in range(0, len(jobs), JOBS_PER_ROUND):
            enough = done().total() + chance.randrange(20, 100)
            with sync.PipelinedClient(**login) as producer:
                for job in jobs[first : first + JOBS_PER_ROUND]:
                    producer.submit("jobs", job, partition=chance.randrange(3))
            until(lambda enough=enough: done().total() >= enough, 120)
            workers[victim := chance.randrange(3)].kill()
            cluster[chance.choice(cluster.running)].kill()
            time.sleep(chance.uniform(0, 8))  # Some nodes return before their fail-over, and some after it.
            cluster.start()
            cluster.wait_whole()
            workers[victim] = start(victim)
        until(lambda: not missing(), 180, missing)
        print(f"{len(done())} done in {done().total()} runs, {len(dead())} in {dead().total()} letters")
        assert set(dead()) == {job for job in jobs if job.startswith((b"rejected", b"failing"))}
