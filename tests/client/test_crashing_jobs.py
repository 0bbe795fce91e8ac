"""A job that may have killed a worker gets a worker to itself, and an ordinary failing job does not."""

import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import ExitStack

import pytest

from rivven.groups.share.delivery import SPARE_DELIVERIES_MAX
from rivven.protocol import messages as m
from rivven_client.jobs import crash_suspects as job_suspects
from rivven_client.jobs.crash_suspects import WORKER_RACK
from tests.conformance.client import Client
from tests.conformance.sharing import RELEASE, Sharer, ask, configure
from tests.features.dead_letters.queues import letters, queue
from tests.shipped.broker import ShippedBroker
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.tenants import admin_of
from tests.shipped.waiting import until
from tests.shipped.workers import login_of, scram_login_of, working

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

SETTINGS = {"offsets.topic.num.partitions": 1, "group.share.min.record.lock.duration.ms": 1000}
CRASHED = 9

PROGRAM = """
import os, time
from rivven_client import TLS, sync

def handle(job):
    if job.value == b"fatal":
        time.sleep(0.5)
        os._exit({crashed})
    time.sleep(1.5)

sync.Worker({name!r}, group={name!r}, handler=handle, concurrency=10, **{login!r}).run()
"""

GATED_PROGRAM = """
import os, time
from pathlib import Path
from rivven_client import TLS, sync
from rivven_client.jobs import crash_suspects as job_suspects

job_suspects.PATIENCE_S = {patience_s}
directory = Path({directory!r})

def handle(job):
    name = job.value.decode()
    with (directory / "begun").open("a") as begun:
        begun.write(f"{{name}}:{{job.deliveries}} ")
    while not (directory / name).exists():
        time.sleep(0.02)
    if name.startswith("fatal"):
        time.sleep({fatal_s})
        os._exit({crashed})

sync.Worker({name!r}, group={name!r}, handler=handle, concurrency=4, **{login!r}).run()
"""


@pytest.fixture(scope="module")
def current(tmp_path_factory):
    with PlainLoginBroker(tmp_path_factory.mktemp("broker"), settings=SETTINGS).unharmed() as running:
        yield running


class WornQueue:
    """A queue whose jobs can lose deliveries before a worker sees them, as they do when workers die."""

    def __init__(self, wire, broker, *values, limit, notes="true", lock_ms=60_000):
        self.wire, self.login, self.name = wire, login_of(broker), queue(wire, *values)
        self.scram_login = scram_login_of(broker)
        settings = {"jobs_enable": notes, "delivery_count_limit": limit, "record_lock_duration_ms": lock_ms}
        assert configure(wire, self.name, **settings) == 0
        self.member = Sharer(wire, self.name)

    def wear(self, first, last, deliveries):
        """Uses up that many deliveries of these offsets, but holds the last one until `release`."""
        for delivery in range(deliveries):
            if delivery:
                self.release(first, last)
            held = []
            while len(held) < last - first + 1:  # The more deliveries they have had, the fewer come at once.
                held += self.member.wait()
            assert len(held) == last - first + 1

    def release(self, first, last):
        assert self.member.acknowledge((first, last, RELEASE)) == 0

    def put(self, *values):
        self.wire.produced(self.name, *values)

    def is_empty(self):
        return self.member.progress()[1] == 0

    def working(self, handler, **options):
        return working(self.name, handler, concurrency=8, **self.login | options)


class Company:
    """A handler that notes which jobs ran together. A job named `long` runs until the gate opens."""

    def __init__(self, seconds=0.0):
        self.gate, self.begun, self.beside = threading.Event(), [], {}
        self._seconds, self._running, self._lock = seconds, set(), threading.Lock()

    def __call__(self, job):
        with self._lock:
            self._running.add(job.value)
            for value in self._running:
                self.beside.setdefault(value, set()).update(self._running - {value})
            self.begun.append((job.value, job.deliveries))
        if job.value == b"long":
            self.gate.wait(120)
        time.sleep(self._seconds)
        with self._lock:
            self._running.remove(job.value)


class SupervisedWorker:
    """A worker's process that is started again after each crash. A job runs until its gate is opened, and
    one named `fatal...` then kills the process.
    """

    def __init__(self, stack, jobs, directory, patience_s=60, fatal_s=0):
        self._stack, self._jobs, self._directory = stack, jobs, directory
        fields = {
            "name": jobs.name,
            "login": jobs.scram_login,
            "directory": str(directory),
            "crashed": CRASHED,
        }
        self._code = GATED_PROGRAM.format(patience_s=patience_s, fatal_s=fatal_s, **fields)
        (directory / "begun").touch()
        self._start()

    def _start(self):
        self.process = self._stack.enter_context(subprocess.Popen([sys.executable, "-c", self._code]))
        self._stack.callback(self.process.kill)

    def open(self, *names):
        for name in names:
            (self._directory / name).touch()

    def begun(self):
        return (self._directory / "begun").read_text().split()

    def crash(self, name):
        self.open(name)
        assert self.process.wait(60) == CRASHED

    def supervise_until(self, condition):
        def supervise():
            if self.process.poll() is not None:
                assert self.process.returncode == CRASHED
                self._start()
            return condition()

        until(supervise, 200, self.begun)

    def finish(self):
        """Returns the values of the dead letters, once the queue is empty."""
        self.supervise_until(self._jobs.is_empty)
        return sorted(letter["value"] for letter in letters(self._jobs.wire, self._jobs.name))


@pytest.fixture
def wire(current):
    with Client(current.connection()) as client:
        yield client


@pytest.mark.nightly_variants
@pytest.mark.parametrize("notes", ["false", "true"])
def test_job_that_kills_its_process_becomes_the_only_dead_letter(current, notes):
    with Client(current.connection()) as wire, ExitStack() as stack:
        jobs = WornQueue(wire, current, b"good", b"fatal", b"good", limit=3, notes=notes, lock_ms=6000)
        jobs.wear(0, 2, deliveries=1)
        jobs.release(0, 2)
        code = PROGRAM.format(crashed=CRASHED, name=jobs.name, login=jobs.scram_login)
        workers = []

        def supervise():
            if not workers or workers[-1].poll() == CRASHED:
                workers.append(stack.enter_context(subprocess.Popen([sys.executable, "-c", code])))
                stack.callback(workers[-1].kill)
            assert workers[-1].poll() in (None, CRASHED)
            return jobs.is_empty()

        until(supervise, 200)
        assert [letter["value"] for letter in letters(wire, jobs.name)] == [b"fatal"]


def test_suspects_run_one_at_a_time_and_their_wait_costs_no_delivery(current):
    handler = Company(seconds=0.3)
    suspects = [b"a", b"b", b"c", b"d"]
    with Client(current.connection()) as wire:
        jobs = WornQueue(wire, current, *suspects, limit=5)
        jobs.wear(0, 3, deliveries=4)
        jobs.release(0, 3)
        jobs.put(b"new")
        with jobs.working(handler):
            until(jobs.is_empty)
    assert sorted(handler.begun) == [*((value, 5) for value in suspects), (b"new", 1)]
    assert not any(handler.beside.values())


@pytest.mark.parametrize("failures", [5, 8])
def test_jobs_that_have_raised_in_another_worker_run_side_by_side(current, wire, failures):
    jobs = WornQueue(wire, current, b"a", b"b", b"c", b"d", limit=10)
    jobs.wear(0, 3, deliveries=failures)
    jobs.release(0, 3)
    jobs.put(b"new")
    together, begun = threading.Barrier(5), []

    def handle(job):
        together.wait(25)  # Less than a suspect's patience.
        begun.append(job.deliveries)

    with jobs.working(handle):
        until(lambda: len(begun) == 5 or together.broken)
    assert sorted(begun) == [1, *[failures + 1] * 4]


def test_job_of_a_plain_share_group_is_a_suspect_before_its_last_delivery(current, wire, caplog):
    caplog.set_level("INFO", "rivven_client")
    jobs = WornQueue(wire, current, b"suspect", limit=10, notes="false")
    jobs.wear(0, 0, deliveries=5)
    jobs.release(0, 0)
    with jobs.working(Company()):
        until(jobs.is_empty)
    assert has_arrived(caplog, jobs, 0)


@pytest.mark.nightly
def test_neighbours_of_a_job_that_kills_its_worker_start_at_most_ten_times(current, wire, tmp_path):
    """The neighbours end only after nine crashes, so each of those may hit them."""
    jobs = WornQueue(wire, current, b"good-a", b"fatal", b"good-b", limit=10, lock_ms=2000)
    with ExitStack() as stack:
        worker = SupervisedWorker(stack, jobs, tmp_path, fatal_s=0.5)
        worker.open("fatal")
        worker.supervise_until(lambda: "fatal:9" in worker.begun())
        assert worker.process.wait(60) == CRASHED
        worker.open("good-a", "good-b")
        assert worker.finish() == [b"fatal"]
    starts = Counter(each.partition(":")[0] for each in worker.begun())
    assert max(starts["good-a"], starts["good-b"]) <= 10


def has_arrived(caplog, jobs, offset):
    return f"{jobs.name}-0@{offset} is in delivery" in caplog.text


def test_suspect_waits_for_a_running_job_and_the_worker_takes_no_new_one(current, wire, caplog):
    caplog.set_level("INFO", "rivven_client")
    jobs, handler = WornQueue(wire, current, b"suspect", limit=3), Company()
    jobs.wear(0, 0, deliveries=2)
    jobs.put(b"long")
    with jobs.working(handler), ExitStack() as stack:
        stack.callback(handler.gate.set)
        until(lambda: handler.begun)
        jobs.release(0, 0)
        until(lambda: has_arrived(caplog, jobs, 0))
        jobs.put(b"new")
        time.sleep(0.5)  # Time in which a wrong worker would start either job.
        handler.gate.set()
        until(jobs.is_empty)
    assert handler.begun == [(b"long", 1), (b"suspect", 3), (b"new", 1)]
    assert not any(handler.beside.values())


@pytest.mark.parametrize("reason", ["the wait is over", "no notes", "a stop"])
def test_suspect_starts_beside_a_running_job_if_it_cannot_wait(current, wire, caplog, monkeypatch, reason):
    caplog.set_level("INFO", "rivven_client")
    if reason == "the wait is over":
        monkeypatch.setattr(job_suspects, "PATIENCE_S", 0.2)
    notes = "false" if reason == "no notes" else "true"
    jobs, handler = WornQueue(wire, current, b"suspect", limit=3, notes=notes), Company()
    jobs.wear(0, 0, deliveries=2)
    jobs.put(b"long")
    with jobs.working(handler) as worker, ExitStack() as stack:
        stack.callback(handler.gate.set)
        until(lambda: handler.begun)
        jobs.release(0, 0)
        until(lambda: has_arrived(caplog, jobs, 0))
        if reason == "a stop":
            worker.stop()
        until(lambda: (b"suspect", 3) in handler.begun)
    assert handler.beside[b"suspect"] == {b"long"}


def test_job_that_raises_in_this_worker_waits_for_no_other_job(current, wire):
    jobs, company, failures = WornQueue(wire, current, b"long", b"failing", limit=5), Company(), []

    def handle(job):
        if job.value == b"failing":
            failures.append(job.deliveries)
            raise OSError
        company(job)

    with jobs.working(handle, retry_after_s=0), ExitStack() as stack:
        stack.callback(company.gate.set)
        until(lambda: letters(wire, jobs.name))
        jobs.put(b"new")
        until(lambda: (b"new", 1) in company.begun)
    assert failures == [1, 2, 3, 4, 5]
    assert company.beside[b"new"] == {b"long"}


def running(broker, jobs):
    with admin_of(broker) as admin:
        return admin.group(jobs.name).jobs.running


@pytest.mark.nightly
@pytest.mark.parametrize("moment", ["while it waits", "while it runs"])
def test_last_delivery_is_repeated_if_a_job_that_is_no_suspect_kills_its_worker(
    current, wire, tmp_path, moment
):
    jobs = WornQueue(wire, current, b"worn", limit=2)
    jobs.wear(0, 0, deliveries=1)
    assert configure(wire, jobs.name, record_lock_duration_ms=3000) == 0  # The lock that is held stays long.
    jobs.put(b"fatal")
    with ExitStack() as stack:
        worker = SupervisedWorker(stack, jobs, tmp_path, patience_s=1 if moment == "while it runs" else 60)
        until(lambda: "fatal:1" in worker.begun())
        jobs.release(0, 0)
        until(lambda: running(current, jobs) == 2)
        if moment == "while it runs":
            until(lambda: "worn:2" in worker.begun())
        worker.crash("fatal")
        worker.open("worn")
        assert worker.finish() == [b"fatal"]
    assert "worn:3" in worker.begun()


@pytest.mark.nightly
def test_two_slow_culprits_become_dead_letters_although_they_outlast_their_patience(current, wire, tmp_path):
    jobs = WornQueue(wire, current, b"fatal-a", b"good", b"fatal-b", limit=2, lock_ms=2000)
    with ExitStack() as stack:
        worker = SupervisedWorker(stack, jobs, tmp_path, patience_s=1, fatal_s=3)
        worker.open("fatal-a", "fatal-b")
        until(lambda: "good:1" in worker.begun())
        assert worker.process.wait(60) == CRASHED
        worker.open("good")
        assert worker.finish() == [b"fatal-a", b"fatal-b"]
    assert "fatal-a:3" in worker.begun() or "fatal-b:3" in worker.begun(), "no culprit has outlasted it"


@pytest.mark.nightly
def test_insured_lock_and_the_lock_of_a_culprit_keep_their_meaning_across_a_restart(tmp_path):
    with ShippedBroker(tmp_path / "broker", settings=SETTINGS) as broker, ExitStack() as stack:
        with Client(broker.connection()) as wire:
            jobs = WornQueue(wire, broker, b"worn", b"fatal", limit=2)
            jobs.wear(0, 1, deliveries=1)
            assert configure(wire, jobs.name, record_lock_duration_ms=5000) == 0
            jobs.release(1, 1)
            worker = SupervisedWorker(stack, jobs, tmp_path)
            until(lambda: "fatal:2" in worker.begun())
            jobs.release(0, 0)
            dying = Sharer(wire, jobs.name)
            dying.beat(rack_id=WORKER_RACK)
            assert dying.wait() == [(b"worn", 2)]
            broker.kill()
        worker.crash("fatal")
        worker.open("worn")
        broker.start()
        with Client(broker.connection()) as jobs.wire:
            jobs.member.client = jobs.wire
            assert worker.finish() == [b"fatal"]
    assert worker.begun() == ["fatal:2", "worn:3"]


@pytest.mark.nightly
def test_jobs_that_run_far_longer_than_the_patience_outlive_a_culprit(current, wire, tmp_path):
    """The good jobs end only once the culprit has had two spare deliveries, so crashes hit theirs too."""
    jobs = WornQueue(wire, current, b"good-a", b"fatal", b"good-b", limit=2, lock_ms=2000)
    with ExitStack() as stack:
        worker = SupervisedWorker(stack, jobs, tmp_path, patience_s=0.25, fatal_s=0.5)
        worker.open("fatal")
        worker.supervise_until(lambda: "fatal:4" in worker.begun() or letters(wire, jobs.name))
        worker.open("good-a", "good-b")
        assert worker.finish() == [b"fatal"]


def test_worker_with_its_own_rack_keeps_it_and_still_asks_for_insured_locks(current, wire):
    jobs, company = WornQueue(wire, current, b"job", limit=2), Company()
    with jobs.working(company, settings={"client.rack": "north"}):
        until(lambda: company.begun)
        group = ask(wire, m.ShareGroupDescribeRequest(group_ids=[jobs.name])).groups[0]
    assert {member.rack_id for member in group.members} == {None, f"north {WORKER_RACK}"}


@pytest.mark.parametrize(("rack", "deliveries"), [(WORKER_RACK, SPARE_DELIVERIES_MAX), (None, 2)])
def test_member_that_never_takes_the_blame_gets_a_bounded_number_of_deliveries(
    current, wire, rack, deliveries
):
    jobs = WornQueue(wire, current, b"job", limit=2)
    jobs.member.beat(rack_id=rack)
    for delivery in range(1, deliveries + 1):
        assert jobs.member.wait() == [(b"job", delivery)]
        jobs.release(0, 0)
    assert [letter["value"] for letter in until(lambda: letters(wire, jobs.name))] == [b"job"]


def test_stop_does_not_end_the_last_attempt_of_a_job_that_is_no_suspect(current, wire):
    jobs, company = WornQueue(wire, current, b"long", limit=2), Company()

    def handle(job):
        if job.deliveries == 1:
            raise OSError
        company(job)

    with ExitStack() as stack:
        stack.callback(company.gate.set)
        with jobs.working(handle, retry_after_s=0, stop_timeout_s=0):
            until(lambda: company.begun)
        assert jobs.member.wait() == [(b"long", 3)]


@pytest.mark.nightly_variants
@pytest.mark.parametrize("notes", ["true", "false"])
@pytest.mark.parametrize("parent", ["a suspect", "failed here"])
def test_lone_worker_runs_the_child_for_which_a_last_delivery_waits(current, monkeypatch, notes, parent):
    monkeypatch.setattr(job_suspects, "PATIENCE_S", 0.2 if parent == "a suspect" else 1000)
    child_done, waiting = threading.Event(), []

    def handle(job):
        if job.value == b"child":
            child_done.set()
        elif job.deliveries < 3:
            raise OSError
        else:
            waiting.append(job.deliveries)
            child_done.wait(120)

    with Client(current.connection()) as wire:
        jobs = WornQueue(wire, current, b"parent", limit=3, notes=notes)
        if parent == "a suspect":
            jobs.wear(0, 0, deliveries=2)
            jobs.release(0, 0)
        with jobs.working(handle, retry_after_s=0), ExitStack() as stack:
            stack.callback(child_done.set)
            until(lambda: waiting)
            jobs.put(b"child")
            until(jobs.is_empty)
        assert waiting == [3]
        assert letters(wire, jobs.name) == []
