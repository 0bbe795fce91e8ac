"""A mask comes and goes while a node is killed. A ledger shows every job done, and none masked."""

import json
from collections import Counter

import pytest

from rivven_client import sync
from rivven_client.jobs.queues import create_queue
from tests.cluster.served import coordinator
from tests.shipped.cluster import ShippedCluster
from tests.shipped.connection import Account
from tests.shipped.tenants import admin_of
from tests.shipped.waiting import until
from tests.shipped.workers import login_of, working

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.timeout(600)]

JOBS_PER_ROUND = 30
SETTINGS = {
    "offsets.topic.num.partitions": 3,
    "group.share.min.record.lock.duration.ms": 1000,
    "group.share.record.lock.duration.ms": 4000,
}
MASK = {"name": "amounts", "topics": ["jobs"], "type": "MaskField", "config": {"fields": ["amount"]}}
RIGHTS = {"topic:jobs": ["consume", "describe"], "group:jobs": ["join", "describe"]}


def queue_round(cluster, first):
    """Queues jobs whose amount is their number, which is never the mask's 0. Returns the numbers."""
    numbers = range(first, first + JOBS_PER_ROUND)
    with sync.PipelinedClient(**login_of(cluster)) as producer:
        for number in numbers:
            job = json.dumps({"number": number, "amount": number}).encode()
            producer.submit("jobs", job, partition=number % 3)
    return set(numbers)


def test_masked_worker_of_a_refusing_queue_runs_no_masked_job_and_loses_none(tmp_path, caplog):
    ledger = []

    def run(job):
        ledger.append(json.loads(job.value) | {"delivery": job.deliveries})

    def done():
        return {each["number"] for each in list(ledger)}

    with ShippedCluster(tmp_path, settings=SETTINGS) as cluster:
        account = Account("worker", "Wonder-land 42!")
        with admin_of(cluster[1]) as admin:
            queue = create_queue(
                admin.connection, "jobs", partitions=3, of_group={"share.jobs.masked": "refuse"}
            )
            assert not queue.warnings
            admin.put_user(account.user, account.password)
            admin.create_role("working", RIGHTS)
            admin.grant("working", "user:worker")
        victim = coordinator(cluster, "jobs")
        survivor = cluster[next(node for node in cluster.nodes if node != victim)]
        login = login_of(cluster) | {"auth": (account.user, account.password)}
        with admin_of(survivor) as admin, working("jobs", run, concurrency=4, **login):
            before = queue_round(cluster, 1)
            until(done)
            admin.add_data_rules([MASK])
            masked = queue_round(cluster, 1 + JOBS_PER_ROUND)
            until(lambda: "gets no jobs, because they would be masked" in caplog.text)
            cluster[victim].kill()
            masked |= queue_round(cluster, 1 + 2 * JOBS_PER_ROUND)
            cluster.start()
            cluster.wait_whole()
            assert not masked & done()
            admin.remove_data_rules([MASK["name"]])
            until(lambda: done() == before | masked, 120, lambda: caplog.text[-3000:])
    assert [each for each in ledger if each["amount"] != each["number"]] == []
    first_runs = Counter(each["number"] for each in ledger if each["delivery"] == 1)
    assert all(first_runs[number] == 1 for number in masked), "a refusal has used up a delivery"
