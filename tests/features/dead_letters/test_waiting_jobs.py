"""Delayed and retrying jobs on a real broker, with the SDK and over the raw wire."""

import asyncio
import re
import time
from datetime import timedelta

import pytest

from rivven.protocol import messages as m
from rivven.records.compression import ZSTD
from rivven_client import Producer, Refused, sync
from rivven_client.failures import WrongArgument
from rivven_shared.job_delays import NOT_BEFORE_HEADER
from tests.cli.in_process import Terminal
from tests.conformance.client import Client
from tests.conformance.sharing import ACCEPT, REJECT, Sharer, ask, configure, reset
from tests.features.dead_letters.queues import letters, put, queue
from tests.health.stage import findings_of
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import make_tenant
from tests.shipped.waiting import until
from tests.shipped.workers import login_of, working

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {"offsets.topic.num.partitions": 1}
    with ShippedBroker(tmp_path_factory.mktemp("broker"), settings=settings).unharmed() as running:
        yield running


@pytest.fixture
def wire(broker):
    with Client(broker.connection()) as client:
        yield client


def now_ms():
    return time.time_ns() // 1_000_000


def job_queue(wire, **source):
    """Its first job is done."""
    name = queue(wire, b"first", **source)
    assert configure(wire, name, jobs_enable="true") == 0
    member = Sharer(wire, name)
    assert (member.wait(), member.acknowledge((0, 0, ACCEPT))) == ([(b"first", 1)], 0)
    return name, member


@pytest.mark.parametrize("codec", [0, ZSTD])
def test_delayed_jobs_block_no_other_jobs_and_count_as_lag(wire, codec):
    name, member = job_queue(wire)
    due = now_ms() + 1500
    put(wire, name, *[(b"later", now_ms() + HOUR_MS)] * 3000, (b"soon", due), codec=codec)
    put(wire, name, (b"past", now_ms() - HOUR_MS), (b"plain", None), codec=codec)
    got = []
    while len(got) < 3:
        got += [(*each, now_ms() >= due) for each in member.wait(max_records=1, share_acquire_mode=1)]
    assert (b"soon", 1, True) in got and {each[0] for each in got} == {b"past", b"plain", b"soon"}
    assert member.acknowledge((3001, 3003, ACCEPT)) == 0
    assert member.progress() == (1, 3000)


def job_metrics(broker, name):
    found = re.findall(rf'(?m)^rivven_jobs_(\w+){{group="{name}".*}} (.+)$', broker.metrics())
    return {state: float(count) for state, count in found}


def test_metrics_tell_delayed_jobs_from_due_ones_also_while_no_worker_fetches(broker, wire):
    name, member = job_queue(wire)
    put(wire, name, *[(b"later", now_ms() + HOUR_MS)] * 300, (b"soon", now_ms() + 3000), (b"plain", None))
    assert member.wait(max_records=1, share_acquire_mode=1)
    until(lambda: job_metrics(broker, name) == {"due": 2, "delayed": 300, "dead": 0})
    assert broker.metric(f'rivven_consumer_lag_records{{group="{name}"') == 302
    assert wire.delete_topic(name) == 0
    assert not job_metrics(broker, name)


def test_dead_jobs_count_until_a_redrive_has_passed_them(broker, wire):
    name, member = job_queue(wire)
    put(wire, name, (b"bad", None), (b"worse", None))
    assert (len(member.wait()), member.acknowledge((1, 2, REJECT))) == (2, 0)
    until(lambda: job_metrics(broker, name) == {"due": 0, "delayed": 0, "dead": 2})
    Terminal(broker)(f"group redrive {name} --topic {name} --yes")
    assert job_metrics(broker, name) == {"due": 2, "delayed": 0, "dead": 0}


def test_dead_jobs_of_a_tenant_are_only_in_the_tenants_metrics(broker):
    with Client(make_tenant(broker, "owner").connection()) as theirs:
        name, member = job_queue(theirs)
        put(theirs, name, (b"bad", None))
        assert (len(member.wait()), member.acknowledge((1, 1, REJECT))) == (1, 0)
        series = f'rivven_tenant_jobs_dead{{group="{name}",namespace="prod",tenant="owner"}} 1.0'
        until(lambda: series in broker.metrics())
    assert not job_metrics(broker, name)
    assert name not in str(findings_of(broker))


def test_share_group_that_has_not_opted_in_ignores_the_delay_header(wire):
    name = queue(wire, b"first")
    put(wire, name, (b"later", now_ms() + HOUR_MS), (b"odd", "tomorrow"))
    assert len(Sharer(wire, name).wait()) == 3


def test_job_with_an_invalid_or_too_long_delay_is_dead_lettered_with_its_record(wire):
    name, member = job_queue(wire, retention_ms=str(HOUR_MS))
    put(wire, name, (b"seconds", now_ms() // 1000), (b"late", now_ms() + 2 * HOUR_MS), (b"plain", None))
    assert member.wait() == [(b"plain", 1)]
    until(lambda: member.progress()[1] == 1)
    found = [(each["value"], each["error"], each["count"]) for each in letters(wire, name)]
    assert found == [(b"seconds", "InvalidDelay", "0"), (b"late", "BeyondRetention", "0")]


def test_delayed_jobs_removed_by_a_topic_trim_leave_dead_letters(wire):
    name, member = job_queue(wire)
    put(wire, name, (b"later", now_ms() + HOUR_MS), (b"plain", None))
    assert (member.wait(), member.acknowledge((2, 2, ACCEPT))) == ([(b"plain", 1)], 0)
    wire.produced(name, *[b"unread"] * 5000)
    kind = m.DeleteRecordsRequest
    topic = kind.DeleteRecordsTopic(name=name, partitions=[kind.DeleteRecordsPartition(offset=5002)])
    ask(wire, kind(topics=[topic], timeout_ms=5000))
    assert member.wait() == [(b"unread", 1)]
    until(lambda: member.progress() == (5002, 1))
    batches = wire.fetch(f"dlq.{name}", 0).records
    assert [each["error"] for each in letters(wire, name)] == ["RecordGone"] * 2 and b"5001" in bytes(batches)


def test_share_group_offset_reset_drops_delayed_jobs_and_rediscovers_those_after_the_new_offset(wire):
    name, member = job_queue(wire)
    put(wire, name, (b"later", now_ms() + HOUR_MS), (b"plain", None))
    for offset, lag in (1, 2), (3, 0):
        assert member.wait() == [(b"plain", 1)] and member.progress() == (1, 2)
        member.beat(member_epoch=-1)
        assert not ask(wire, reset(member.names, offset)).error_code
        assert member.progress() == (offset, lag)
        member = Sharer(wire, name)


def test_job_send_applies_a_delay_or_refuses_one_that_outlasts_the_retention(broker, wire):
    name, _ = job_queue(wire, retention_ms=str(HOUR_MS))

    async def send():
        async with Producer(**login_of(broker)) as producer:
            await producer.send(name, b"plain")
            with pytest.raises(Refused, match="ms=3600000 would remove"):
                await producer.send(name, b"late", delay=timedelta(days=1))
            for wrong in "5", float("nan"), 10**12:
                with pytest.raises(WrongArgument, match="delay must"):
                    producer.send(name, b"odd", delay=wrong)
            await producer.send(name, b"soon", delay=1, headers={"kept": "yes"})

    began, runs = time.time(), {}
    asyncio.run(send())
    with sync.Producer(**login_of(broker)) as producer:
        producer.send(name, b"past", delay=-5)
    with working(name, lambda job: runs.update({job.value: (time.time(), job)}), **login_of(broker)):
        until(lambda: len(runs) == 3)
    assert runs.keys() == {b"plain", b"soon", b"past"} and runs[b"soon"][0] >= began + 1
    assert list(dict(runs[b"soon"][1].headers)) == ["kept", NOT_BEFORE_HEADER]


def test_job_whose_retry_delay_exceeds_the_retention_is_dead_lettered_with_its_record(broker, wire):
    name, member = job_queue(wire, retention_ms=str(HOUR_MS))
    wire.produced(name, b"bad")
    with working(name, lambda job: 1 / 0, retry_after_s=7200, **login_of(broker)):
        until(lambda: member.progress()[1] == 0)
    assert [(each["value"], each["error"]) for each in letters(wire, name)] == [(b"bad", "ZeroDivisionError")]


def test_retrying_and_delayed_jobs_survive_a_kill(tmp_path):
    runs = []

    def handle(job):
        runs.append((job.value, job.deliveries, time.time()))
        assert job.value != b"bad" or job.deliveries > 1

    with ShippedBroker(tmp_path, settings={"offsets.topic.num.partitions": 1}) as broker:
        with Client(broker.connection()) as wire:
            name, member = job_queue(wire)
            member.beat(member_epoch=-1)
            put(wire, name, (b"bad", None), (b"later", now_ms() + HOUR_MS))
        with working(name, handle, retry_after_s=4, **login_of(broker)):
            until(lambda: runs)
        broker.kill()
        broker.start()
        with Client(broker.connection()) as wire, working(name, handle, **login_of(broker)):
            member = Sharer(wire, name)
            until(lambda: member.progress() == (2, 1))
    assert [run[:2] for run in runs] == [(b"bad", 1), (b"bad", 2)] and runs[1][2] >= runs[0][2] + 4
