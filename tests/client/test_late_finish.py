"""Jobs that finish after their lock has expired, against a real broker with short locks."""

import subprocess
import sys

import pytest

from rivven.errors import ErrorCode
from rivven_client import sync
from tests.conformance.client import Client
from tests.conformance.sharing import ACCEPT, Sharer, ask, configure, reset
from tests.conformance.transactional import worst
from tests.features.dead_letters.queues import copies, letters, note, queue
from tests.shipped.broker import ShippedBroker
from tests.shipped.waiting import until
from tests.shipped.workers import scram_login_of

pytestmark = [pytest.mark.slow, pytest.mark.timeout(200)]

SETTINGS = {"group.share.min.record.lock.duration.ms": 1, "offsets.topic.num.partitions": 1}
STALE = ErrorCode.INVALID_RECORD_STATE


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("broker"), settings=SETTINGS).unharmed() as running:
        yield running


@pytest.fixture
def wire(broker):
    with Client(broker.connection()) as client:
        yield client


def wait_for_expiry(broker, name):
    with sync.Admin(**scram_login_of(broker), admin_url=broker.admin_url()) as admin:
        until(lambda: admin.group(name).jobs.running == 0)


@pytest.fixture
def expired(broker, wire):
    def fetch(*values, jobs="true", **settings):
        """A queue, and a member whose locks on its jobs have expired. Later locks last long."""
        name = queue(wire, *values)
        assert configure(wire, name, jobs_enable=jobs, record_lock_duration_ms=50, **settings) == 0
        member = Sharer(wire, name)
        assert len(member.wait()) == len(values)
        wait_for_expiry(broker, name)
        assert configure(wire, name, record_lock_duration_ms=60_000) == 0
        return name, member

    return fetch


def test_late_accept_counts_only_in_a_group_of_jobs(expired):
    _, member = expired(b"a", b"b")
    assert member.acknowledge((0, 0, ACCEPT)) == member.acknowledge((1, 1, ACCEPT)) == 0
    assert member.progress() == (2, 0)
    _, member = expired(b"a", jobs="false")
    assert (member.acknowledge((0, 0, ACCEPT)), member.progress()) == (STALE, (0, 1))


def test_late_accept_counts_after_the_membership_has_ended_but_not_after_a_reset(wire, expired):
    name, member = expired(b"a", b"b")
    assert member.beat(member_epoch=-1).error_code == 0
    assert (note(wire, name, "accept"), member.progress()) == (0, (1, 1))
    assert worst(ask(wire, reset(member.names))) == 0
    before = member.progress()
    assert (note(wire, name, "accept", 1), member.progress()) == (STALE, before)


def test_late_accept_does_not_finish_a_job_that_another_member_has_taken(broker, wire, expired):
    name, member = expired(b"a")
    with Client(broker.connection()) as second:
        assert Sharer(second, name).wait()
        assert member.acknowledge((0, 0, ACCEPT)) == note(wire, name, "accept") == STALE
        assert note(wire, name, "release", delivery=2, pause_ms=600_000) == 0
        assert (note(wire, name, "accept"), member.progress()[1]) == (STALE, 1)


def test_expired_lock_of_a_worker_serves_only_that_worker(broker, wire, expired):
    name, member = expired(b"a")
    assert configure(wire, name, record_lock_duration_ms=50) == note(wire, name, "renew") == 0
    wait_for_expiry(broker, name)
    assert member.acknowledge((0, 0, ACCEPT)) == note(wire, name, "accept", worker="b") == STALE
    assert (note(wire, name, "accept", taken=True), member.progress()) == (0, (1, 0))


def test_late_accept_does_not_take_a_dead_letter_back(wire, expired):
    name, member = expired(b"a", delivery_count_limit=2)
    assert configure(wire, name, record_lock_duration_ms=50) == 0
    assert member.wait() and until(lambda: letters(wire, name))
    assert (note(wire, name, "accept", delivery=2), copies(member)) == (STALE, [b"a"])


BUSY_WORKER = """
import ctypes, time
from rivven_client import TLS
from rivven_client.sync import Worker

def handle(job):
    print("ran", flush=True)
    time.sleep({wait_s})  # Meanwhile the lock is renewed, and a second member fetches for a free slot.
    ctypes.PyDLL(None).sleep({busy_s})  # It keeps the interpreter's lock.

Worker({name!r}, group={name!r}, handler=handle, concurrency={slots}, **{login!r}).run(until_empty=True)
"""


@pytest.mark.parametrize(("slots", "wait_s", "busy_s"), [(1, 0, 3), (2, 2, 7)])
def test_job_that_holds_the_interpreter_beyond_its_lock_runs_once(broker, wire, slots, wait_s, busy_s):
    name = queue(wire, b"a")
    assert configure(wire, name, jobs_enable="true", record_lock_duration_ms=1000) == 0
    code = BUSY_WORKER.format(
        name=name, slots=slots, wait_s=wait_s, busy_s=busy_s, login=scram_login_of(broker)
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stdout, letters(wire, name)) == (0, "ran\n", []), done.stderr
