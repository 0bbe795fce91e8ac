"""Every record that a producer or `rivven produce` is given is stored or reported."""

import asyncio
import os
import re
import signal
import subprocess
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import pytest

from rivven.testing import Broker
from rivven_client import Consumer, OutcomeUnknown, PipelinedClient, Producer, Refused, Unavailable, sync
from rivven_client.client_thread import in_thread
from rivven_client.payloads import Payloads
from rivven_client.producer import core
from rivven_keys.keyring_file import keyring_at
from tests.shipped.command import execute
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

TOO_LARGE = b"x" * 1_500_000


@pytest.fixture(scope="module")
def broker():
    with Broker() as running:
        yield running


@pytest.fixture
def login(broker):
    return broker.settings_for("rivven")


@pytest.fixture
def topic(login):
    name = uuid.uuid4().hex
    with sync.Admin(**login) as admin:
        admin.create_topic(name, partitions=1)
    return name


@pytest.fixture
def stored(broker, topic):
    return lambda: [record.value for record in broker.records(topic)]


@pytest.fixture
def keyring(tmp_path):
    made = keyring_at(str(tmp_path / "keys"))
    made.create()
    return made


def test_blocking_submit_sends_its_record_although_it_raises_an_earlier_failure(login, topic, stored):
    with sync.PipelinedClient(**login) as client:
        client.submit(topic, TOO_LARGE)
        with pytest.raises(Refused) as raised:
            client.submit(topic, b"good")
    assert raised.value.code == "MSG_SIZE_TOO_LARGE"
    assert stored() == [b"good"]


async def test_submit_that_has_waited_for_room_sends_its_record_too(broker, login, topic, stored):
    async with PipelinedClient(in_flight=1, **login) as client:
        with broker.fails("Produce", "INVALID_RECORD", times=1):
            await client.submit(topic, b"bad")
            with pytest.raises(Refused):
                await client.submit(topic, b"good")
    assert stored() == [b"good"]


async def test_failures_that_are_neither_raised_nor_passed_on_are_counted(login, topic, caplog):
    with pytest.raises(Refused):
        async with PipelinedClient(**login) as client:
            for _ in range(3):
                await client.submit(topic, TOO_LARGE)
            await client.drain()
    assert "3 records" in caplog.text


@pytest.mark.parametrize("is_encrypted", [False, True])
@pytest.mark.parametrize("value", [TOO_LARGE, b"small"], ids=["by the client", "by the broker"])
def test_on_failure_gets_a_refused_record_whole(broker, login, topic, keyring, value, is_encrypted):
    failed = []
    options = {"payloads": Payloads(keyring)} if is_encrypted else {}
    client = sync.PipelinedClient(on_failure=lambda _, record: failed.append(record), **login, **options)
    with broker.fails("Produce", "INVALID_RECORD"), pytest.raises(Refused), client:
        client.submit(topic, value, key="k", headers={"trace": "7"})
    assert [(each.key, each.value, each.headers) for each in failed] == [(b"k", value, [("trace", b"7")])]


def test_record_that_waits_for_its_key_fails_at_its_deadline(login, topic, stored, keyring, monkeypatch):
    payloads, over = Payloads(keyring), threading.Event()
    monkeypatch.setattr(payloads, "prepare", lambda _: over.wait(60))
    with sync.Producer(payloads=payloads, delivery_timeout_s=0.2, **login) as producer:
        with pytest.raises(Unavailable, match="key"):
            producer.send(topic, b"x")
        over.set()
    assert stored() == []


def test_wait_for_a_key_counts_towards_the_deadline(broker, login, topic, keyring, monkeypatch):
    monkeypatch.setattr(core, "LATE_S", 0)
    answers = []
    with closing(core.Sender({"payloads": Payloads(keyring), **login})) as sender, broker.silent():
        wrap = keyring.wrap
        monkeypatch.setattr(keyring, "wrap", lambda *given: until(lambda: sender.holds_back) and wrap(*given))
        sender.begin(topic, b"x", None, {}, lambda error, _: answers.append(type(error)))
        until(lambda: sender.poll_and_advance() and not sender.holds_back)
        sender._fail_overdue(time.monotonic() + 120)
        sender.drop()
    assert answers == [OutcomeUnknown]


def test_producers_serve_one_event_loop_after_another(login, topic, stored):
    plain, pipeline = Producer(**login), PipelinedClient(**login)
    transactional = Producer(transactional_id=topic, **login)

    async def view():
        await plain.send(topic, b"plain")
        async with transactional.transaction():
            await transactional.send(topic, b"transactional")
        await pipeline.submit(topic, b"left to the next loop")

    asyncio.run(view())
    in_thread(lambda: asyncio.run(view())).result(60)
    for producer in (plain, pipeline, transactional):
        asyncio.run(producer.close())
    assert sorted(stored()) == sorted([b"plain", b"transactional", b"left to the next loop"] * 2)


def test_consumer_reads_on_after_its_event_loop_has_ended_during_a_wait(login, topic):
    consumer = Consumer(topic, **login)
    with pytest.raises(TimeoutError):
        asyncio.run(asyncio.wait_for(anext(consumer), 0.05))
    with sync.Producer(**login) as producer:
        producer.send(topic, b"x")
    assert asyncio.run(asyncio.wait_for(anext(consumer), 30)).value == b"x"
    asyncio.run(consumer.close())


@pytest.mark.parametrize(("kind", "method"), [(Producer, "send"), (PipelinedClient, "submit")])
async def test_second_running_event_loop_is_refused_before_it_sends(login, topic, stored, kind, method):
    async def send(value):
        await getattr(producer, method)(topic, value)

    async with kind(**login) as producer:
        await send(b"before")
        for call in (send(b"refused"), producer.close()):
            with pytest.raises(Refused, match="event loop"):
                await asyncio.to_thread(asyncio.run, call)
        await send(b"after")
    assert stored() == [b"before", b"after"]


async def test_busy_producer_refuses_a_wrong_value_and_keeps_what_finds_no_room(login, topic, stored):
    values = [b"%d" % number for number in range(10)]
    async with Producer(settings={"queue.buffering.max.messages": 3}, **login) as producer:
        first = producer.send(topic, values[0])
        wrong = producer.send(topic, 7)
        await asyncio.gather(first, *[producer.send(topic, value) for value in values[1:]])
        with pytest.raises(Refused, match="bytes or a text"):
            await wrong
    assert stored() == values


async def test_task_that_outlives_its_transaction_cannot_send_into_the_next(login, topic, stored):
    next_is_open = asyncio.Event()

    async def send(value):
        await next_is_open.wait()
        await producer.send(topic, value)

    async with Producer(transactional_id=topic, **login) as producer:
        older = asyncio.create_task(send(b"older task"))
        with suppress(KeyError):
            async with producer.transaction():
                late = asyncio.create_task(send(b"late"))
                raise KeyError
        async with producer.transaction():
            next_is_open.set()
            with pytest.raises(Refused, match="transaction"):
                await late
            await older
            await asyncio.create_task(send(b"own task"))
    assert stored() == [b"older task", b"own task"]


@pytest.mark.parametrize("is_pooled", [False, True])
def test_thread_that_outlives_its_transaction_cannot_send_into_a_later_one(login, topic, stored, is_pooled):
    has_begun, later_is_open = threading.Event(), threading.Event()

    def send():
        has_begun.set()
        later_is_open.wait(60)
        producer.send(topic, b"once")

    with sync.Producer(transactional_id=topic, **login) as producer, ThreadPoolExecutor(1) as pool:
        start = pool.submit if is_pooled else in_thread
        with suppress(KeyError), producer.transaction():
            late = start(send)
            has_begun.wait(60)
            raise KeyError
        with producer.transaction():
            pass
        with producer.transaction():
            later_is_open.set()
            assert isinstance(late.exception(60), Refused)
            start(send).result(60)
    assert stored() == [b"once"]


FORKS_WITHOUT_HOOKS = """
import asyncio, ctypes, datetime, gc, os, signal, sys
import rivven_client
from rivven_client import Refused, sync
from rivven_client.taskiq.sender import TaskSender

login, topic = dict(servers=sys.argv[1], tls=False, admin_url=sys.argv[2]), sys.argv[3]
producer, awaited = sync.Producer(**login), rivven_client.Producer(**login)
pipeline = sync.PipelinedClient(linger_ms=60_000, **login)
transactional = sync.Producer(transactional_id=topic, **login)
admin, cache, tasks = sync.Admin(**login), sync.Cache("forked", **login), TaskSender({})
consumer = sync.Consumer(topic, group=topic, **login)

async def send():
    await awaited.send(topic, b"awaited")

def refused(call):
    try:
        call()
    except Refused as refusal:
        assert "forked" in refusal.reason
    else:
        sys.exit("not refused")

def drop_clients():
    global producer, admin
    producer = admin = None
    gc.collect()

in_both = [
    lambda: pipeline.submit(topic, b"submitted"),
    lambda: producer.send(topic, b"sent"),
    lambda: asyncio.run(send()),
    lambda: asyncio.run(tasks.send(topic, b"task", None, login)),
    lambda: admin.topics(),
    lambda: cache.put("key", b"value"),
]
in_child = [
    lambda: None,
    drop_clients,
    pipeline.drain,
    pipeline.close,
    lambda: admin.close(),
    consumer.close,
    lambda: refused(consumer.commit),
    lambda: refused(transactional.transaction().__enter__),
]
admin.create_cache("forked", ttl=datetime.timedelta(hours=1))
for call in in_both:
    call()
next(consumer)
for number, call in enumerate(in_both + in_child):  # Each must notice the fork by itself.
    if not ctypes.PyDLL(None).fork():
        signal.alarm(30)
        call()
        sys.exit()
    assert os.wait()[1] == 0, f"call {number} has failed or hung"
consumer.commit()
consumer.close()
"""


def test_clients_work_after_a_fork_that_runs_no_hooks(login, topic, stored):
    command = [sys.executable, "-c", FORKS_WITHOUT_HOOKS, login["servers"], login["admin_url"], topic]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    assert sorted(stored()) == sorted([b"submitted", b"sent", b"awaited", b"task"] * 2)


@pytest.fixture
def produce(broker, topic):
    rivven = str(Path(sys.executable).with_name("rivven"))
    return [rivven, "--bootstrap-server", broker.bootstrap_servers, "produce", topic]


@pytest.mark.parametrize("count", [10, 12_000])
def test_produce_says_how_many_lines_it_has_stored_beside_a_refused_one(produce, stored, tmp_path, count):
    (tmp_path / "lines").write_bytes(b"good\n" * count + TOO_LARGE + b"\ngood" * count)
    done = execute([*produce, "--file", "lines"], cwd=tmp_path, text=True)
    assert done.returncode == 16
    assert f" {len(stored())} records were written" in done.stderr


@pytest.mark.parametrize(("number", "is_down"), [(signal.SIGINT, False), (signal.SIGTERM, True)])
def test_produce_counts_its_lines_at_a_signal(broker, produce, stored, number, is_down):
    with subprocess.Popen(produce, stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as command:
        os.write(command.stdin.fileno(), b"one\ntwo\n")
        until(lambda: len(stored()) == 2)
        with broker.slow(60, "Produce") as hung:
            if is_down:
                os.write(command.stdin.fileno(), b"three\nfour\nfive\n")
                until(lambda: hung.met)
            command.send_signal(number)
            assert command.wait(60) == 128 + number
        assert re.findall(r"\d+", command.stderr.read()) == (["2", "3"] if is_down else ["2"])
