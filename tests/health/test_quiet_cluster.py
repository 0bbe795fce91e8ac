"""A cluster from `rivven setup` does ordinary work and restarts, and nothing warns before or afterwards."""

import json
import re
import shlex
import shutil
import signal
from contextlib import ExitStack
from datetime import timedelta
from urllib.request import urlopen

import pytest
from confluent_kafka import Consumer, Producer

from rivven_client import sync
from rivven_client.admin import rest
from rivven_client.admin.http import AdminApi
from rivven_client.profile import find_profile
from tests.cli.in_process import run_command
from tests.shipped.command import RIVVEN, spawn
from tests.shipped.ports import free_port
from tests.shipped.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(600)]

SECONDS = 120
NODES = (1, 2, 3)
QUIET = ("ok", "note")


def rivven(line):
    return run_command(["--timeout", str(SECONDS), *shlex.split(line)]).out


class Node:
    """A node's folder of `rivven setup`, with the test's paths and ports in the place of a machine's."""

    def __init__(self, directory, node_id, ports):
        self.home = directory / f"rivven-setup/node-{node_id}"
        etc, first = self.home / "etc", directory / "rivven-setup/node-1/etc"
        self.config, self.log, self.ready = etc / "rivven.yaml", self.home / "log", self.home / "ready.json"
        text = self.config.read_text().replace("0.0.0.0", f"127.0.0.{node_id}").replace(":9644", ":0")
        text = text.replace("/etc/rivven", str(etc)).replace("/var/lib/", f"{self.home}/")
        self.config.write_text(on_one_machine(text, ports))
        (self.home / "rivven").mkdir(0o700)
        if node_id != 1:  # Only that certificate is for 127.0.0.1.
            shutil.copytree(first / "tls", etc / "tls", dirs_exist_ok=True)
        self.process = None

    def start(self):
        self.ready.unlink(missing_ok=True)
        with self.log.open("a") as output:
            self.process = spawn(
                [RIVVEN, "server", "--config", self.config, "--ready-file", self.ready], output
            )

    def wait_until_ready(self):
        until(lambda: self.ready.exists() or self.process.poll() is not None, SECONDS)
        assert self.ready.exists(), self.log.read_text()[-3000:]

    def restart(self):
        self.process.send_signal(signal.SIGTERM)
        assert self.process.wait(SECONDS) == 0
        self.start()
        self.wait_until_ready()

    def kill(self):
        if self.process is not None:
            self.process.kill()
            self.process.wait(SECONDS)

    def alarms(self):
        """The series of the gauge on which an alert would fire."""
        with urlopen(f"http://{json.loads(self.ready.read_text())['metrics']}/metrics", timeout=60) as answer:
            series = re.findall(r"(?m)^rivven_findings(\{.*\}) (\S+)$", answer.read().decode())
        assert series
        return [labels for labels, count in series if float(count) and 'severity="note"' not in labels]


def on_one_machine(text, ports):
    """Gives each host and port a port of its own on 127.0.0.1."""

    def moved(address):
        if address[0] not in ports:
            ports[address[0]] = free_port()
        return f"127.0.0.1:{ports[address[0]]}"

    return re.sub(r"127\.0\.0\.[123]:(?:9093|9094|9393)\b", moved, text)


@pytest.fixture
def nodes(private_path, monkeypatch):
    monkeypatch.chdir(private_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(private_path / "config"))
    rivven("setup 127.0.0.1 127.0.0.2 127.0.0.3 --use")
    ports = {}
    [profiles] = private_path.glob("config/*/profiles.yaml")
    profiles.write_text(on_one_machine(profiles.read_text(), ports))
    with ExitStack() as running:
        made = [Node(private_path, node_id, ports) for node_id in NODES]
        for node in made:
            running.callback(node.kill)
            node.start()
        for node in made:
            node.wait_until_ready()
        yield made
    for node in made:
        assert "Traceback" not in node.log.read_text()


def work(profile, turn):
    """Records for a group, and jobs of which some are due in two hours."""
    settings = profile.librdkafka()
    producer = Producer(settings)
    for number in range(30):
        producer.produce("orders", b"tea", b"%d-%d" % (turn, number))
    assert producer.flush(SECONDS) == 0
    with Consumer(settings | {"group.id": "billing", "auto.offset.reset": "earliest"}) as consumer:
        consumer.subscribe(["orders"])
        assert len(consumer.consume(30, SECONDS)) == 30
        consumer.commit(asynchronous=False)

    done = []

    def run_job(job):
        done.append(job.value)
        worker.stop()

    with sync.Producer() as jobs:
        jobs.send("mails", b"later", delay=timedelta(hours=2))
        jobs.send("mails", b"now")
    worker = sync.Worker("mails", group="mails", handler=run_job)
    worker.run()
    assert done == [b"now"]


def assert_quiet(profile, nodes):
    rivven("cluster status --wait")
    answer = rest.findings(AdminApi(profile, SECONDS), query={"thorough": "true", "wait_secs": "90"})
    assert [each for each in answer["findings"] if each["severity"] not in QUIET] == []
    assert answer["healthy"]
    assert [row for row in json.loads(rivven("doctor -o json")) if row["result"] != "ok"] == []
    assert json.loads(rivven("cluster status -o json"))["healthy"]
    assert [node.alarms() for node in nodes] == [[], [], []]


def test_cluster_from_setup_has_no_warning_before_or_after_work_and_a_rolling_restart(nodes):
    profile = find_profile()
    assert_quiet(profile, nodes)

    rivven("topic create orders")
    rivven("queue create mails")
    rivven("auth token create --name deployments")
    work(profile, 1)
    assert_quiet(profile, nodes)

    for node in nodes:
        node.restart()
        rivven("cluster status --wait")
    assert_quiet(profile, nodes)
    work(profile, 2)
    assert_quiet(profile, nodes)
