"""Taskiq's own worker, scheduler and results on a queue of the shipped broker, on good days and bad ones."""

import asyncio
import json
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import asynccontextmanager, contextmanager, suppress
from datetime import timedelta

import pytest
import taskiq
from pydantic import BaseModel
from taskiq import Context, TaskiqDepends
from taskiq.api import run_receiver_task
from taskiq.depends.progress_tracker import ProgressTracker
from taskiq.exceptions import NoResultError, ResultIsReadyError, SendTaskError
from taskiq.kicker import AsyncKicker
from taskiq.receiver import Receiver

from rivven_client import TLS, JobTimedOut, NotAllowed, Payloads, Refused, Reject, sync
from rivven_client.consuming import RecordReader, Start
from rivven_client.queues import create_queue
from rivven_client.security import Rule
from rivven_client.taskiq import RivvenBroker, UnknownTask
from rivven_keys.keyring_file import keyring_at
from tests.architecture.source import ROOT
from tests.client.other_project import run_tests
from tests.conformance.client import fresh
from tests.shipped.broker import ShippedBroker
from tests.shipped.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(200)]

WAIT = {"timeout": 60, "check_interval": 0.1}
SETTINGS = {"group.share.min.record.lock.duration.ms": 100, "offsets.topic.num.partitions": 1}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("taskiq"), settings=SETTINGS) as running:
        yield running


class Site:
    """A queue whose jobs have two deliveries, and a cache of the same name."""

    def __init__(self, server):
        self.name, way = fresh(), server.connection()
        self.login = {
            "servers": way.bootstrap,
            "auth": (way.account.user, way.account.password),
            "tls": TLS(str(way.ca)),
            "admin_url": server.admin_url(),
        }
        self.admin = sync.Admin(**self.login)
        create_queue(
            self.admin.connection, self.name, partitions=1, of_group={"share.delivery.count.limit": "2"}
        )
        self.admin.create_cache(self.name, timedelta(hours=1))

    def broker(self, **options):
        return RivvenBroker(self.name, **{"results": self.name, "retry_after_s": 0} | self.login | options)

    def records(self, prefix=""):
        topics = [prefix + self.name]
        reader = RecordReader(self.admin.connection, topics, start=Start("earliest"), to_the_end=True)
        try:
            return list(reader)
        finally:
            reader.close()

    def dead(self, count):
        """The classes of the failures in the dead letters."""
        found = until(lambda: (some := self.records("dlq.")) and len(some) >= count and some)
        return sorted(dict(each.headers)["rivven.dlq.error"].decode() for each in found)


@pytest.fixture
def site(server):
    made = Site(server)
    with made.admin:
        yield made


@asynccontextmanager
async def working(broker, **options):
    """What each process of `taskiq worker` does."""
    finish = asyncio.Event()
    listening = asyncio.create_task(Receiver(broker, **{"max_async_tasks": 100} | options).listen(finish))
    try:
        yield listening
    finally:
        finish.set()
        try:
            await asyncio.wait_for(listening, 90)
        finally:
            await broker.shutdown()


async def come(condition):
    await asyncio.to_thread(until, condition)


class Order(BaseModel):
    number: int


async def test_taskiq_tasks_store_their_results_and_progress(site):
    broker = site.broker()

    @broker.task
    async def following(order: Order, tracker: ProgressTracker = TaskiqDepends()) -> Order:  # noqa: B008
        await tracker.set_progress("half", {"of": order.number})
        return Order(number=order.number + 1)

    plain = broker.register_task(lambda size: "x" * size if size else object(), "plain")
    async with working(broker):
        sent = await following.kiq(Order(number=1))
        assert (await sent.wait_result(**WAIT)).return_value == Order(number=2)
        assert (await sent.get_progress()).meta == {"of": 1}
        assert (await (await plain.kiq(2)).wait_result(**WAIT)).return_value == "xx"
        for size in (0, 2**20 + 1):
            unfit = await (await plain.kiq(size)).wait_result(**WAIT)
            assert unfit.is_err and "has run, but its result cannot be stored" in str(unfit.error)
    assert site.records("dlq.") == []


async def test_taskiq_stores_only_the_last_failure_of_a_retried_task_as_its_result(site):
    broker, calls = site.broker(), []

    @broker.task
    async def work(how: str, context: Context = TaskiqDepends()) -> str:  # noqa: B008
        assert not await broker.result_backend.is_result_ready(context.message.task_id)
        calls.append(how)
        match how:
            case "flaky" if calls.count(how) == 2:
                return "done"
            case "reject":
                raise Reject("never")
            case "context":
                context.reject()
            case "requeue":
                await context.requeue()
            case "silent":
                raise NoResultError
        raise KeyError(f"call {calls.count(how)}")

    async with working(broker):
        sent = {
            how: await work.kiq(how) for how in ("silent", "flaky", "bad", "reject", "context", "requeue")
        }
        sent["early"] = await work.kicker().with_labels(ack_type="when_received").kiq("early")
        sent["typo"] = await AsyncKicker("wrok", broker, {}).kiq()
        sent["arguments"] = await work.kiq(wrong=1)
        with sync.Producer(**site.login) as producer:
            producer.send(site.name, b"a secret")
        silent = sent.pop("silent")
        results = {how: await each.wait_result(**WAIT) for how, each in sent.items()}
        dead = await asyncio.to_thread(site.dead, 7)
        assert not await silent.is_ready()
    assert dead == ["KeyError", "Refused", "Reject", "Reject", "Reject", "TypeError", "UnknownTask"]
    assert results.pop("flaky").return_value == "done"
    assert all(each.is_err for each in results.values())
    assert [results[how].error.args for how in ("bad", "early")] == [("call 2",), ("call 1",)]
    assert isinstance(results["typo"].error, UnknownTask) and "'wrok'" in str(results["typo"].error)
    assert "requeue is not supported" in str(results["requeue"].error)
    assert sorted(calls) == sorted(["silent", "reject", "context", "early", *2 * ["flaky", "bad", "requeue"]])
    assert len(site.records()) == 10
    assert not [each for each in site.records("dlq.") if b"secret" in dict(each.headers)["rivven.dlq.cause"]]


async def test_taskiq_job_is_not_accepted_while_its_result_is_lost_or_a_middleware_fails(site):
    class Forgetful(taskiq.result_backends.dummy.DummyResultBackend):
        async def set_result(self, task_id, result):
            raise OSError

    class Broken(taskiq.TaskiqMiddleware):
        def pre_execute(self, message):
            1 / message.args[0]
            return message

    broker = site.broker().with_result_backend(Forgetful()).with_middlewares(Broken())
    task = broker.register_task(lambda number: number, "same")
    async with working(broker):
        for number in (0, 1):
            await task.kicker().with_task_id("one id").kiq(number)
        assert await asyncio.to_thread(site.dead, 2) == ["ResultSetError", "ZeroDivisionError"]


async def test_hung_taskiq_tasks_occupy_one_slot_each(site):
    broker, gate, calls = site.broker(time_limit_s=1, concurrency=3), threading.Event(), []

    @broker.task
    async def waits():
        await asyncio.Event().wait()

    blocks = broker.register_task(lambda: (calls.append(1), gate.wait(90)), "blocks")
    async with working(broker):
        try:
            sent = await waits.kiq()
            await blocks.kiq()
            assert isinstance((await sent.wait_result(**WAIT)).error, JobTimedOut)
            assert await asyncio.to_thread(site.dead, 2) == ["JobTimedOut", "JobTimedOut"]
        finally:
            gate.set()
    assert calls == [1]


@pytest.mark.nightly
async def test_taskiq_task_may_run_longer_than_its_lock(site):
    site.admin.alter_group(site.name, {"share.record.lock.duration.ms": "6000"})
    broker, calls = site.broker(), []

    @broker.task
    async def long():
        calls.append(1)
        await asyncio.sleep(7)

    async with working(broker):
        assert not (await (await long.kiq()).wait_result(**WAIT)).is_err
    await asyncio.wait_for(broker.run_until_empty(), 60)
    await broker.shutdown()
    assert calls == [1]


async def test_taskiq_delay_label_postpones_a_task_and_invalid_delays_are_refused(site):
    broker = site.broker()
    now = broker.register_task(lambda: time.time(), "now")
    async with working(broker):
        far = await now.kicker().with_labels(delay=3600).kiq()
        began, near = time.time(), await now.kicker().with_labels(delay=1.5).kiq()
        assert (await near.wait_result(**WAIT)).return_value >= began + 1.5
        assert not await far.is_ready()
        for delay, why in ((timedelta(hours=1), "number of seconds"), (10**8, "retention.ms")):
            with pytest.raises(SendTaskError) as raised:
                await now.kicker().with_labels(delay=delay).kiq()
            assert why in str(raised.value.__cause__)


async def test_taskiq_failure_is_final_when_its_retry_pause_would_outlast_the_retention(site):
    broker = site.broker(retry_after_s=10**8)
    async with working(broker):
        sent = await broker.register_task(lambda: 1 / 0, "fails").kiq()
        assert isinstance((await sent.wait_result(**WAIT)).error, ZeroDivisionError)
    assert site.dead(1) == ["ZeroDivisionError"]


async def test_stopping_taskiq_worker_finishes_the_jobs_it_has_fetched(site):
    broker, calls = site.broker(results=None), []
    task = broker.register_task(lambda number: calls.append(number), "note")
    sent = await asyncio.gather(*(task.kiq(number) for number in range(5)))
    async with working(broker, max_tasks_to_execute=1) as listening:
        await asyncio.wait([listening], timeout=60)
    assert sorted(calls) == [0, 1, 2, 3, 4]
    with pytest.raises(ResultIsReadyError) as raised:
        await sent[0].wait_result(**WAIT)
    assert "stores no results" in str(raised.value.__cause__)


@pytest.mark.nightly
async def test_broker_never_sees_the_plaintext_of_encrypted_taskiq_arguments(site, tmp_path):
    (keyring := keyring_at(str(tmp_path / "keys"))).create()
    payloads, calls = Payloads(keyring), []
    with pytest.raises(Refused, match="either payloads or results"):
        site.broker(payloads=payloads)
    async with (broker := site.broker(payloads=payloads, results=None)):
        await broker.register_task(lambda text: calls.append(text), "note").kiq("a broken arm")
        await asyncio.wait_for(broker.run_until_empty(), 60)
    assert calls == ["a broken arm"] and b"broken arm" not in site.records()[0].value


async def test_taskiq_worker_can_run_inside_the_application_process(site):
    async with (broker := site.broker()):
        double = broker.register_task(lambda number: 2 * number, "double")
        inside = asyncio.create_task(run_receiver_task(broker))
        try:
            assert (await (await double.kiq(2)).wait_result(**WAIT)).return_value == 4
        finally:
            inside.cancel()
            await asyncio.wait([inside], timeout=60)
        assert inside.cancelled()
        await asyncio.wait_for(broker.run_until_empty(), 60)  # It would refuse a second worker.


async def test_taskiq_broker_error_names_a_missing_prerequisite(site):
    async def fails(kind, text, broker):
        async with broker:
            with pytest.raises(kind, match=text):
                await asyncio.wait_for(broker.run_until_empty(), 60)

    await fails(Refused, "rivven cache create none", site.broker(results="none"))
    await fails(Refused, "rivven queue create none", RivvenBroker("none", **site.login))
    quick = {"topic.metadata.propagation.max.ms": 100}
    async with (lost := RivvenBroker("none", producer_settings=quick, **site.login)):
        with pytest.raises(SendTaskError) as raised:
            await AsyncKicker("any", lost, {}).kiq()
    assert "rivven queue create none" in str(raised.value.__cause__)

    site.admin.put_user(*(auth := (site.name, "Wonder-land 42!")))
    site.admin.add_rules(Rule(f"User:{site.name}", "*", "topic", site.name, "literal", "read", "allow"))
    await fails(NotAllowed, f"cache.{site.name}", site.broker(auth=auth))
    with pytest.raises(ExceptionGroup) as group:
        async with working(site.broker(auth=auth, results=None)) as listening:
            await asyncio.wait([listening], timeout=60)
    assert group.group_contains(NotAllowed, match="group")


def test_taskiq_settings_that_would_lose_jobs_are_refused(monkeypatch):
    for middleware in (taskiq.SimpleRetryMiddleware(), taskiq.SmartRetryMiddleware()):
        for add in (RivvenBroker.add_middlewares, RivvenBroker.with_middlewares):
            with pytest.raises(Refused, match="retries failed tasks by itself"):
                add(RivvenBroker("jobs"), middleware)
    with pytest.raises(Refused, match="did you mean 'concurrency'"):
        RivvenBroker("jobs", concurency=1)
    monkeypatch.setattr(taskiq, "__version__", "0.14.0")
    with pytest.raises(Refused, match="is not supported"):
        RivvenBroker("jobs")


PROGRAM = """
import asyncio, json, os, threading
from pathlib import Path

from taskiq import TaskiqScheduler
from taskiq.schedule_sources import LabelScheduleSource

from rivven_client.taskiq import RivvenBroker

broker = RivvenBroker(**json.loads(os.environ["OPTIONS"]))
scheduler = TaskiqScheduler(broker, [LabelScheduleSource(broker)])

@broker.task(schedule=[{"interval": 1, "args": ["ticked"]}])
def touch(name):
    Path(name).touch()
    return name

@broker.task
async def wait_for(name):
    Path(f"{name}.started").touch()
    while not Path(name).exists():
        await asyncio.sleep(0.05)
    return name

@broker.task
def hang():
    Path(f"hangs.{os.getpid()}").touch()
    threading.Event().wait()
"""


@contextmanager
def command(site, folder, *words, **options):
    (folder / "program.py").write_text(PROGRAM)
    login = site.login
    env = {name: value for name, value in os.environ.items() if not name.startswith("RIVVEN_")} | {
        "HOME": str(folder),
        "XDG_CONFIG_HOME": str(folder),
        "RIVVEN_SERVERS": login["servers"],
        "RIVVEN_USER": login["auth"][0],
        "RIVVEN_PASSWORD": login["auth"][1],
        "RIVVEN_CA": login["tls"].ca,
        "RIVVEN_ADMIN_URL": login["admin_url"],
        "OPTIONS": json.dumps({"queue": site.name, "results": site.name, "retry_after_s": 0} | options),
    }
    with (log := folder / f"{words[0]}.log").open("w") as out:
        process = subprocess.Popen(
            [sys.executable, "-m", "taskiq", *words],
            cwd=folder,
            env=env,
            stdout=out,
            stderr=out,
            start_new_session=True,
        )
    try:
        yield process, log.read_text
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait(60)
        print(log.read_text())


async def test_taskiq_commands_run_a_schedule_and_stop_on_sigterm(site, tmp_path):
    words = ("worker", "program:broker", "--workers", "1")
    async with (broker := site.broker()):
        with command(site, tmp_path, *words, stop_timeout_s=6) as (worker, log):
            with command(site, tmp_path, "scheduler", "program:scheduler"):
                await come((tmp_path / "ticked").exists)
            ends, stays = [await AsyncKicker("program:wait_for", broker, {}).kiq(name) for name in "ab"]
            await come(lambda: len(list(tmp_path.glob("*.started"))) == 2)
            worker.terminate()
            await come(lambda: "Stopping prefetching" in log())
            (tmp_path / "a").touch()
            assert await asyncio.to_thread(worker.wait, 60) == 0
        assert (await ends.get_result()).return_value == "a"
        assert not await stays.is_ready()

        again = []
        broker.register_task(lambda name: again.append(name), "program:wait_for")
        broker.register_task(lambda name: None, "program:touch")
        await asyncio.wait_for(broker.run_until_empty(), 60)
    assert again == ["b"]


@pytest.mark.nightly
async def test_taskiq_process_with_hung_threads_is_replaced_and_can_be_stopped(site, tmp_path):
    words = ("worker", "program:broker", "--workers", "1")
    async with (broker := site.broker()):
        with command(site, tmp_path, *words, concurrency=1, time_limit_s=1) as (worker, log):
            sent = await AsyncKicker("program:hang", broker, {}).kiq()
            await come(lambda: len(list(tmp_path.glob("hangs.*"))) == 2)
            assert "cannot be stopped" in log()
            assert isinstance((await sent.wait_result(**WAIT)).error, JobTimedOut)
            worker.terminate()
            assert await asyncio.to_thread(worker.wait, 90) == 0
    assert len(site.dead(1)) == 1


def test_taskiq_signup_example_passes_its_own_tests(tmp_path):
    run_tests(
        tmp_path, {each.name: each.read_text() for each in (ROOT / "examples/signup").glob("*.py")}, "0"
    )
