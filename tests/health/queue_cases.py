"""Work queues with due and dead jobs. Delayed ones are no finding."""

from contextlib import contextmanager

from rivven.background.queue_health_checks import BACKLOG_JOBS
from rivven.records.batch import build_batch
from rivven.records.record import Record
from rivven.types import Operation, ResourceType
from rivven_shared.job_delays import NOT_BEFORE_HEADER
from tests.cli.in_process import Terminal
from tests.conformance.client import Client, now_ms
from tests.conformance.sharing import ACCEPT, REJECT, Sharer, configure
from tests.features.dead_letters.queues import queue
from tests.health.stage import findings_of, proves


@contextmanager
def work_queue(broker):
    """Yields a client and a worker, which holds the queue's first job."""
    with Client(broker.connection()) as client:
        name = queue(client, b"first")
        assert configure(client, name, jobs_enable="true") == 0
        worker = Sharer(client, name)
        assert worker.wait() == [(b"first", 1)]
        yield client, worker
        worker.beat(member_epoch=-1)
        assert (client.delete_topic(name), client.delete_topic(f"dlq.{name}")) == (0, 0)


def send_jobs(client, name, count, headers=()):
    records = [Record(number, now_ms(), None, b"job", list(headers)) for number in range(count)]
    assert client.produce(name, bytes(build_batch(records))).error_code == 0


def finish_jobs(worker):
    worker.wait(max_records=2000)
    runs = worker.answer.responses[0].partitions[0].acquired_records
    assert worker.acknowledge(*((run.first_offset, run.last_offset, ACCEPT) for run in runs)) == 0


def queue_findings(broker, account=None):
    return [each for each in findings_of(broker, account) if each.area == "queue"]


@proves("JOBS_BACKLOG")
def backlog_of_due_jobs(stage):
    broker, many = stage.broker, BACKLOG_JOBS + 1
    with work_queue(broker) as (client, worker):
        name = worker.names.group
        assert worker.acknowledge((0, 0, ACCEPT)) == 0
        send_jobs(client, name, many, [(NOT_BEFORE_HEADER, b"%d" % (now_ms() + 86_400_000))])
        send_jobs(client, name, 1)
        finish_jobs(worker)
        assert worker.progress()[1] == many and not queue_findings(broker), "they are all delayed"
        send_jobs(client, name, many)
        [finding] = stage.see(broker)
        assert name in finding.subject and f"{many:,} jobs" in finding.text and not finding.unhealthy
        finish_jobs(worker)
        stage.see_gone(broker)


@proves("JOBS_DEAD")
def dead_job(stage):
    broker = stage.broker
    with work_queue(broker) as (client, worker):
        name, watcher = worker.names.group, client.create_user()
        assert worker.acknowledge((0, 0, REJECT)) == 0
        [finding] = stage.see(broker)
        assert name in finding.subject and not finding.unhealthy
        for kind, resource in (ResourceType.CLUSTER, "kafka-cluster"), (ResourceType.GROUP, name):
            client.allow(watcher.user, Operation.DESCRIBE, kind, resource)
            assert not queue_findings(broker, watcher), "it may not describe the dead-letter topic"
        client.allow(watcher.user, Operation.DESCRIBE, ResourceType.TOPIC, f"dlq.{name}")
        assert queue_findings(broker, watcher) == [finding]
        Terminal(broker)(f"group redrive {name} --topic {name} --yes")
        stage.see_gone(broker)
