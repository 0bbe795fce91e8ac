"""The blocking clients as a web server uses them: shared by threads, and under gevent."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing

import pytest

from rivven.testing import Broker
from rivven_client import Producer, Refused, sync
from rivven_client.producer.core import Sender
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def broker():
    with Broker(topics=["held", "shared", "green", "flushed"]) as running:
        yield running


@pytest.fixture
def nobody():
    with socket.socket() as held:  # bound, but nobody listens
        held.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{held.getsockname()[1]}"


def test_thread_sends_while_another_is_inside_librdkafkas_poll(broker):
    polling, over = threading.Event(), threading.Event()

    def hold_the_poller(_statistics):
        polling.set()
        over.wait()

    def send_until_held():
        while not polling.is_set():
            producer.send("held", b"first")

    settings = {"stats_cb": hold_the_poller, "statistics.interval.ms": 100}
    login = broker.settings_for("rivven")
    with sync.Producer(settings=settings, **login) as producer, ThreadPoolExecutor(2) as threads:
        try:
            first = threads.submit(send_until_held)
            until(polling.is_set)
            second = threads.submit(producer.send, "held", b"second")
            until(lambda: b"second" in [record.value for record in broker.records("held")])
        finally:
            polling.set()
            over.set()
        first.result()
        second.result()


def test_threads_that_share_a_producer_each_get_the_offset_of_their_own_record(broker):
    values = [b"%d" % number for number in range(400)]
    with sync.Producer(**broker.settings_for("rivven")) as producer, ThreadPoolExecutor(16) as threads:
        offsets = list(threads.map(lambda value: producer.send("shared", value).offset, values))
    written = [record.value for record in broker.records("shared")]
    assert [written[offset] for offset in offsets] == values
    assert len(written) == len(values)


def test_flush_waits_for_a_record_that_another_thread_is_passing_to_librdkafka(broker, monkeypatch):
    hand_over, passing, go_on, tries = Sender._hand_over, threading.Event(), threading.Event(), []

    def wait_for_room_once(*given):
        tries.append(given)
        if len(tries) == 1:
            return False
        passing.set()
        go_on.wait(60)
        return hand_over(*given)

    def flush_and_read():
        producer.flush()
        return [record.value for record in broker.records("flushed")]

    monkeypatch.setattr(Sender, "_hand_over", wait_for_room_once)
    with sync.Producer(**broker.settings_for("rivven")) as producer, ThreadPoolExecutor(2) as threads:
        try:
            threads.submit(producer.send, "flushed", b"held back")
            until(passing.is_set)
            flushed = threads.submit(flush_and_read)
            wait([flushed], timeout=0.3)  # Only a flush that returns too early ends this.
        finally:
            go_on.set()
        assert b"held back" in flushed.result()


@pytest.mark.parametrize("kind", [sync.Producer, sync.PipelinedClient])
def test_flush_does_not_wait_for_a_record_that_another_thread_sends_meanwhile(broker, kind):
    """The later record's topic does not exist, so it waits until the producer is closed."""
    settings = {"allow.auto.create.topics": False, "topic.metadata.propagation.max.ms": 600_000}
    producer = kind(settings=settings, **broker.settings_for("rivven"))
    send = producer.send if kind is sync.Producer else producer.submit
    with ThreadPoolExecutor(3) as threads:
        try:
            with broker.slow(60, "Produce") as slow:
                threads.submit(send, "flushed", b"earlier")
                until(lambda: slow.met)
                flushed = threads.submit(producer.flush)
                until(lambda: producer._sender.flushes)
                threads.submit(send, "missing", b"later")
                until(lambda: len(producer) == 2)
                assert not flushed.done()
            broker.cut()  # The answer is still held, so make the producer repeat its request.
            flushed.result(60)
            assert len(producer) >= 1
        finally:
            producer.close(0)


def test_flush_waits_for_the_record_that_its_own_failure_callback_sends(broker):
    def send_a_smaller_one(_failure, _record):
        with pytest.raises(Refused):  # The next call raises the failure, and sends nevertheless.
            client.submit("flushed", b"smaller")

    client = sync.PipelinedClient(on_failure=send_a_smaller_one, **broker.settings_for("rivven"))
    with closing(client), broker.fails("Produce", "INVALID_RECORD", times=1):
        client.submit("flushed", b"refused")
        client.flush()
        assert len(client) == 0
    assert b"smaller" in [record.value for record in broker.records("flushed")]


@pytest.mark.parametrize(
    ("kind", "options", "linger_ms"),
    [
        (sync.Producer, {}, 0),
        (Producer, {}, 0),
        (sync.PipelinedClient, {}, 1),
        (sync.Producer, {"linger_ms": 7}, 7),
        (sync.Producer, {"settings": {"linger.ms": 7}}, 7),
    ],
)
def test_only_a_pipeline_lingers_unless_the_program_asks(nobody, kind, options, linger_ms):
    sender = kind(servers=nobody, tls=False, **options)._sender
    sender.close()
    assert sender._settings["linger.ms"] == linger_ms


UNDER_GEVENT = """
from gevent import monkey
monkey.patch_all()
import json, socket, sys, gevent
from rivven_client import ClientFailed, sync
login = dict(servers=sys.argv[1], tls=False)
"""


def run_under_gevent(program: str, servers: str):
    command = [sys.executable, "-c", UNDER_GEVENT + program, servers]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return json.loads(done.stdout)


HEALTHY = """
with sync.Producer(**login) as producer:
    sends = [gevent.spawn(producer.send, "green", b"later", delay=60) for _ in range(20)]
    offsets = sorted(send.get().offset for send in sends)
with sync.Producer(transactional_id="green", **login) as producer, producer.transaction():
    offsets.append(producer.send("green", b"committed").offset)
with sync.Admin(**login) as admin:
    admin.create_topic("made")
    print(json.dumps([offsets, "made" in [topic.name for topic in admin.topics()]]))
"""


def test_delayed_sends_transactions_and_admin_calls_work_under_gevent(broker):
    assert run_under_gevent(HEALTHY, broker.bootstrap_servers) == [list(range(21)), True]


BROKER_DOWN = """
def turns_of_others(call):
    calling, turns = gevent.spawn(failure_of, call), 0
    while not calling.ready():
        gevent.sleep(0.001)
        turns += 1
    assert calling.get()
    return turns

def failure_of(call):
    try:
        call()
    except ClientFailed as failure:
        return failure

producer = sync.Producer(unreachable_after_s=1, **login)
transactional = sync.Producer(transactional_id="down", unreachable_after_s=1, **login)
admin = sync.Admin(timeout_s=1, **login)
silent = socket.create_server(("127.0.0.1", 0))
url = f"http://127.0.0.1:{silent.getsockname()[1]}"
cache = sync.Cache("green", timeout_s=1, admin_url=url, **login)
calls = {
    "send": lambda: producer.send("green", b"x"),
    "transaction": transactional.transaction().__enter__,
    "topics": admin.topics,
    "cache": lambda: cache.get("key"),
}
print(json.dumps({name: turns_of_others(call) for name, call in calls.items()}))
producer.close(), transactional.close(), admin.close()
"""


def test_other_greenlets_run_while_calls_wait_for_a_broker_that_is_down(nobody):
    """Each call waits for a second or more. If it did so in librdkafka, the others would get a few turns."""
    turns = run_under_gevent(BROKER_DOWN, nobody)
    assert min(turns.values()) > 20, turns
