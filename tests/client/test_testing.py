"""`rivven.testing` as somebody else's project uses it: with its own tests, outside of this checkout."""

from __future__ import annotations

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
import venv
from contextlib import suppress
from pathlib import Path

import pytest
from confluent_kafka import Producer

from rivven.testing import Broker, BrokerFailed, server
from rivven.testing.plugin import MARK
from tests.architecture.source import ROOT
from tests.client.other_project import run_tests
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

PROJECT = """
import asyncio
import os

import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from confluent_kafka import Consumer, Producer
from kafka import KafkaProducer


@pytest.mark.rivven(topics=["orders"])
@pytest.mark.parametrize("run", range(2))
def test_confluent(rivven_broker, run):
    assert rivven_broker.records("orders") == []
    with rivven_broker.assert_produces("orders") as written:
        producer = Producer(rivven_broker.settings_for("confluent"))
        producer.produce("orders", b"one", key=b"k")
        producer.produce("orders", b"two")
        producer.flush()
    assert [(one.key, one.value) for one in written] == [(b"k", b"one"), (None, b"two")]
    consumer = Consumer(
        rivven_broker.settings_for("confluent")
        | {"group.id": "billing", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    )
    consumer.subscribe(["orders"])
    message = None
    while message is None:
        message = consumer.poll(1)
    consumer.commit(message, asynchronous=False)
    assert rivven_broker.lag("billing") == 1
    consumer.close()


@pytest.mark.rivven(tls=True, users={"ann": "pw"}, allow={"ann": {"topic:*": ["produce", "consume"]}})
def test_aiokafka(rivven_broker):
    async def there_and_back():
        settings = rivven_broker.settings_for("aiokafka")
        async with AIOKafkaProducer(**settings) as producer:
            await producer.send_and_wait("greetings", b"hello")
        async with AIOKafkaConsumer("greetings", auto_offset_reset="earliest", **settings) as consumer:
            return (await consumer.getone()).value

    asyncio.run(create(rivven_broker))
    assert asyncio.run(there_and_back()) == b"hello"


async def create(broker):
    from rivven_client.admin.topics import create_topic

    create_topic(broker.connection(), "greetings", 1, {}, validate_only=False)


def test_kafka_python(rivven_broker):
    producer = KafkaProducer(**rivven_broker.settings_for("kafka-python"))
    assert producer.send("made-by-itself", b"x").get(10).offset == 0
    producer.close()
    assert len(rivven_broker.records("made-by-itself")) == 1
"""


ASYNCHRONOUS = """
import anyio.to_thread
import pytest
from aiokafka import AIOKafkaProducer
from confluent_kafka import Producer


@pytest.mark.asyncio
async def test_in_a_loop(rivven_broker):
    async with AIOKafkaProducer(**rivven_broker.settings_for("aiokafka")) as producer:
        with rivven_broker.assert_produces("orders") as written, rivven_broker.slow(0.01):
            await producer.send_and_wait("orders", b"one")
        rivven_broker.cut()
        await producer.send_and_wait("orders", b"two")
    assert [one.value for one in written] == [b"one"]
    assert len(rivven_broker.records("orders")) == 2


@pytest.fixture(params=["asyncio", "trio"])
def anyio_backend(request):
    return request.param


@pytest.mark.anyio
async def test_in_either_loop(rivven_broker, anyio_backend):
    producer = Producer(rivven_broker.settings_for("confluent"))
    with rivven_broker.fails("Produce", "NOT_LEADER_OR_FOLLOWER", times=1) as fault:
        producer.produce("orders", anyio_backend.encode())
        assert await anyio.to_thread.run_sync(producer.flush) == 0
        assert fault.met == 1
    assert [one.value for one in rivven_broker.records("orders")] == [anyio_backend.encode()]
"""
"""Plugins for asynchronous tests find a fixture like any other."""


PAGE = (ROOT / "docs" / "use/testing.md").read_text(encoding="utf-8")


@pytest.mark.nightly
def test_examples_in_the_testing_guide_run_as_written(tmp_path: Path) -> None:
    *tests, script = re.findall(r"^```python\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)
    run_tests(tmp_path, {f"test_{number}.py": text for number, text in enumerate(tests)}, "0")
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert re.fullmatch(r"127\.0\.0\.1:\d+\n", done.stdout)


@pytest.mark.timeout(240)
@pytest.mark.parametrize("workers", ["0", "2"])
@pytest.mark.nightly_variants
def test_external_project_runs_its_tests_with_the_broker_fixture(tmp_path: Path, workers: str) -> None:
    run_tests(tmp_path, {"test_shop.py": PROJECT}, workers)


AHEAD = """
from rivven.testing import processes

def test_earlier():
    assert len(processes._launchers) == {launchers}
    processes.ahead = [launcher.process for launcher in processes._launchers.values()]

def test_later({fixture}):
    assert processes.ahead == [launcher.process for launcher in processes._launchers.values()]
"""


@pytest.mark.parametrize(("fixture", "launchers"), [("rivven_broker_module", 1), ("", 0)])
def test_pytest_plugin_defers_imports_until_a_test_with_a_broker_is_collected(
    tmp_path, fixture, launchers
) -> None:
    run_tests(tmp_path, {"test_shop.py": AHEAD.format(fixture=fixture, launchers=launchers)}, "0")


@pytest.mark.nightly
def test_external_project_runs_async_tests_with_the_broker_fixture(tmp_path: Path) -> None:
    run_tests(tmp_path, {"test_shop.py": ASYNCHRONOUS}, "0")


@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.parametrize("source", ["wheel", "repository"])
def test_broker_fixture_works_when_installed_into_an_empty_environment(tmp_path: Path, source: str) -> None:
    """The fixture and the client's examples, with nothing of the checkout on the path."""
    if source == "repository" and not (ROOT / ".git").exists():
        pytest.skip("this is no clone")
    pip = [sys.executable, "-m", "pip", "--quiet"]
    wanted = f"git+file://{ROOT}"
    if source == "wheel":
        subprocess.run([*pip, "wheel", "--no-deps", "--no-build-isolation", "-w", tmp_path, ROOT], check=True)
        [wanted] = tmp_path.glob("*.whl")
    venv.create(tmp_path / "venv", symlinks=True)
    python, pins = str(tmp_path / "venv/bin/python"), tmp_path / "pins.txt"
    pins.write_text("\n".join(re.findall(r"(?m)^\S+==[^\\]+", (ROOT / "requirements/dev.lock").read_text())))
    packages = [wanted, "pytest-xdist", "pytest-asyncio", "aiokafka", "kafka-python", "trio"]
    packages += ["duckdb", "pyarrow"]
    subprocess.run([*pip, "--python", python, "install", "--no-compile", "-c", pins, *packages], check=True)
    project = tmp_path / "project"
    shutil.copytree(ROOT / "examples", project / "examples", ignore=shutil.ignore_patterns("test_*.py"))
    examples = Path(__file__).with_name("test_examples.py").read_text()
    examples = examples.replace("from tests.architecture.source import ROOT", "ROOT = Path(__file__).parent")
    files = {"test_shop.py": PROJECT, "test_loops.py": ASYNCHRONOUS, "test_examples.py": examples}
    run_tests(project, files, "0", python)


def test_fixture_broker_exits_with_its_parent_process_however_the_parent_ends(tmp_path: Path) -> None:
    code = (
        "import os, signal; from rivven.testing import Broker\n"
        "print(Broker().start().bootstrap_servers, flush=True)\n"
        "os.kill(os.getpid(), signal.SIGKILL)"
    )
    killed = subprocess.run(
        [sys.executable, "-c", code],
        env={"PATH": "/usr/bin:/bin", "TMPDIR": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert killed.returncode == -signal.SIGKILL
    until(lambda: not list(tmp_path.iterdir()), 30)  # The broker and its files go.
    host, port = killed.stdout.split(":")
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((host, int(port)), 5)


def test_fixture_broker_keeps_running_when_its_test_gets_ctrl_c() -> None:
    code = (
        "import os, signal; from rivven.testing import Broker\n"
        "signal.signal(signal.SIGINT, signal.default_int_handler)\n"  # A background job inherits SIG_IGN.
        "with Broker(topics=['t']) as broker:\n"
        "    try:\n"
        "        with broker.slow(0.01): os.killpg(0, signal.SIGINT)\n"
        "    except KeyboardInterrupt: print(broker.records('t'))"
    )
    done = subprocess.run(
        [sys.executable, "-c", code], start_new_session=True, capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stdout) == (0, "[]\n"), done.stderr


def test_stopped_test_broker_leaves_no_resources_in_the_test_process() -> None:
    """In a process of its own, since a client that another test has left may start a thread at any time."""
    program = "from tests.client.test_testing import leave_nothing; leave_nothing()"
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr


def leave_nothing() -> None:
    def have() -> set[object]:
        """Threads and open files by identity."""
        found: set[object] = set(Path("/proc/self/task").glob("*"))  # where a client's threads are seen
        for descriptor in map(int, os.listdir("/dev/fd")):
            with suppress(OSError):  # closed since, as that of the listing is
                found.add((descriptor, os.fstat(descriptor).st_ino))
        return found

    with Broker(topics=["t"], tls=True, users={"ann": "pw"}) as broker:  # what is imported may open something
        broker.reset()
    before = have()
    with Broker(topics=["t"], tls=True, users={"ann": "pw"}) as broker:
        with broker.slow(0.01), broker.expiring_certificate():
            broker.cut()
            assert broker.records("t") == []
        broker.fails("Produce", "NOT_LEADER_OR_FOLLOWER")
    deadline = time.monotonic() + 10
    while left := have() - before:  # a joined thread is listed for a moment longer
        assert time.monotonic() < deadline, left
        time.sleep(0.02)


@pytest.mark.nightly
def test_fixture_brokers_are_independent_and_their_shared_launcher_exits_with_the_last_one() -> None:
    code = """
import os
from rivven.testing import Broker

def cluster(broker):
    return broker.connection().admin().list_topics(timeout=30).cluster_id

with Broker(topics=["t"]) as first:
    with Broker() as second:
        assert cluster(first) != cluster(second)
        launcher = first._process._launcher.process
        assert launcher is second._process._launcher.process
    launcher.kill()
    launcher.wait()
    with Broker(topics=["t"]) as third:
        assert first.records("t") == third.records("t") == []
try:
    os.waitpid(-1, os.WNOHANG)
except ChildProcessError:
    print("no child is left")
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert done.stdout == "no child is left\n", done.stderr


def test_running_the_test_broker_module_directly_points_to_rivven_server() -> None:
    done = subprocess.run(
        [sys.executable, "-m", server.__name__, "x"],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 1
    assert done.stderr.count("\n") == 1
    assert "`rivven server` is for everybody" in done.stderr


@getattr(pytest.mark, MARK)(topics={"t": 3})
def test_pytest_plugin_is_registered_once_the_package_is_installed(rivven_broker: Broker) -> None:
    assert len(rivven_broker.connection().admin().list_topics().topics["t"].partitions) == 3


def test_testing_module_imports_without_pytest_or_a_kafka_client() -> None:
    code = (
        "import sys; sys.modules['pytest'] = None\n"
        "import rivven.testing, rivven.testing.plugin\n"
        "assert not {'confluent_kafka', 'rivven.app', 'rivven_client'} & sys.modules.keys()\n"
        "import importlib, pkgutil\n"
        "for module in pkgutil.iter_modules(rivven.testing.__path__, 'rivven.testing.'):\n"
        "    importlib.import_module(module.name)\n"
    )
    subprocess.run([sys.executable, "-c", code], check=True, timeout=60)


def test_fixture_broker_user_has_only_the_permissions_it_was_given() -> None:
    from rivven_client import ClientFailed, Connection, FailureKind, Profile
    from rivven_client.producer.record_writer import RecordWriter

    users, allow = {"ann": "a", "bob": "b"}, {"ann": {"topic:t": ["produce"]}}
    with Broker(topics=["t"], users=users, allow=allow) as broker:
        for user in users:
            writer = RecordWriter(Connection(Profile(user, broker.settings_for("confluent", user))), "t")
            writer.write(b"x", None, [], None)
            if user == "ann":
                writer.close()
                continue
            with pytest.raises(ClientFailed) as refused:
                writer.close()
            assert refused.value.kind is FailureKind.DENIED
        assert len(broker.records("t")) == 1


def test_fixture_broker_with_invalid_arguments_explains_the_error_and_leaves_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with pytest.raises(BrokerFailed, match=r"broker\.num\.partitions"):
        Broker(settings={"num.partitions": "many"}).start()
    assert not list(tmp_path.iterdir())
    with pytest.raises(ValueError, match="`allow` needs `users`"):
        Broker(allow={"ann": {}})
    with Broker() as broker, pytest.raises(AssertionError, match="nothing was written to t"):
        broker.topics["t"] = 1
        broker.reset()
        with broker.assert_produces("t"):
            pass
    with pytest.raises(RuntimeError, match="does not run"):
        broker.records("t")


def test_clients_left_open_by_a_failed_test_do_not_fail_the_next_test(_rivven_brokers) -> None:
    from rivven_client import sync

    options = {"topics": ["left-open"]}
    login = _rivven_brokers.broker(options).settings_for("rivven")
    with sync.Producer(**login) as producer:
        producer.send("left-open", b"x")
    with sync.Consumer("left-open", group="g", commit="manual", **login) as consumer:
        next(consumer)
        broker = _rivven_brokers.broker(options)
        assert broker.records("left-open") == []
    broker.stop()
    assert _rivven_brokers.broker(options).records("left-open") == []


def test_reset_restores_a_topic_that_a_late_request_has_created_with_defaults(monkeypatch) -> None:
    with Broker(topics={"orders": 3}) as broker:
        create_topics, late = broker._create_topics, Producer(broker.settings_for("confluent"))

        def after_a_late_request() -> None:
            monkeypatch.undo()
            until(lambda: late.list_topics("orders", 30).topics["orders"].partitions)
            create_topics()

        monkeypatch.setattr(broker, "_create_topics", after_a_late_request)
        broker.reset()
        assert len(late.list_topics("orders", 30).topics["orders"].partitions) == 3
