"""A bridge moves a busy queue into a cluster whose controller dies. A ledger shows each job done once."""

import random
from collections import Counter

import pytest

from rivven_client import Reject, sync
from rivven_client.admin.http import path
from rivven_client.jobs.queues import create_queue
from rivven_shared.job_delays import NOT_BEFORE_HEADER
from tests.conformance.client import now_ms
from tests.features.bridges.sites import Site
from tests.interop.reference import Reference
from tests.seeds import seeds
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import admin_of, api_of
from tests.shipped.workers import login_of, working

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.timeout(600)]

SEEDS = seeds(1)
PARTITIONS, JOBS_PER_ROUND = 3, 200
WEIGHTS = {"good": 70, "rejected": 5, "soon": 10, "distant": 10, "retried": 5}
DELAYS_MS = {"soon": 15_000, "distant": 7 * 86_400_000}
RETRY_S = 3600


class MoveLedger:
    """The jobs that were queued, and those that have started. A job is named by its kind and a number."""

    def __init__(self, chance):
        self._chance = chance
        self.jobs, self.starts, self.early, self._dates = [], [], [], {}

    def queue(self, site):
        with sync.PipelinedClient(**login_of(site.node)) as producer:
            for kind in self._chance.choices([*WEIGHTS], [*WEIGHTS.values()], k=JOBS_PER_ROUND):
                self.jobs.append(job := f"{kind}-{len(self.jobs)}")
                headers = {}
                if kind in DELAYS_MS:
                    self._dates[job] = now_ms() + DELAYS_MS[kind]
                    headers = {NOT_BEFORE_HEADER: b"%d" % self._dates[job]}
                partition = self._chance.randrange(PARTITIONS)
                producer.submit("jobs", job.encode(), headers=headers, partition=partition)

    def work(self, site, kinds):
        """Runs a worker until every job of these kinds has started."""
        with working("jobs", self._handle, retry_after_s=RETRY_S, **login_of(site.node)):
            site.until(lambda: self.of_kinds(*kinds) <= set(self.starts))

    def _handle(self, job):
        name = job.value.decode()
        if now_ms() < self._dates.get(name, 0):
            self.early.append(name)
        self.starts.append(name)
        if name.startswith("rejected"):
            raise Reject
        if name.startswith("retried"):
            raise OSError

    def of_kinds(self, *kinds):
        return {job for job in self.jobs if job.startswith(kinds)}


def letters(site):
    return {letter.value.decode() for letter in Reference(site.served.connection()).read("dlq.jobs")}


@pytest.mark.parametrize("seed", SEEDS)
def test_no_job_is_lost_early_or_repeated_when_a_bridge_moves_its_queue(tmp_path, seed):
    ledger = MoveLedger(random.Random(seed))
    with ShippedBroker(tmp_path / "source") as broker, ShippedCluster(tmp_path / "target") as cluster:
        source, target = Site(broker), Site(cluster)
        with admin_of(broker) as admin:
            create_queue(admin.connection, "jobs", partitions=PARTITIONS)
        target.bridge("move", source, ["*"])
        for _ in range(2):
            ledger.queue(source)
            ledger.work(source, ("good", "rejected", "retried"))
            target.caught_up("move")
        source.until(lambda: letters(source) == ledger.of_kinds("rejected"))
        ledger.queue(source)

        controller = cluster[cluster.quorum().leader_id]
        assert api_of(controller).post(path("bridges", "move", "promote"), {})["state"] == "promoting"
        controller.kill()
        target.until_status("move", lambda status: status["state"] != "promoting")
        assert "run again" not in target.rivven("bridge", "promote", "move")
        cluster.start()
        cluster.wait_whole()

        ledger.work(target, ("good", "rejected", "retried", "soon"))
        target.until(lambda: letters(target) == ledger.of_kinds("rejected"))
        assert ledger.early == []
        assert Counter(ledger.starts) == Counter(set(ledger.jobs) - ledger.of_kinds("distant"))
        with admin_of(target.node) as admin:
            unfinished = sum(each.lag for each in admin.group("jobs").offsets)
        assert unfinished == len(ledger.of_kinds("distant", "retried"))
