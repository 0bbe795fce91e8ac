"""A node keeps a queue's unfinished job beyond the retention, wherever the queue is coordinated."""

import pytest

from rivven_client import TLS, sync
from rivven_client.jobs.queues import create_queue
from tests.cluster.served import coordinator
from tests.conformance.client import now_ms
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import admin_of
from tests.shipped.workers import working

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

HOUR_MS = 3_600_000


def test_replica_that_does_not_coordinate_the_queue_keeps_its_job(tmp_path):
    settings = {"offsets.topic.num.partitions": 1, "log.retention.check.interval.ms": 200}
    with ShippedCluster(tmp_path, settings=settings) as cluster:
        way = cluster.connection()
        login = {
            "servers": way.bootstrap,
            "auth": (way.account.user, way.account.password),
            "tls": TLS(str(way.ca)),
        }
        other = min(set(cluster.running) - {coordinator(cluster, "mails")})
        for name in "mails", "plain":
            cluster.create_topic(name=name, replicas=[[other]], retention_ms=HOUR_MS)
        with admin_of(cluster[other]) as admin, sync.Producer(**login) as producer:

            def is_empty(name):
                [partition] = admin.topic(name).partitions
                return partition.earliest == partition.latest

            def await_retention():
                for _ in range(2):  # The pass that deletes the second has begun after the first was gone.
                    producer.send("plain", b"record", timestamp_ms=now_ms() - HOUR_MS - 60_000)
                    cluster.until(lambda: is_empty("plain"))

            create_queue(admin.connection, "mails")
            await_retention()
            producer.send("mails", b"job", timestamp_ms=now_ms() - HOUR_MS - 60_000)
            await_retention()
            ran = []
            with working("mails", ran.append, **login):
                cluster.until(lambda: ran and is_empty("mails"))
        assert [job.value for job in ran] == [b"job"]
