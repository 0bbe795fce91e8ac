"""A default queue on three nodes waits at a mask on read, and every node says why."""

import json

import pytest

from rivven_client import sync
from rivven_client.jobs.queues import create_queue
from tests.cluster.served import coordinator
from tests.features.data_rules.masks import CARD, mask
from tests.health.stage import findings_of
from tests.shipped.cluster import ShippedCluster
from tests.shipped.connection import Account
from tests.shipped.tenants import admin_of
from tests.shipped.waiting import until
from tests.shipped.workers import login_of, working

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

RIGHTS = {"topic:jobs": ["consume", "describe"], "group:jobs": ["join", "describe"]}


def masked_reason(node):
    with admin_of(node) as admin:
        jobs = admin.group("jobs").jobs
    return jobs and jobs.masked_reason


def findings(node):
    return [each for each in findings_of(node) if each.code == "JOBS_MASKED"]


def test_queue_waits_at_a_mask_on_every_leader_until_its_worker_has_unmask(tmp_path, caplog):
    ran, account = [], Account("worker", "Wonder-land 42!")

    def run(job):
        ran.append((json.loads(job.value)["card"], job.deliveries))

    with ShippedCluster(tmp_path, settings={"offsets.topic.num.partitions": 3}) as cluster:
        with admin_of(cluster[1]) as admin:
            create_queue(admin.connection, "jobs", partitions=3)
            admin.put_user(account.user, account.password)
            admin.create_role("working", RIGHTS)
            admin.create_role("unmasking", {"rule:cards": ["unmask"]})
            admin.grant("working", "user:worker")
            admin.add_data_rules([mask("jobs")])
        with sync.Producer(**login_of(cluster)) as producer:
            for partition in range(3):
                producer.send("jobs", json.dumps({"card": CARD}).encode(), partition=partition)
        other = cluster[next(node for node in cluster.nodes if node != coordinator(cluster, "jobs"))]
        with working("jobs", run, **login_of(cluster) | {"auth": (account.user, account.password)}):
            until(lambda: "grant it unmask" in caplog.text)
            for node in cluster.nodes:
                assert "unmask" in until(lambda node=node: masked_reason(cluster[node]))
            assert "unmask" in until(lambda: findings(other))[0].text
            assert not ran
            with admin_of(other) as admin:
                admin.grant("unmasking", "user:worker")
            until(lambda: len(ran) == 3)
            until(lambda: not masked_reason(other) and not findings(other))
    assert ran == [(CARD, 1)] * 3
