"""Taskiq's own worker, scheduler and results on a queue of the shipped broker, on good days and bad ones."""

import asyncio
import json
import os
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, contextmanager, suppress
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

from rivven_client import JobTimedOut, NotAllowed, Payloads, Refused, Reject, sync
from rivven_client.admin.http import AdminApi
from rivven_client.admin.security import Rule
from rivven_client.consumer.record_reader import RecordReader, Start
from rivven_client.jobs import crash_suspects as job_suspects
from rivven_client.jobs.queues import create_queue
from rivven_client.taskiq import RivvenBroker, UnknownTask
from rivven_keys.keyring_file import keyring_at
from tests.architecture.source import ROOT
from tests.client.other_project import run_tests
from tests.conformance.client import fresh
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.waiting import until
from tests.shipped.workers import login_of, scram_login_of

pytestmark = [pytest.mark.slow, pytest.mark.timeout(200)]

WAIT = {"timeout": 60, "check_interval": 0.1}
SETTINGS = {
    "auto.create.topics.enable": True,
    "group.share.min.record.lock.duration.ms": 100,
    "offsets.topic.num.partitions": 1,
}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with PlainLoginBroker(tmp_path_factory.mktemp("taskiq"), settings=SETTINGS) as running:
        yield running


class Site:
    """A queue whose jobs have two deliveries, and a cache of the same name."""

    def __init__(self, server):
        self.name = fresh()
        self.login = login_of(server) | {"admin_url": server.admin_url()}
        self.scram_login = scram_login_of(server) | {"admin_url": server.admin_url()}
        self.admin = sync.Admin(**self.login)
        create_queue(
            self.admin.connection, self.name, partitions=1, of_group={"share.delivery.count.limit": "2"}
        )
        self.admin.create_cache(self.name, timedelta(hours=1))

    def broker(self, kind=RivvenBroker, **options):
        login = self.scram_login if "auth" in options else self.login
        return kind(self.name, **{"results": self.name, "retry_after_s": 0} | login | options)

    def records(self, prefix=""):
        topics = [prefix + self.name]
        reader = RecordReader(self.admin.connection, topics, start=Start("earliest"), to_the_end=True)
        try:
            return list(reader)
        finally:
            reader.close()

    def dead(self, count):
        """The classes of the failures in the dead letters."""
        until(lambda: sum(each.latest for each in self.admin.topic(f"dlq.{self.name}").partitions) >= count)
        return sorted(dict(each.headers)["rivven.dlq.error"].decode() for each in self.records("dlq."))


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


@pytest.mark.parametrize(
    ("threads", "tasks"), [(1, 100), pytest.param(10, 1, marks=pytest.mark.nightly)], ids=["thread", "task"]
)
async def test_taskiq_time_limit_does_not_count_the_wait_for_a_place(site, threads, tasks):
    broker, calls = site.broker(time_limit_s=3), []
    task = broker.register_task(
        lambda number: (calls.append(number), time.sleep(0.4)), "sleeps", max_retries=0
    )
    sent = await asyncio.gather(*(task.kiq(number) for number in range(10)))
    with ThreadPoolExecutor(threads) as pool:
        async with working(broker, executor=pool, max_async_tasks=tasks):
            assert [(await each.wait_result(**WAIT)).error for each in sent] == 10 * [None]
    assert sorted(calls) == list(range(10))


@pytest.mark.nightly
async def test_taskiq_worker_ends_when_jobs_wait_behind_threads_that_all_hang(site):
    broker, gate = site.broker(time_limit_s=1, stop_timeout_s=0.1), threading.Event()
    task = broker.register_task(lambda: gate.wait(150), "blocks")
    await asyncio.gather(task.kiq(), task.kiq())
    with ThreadPoolExecutor(1) as pool, pytest.raises(ExceptionGroup) as group:
        async with working(broker, executor=pool, wait_tasks_timeout=0.1) as listening:
            await asyncio.wait([listening], timeout=90)
            gate.set()
    assert group.group_contains(JobTimedOut, match="tasks hang in all")


class WrappingBroker(RivvenBroker):
    async def listen(self):
        async with aclosing(super().listen()) as messages:
            async for message in messages:
                yield message


class CarelessBroker(RivvenBroker):
    async def listen(self):
        async for message in super().listen():
            yield message


async def test_taskiq_broker_whose_listen_is_wrapped_uses_all_threads_of_the_pool(site):
    threads = 33  # No event loop's own pool is this large.
    broker, gate, begun = (
        site.broker(WrappingBroker, concurrency=threads, results=None),
        threading.Event(),
        [],
    )
    task = broker.register_task(lambda: (begun.append(1), gate.wait(150)), "blocks")
    await asyncio.gather(*(task.kiq() for _ in range(threads)))
    with ThreadPoolExecutor(threads) as pool:
        async with working(broker, executor=pool):
            try:
                await come(lambda: len(begun) == threads)
            finally:
                gate.set()


@pytest.mark.parametrize("kind", [RivvenBroker, WrappingBroker, CarelessBroker])
async def test_retiring_taskiq_worker_lets_a_task_run_beyond_the_stop_timeout(site, kind, caplog):
    broker = site.broker(kind, stop_timeout_s=0.05)

    @broker.task
    async def long():
        await asyncio.sleep(1.5)
        return "ended"

    sent = await long.kiq()
    async with working(broker, max_tasks_to_execute=1) as listening:
        await asyncio.wait([listening], timeout=60)
    async with broker:
        assert await sent.is_ready()
        assert (await sent.get_result()).return_value == "ended"
    assert site.admin.group(site.name).offsets[0].lag == 0
    assert kind is CarelessBroker or "must close it" not in caplog.text


async def test_taskiq_worker_warns_if_it_cannot_find_its_receiver_and_still_runs_tasks(site, caplog):
    broker, calls = site.broker(results=None), []
    task = broker.register_task(lambda: calls.append(1), "note")
    async with broker, aclosing(broker.listen()) as messages:
        await task.kiq()
        await asyncio.create_task(Receiver(broker, max_async_tasks=1).callback(await anext(messages)))
    assert calls == [1]
    assert caplog.text.count("cannot find the Taskiq receiver") == 1


async def test_taskiq_worker_warns_if_it_cannot_tell_the_size_of_its_pool(site, caplog):
    class OwnPool(Executor):
        def submit(self, function, /, *args, **kwargs):
            return threads.submit(function, *args, **kwargs)

    broker = site.broker()
    task = broker.register_task(lambda: 7, "seven")
    with ThreadPoolExecutor(1) as threads:
        async with working(broker, executor=OwnPool()):
            assert (await (await task.kiq()).wait_result(**WAIT)).return_value == 7
    assert "cannot tell the size of Taskiq's pool, a OwnPool" in caplog.text
    assert "cannot find" not in caplog.text


async def test_stop_of_a_retiring_taskiq_worker_cancels_its_task(site):
    broker, began = site.broker(stop_timeout_s=0.05), asyncio.Event()

    @broker.task
    async def endless():
        began.set()
        await asyncio.Event().wait()

    await endless.kiq()
    async with working(broker, max_tasks_to_execute=1) as listening:
        await asyncio.wait_for(began.wait(), 60)
    assert listening.done() and not listening.cancelled()


async def test_taskiq_task_runs_once_although_the_cache_is_down_for_longer_than_its_time_limit(
    site, monkeypatch
):
    broker, calls = site.broker(time_limit_s=2), []
    outage = [(503, b'{"error": "NOT_ENOUGH_REPLICAS"}'), (429, b""), (502, b"")]
    put_bytes = AdminApi.put_bytes

    def put_after_the_outage(api, *given, **named):  # One node has no replica to lose.
        return api._parse_response(*outage.pop(0)) if outage else put_bytes(api, *given, **named)

    monkeypatch.setattr(AdminApi, "put_bytes", put_after_the_outage)
    task = broker.register_task(lambda: calls.append(1), "note")
    async with working(broker):
        assert not (await (await task.kiq()).wait_result(**WAIT)).is_err
    assert calls == [1] and outage == []


async def test_taskiq_task_that_exits_fails_alone(site):
    broker = site.broker()

    @broker.task
    async def exit_async() -> None:
        sys.exit(3)

    exit_plain = broker.register_task(lambda: sys.exit(3), "exit_plain")
    following = broker.register_task(lambda: "done", "following")
    async with working(broker):
        for sent in [await exit_async.kiq(), await exit_plain.kiq()]:
            assert isinstance((await sent.wait_result(**WAIT)).error, SystemExit)
        assert await asyncio.to_thread(site.dead, 2) == ["SystemExit"] * 2
        assert (await (await following.kiq()).wait_result(**WAIT)).return_value == "done"


async def test_taskiq_label_max_retries_limits_the_runs_of_a_failing_task(site, caplog):
    site.admin.alter_group(site.name, {"share.delivery.count.limit": "3"})
    broker, calls = site.broker(), []
    task = broker.register_task(lambda limit: (calls.append(limit), 1 / 0), "fails")
    runs = {0: 1, 1: 1, 2: 2, 9: 3, "many": 3}
    async with working(broker):
        sent = [await task.kicker().with_labels(max_retries=limit).kiq(limit) for limit in runs]
        for each in sent:
            assert isinstance((await each.wait_result(**WAIT)).error, ZeroDivisionError)
        assert await asyncio.to_thread(site.dead, 5) == 5 * ["ZeroDivisionError"]
    assert {limit: calls.count(limit) for limit in runs} == runs
    assert "above share.delivery.count.limit" in caplog.text and "no whole number" in caplog.text


async def test_taskiq_label_retry_on_error_false_makes_the_first_failure_the_last(site):
    broker, calls = site.broker(), []
    task = broker.register_task(lambda label: (calls.append(label), 1 / 0), "fails", max_retries=2)
    runs = {False: 1, "False": 1, True: 2, "true": 2, None: 2}
    async with working(broker):
        sent = [await task.kicker().with_labels(retry_on_error=label).kiq(label) for label in runs]
        for each in sent:
            assert isinstance((await each.wait_result(**WAIT)).error, ZeroDivisionError)
        assert await asyncio.to_thread(site.dead, 5) == 5 * ["ZeroDivisionError"]
    assert {label: calls.count(label) for label in runs} == runs


class Exhausted(StopIteration):
    """An `await` would take it for the end of the call."""


@pytest.mark.parametrize("has_pool", [True, False])
async def test_plain_taskiq_task_that_raises_stop_iteration_is_retried_and_fails(site, has_pool):
    broker, calls = site.broker(), []

    @broker.task
    def stops(is_subclass: bool) -> None:
        calls.append(is_subclass)
        raise Exhausted if is_subclass else StopIteration

    with ThreadPoolExecutor(2) as pool:
        async with working(broker, executor=pool if has_pool else None):
            for sent in [await stops.kiq(False), await stops.kiq(True)]:
                assert "raised StopIteration" in str((await sent.wait_result(**WAIT)).error)
            assert await asyncio.to_thread(site.dead, 2) == 2 * ["RuntimeError"]
    assert sorted(calls) == [False, False, True, True]


@pytest.mark.parametrize("number", [float("nan"), float("inf")])
def test_taskiq_itself_turns_nan_and_infinity_into_none(number):
    message = taskiq.TaskiqMessage(task_id="1", task_name="t", labels={}, args=[number], kwargs={})
    formatter = taskiq.InMemoryBroker().formatter
    assert formatter.loads(formatter.dumps(message).message).args == [None]
    result = taskiq.TaskiqResult(is_err=False, return_value=number, execution_time=0)
    assert result.model_dump(mode="json")["return_value"] is None


async def test_stopped_taskiq_task_without_retries_gets_the_result_of_its_next_delivery(site):
    broker, calls = site.broker(stop_timeout_s=0.05), []

    @broker.task(max_retries=0)
    async def endless_at_first():
        calls.append(1)
        if len(calls) == 1:
            await asyncio.Event().wait()
        return "ended"

    sent = await endless_at_first.kiq()
    async with working(broker):
        await come(lambda: calls)
    assert not await sent.is_ready()
    async with working(broker):
        assert (await sent.wait_result(**WAIT)).return_value == "ended"


async def test_taskiq_task_that_is_stopped_in_its_last_delivery_gets_the_result_of_its_spare_one(site):
    broker, calls = site.broker(stop_timeout_s=0.05), []

    @broker.task
    async def ends_in_its_third_run():
        calls.append(1)
        if len(calls) == 1:
            raise OSError
        if len(calls) == 2:
            await asyncio.Event().wait()
        return "ended"

    sent = await ends_in_its_third_run.kiq()
    async with working(broker):
        await come(lambda: len(calls) == 2)
    assert not await sent.is_ready()
    async with working(broker):
        assert (await sent.wait_result(**WAIT)).return_value == "ended"


@pytest.mark.parametrize("takes_notes", ["true", "false"])
async def test_taskiq_task_gets_a_failure_as_its_result_if_a_stop_makes_it_a_dead_letter(site, takes_notes):
    """The second worker has the task as a suspect, which runs alone and so gets no spare delivery."""
    site.admin.alter_group(site.name, {"share.jobs.enable": takes_notes})
    broker, calls = site.broker(stop_timeout_s=0.05), []

    @broker.task
    async def endless():
        calls.append(1)
        await asyncio.Event().wait()

    sent = await endless.kiq()
    async with working(broker):
        await come(lambda: len(calls) == 1)
    async with working(broker):
        await come(lambda: len(calls) == 2)
    assert isinstance((await sent.wait_result(**WAIT)).error, JobTimedOut)
    await come(lambda: site.records("dlq."))


async def test_suspect_is_not_alone_beside_a_taskiq_task_that_has_acknowledged_early(site, monkeypatch):
    """That task may still kill the process. A stop shows whether a crash would end the last delivery."""
    monkeypatch.setattr(job_suspects, "PATIENCE_S", 1)
    first, second = site.broker(stop_timeout_s=0.05, concurrency=1), site.broker(stop_timeout_s=0.05)
    calls, gate = [], asyncio.Event()

    async def wait(name):
        calls.append(name)
        await gate.wait()

    task = first.register_task(wait, "wait")
    second.register_task(wait, "wait")
    sent = await task.kiq("suspect")
    async with AsyncExitStack() as second_worker:
        async with working(first):
            await come(lambda: calls)
            await task.kicker().with_labels(ack_type="when_received").kiq("early")
            await second_worker.enter_async_context(working(second, wait_tasks_timeout=1))
            await come(lambda: "early" in calls)
        await come(lambda: calls.count("suspect") == 2)
    assert not await sent.is_ready()
    gate.set()
    async with working(second):
        assert not (await sent.wait_result(**WAIT)).is_err


async def test_taskiq_task_without_retries_gets_its_time_limit_as_its_result(site):
    broker = site.broker(time_limit_s=1)

    @broker.task(max_retries=0)
    async def endless():
        await asyncio.Event().wait()

    async with working(broker):
        sent = await endless.kiq()
        assert await asyncio.to_thread(site.dead, 1) == ["JobTimedOut"]
        assert isinstance((await sent.wait_result(**WAIT)).error, JobTimedOut)


async def test_taskiq_task_with_manual_acknowledgement_is_retried_until_it_acknowledges(site):
    broker, calls = site.broker(), []

    @broker.task
    async def work(acks_in_run: int, context: Context = TaskiqDepends()) -> None:  # noqa: B008
        calls.append(acks_in_run)
        if calls.count(acks_in_run) == acks_in_run:
            await context.ack()

    async with working(broker, ack_type=taskiq.acks.AcknowledgeType.MANUAL):
        await work.kiq(1)
        await work.kiq(2)
        await work.kicker().with_labels(ack_type="manual").kiq(3)
        assert await asyncio.to_thread(site.dead, 1) == ["NotAcknowledged"]
        await come(lambda: len(calls) == 5)
    assert sorted(calls) == [1, 2, 2, 3, 3] and len(site.records("dlq.")) == 1


async def test_taskiq_labels_without_effect_get_one_warning_each_and_all_labels_arrive(site, caplog):
    labels = {"priority": 9, "queue_name": "urgent", "team": "shop"}
    async with (broker := site.broker()):
        task = broker.register_task(lambda: None, "nothing", types_of_exceptions=(OSError,), **labels)
        await asyncio.gather(task.kiq(), task.kiq())
    assert [caplog.text.count(f"label {name} is ignored") for name in labels] == [1, 1, 0]
    assert caplog.text.count("label types_of_exceptions is ignored") == 1
    assert [json.loads(each.value)["labels"].keys() for each in site.records()] == 2 * [labels.keys()]


async def test_taskiq_worker_with_refuse_masked_runs_no_task_until_it_may_unmask(site, caplog):
    name, admin, calls = site.name, site.admin, []
    admin.put_user(*(auth := (name, "Wonder-land 42!")))
    admin.create_role(name, {f"topic:{name}": ["consume", "describe"], f"group:{name}": ["join", "describe"]})
    admin.grant(name, f"user:{name}")
    config = {"when": "read", "fields": ["kwargs.amount"]}
    admin.add_data_rules([{"name": name, "topics": [name], "type": "MaskField", "config": config}])
    async with (sender := site.broker()):
        await AsyncKicker("refund", sender, {}).kiq(amount=5)
    broker = site.broker(auth=auth, results=None, refuse_masked=True)
    broker.register_task(lambda amount: calls.append(amount), "refund")
    async with working(broker):
        await come(lambda: "they would be masked" in caplog.text)
        admin.create_role(unmasking := fresh(), {f"rule:{name}": ["unmask"]})
        admin.grant(unmasking, f"user:{name}")
        await come(lambda: calls)
    assert calls == [5]


VIEWS = """
import asyncio, os, sys
from concurrent.futures import ThreadPoolExecutor

from rivven_client.connection import Connection
from rivven_client.taskiq import RivvenBroker

made, make = [], Connection.producer
Connection.producer = lambda *given: (made.append(os.getpid()), make(*given))[1]
task = RivvenBroker(sys.argv[1]).register_task(lambda: None, "nothing")

def serve():
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda _: asyncio.run(task.kiq()), range(10)))
    print(made.count(os.getpid()), flush=True)

serve()
if child := os.fork():
    assert os.waitpid(child, 0)[1] == 0
serve()
"""


def test_taskiq_tasks_from_many_event_loops_share_one_connection_in_each_process(site, tmp_path):
    words = [sys.executable, "-c", VIEWS, site.name]
    said = subprocess.check_output(words, env=environment(site, tmp_path), text=True, timeout=120)
    assert said.split() == ["1", "1", "1"]
    assert len(site.records()) == 30


ENDS_WHILE_SENDING = """
import asyncio, sys, threading

from rivven_client.producer.core import Sender
from rivven_client.taskiq import RivvenBroker

poll, polling = Sender.poll, threading.Event()

def noted_poll(sender, wait_s):
    if threading.current_thread() is threading.main_thread():
        print("polled beside the sending thread")
    if len(sender):
        polling.set()
    poll(sender, wait_s)

Sender.poll = noted_poll
broker = RivvenBroker(sys.argv[1], producer_settings={"linger.ms": 60_000})
task = broker.register_task(lambda: None, "nothing")
threading.Thread(target=asyncio.run, args=[task.kiq()], daemon=True).start()
polling.wait()
"""


def test_taskiq_task_that_is_unsent_at_exit_is_flushed_by_the_sending_thread_alone(site, tmp_path):
    words = [sys.executable, "-c", ENDS_WHILE_SENDING, site.name]
    said = subprocess.check_output(words, env=environment(site, tmp_path), text=True, timeout=120)
    assert said == ""
    assert len(site.records()) == 1


PATCHED_LATE = """
import asyncio, sys
from rivven_client.taskiq import RivvenBroker

task = RivvenBroker(sys.argv[1]).register_task(lambda: None, "nothing")

from gevent import monkey
monkey.patch_all(ssl=False)
asyncio.run(task.kiq())
asyncio.run(task.kiq())
"""


def test_taskiq_task_is_queued_if_gevent_patches_after_the_imports(site, tmp_path):
    """That is the order of `gunicorn --preload`."""
    words = [sys.executable, "-c", PATCHED_LATE, site.name]
    subprocess.run(words, env=environment(site, tmp_path), timeout=60, check=True)
    assert len(site.records()) == 2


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


async def test_taskiq_broker_error_names_a_missing_prerequisite(site, caplog):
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
    assert "queue none: it does not exist" in caplog.text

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
import asyncio, json, logging, os, threading, time
from pathlib import Path

from taskiq import TaskiqScheduler
from taskiq.schedule_sources import LabelScheduleSource

from rivven_client.taskiq import RivvenBroker

logging.basicConfig(level=logging.INFO)  # Taskiq does not in a child of the fork server, as on Python 3.14.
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
def block_until(name):
    Path(f"{name}.started").touch()
    while not Path(name).exists():
        time.sleep(0.05)
    return os.getppid()

@broker.task
def die():
    os.kill(os.getpid(), 9)

@broker.task
def hang():
    Path(f"hangs.{os.getpid()}").touch()
    threading.Event().wait()
"""


def environment(site, folder, **options):
    login = site.scram_login
    return {name: value for name, value in os.environ.items() if not name.startswith("RIVVEN_")} | {
        "HOME": str(folder),
        "XDG_CONFIG_HOME": str(folder),
        "RIVVEN_SERVERS": login["servers"],
        "RIVVEN_USER": login["auth"][0],
        "RIVVEN_PASSWORD": login["auth"][1],
        "RIVVEN_CA": login["tls"].ca,
        "RIVVEN_ADMIN_URL": login["admin_url"],
        "OPTIONS": json.dumps({"queue": site.name, "results": site.name, "retry_after_s": 0} | options),
    }


@contextmanager
def command(site, folder, *words, **options):
    (folder / "program.py").write_text(PROGRAM)
    with (log := folder / f"{words[0]}.log").open("w") as out:
        process = subprocess.Popen(
            [sys.executable, "-m", "taskiq", *words],
            cwd=folder,
            env=environment(site, folder, **options),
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


@pytest.mark.nightly
async def test_taskiq_task_that_breaks_the_process_pool_fails_alone_and_the_worker_is_replaced(
    site, tmp_path
):
    pool = ("--use-process-pool", "--max-process-pool-processes", "2")
    only_once = {"max_retries": 0}
    async with (broker := site.broker()):
        blocks = AsyncKicker("program:block_until", broker, only_once)
        with command(
            site, tmp_path, "worker", "program:broker", "--workers", "1", *pool, stop_timeout_s=0.05
        ):
            neighbour = await blocks.kiq("gate")
            await come((tmp_path / "gate.started").exists)
            culprit = await AsyncKicker("program:die", broker, only_once).kiq()
            assert type((await culprit.wait_result(**WAIT)).error).__name__ == "BrokenProcessPool"
            (tmp_path / "gate").touch()
            first = await neighbour.wait_result(**WAIT)
            later = await (await blocks.kiq("gate")).wait_result(**WAIT)
    assert not first.is_err and not later.is_err
    assert first.return_value != later.return_value
    assert site.dead(1) == ["BrokenProcessPool"]


def test_taskiq_signup_example_passes_its_own_tests(tmp_path):
    run_tests(
        tmp_path, {each.name: each.read_text() for each in (ROOT / "examples/signup").glob("*.py")}, "0"
    )
