"""The Flask guide's example under gunicorn, with each kind of worker, with and without `--preload`."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

import pytest

from rivven.testing import Broker
from rivven_client.jobs.queues import create_queue
from tests.architecture.source import ROOT
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

EXAMPLE = ROOT / "examples/flask_mails"
THREADS, GEVENT = "--threads=8", "--worker-class=gevent"


@pytest.fixture(scope="module")
def broker():
    with Broker(tls=True, users={"ann": "secret"}) as running:
        yield running


@pytest.fixture(scope="module")
def home(tmp_path_factory) -> Path:
    return tmp_path_factory.mktemp("flask")


@pytest.fixture(scope="module")
def env(broker: Broker, home: Path) -> dict[str, str]:
    """The environment of the example's programs, whose queue is made as the guide says."""
    create_queue(broker.connection(), "mails", of_group={"share.jobs.masked": "refuse"})
    return {name: value for name, value in os.environ.items() if not name.startswith("RIVVEN_")} | {
        "HOME": str(home),
        "XDG_CONFIG_HOME": str(home),
        "XDG_RUNTIME_DIR": str(home),
        "RIVVEN_SERVERS": broker.bootstrap_servers,
        "RIVVEN_USER": "ann",
        "RIVVEN_PASSWORD": "secret",
        "RIVVEN_CA": broker.settings_for("confluent")["ssl.ca.location"],
    }


@contextmanager
def running(arguments: list[str], env: dict[str, str], log: Path, **how) -> Iterator[None]:
    with log.open("w") as out:
        command = [sys.executable, "-B", *arguments]
        process = subprocess.Popen(
            command, env=env, cwd=EXAMPLE, stdout=out, stderr=out, start_new_session=True, **how
        )
    try:
        yield
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        print(log.read_text())  # pytest shows it if the test fails.


@contextmanager
def gunicorn(options: list[str], env: dict[str, str], log: Path) -> Iterator[int]:
    """Yields the port, which takes connections before gunicorn has started."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        arguments = ["-m", "gunicorn", f"--bind=fd://{listener.fileno()}", *options, "web:app"]
        with running(arguments, env, log, pass_fds=[listener.fileno()]):
            yield listener.getsockname()[1]


def post(port: int, form: str) -> int:
    with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request("POST", "/mails", form, {"Content-Type": "application/x-www-form-urlencoded"})
        return connection.getresponse().status


@pytest.fixture(scope="module")
def mailed(env: dict[str, str], home: Path) -> Iterator[Path]:
    """The output of the example's worker."""
    with running(["worker.py"], env, home / "worker.log"):
        yield home / "worker.log"


@pytest.mark.parametrize("options", [[THREADS, "--preload"], [GEVENT], [GEVENT, "--preload"]], ids="".join)
def test_flask_example_queues_mails_under_gunicorn_and_its_worker_sends_them(options, env, mailed, tmp_path):
    addresses = [f"{tmp_path.name}-{number}@example.com" for number in range(16)]
    forms = [f"to={address}&delay_s={number % 2}" for number, address in enumerate(addresses)]
    with gunicorn(["--workers=2", *options], env, tmp_path / "log") as port, ThreadPoolExecutor(8) as users:
        assert list(users.map(partial(post, port), forms)) == 16 * [202]
    until(lambda: all(f"mailed {each}" in mailed.read_text() for each in addresses), why=mailed.read_text)


def test_flask_example_under_gevent_serves_others_while_a_send_waits_for_the_broker(broker, env, tmp_path):
    with gunicorn([GEVENT, "--preload"], env, tmp_path / "log") as port, ThreadPoolExecutor(1) as user:
        assert post(port, "to=first@example.com") == 202
        with broker.slow(60, "Produce") as slow:
            waiting = user.submit(post, port, "to=second@example.com")
            until(lambda: slow.met)
            assert post(port, "no=address") == 400
            assert not waiting.done()
        broker.cut()  # The answer is still held, so make the producer repeat its request.
        assert waiting.result() == 202


def test_flask_example_refuses_a_misspelt_queue_although_the_broker_creates_topics(broker, env):
    def send(producer: str, topic: str) -> subprocess.CompletedProcess[str]:
        program = f"import web; {producer}.send({topic!r}, 'job')"
        command = [sys.executable, "-B", "-c", program]
        return subprocess.run(
            command, env=env, cwd=EXAMPLE, capture_output=True, text=True, timeout=100, check=False
        )

    assert send("web.Producer()", "made-on-first-use").returncode == 0
    assert "Refused: mail: Unknown topic" in send("web.producer", "mail").stderr
