"""Both workers of the SDK against a real broker, on good days and bad ones."""

import asyncio
import re
import signal
import socket
import subprocess
import sys
import threading
from contextlib import contextmanager
from datetime import UTC, datetime

import pytest

from rivven.testing import Broker
from rivven_client import (
    JSON,
    TLS,
    Avro,
    JobTimedOut,
    NotAllowed,
    Payloads,
    Refused,
    Reject,
    Unavailable,
    Worker,
    sync,
)
from rivven_client.admin.security import Rule
from rivven_client.client_thread import in_thread
from rivven_client.jobs import slots
from rivven_keys.keyring_file import keyring_at
from tests.conformance.client import Client, fresh
from tests.conformance.sharing import Sharer
from tests.shipped.broker import ShippedBroker
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.tenants import admin_of, make_tenant
from tests.shipped.threads import NewThreads
from tests.shipped.waiting import until
from tests.shipped.workers import both, login_of, scram_login_of, with_threads

pytestmark = [pytest.mark.slow, pytest.mark.timeout(200)]

LOCK = "share.record.lock.duration.ms"
SETTINGS = {f"group.{LOCK}": 600_000, "group.share.max.record.lock.duration.ms": 600_000} | {
    "group.share.min.record.lock.duration.ms": 100,
    "offsets.topic.num.partitions": 1,
}


class Queue:
    """A topic and a group of one name, with a dead-letter topic."""

    def __init__(self, broker):
        self.broker, self.name, self.login = broker, fresh(), login_of(broker)
        self.admin = sync.Admin(**self.login)
        self.admin.create_topic(self.name, partitions=1)
        self.admin.create_topic(f"dlq.{self.name}", settings={"errors.deadletterqueue.group.enable": "true"})
        self.set(
            {
                "errors.deadletterqueue.topic.name": f"dlq.{self.name}",
                "errors.deadletterqueue.copy.record.enable": "true",
            }
        )

    def with_login(self, options):
        replaces_a_part = "auth" in options or "tls" in options
        return (scram_login_of(self.broker) if replaces_a_part else self.login) | options

    def set(self, settings):
        self.admin.alter_group(self.name, settings)

    def put(self, *values):
        """Writes one batch."""
        with Client(self.broker.connection()) as wire:
            wire.produced(self.name, *values)

    def wait_until_left(self, count):
        with Client(self.broker.connection()) as wire:
            member = Sharer(wire, self.name)
            until(lambda: member.progress()[1] == count, why=member.progress)

    def dead(self, count):
        with sync.Consumer(f"dlq.{self.name}", **self.login) as consumer:
            return {next(consumer).value for _ in range(count)}

    @contextmanager
    def working(self, handler, kind=with_threads, **options):
        worker, run = kind(self.name, group=self.name, handler=handler, **self.with_login(options))
        ended = in_thread(run)
        try:
            yield worker
        finally:
            worker.stop()
            ended.result(60)

    def run(self, handler=print, **options):
        sync.Worker(self.name, group=self.name, handler=handler, **self.with_login(options)).run()

    def drain(self, handler, kind=with_threads, **options):
        kind(self.name, group=self.name, handler=handler, **self.with_login(options))[1](until_empty=True)

    def take(self, count):
        """The values and delivery counts that the next worker gets."""
        jobs = []
        with self.working(jobs.append):
            until(lambda: len(jobs) >= count)
        return sorted((job.value, job.deliveries) for job in jobs)


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with PlainLoginBroker(tmp_path_factory.mktemp("broker"), settings=SETTINGS).unharmed() as running:
        yield running


@pytest.fixture
def queue(broker):
    return Queue(broker)


@pytest.fixture
def gate():
    yield (event := threading.Event())
    event.set()


@both
def test_job_worker_accepts_rejects_retries_or_gives_up_jobs_by_handler_outcome(queue, kind, caplog):
    seen, threads = {}, NewThreads("rivven-worker")

    def handle(job):
        seen.setdefault(job.value, []).append(job.deliveries)
        if job.value == "bad":
            raise Reject("no such customer")
        if job.value == "never" or (job.value == "later" and job.deliveries == 1):
            raise OSError

    queue.put(b'"never"', b'"good"', b'"later"', b'"bad"', b"a secret", None)
    with queue.working(handle, kind, values=JSON, concurrency=4, retry_after_s=0.01):
        assert queue.dead(4) == {b'"never"', b'"bad"', b"a secret", None}
        queue.wait_until_left(0)
    assert seen == {"good": [1], "later": [1, 2], "bad": [1], "never": [1, 2, 3, 4, 5]}
    assert re.findall(r"@0 .* released in (\S+)", caplog.text) == ["0.01", "0.02", "0.04", "0.08"]
    assert "given up" in caplog.text and "no such customer" in caplog.text and "a secret" not in caplog.text
    until(lambda: not threads.alive())


@pytest.mark.parametrize("is_async", [False, True])
def test_job_whose_handler_raises_stop_iteration_is_retried(queue, is_async):
    deliveries = []

    def handle(job):
        deliveries.append(job.deliveries)
        if job.deliveries == 1:
            raise StopIteration

    async def handle_async(job):
        handle(job)

    queue.put(b"x")
    options = {"group": queue.name, "retry_after_s": 0, **queue.login}
    if is_async:
        asyncio.run(Worker(queue.name, handler=handle_async, **options).run(until_empty=True))
    else:
        sync.Worker(queue.name, handler=handle, **options).run(until_empty=True)
    assert deliveries == [1, 2]


@both
@pytest.mark.nightly_variants
def test_slow_and_pausing_jobs_block_no_others_and_stopping_the_worker_settles_them(queue, kind, gate):
    deliveries = []

    def handle(job):
        deliveries.append(job.deliveries)
        if job.value == b"slow":
            gate.wait()
        if job.value == b"fails":
            raise OSError

    queue.put(b"slow", b"quick", b"fails", b"fails", *[b"quick"] * 20)
    with queue.working(handle, kind, concurrency=2, retry_after_s=400) as worker:
        queue.wait_until_left(3)
        worker.stop()
        gate.set()
    assert deliveries == [1] * 24
    assert queue.take(2) == [(b"fails", 2)] * 2
    queue.wait_until_left(0)


@both
@pytest.mark.nightly_variants
def test_job_worker_takes_only_jobs_it_can_start_and_releases_unfinished_ones(queue, kind, gate):
    started = []
    queue.put(b"x")
    with queue.working(lambda job: (started.append(job), gate.wait()), kind, concurrency=4, stop_timeout_s=0):
        until(lambda: started)
        queue.put(*[b"x"] * 9)
        until(lambda: len(started) == 4)
        assert queue.take(6) == [(b"x", 1)] * 6
    assert (len(started), queue.take(4)) == (4, [(b"x", 2)] * 4)


def test_cancelling_a_worker_cancels_and_releases_its_running_jobs(queue, caplog):
    async def main():
        started = asyncio.Queue()

        async def handle(job):
            started.put_nowait(asyncio.current_task())
            await asyncio.Event().wait()

        worker = Worker(queue.name, group=queue.name, handler=handle, concurrency=3, **queue.login)
        running = asyncio.create_task(worker.run())
        job = await started.get()
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running
        assert job.done()

    queue.put(b"x")
    asyncio.run(main())
    assert queue.take(1) == [(b"x", 2)]
    assert caplog.text.count(f"{queue.name}-0@0 is cut off") == 1


@both
def test_job_worker_logs_only_the_job_that_its_stop_cuts_off(queue, kind, gate, caplog):
    queue.put(b"quick", b"long")
    started = []

    def handle(job):
        started.append(job)
        if job.value == b"long":
            gate.wait()

    with queue.working(handle, kind, stop_timeout_s=0):
        until(lambda: len(started) == 2)
    assert re.findall(r"(\S+) is cut off", caplog.text) == [f"{queue.name}-0@1"]


def test_until_empty_logs_a_delayed_job_and_still_waits_for_it(queue, caplog, monkeypatch):
    monkeypatch.setattr(slots, "QUIET_S", 1000)
    queue.set({"share.jobs.enable": "true"})
    queue.put(b"now")
    queue.drain(print)
    assert "waits for" not in caplog.text

    with sync.Producer(**queue.login) as producer:
        producer.send(queue.name, b"later", delay=7200)
    worker, run = with_threads(queue.name, group=queue.name, handler=print, **queue.login)
    ended = in_thread(lambda: run(until_empty=True))
    try:
        until(lambda: "1 delayed" in caplog.text)
        with admin_of(queue.broker) as admin:
            due = datetime.fromtimestamp(admin.group(queue.name).jobs.next_due_ms / 1000, UTC)
        assert f"{due:%H:%M:%S}" in caplog.text
        assert not ended.done()
    finally:
        worker.stop()
        ended.result(60)
    assert caplog.text.count("waits for") == 1


def test_until_empty_logs_the_job_of_another_worker_and_returns_after_it(queue, gate, caplog, monkeypatch):
    monkeypatch.setattr(slots, "QUIET_S", 0.1)
    queue.put(b"long")
    started = threading.Event()
    with queue.working(lambda job: (started.set(), gate.wait())):
        until(started.is_set)
        ended = in_thread(lambda: queue.drain(print))
        until(lambda: "1 running" in caplog.text)
        assert not ended.done()
        gate.set()
        ended.result(60)


def test_job_worker_retry_pauses_end_before_the_lock_and_an_overlong_job_is_logged(queue, gate, caplog):
    queue.set({LOCK: "1000"})
    queue.put(b"fails", b"slow")
    with queue.working(lambda job: gate.wait() if job.offset else 1 / 0, concurrency=2, retry_after_s=400):
        until(lambda: "@1 has outlasted its lock of 1 s" in caplog.text and "released in" in caplog.text)
        gate.set()
    assert max(map(float, re.findall(r"released in (\S+)", caplog.text))) <= 0.8


def test_hung_job_occupies_one_worker_slot_however_often_its_lock_expires(queue, gate):
    started = []
    queue.set({LOCK: "300", "share.delivery.count.limit": "3"})
    queue.put(b"hangs")
    with queue.working(lambda job: (started.append(job.value), job.offset or gate.wait()), concurrency=2):
        assert queue.dead(1) == {b"hangs"}
        queue.put(b"quick")
        until(lambda: b"quick" in started)
        gate.set()
    assert started.count(b"hangs") == 1


def test_job_worker_time_limit_cancels_an_async_job(queue, caplog):
    ended = []

    async def hang(job):
        try:
            await asyncio.Event().wait()
        finally:
            ended.append(job.deliveries)

    queue.set({"share.delivery.count.limit": "2"})
    queue.put(b"hangs")
    options = {"time_limit_s": 0.05, "retry_after_s": 0, **queue.login}
    asyncio.run(Worker(queue.name, group=queue.name, handler=hang, **options).run(until_empty=True))
    assert ended == [1, 2] and queue.dead(1) == {b"hangs"}
    assert "has run for more than 0.05 s" in caplog.text and ", in hang" in caplog.text


def test_job_worker_thread_past_its_time_limit_keeps_its_slot_until_no_slot_is_left(queue, gate):
    started = []

    def handle(job):
        started.append(job.value)
        if job.value != b"quick":
            gate.wait()

    queue.put(b"hangs")
    options = {"time_limit_s": 1, "retry_after_s": 0, "concurrency": 2, **queue.login}
    ended = in_thread(sync.Worker(queue.name, group=queue.name, handler=handle, **options).run)
    assert queue.dead(1) == {b"hangs"}
    queue.put(b"quick", b"hangs too")
    with pytest.raises(JobTimedOut, match="all slots"):
        ended.result(60)
    assert started == [b"hangs", b"quick", b"hangs too"]
    assert queue.take(1) == [(b"hangs too", 2)]


@both
@pytest.mark.nightly_variants
def test_job_worker_run_until_empty_handles_retries_and_new_jobs_but_no_uncommitted_ones(queue, kind):
    ran = []

    def handle(job):
        ran.append(job.value)
        if job.value == b"committed" and job.deliveries == 1:
            raise OSError
        if job.value == b"further":
            return
        plain.send(queue.name, b"further", partition=1)

    queue.admin.add_partitions(queue.name, 3)
    with (
        sync.Producer(**queue.login) as plain,
        sync.Producer(transactional_id=queue.name, **queue.login) as shop,
    ):
        with pytest.raises(LookupError), shop.transaction():
            shop.send(queue.name, b"aborted", partition=0)
            raise LookupError
        with shop.transaction():
            shop.send(queue.name, b"committed", partition=0)
        with shop.transaction():
            shop.send(queue.name, b"open", partition=0)
            queue.drain(handle, kind, retry_after_s=0.3)
    assert ran == [b"committed", b"committed", b"further"]
    assert queue.take(1) == [(b"open", 1)]


def test_job_worker_decodes_jobs_with_schemas_and_encrypted_payloads(queue, tmp_path, caplog):
    (keyring := keyring_at(str(tmp_path / "keys"))).create()
    jobs = []
    with Payloads(keyring) as payloads, socket.socket() as nobody:
        options = {"values": Avro('"long"'), "payloads": payloads, "admin_url": queue.broker.admin_url()}
        with sync.Producer(**queue.login | options) as producer:
            producer.send(queue.name, 7, key="k", headers={"h": "v"})
            producer.send(queue.name, 8)
        nobody.bind(("127.0.0.1", 0))
        cut = {"values": Avro(), "admin_url": f"https://127.0.0.1:{nobody.getsockname()[1]}"}
        with queue.working(jobs.append, **options | cut):
            until(lambda: "no schema or key" in caplog.text)
        with queue.working(jobs.append, **options):
            queue.wait_until_left(0)
    assert [(job.value, job.deliveries) for job in jobs] == [(7, 2), (8, 1)]
    assert (jobs[0].key, jobs[0].headers) == (b"k", [("h", b"v")])


def test_job_worker_with_the_wrong_kind_of_handler_accepts_no_job(queue):
    queue.put(b"x")
    with pytest.raises(Refused, match="must not be async"):
        queue.run(lambda job: asyncio.sleep(0))
    with pytest.raises(Refused, match="must be async"):
        asyncio.run(Worker(queue.name, group=queue.name, handler=id, **queue.login).run())
    with pytest.raises(SystemExit):
        queue.run(sys.exit)
    assert queue.take(1) == [(b"x", 4)]


def test_job_worker_reports_missing_rights_and_keeps_existing_group_settings(queue, caplog):
    def allow(kind, operation):
        queue.admin.add_rules(
            Rule(f"User:{queue.name}", "*", kind, queue.name, "literal", operation, "allow")
        )

    with pytest.raises(Refused, match="missing"):
        sync.Worker("missing", group="g", handler=print, **queue.login).run()
    with pytest.raises(Refused, match="settings are refused"):
        queue.run(settings={"no.such": 1})
    queue.admin.put_user(*(auth := (queue.name, "Wonder-land 42!")))
    queue.put(b"x")
    allow("topic", "describe")
    with pytest.raises(NotAllowed, match="for this group"):
        queue.run(auth=auth)
    allow("group", "read")
    with pytest.raises(NotAllowed, match=r"(?i)topic"):
        queue.run(auth=auth)
    allow("topic", "read")
    with queue.working(print, auth=auth):
        queue.wait_until_left(0)
    assert "lacks DescribeConfigs" in caplog.text
    allow("group", "describe-configs")
    queue.admin.alter_group(queue.name, removed=["share.isolation.level"])
    queue.drain(print, auth=auth)
    assert caplog.text.count("runs the jobs of aborted") == 1
    queue.set({"share.isolation.level": "read_uncommitted"})
    queue.admin.alter_group(
        queue.name, removed=["share.auto.offset.reset", "errors.deadletterqueue.topic.name"]
    )
    with pytest.raises(NotAllowed, match="would skip the jobs"):
        queue.run(auth=auth)
    queue.set({"share.auto.offset.reset": "latest"})
    with queue.working(print):
        until(lambda: "drops jobs" in caplog.text)
    assert queue.admin.group_settings(queue.name)["share.auto.offset.reset"] == "latest"
    assert queue.admin.group_settings(queue.name)["share.isolation.level"] == "read_uncommitted"


def test_job_worker_refuses_the_name_of_an_existing_consumer_group(queue):
    queue.put(b"x")
    with sync.Consumer(
        queue.name, group=queue.name, settings={"group.protocol": "consumer"}, **queue.login
    ) as other:
        next(other)
        with pytest.raises(Refused, match=queue.name):
            queue.run()


PROGRAM = """
import asyncio, os, signal
from rivven_client import TLS, Refused, Worker, sync

def run():
    asyncio.run(worker.run()) if {asynchronous} else worker.run()

def handle(job):
    if not (child := os.fork()):
        try:
            run()
        except Refused as refusal:
            print("forked" in refusal.reason, flush=True)
        signal.raise_signal(signal.SIGTERM)
        os._exit(0)
    print(os.waitpid(child, 0)[1] == signal.SIGTERM, flush=True)
    os.read(0, 1)

signal.signal(signal.SIGINT, signal.default_int_handler)
kind = Worker if {asynchronous} else sync.Worker
handler = (lambda job: asyncio.to_thread(handle, job)) if {asynchronous} else handle
worker = kind({name!r}, group={name!r}, handler=handler, stop_timeout_s=400, **{login!r})
run()
"""


@pytest.mark.parametrize(("asynchronous", "twice"), [(False, False), (True, False), (False, True)])
@pytest.mark.nightly_variants
def test_job_worker_program_stops_on_sigterm_and_releases_its_job_on_a_second_signal(
    queue, asynchronous, twice
):
    queue.put(b"x")
    code = PROGRAM.format(asynchronous=asynchronous, name=queue.name, login=scram_login_of(queue.broker))
    with subprocess.Popen(
        [sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as program:
        try:
            assert program.stdout.readline() == program.stdout.readline() == b"True\n"
            program.terminate()
            program.send_signal(signal.SIGINT) if twice else program.stdin.close()
            assert program.wait(60) == 0
        finally:
            program.kill()
    if twice:
        assert queue.take(1) == [(b"x", 2)]
    queue.wait_until_left(0)


@pytest.mark.nightly
@both
def test_job_worker_survives_a_broker_restart_and_fails_when_the_broker_stays_down(
    tmp_path, kind, gate, caplog
):
    with ShippedBroker(tmp_path, settings=SETTINGS) as broker:
        queue, seen, members = Queue(broker), [], NewThreads("rivven-worker")
        queue.set({LOCK: "3000"})
        queue.put(b"before")
        with queue.working(lambda job: (seen.append(job.value), gate.wait()), kind):
            until(lambda: seen)
            broker.kill()
            gate.set()
            until(lambda: "waiting for a broker" in caplog.text)
            broker.start()
            queue.put(b"after")
            until(lambda: b"after" in seen)
            queue.wait_until_left(0)
            broker.signal(signal.SIGSTOP)  # The stop must not wait for it for ever.
        broker.kill()
        with pytest.raises(Unavailable):
            queue.run()
        broker.start()  # The share consumers cannot close without it.
        members.until_ended()


def test_job_worker_that_stops_just_after_its_first_assignment_closes_its_share_consumer(caplog):
    members = NewThreads("rivven-worker")
    caplog.set_level("DEBUG", "rivven_client.librdkafka")
    with Broker(queues=["jobs"]) as broker:
        joining = broker.slow(0.5, "ShareGroupHeartbeat")
        worker = sync.Worker(
            "jobs", group="jobs", handler=print, settings={"debug": "cgrp"}, **broker.settings_for("rivven")
        )
        ended = in_thread(worker.run)
        try:
            until(lambda: joining.met)
            broker.slow(1.5, "Metadata")
            until(lambda: "Metadata not found for the assigned topic id" in caplog.text, 20)
        finally:
            worker.stop()
        ended.result(60)
        assert "without the broker's answer" not in caplog.text
        members.until_ended()


@pytest.mark.nightly
def test_job_worker_keeps_working_when_its_share_group_is_at_the_member_limit(tmp_path, gate, caplog):
    with ShippedBroker(tmp_path, settings=SETTINGS | {"group.share.max.size": 1}) as broker:
        queue, seen = Queue(broker), []
        queue.put(b"x")
        with queue.working(lambda job: (seen.append(job), gate.wait()), concurrency=2):
            until(lambda: "the group is full" in caplog.text)
            queue.put(b"y")
            gate.set()
            until(lambda: len(seen) == 2)


@pytest.mark.nightly
def test_job_worker_raises_not_allowed_when_its_user_is_deleted(queue):
    queue.admin.put_user(*(auth := (queue.name, "Wonder-land 42!")))
    for kind in ("topic", "group"):
        queue.admin.add_rules(Rule(f"User:{queue.name}", "*", kind, queue.name, "literal", "all", "allow"))
    queue.put(b"x")
    with pytest.raises(NotAllowed):
        queue.run(lambda job: queue.admin.delete_user(queue.name), auth=auth)


@pytest.mark.nightly
def test_job_worker_waits_for_a_half_written_certificate_file_to_be_completed(queue, tmp_path, caplog):
    (ca := tmp_path / "ca.pem").write_bytes(whole := queue.broker.connection().ca.read_bytes())
    queue.put(b"x")
    with queue.working(print, tls=TLS(ca)):
        queue.wait_until_left(0)
        ca.write_bytes(whole[:100])
        until(lambda: "no member can be added" in caplog.text)
        ca.write_bytes(whole)
        queue.put(b"y")
        queue.wait_until_left(0)


def test_job_worker_of_a_tenant_receives_jobs_with_masked_fields(broker):
    tenant, seen = make_tenant(broker, "acme"), []
    queue = Queue(tenant)
    queue.put(b'{"card": "4111-1111-1111-1111", "item": "tea"}')
    mask = {"name": "cards", "topics": [queue.name], "type": "MaskField", "config": {"fields": ["card"]}}
    with tenant.admin() as admin:
        admin.apply_data_rules([mask])
        admin.alter_group(queue.name, {"share.jobs.masked": "warn"})
        password = admin.api.post("/v1/users", {"name": "worker"})["password"]
        admin.create_role("worker", {f"topic:{queue.name}": ["consume"], f"group:{queue.name}": ["*"]})
        admin.grant("worker", "user:worker")

    def reject(job):
        seen.append(job.value)
        raise Reject("no card")

    with queue.working(reject, values=JSON, auth=("worker@acme/prod", password)):
        assert queue.dead(1) == {None}
    assert [(job["item"], "4111" in job["card"]) for job in seen] == [("tea", False)]


@pytest.mark.parametrize("concurrency", [1, 7])
def test_worker_runs_each_job_of_a_large_batch_once(queue, concurrency):
    values, jobs = [b"%03d" % number * 100 for number in range(120)], []
    queue.put(*values)
    queue.drain(jobs.append, concurrency=concurrency)
    assert sorted((job.offset, job.value, job.deliveries) for job in jobs) == [
        (offset, value, 1) for offset, value in enumerate(values)
    ]
