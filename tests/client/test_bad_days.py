"""The SDK says what is wrong: a broker that is not there, records left at the end, a client after a fork."""

from __future__ import annotations

import asyncio
import re
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import pytest

from rivven.testing import Broker
from rivven_client import TLS, Consumer, OutcomeUnknown, PipelinedClient, Producer, Unavailable, sync
from rivven_client.admin.groups import committed_offsets
from tests.shipped.broker import ShippedBroker
from tests.shipped.threads import background_calls
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def broker():
    with Broker(topics=["t", "left", "forked", "stopped"]) as running:
        yield running


@pytest.fixture
def nobody():
    with socket.socket() as held:  # bound, but nobody listens
        held.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{held.getsockname()[1]}"


def send(login):
    with sync.Producer(**login) as producer:
        producer.send("t", b"x", partition=0)


def submit(login):
    with sync.PipelinedClient(**login) as client:
        client.submit("t", b"x")


def transact(login):
    with sync.Producer(transactional_id="t", **login) as producer, producer.transaction():
        producer.send("t", b"x")


def consume(login):
    with sync.Consumer("t", group="g", **login) as consumer:
        next(consumer)


def read(login):
    with sync.Consumer("t", **login) as consumer:
        next(consumer)


async def send_async(login):
    async with Producer(**login) as producer:
        await producer.send("t", b"x")


async def submit_async(login):
    async with PipelinedClient(**login) as client:
        await client.submit("t", b"x")


async def transact_async(login):
    async with Producer(transactional_id="t", **login) as producer, producer.transaction():
        producer.send("t", b"x")


async def consume_async(login):
    async with Consumer("t", group="g", **login) as consumer:
        await anext(consumer)


def attempt(way, login):
    if (awaitable := way(login)) is not None:
        asyncio.run(awaitable)


def failures(*calls):
    """What each raises. They run at once, since each only waits."""
    with ThreadPoolExecutor(len(calls)) as threads:
        return [answer.exception() for answer in [threads.submit(call) for call in calls]]


def test_sdk_error_names_an_unreachable_broker_and_the_cause(broker, nobody):
    with Broker(tls=True) as encrypted:
        tls = TLS(encrypted.settings_for("confluent")["ssl.ca.location"])  # The system's CAs load slowly.
        days = [
            ({"servers": nobody, "tls": False}, "Connection refused"),
            ({"servers": broker.bootstrap_servers, "tls": tls}, "PLAINTEXT"),
            ({"servers": encrypted.bootstrap_servers, "tls": False}, "expect TLS"),
        ]
        ways = [
            send,
            submit,
            transact,
            consume,
            read,
            send_async,
            submit_async,
            transact_async,
            consume_async,
        ]
        cases = [(way, *day) for day in days for way in (ways if day is days[0] else ways[:5])]
        found = failures(*(partial(attempt, way, login) for way, login, _ in cases))
    for (way, login, cause), failure in zip(cases, found, strict=True):
        assert type(failure) is Unavailable, (way.__name__, failure)
        assert re.search(f"{login['servers']}.*{cause}", failure.reason), (way.__name__, failure)


@pytest.mark.nightly
def test_sdk_error_names_an_unreachable_advertised_address(tmp_path, nobody):
    listener = {"name": "plaintext", "bind": "127.0.0.1:0", "protocol": "plaintext", "advertised": nobody}
    with ShippedBroker(tmp_path, protocols=("plaintext",), extra={"listeners": [listener]}) as broker:
        login = {
            "servers": broker.connection("plaintext").bootstrap,
            "tls": False,
            "unreachable_after_s": 1.5,
        }
        for failure in failures(*(partial(way, login) for way in (send, transact, consume))):
            assert type(failure) is Unavailable and nobody in failure.reason, failure


def test_sdk_names_the_connection_problem_even_with_a_short_delivery_timeout(nobody):
    with pytest.raises(Unavailable, match=f"not sent.*{nobody}.*Connection refused"):
        send({"servers": nobody, "tls": False, "delivery_timeout_s": 1})


def patiently(consumer):
    """On a slow machine, connecting again may take longer than a hasty consumer waits."""

    def read():
        with suppress(Unavailable):
            return [next(consumer)]

    return until(read)[0]


def test_sdk_survives_a_broker_restart_and_reports_a_long_outage(tmp_path):
    with ShippedBroker(tmp_path, protocols=("plaintext",)) as broker:
        login = {"servers": broker.connection("plaintext").bootstrap, "tls": False}
        hasty, closing = login | {"unreachable_after_s": 1.5}, background_calls()
        with sync.Admin(**login) as admin:
            admin.create_topic("t", partitions=1)
        with (
            sync.Producer(unreachable_after_s=60, **login) as patient,
            sync.Producer(**hasty) as producer,
            sync.Producer(transactional_id="t", **hasty) as transactional,
            sync.Consumer("t", group="g", **hasty) as member,
            sync.Consumer("t", **hasty) as reader,
            ThreadPoolExecutor(1) as thread,
        ):

            def transaction(value):
                with transactional.transaction():
                    transactional.send("t", value)

            patient.send("t", b"a"), producer.send("t", b"b"), transaction(b"c")
            leaving = sync.Consumer("t", group="leaving", **hasty)
            for consumer in (member, reader, leaving):
                assert [next(consumer).value for _ in range(3)] == [b"a", b"b", b"c"]
            broker.kill()
            riding = thread.submit(patient.send, "t", b"d")
            found = failures(member.commit, leaving.close, lambda: next(reader))
            found += failures(
                lambda: producer.send("t", b"!"), lambda: transaction(b"!"), lambda: next(member)
            )
            for failure in found:
                assert type(failure) is Unavailable and login["servers"] in failure.reason, found
            broker.start()
            riding.result()
            until(lambda: failures(lambda: producer.send("t", b"e")) == [None])
            until(lambda: failures(lambda: transaction(b"f")) == [None])
            for consumer in (member, reader):
                assert [patiently(consumer).value for _ in range(3)] == [b"d", b"e", b"f"]
        closing.until_ended()


def test_commit_names_an_outage_that_begins_after_its_check_of_the_connection(tmp_path, monkeypatch):
    with ShippedBroker(tmp_path, protocols=("plaintext",)) as broker:
        login = {"servers": broker.connection("plaintext").bootstrap, "tls": False}
        with sync.Admin(**login) as admin, sync.Producer(**login) as producer:
            admin.create_topic("t", partitions=1)
            producer.send("t", b"x")
        # librdkafka waits for a coordinator until the session would have ended.
        login["settings"] = {"session.timeout.ms": 3000, "heartbeat.interval.ms": 500}
        closing = background_calls()
        with sync.Consumer("t", group="g", commit="manual", unreachable_after_s=1, **login) as consumer:
            patiently(consumer)
            reading = consumer._reading
            commit = reading._partitions.commit

            def commit_in_an_outage(*arguments):
                broker.kill()
                until(lambda: not reading._outage.ask(reading.client, "t"))
                commit(*arguments)

            monkeypatch.setattr(reading._partitions, "commit", commit_in_an_outage)
            [failure] = failures(consumer.commit)
            assert type(failure) is Unavailable and login["servers"] in failure.reason, failure
        closing.until_ended()


def test_idle_time_after_a_failure_does_not_count_toward_the_sdk_outage_timeout(broker):
    with sync.Consumer(
        "t", start="latest", unreachable_after_s=1, **broker.settings_for("rivven")
    ) as consumer:
        consumer.lag()
        with broker.unreachable():
            assert type(*failures(lambda: next(consumer))) is Unavailable
            consumer._reading._outage.has_lasted_too_long = lambda since: asked.append(since)
            asked, resumed = [], time.monotonic()
            until(lambda: consumer._reading.fetch(0) or asked)
        assert min(asked) >= resumed


def test_sdk_does_not_report_a_possibly_sent_record_as_unsent(broker):
    with sync.PipelinedClient(unreachable_after_s=1, **broker.settings_for("rivven")) as client:
        with broker.slow(60, "Produce") as slow:
            client.submit("t", b"x")
            until(lambda: slow.met)
            with broker.unreachable(), pytest.raises(OutcomeUnknown, match=broker.bootstrap_servers):
                client.drain()
        client.submit("t", b"y")
        until(lambda: failures(client.drain) == [None] or client.submit("t", b"y"))
    assert [record.value for record in broker.records("t")][-2:] == [b"x", b"y"]


def run(program, servers):
    head = "import asyncio, os, sys\nimport rivven_client as c\nfrom rivven_client import sync\n"
    command = [sys.executable, "-c", f"{head}login = dict(servers={servers!r}, tls=False)\n{program}"]
    return subprocess.run(command, capture_output=True, text=True, timeout=100, check=True)


FORGETFUL = """
import gc, multiprocessing
def blocking():
    client = sync.PipelinedClient(linger_ms=60_000, **login)
    for _ in range(100):
        client.submit("left", b"x")
async def awaiting():
    producer = c.Producer(linger_ms=60_000, **login)
    for _ in range(10):
        producer.send("left", b"x")
worker = multiprocessing.get_context("fork").Process(target=blocking)
worker.start()
worker.join()
blocking()
asyncio.run(awaiting())
gc.collect()
"""


def test_sdk_sends_pending_records_at_program_exit(broker):
    assert run(FORGETFUL, broker.bootstrap_servers).stderr == ""
    assert len(broker.records("left")) == 210


@pytest.mark.nightly
def test_sdk_reports_the_count_of_records_it_cannot_send_at_exit(nobody):
    said = run("login['unreachable_after_s'] = 0.5" + FORGETFUL, nobody).stderr
    counts = re.findall(r"(\d+) records were not acknowledged when the program ended.*refused", said)
    assert sorted(counts) == ["10", "100", "100"], said


def test_sdk_reports_unchecked_send_failures_at_exit(nobody):
    said = run("sync.PipelinedClient(**login).submit('t', bytes(2_000_000))", nobody).stderr
    assert re.search("1 records were not acknowledged.*too large", said), said


STOPPED = """
import signal, threading
for group in ("by-signal", "by-thread"):
    with sync.Consumer("stopped", group=group, **login) as consumer:
        next(consumer)
        signal.signal(signal.SIGALRM, lambda *_: consumer.close())
        if group == "by-signal":
            signal.setitimer(signal.ITIMER_REAL, 0.25)
        else:
            threading.Timer(0.25, consumer.close).start()
        print(list(consumer))
"""


def test_closing_a_consumer_from_a_signal_or_thread_ends_its_loop_and_commits(broker):
    with sync.Producer(**broker.settings_for("rivven")) as producer:
        producer.send("stopped", b"x")
    done = run(STOPPED, broker.bootstrap_servers)
    assert (done.stdout, done.stderr) == ("[]\n[]\n", "")
    for group in ("by-signal", "by-thread"):
        assert [part.offset for part in committed_offsets(broker.connection(), group)] == [1]


STUCK = """
import time
from rivven.testing import Broker
from rivven_client.producer import transactions
transactions.OFFSETS_SLICE_S = 1
with Broker(topics=["in", "out"]) as broker:
    login = broker.settings_for("rivven")
    with sync.Producer(**login) as producer:
        producer.send("in", b"a"), producer.send("in", b"b")
    settings, left = {"metadata.recovery.strategy": "rebootstrap"}, [b"a", b"b"]
    with (sync.Producer(transactional_id="t", settings=settings, **login) as producer,
          sync.Consumer("in", group="g", commit="manual", **login) as consumer):
        while left:
            record = next(consumer)
            try:
                with producer.transaction() as transaction:
                    transaction.consumed(consumer)
                    producer.send("out", record.value)
            except c.Unavailable:
                continue
            left.remove(record.value)
            if left:
                with broker.unreachable():
                    time.sleep(0.5)
    print([record.value for record in broker.records("out")])
"""


def test_sdk_transaction_recovers_when_librdkafka_gives_up_on_its_coordinator(nobody):
    """Its own process, since the thread that librdkafka keeps waiting never ends."""
    assert run(STUCK, nobody).stdout == "[b'a', b'b']\n"


FORKING = """
producer, pipeline = sync.Producer(**login), sync.PipelinedClient(linger_ms=60_000, **login)
awaited, admin = c.Producer(**login), sync.Admin(**login)
transactional = sync.Producer(transactional_id="forked", **login)
begun, fresh = sync.Consumer("forked", group="g", **login), sync.Consumer("forked", **login)
# What connects in the background comes first. A thread that is resolving a name at the fork keeps its lock.
pipeline.submit("forked", b"c"), admin.topics()
producer.send("forked", b"a"), producer.send("forked", b"b"), next(begun)
async def send():
    await awaited.send("forked", b"awaited")
if not os.fork():
    pipeline.drain()  # The parent's record is not the child's to wait for, or to send.
    producer.send("forked", b"sent"), pipeline.submit("forked", b"submitted"), asyncio.run(send())
    for call in (lambda: transactional.send("forked", b"!"), transactional.flush,
                 transactional.transaction().__enter__, begun.__next__, begun.commit):
        try:
            call()
        except c.Refused as refused:
            print("forked" in refused.reason)
    print(next(fresh).value == b"a", "forked" in [topic.name for topic in admin.topics()])
    producer.close(), begun.close(), fresh.close()
    sys.exit()
assert os.wait()[1] == 0 and next(begun).value == b"b"
producer.send("forked", b"d"), begun.close()
"""


def test_sdk_client_created_before_a_fork_works_or_explains_why_not(broker):
    assert run(FORKING, broker.bootstrap_servers).stdout.split() == ["True"] * 7
    written = sorted(record.value for record in broker.records("forked"))
    assert written == [b"a", b"awaited", b"b", b"c", b"d", b"sent", b"submitted"]
