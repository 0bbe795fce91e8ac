"""A job that `send` has accepted waits for its time and then runs, also at the end of the retention."""

import time
from datetime import timedelta
from types import SimpleNamespace
from uuid import uuid4

import pytest

from rivven_client import Refused, Unavailable, sync
from rivven_client.admin import own_rights
from rivven_client.jobs import delays
from rivven_client.jobs.queues import create_queue
from rivven_shared.job_delays import NOT_BEFORE_HEADER
from tests.conformance.answers import Names
from tests.conformance.client import Client
from tests.conformance.sharing import ask, configure, reset
from tests.conformance.transactional import worst
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import admin_of, make_tenant
from tests.shipped.waiting import until
from tests.shipped.workers import login_of, working

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000
MONTH = timedelta(days=30)
MONTH_MS = 720 * HOUR_MS
FOR_AN_HOUR = {"retention.ms": str(HOUR_MS)}
APPEND_TIME = {"message.timestamp.type": "LogAppendTime"}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {"offsets.topic.num.partitions": 1, "log.retention.check.interval.ms": 200}
    with ShippedBroker(tmp_path_factory.mktemp("broker"), settings=settings).unharmed() as running:
        yield running


@pytest.fixture
def admin(broker):
    with admin_of(broker) as admin:
        yield admin


@pytest.fixture
def producer(broker):
    with sync.Producer(**login_of(broker)) as producer:
        yield producer


def now_ms():
    return time.time_ns() // 1_000_000


def new_queue(admin, settings=None):
    name = f"queue-{uuid4().hex}"
    create_queue(admin.connection, name, partitions=1, settings=settings)
    return name


def is_empty(admin, name):
    [partition] = admin.topic(name).partitions
    return partition.earliest == partition.latest


def delayed_after_a_fetch(broker, admin, producer, name):
    """The number of jobs that wait once a worker has passed them all."""
    ran = []
    producer.send(name, b"now")
    with working(name, ran.append, **login_of(broker)):
        until(lambda: ran)
    assert [job.value for job in ran] == [b"now"]
    return admin.group(name).jobs.delayed


def await_retention(admin, producer, timestamp_ms):
    """Returns once retention has deleted such a record from a topic that is no queue."""
    name = f"plain-{uuid4().hex}"
    admin.create_topic(name, partitions=1, settings=FOR_AN_HOUR)
    for _ in range(2):  # The pass that deletes the second has begun after the first was gone.
        producer.send(name, b"record", timestamp_ms=timestamp_ms)
        until(lambda: is_empty(admin, name))


@pytest.mark.parametrize("settings", [{}, APPEND_TIME])
def test_thirty_days_wait_on_a_default_queue_and_more_is_refused(broker, admin, producer, settings):
    name = new_queue(admin, settings)
    for _ in range(40):
        producer.send(name, b"later", delay=MONTH)
    with pytest.raises(Refused, match=rf"retention\.ms={MONTH_MS}"):
        producer.send(name, b"late", delay=MONTH + timedelta(milliseconds=1))
    assert delayed_after_a_fetch(broker, admin, producer, name) == 40


@pytest.mark.parametrize("settings", [{}, APPEND_TIME])
def test_job_of_a_sender_whose_clock_is_ahead_waits(broker, admin, producer, settings):
    name = new_queue(admin, settings)
    sent_ms = now_ms() + 50_000
    due_ms = sent_ms + MONTH_MS + 1  # Rounded as by a sender of 0.7.0.
    producer.send(name, b"later", timestamp_ms=sent_ms, headers={NOT_BEFORE_HEADER: b"%d" % due_ms})
    assert delayed_after_a_fetch(broker, admin, producer, name) == 1


def test_stated_timestamp_counts_unless_the_broker_replaces_it(broker, admin, producer):
    job = {"delay": MONTH, "timestamp_ms": now_ms() - HOUR_MS}
    with pytest.raises(Refused, match=r"retention\.ms"):
        producer.send(new_queue(admin), b"late", **job)
    name = new_queue(admin, APPEND_TIME)
    producer.send(name, b"later", **job)
    assert delayed_after_a_fetch(broker, admin, producer, name) == 1


def test_refused_job_aborts_its_transaction(broker, admin, producer):
    name = new_queue(admin)
    with sync.Producer(transactional_id=name, **login_of(broker)) as transactional:
        with pytest.raises(Refused, match=r"retention\.ms"), transactional.transaction():
            transactional.send(name, b"aborted", delay=MONTH)
            transactional.send(name, b"late", delay=2 * MONTH)
        with transactional.transaction():
            transactional.send(name, b"later", delay=MONTH)
    assert delayed_after_a_fetch(broker, admin, producer, name) == 1


def test_sender_does_not_accept_by_an_old_retention(admin, producer, monkeypatch):
    name = new_queue(admin)
    producer.send(name, b"later", delay=MONTH)
    admin.alter_topic(name, FOR_AN_HOUR)
    later = SimpleNamespace(time=time.time, monotonic=lambda: time.monotonic() + delays.KNOWN_S + 1)
    monkeypatch.setattr(delays, "time", later)
    with pytest.raises(Refused, match=rf"retention\.ms={HOUR_MS}"):
        producer.send(name, b"late", delay=MONTH)


def test_look_up_that_finds_no_broker_lets_no_delay_pass(admin, producer, monkeypatch):
    name = new_queue(admin)
    failures = [Unavailable("the broker is restarting")]
    retry_for = delays.retry_for

    def fail_once(*arguments):
        if failures:
            raise failures.pop()
        return retry_for(*arguments)

    monkeypatch.setattr(delays, "retry_for", fail_once)
    with pytest.raises(Refused, match=r"retention\.ms"):
        producer.send(name, b"late", delay=2 * MONTH)
    assert not failures


def test_sender_that_has_missed_a_topic_reads_its_retention_once_it_exists(broker, admin):
    name = f"queue-{uuid4().hex}"
    settings = {"allow.auto.create.topics": False, "topic.metadata.propagation.max.ms": 100}
    with sync.Producer(settings=settings, **login_of(broker)) as producer:
        with pytest.raises(Refused):
            producer.send(name, b"early", delay=1)
        create_queue(admin.connection, name, partitions=1)
        with pytest.raises(Refused, match=r"retention\.ms"):
            producer.send(name, b"late", delay=2 * MONTH)


def test_job_that_waits_for_its_topic_is_judged_by_that_topic(broker, admin, monkeypatch):
    name = f"queue-{uuid4().hex}"
    visible_settings = own_rights.visible_settings

    def create_after_a_miss(connection, topic):
        monkeypatch.undo()
        try:
            return visible_settings(connection, topic)
        finally:
            create_queue(admin.connection, name, partitions=1)

    monkeypatch.setattr(own_rights, "visible_settings", create_after_a_miss)
    with sync.Producer(settings={"allow.auto.create.topics": False}, **login_of(broker)) as producer:
        with pytest.raises(Refused, match=rf"retention\.ms={MONTH_MS}"):
            producer.send(name, b"late", delay=2 * MONTH)
        assert producer.send(name, b"later", delay=MONTH).offset == 0


def test_delayed_job_creates_its_topic_like_any_record_and_is_judged_by_it(producer):
    producer.send(f"first-{uuid4().hex}", b"connects")
    assert producer.send(f"new-{uuid4().hex}", b"later", delay=60).offset == 0
    with pytest.raises(Refused, match=r"retention\.ms"):
        producer.send(f"new-{uuid4().hex}", b"late", delay=MONTH)


def test_queue_of_an_importer_does_not_hold_the_records_of_the_exporter(broker):
    acme, zeta = make_tenant(broker, "acme"), make_tenant(broker, "zeta")
    with acme.admin() as exporter, zeta.admin() as importer, Client(zeta.connection()) as reader:
        own = new_queue(exporter, FOR_AN_HOUR)
        exporter.create_topic("orders", partitions=1, settings=FOR_AN_HOUR)
        exporter.export_topic("orders", to="zeta/prod")
        importer.import_topic("acme/prod/orders")
        assert configure(reader, "orders", jobs_enable="true", auto_offset_reset="earliest") == 0
        assert worst(ask(reader, reset(Names("orders", None, "orders", "", "")))) == 0
        with sync.Producer(**acme.connection().sdk()) as producer:
            timestamp_ms = now_ms() - HOUR_MS - 60_000
            await_retention(exporter, producer, timestamp_ms)  # The node now knows of both queues.
            for name in own, "orders":
                producer.send(name, b"record", timestamp_ms=timestamp_ms)
            await_retention(exporter, producer, timestamp_ms)
        assert (is_empty(exporter, own), is_empty(exporter, "orders")) == (False, True)


def test_retention_waits_for_the_run_and_the_retry_of_a_job_even_after_a_restart(broker, admin, producer):
    name = new_queue(admin, FOR_AN_HOUR)
    await_retention(admin, producer, now_ms() - 2 * HOUR_MS)  # The node now knows of the queue.
    timestamp_ms = now_ms() - HOUR_MS + 3000
    producer.send(name, b"last", timestamp_ms=timestamp_ms, delay=0.001)
    broker.kill()
    broker.start()
    deliveries = []

    def handle(job):
        deliveries.append(job.deliveries)
        assert job.deliveries > 1

    with admin_of(broker) as admin, sync.Producer(**login_of(broker)) as producer:
        await_retention(admin, producer, timestamp_ms)
        with working(name, handle, retry_after_s=3, **login_of(broker)):
            until(lambda: is_empty(admin, name))  # A finished job holds nothing.
    assert deliveries == [1, 2]


def test_hold_for_an_unfinished_job_ends(admin, producer):
    name = new_queue(admin, FOR_AN_HOUR)
    producer.send(name, b"forgotten", timestamp_ms=now_ms() - 2 * HOUR_MS)
    until(lambda: is_empty(admin, name))
    assert admin.group(name).jobs.lost == 1


NEVER_ANSWERS = """
from rivven.shards.service import CoordinatorLoading
from rivven.groups.service import GroupCoordinator

def share_group(self, group_id):
    raise CoordinatorLoading("the coordinator is loading")

GroupCoordinator.share_group = share_group
"""


def test_silent_coordinator_holds_only_the_namespace_of_its_queue_and_is_named_in_the_log(tmp_path):
    settings = {"offsets.topic.num.partitions": 1, "log.retention.check.interval.ms": 200}
    with ShippedBroker(tmp_path, settings=settings).patch(NEVER_ANSWERS).unharmed() as broker:
        tenant = make_tenant(broker, "acme")
        timestamp_ms = now_ms() - HOUR_MS - 60_000
        with tenant.admin() as own, admin_of(broker) as admin:
            name = new_queue(own, FOR_AN_HOUR)
            until(lambda: f"{name}' does not answer" in broker.logged())
            with sync.Producer(**tenant.connection().sdk()) as producer:
                producer.send(name, b"job", timestamp_ms=timestamp_ms)
            with sync.Producer(**login_of(broker)) as producer:
                await_retention(admin, producer, timestamp_ms)
            assert not is_empty(own, name)
