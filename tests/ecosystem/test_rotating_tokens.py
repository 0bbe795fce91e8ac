"""Java clients with the manual's recipe for pods, while the kubelet replaces their token."""

from __future__ import annotations

import re
import subprocess
import time
from contextlib import ExitStack, contextmanager

import pytest

from tests.architecture.source import ROOT
from tests.conformance.bearer import LISTENER
from tests.deployment.programs import run
from tests.ecosystem.installing import SMALL_JVM, jars
from tests.shipped.broker import ShippedBroker
from tests.shipped.command import RIVVEN
from tests.shipped.service_accounts import ScriptedCluster, project
from tests.shipped.waiting import until

pytestmark = pytest.mark.nightly

MANUAL = (ROOT / "docs/secure/identity-providers.md").read_text().partition("## Service accounts")[2]
RECIPE, FOR_OLDER_CLIENTS = re.findall(r"(?s)```properties\n(.*?)```", MANUAL)
SOURCES = (
    ROOT / "examples/kubernetes/TokenFileLogin.java",
    ROOT / "tests/interop/clients/java/LineProducer.java",
)

FIRST_TOKEN_S = 60
"""Three JVMs must log in within this time."""
CLOCK_SKEW_S = 30
"""The broker accepts a token for so long after it has expired."""


class JavaProducer:
    def __init__(self, process, output):
        self._process, self.output = process, output.read_text

    def send(self, value):
        self._process.stdin.write(f"0 {value}\n")
        self._process.stdin.flush()

    def wait_for(self, pattern):
        until(lambda: re.search(pattern, self.output(), re.MULTILINE), 120, self.output)

    def store(self, value):
        self.send(value)
        self.wait_for(rf"^\d+ 0 {value}$")


@contextmanager
def java_producer(directory, classpath, properties, token):
    directory.mkdir()
    (directory / "client.properties").write_text(properties)
    allowed = f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={token.as_uri()}"
    command = ["java", *SMALL_JVM, allowed, "-cp", classpath, "LineProducer", "client.properties", "orders"]
    with (
        (directory / "output").open("w") as output,
        subprocess.Popen(
            command, cwd=directory, stdin=subprocess.PIPE, stdout=output, stderr=output, text=True
        ) as process,
    ):
        try:
            yield JavaProducer(process, directory / "output")
        finally:
            process.kill()


@pytest.fixture
def cluster(pki, tmp_path):
    with ScriptedCluster(pki, tmp_path) as cluster:
        yield cluster


@pytest.fixture
def broker(cluster, tmp_path):
    extra = {"listeners": [dict(LISTENER)], "auth": {"oidc": {"kubernetes": cluster.section()}}}
    with ShippedBroker(tmp_path / "broker", extra=extra) as broker:
        login = broker.connection().librdkafka_file(tmp_path / "admin.conf")
        grant = re.findall(r"(?m)^rivven (acl create .*)", MANUAL)[0]
        for line in ("topic create orders", grant):
            run(RIVVEN, f"--command-config={login}", f"--admin-url={broker.admin_url()}", *line.split())
        yield broker


def test_java_outlives_its_first_token_from_4_1_on_or_with_the_documented_handler(broker, cluster, tmp_path):
    old, new, classes = jars("clients_3_9"), jars("clients_4_1"), tmp_path / "classes"
    run("javac", "-d", classes, "-cp", old / "*", *SOURCES)
    own, token = broker.connection(), tmp_path / "pod/token"
    recipe = RECIPE.replace("rivven.default.svc:9092", own.bootstrap)
    recipe = recipe.replace("/etc/rivven-ca/ca.crt", str(own.ca)).replace("/var/run/rivven/token", str(token))
    expires = int(time.time()) + FIRST_TOKEN_S
    project(token, cluster.account("shop", "orders", exp=expires))

    with ExitStack() as stack:

        def start(name, client, properties):
            classpath = f"{classes}:{client}/*"
            return stack.enter_context(java_producer(tmp_path / name, classpath, properties, token))

        current = start("current", new, recipe)
        with_handler = start("with-handler", old, recipe + FOR_OLDER_CLIENTS)
        without_handler = start("without-handler", old, recipe)
        for producer in (current, with_handler, without_handler):
            producer.store("first")

        project(token, cluster.account("shop", "orders", exp=expires + 3600))
        until(lambda: time.time() > expires + CLOCK_SKEW_S + 1, 300)
        current.store("later")
        with_handler.store("later")
        without_handler.send("later")
        without_handler.wait_for("invalid_token")
