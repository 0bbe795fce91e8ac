"""A node runs on the files of `rivven setup`, without root and systemd, and librdkafka uses it."""

import json
import os
import signal
from pathlib import Path

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from rivven_client.profile import find_profile
from tests.conformance.tls_peers import served_by
from tests.shipped.authority import Authority
from tests.shipped.command import RIVVEN, execute, spawn
from tests.shipped.ports import free_port
from tests.shipped.waiting import until

SECONDS = 60


class Node:
    """The folder of `rivven setup`, with the test's paths and ports in the place of the machine's."""

    def __init__(self, directory):
        self.directory, self.port = directory, free_port()
        variables = os.environ | {"XDG_CONFIG_HOME": str(directory / "config")}
        execute([RIVVEN, "setup", "127.0.0.1", "--use"], cwd=directory, env=variables, check=True)
        self.settings = find_profile(servers=f"127.0.0.1:{self.port}", env=variables).librdkafka()
        self.etc = directory / "rivven-setup/node-1/etc"
        self.config = self.etc / "rivven.yaml"
        text = self.config.read_text()
        for written, here in {
            "/etc/rivven": str(self.etc),
            "/var/lib/": f"{directory}/",
            "0.0.0.0": "127.0.0.1",
            ":9093": f":{self.port}",
            ":9094": ":0",
            ":9644": ":0",
        }.items():
            text = text.replace(written, here)
        self.config.write_text(text)
        (directory / "rivven").mkdir(0o700)

    def create(self, topic):
        client = AdminClient(self.settings)
        client.create_topics([NewTopic(topic, 1)])[topic].result(SECONDS)

    def audit_events(self):
        text = (self.directory / "rivven/data/audit/audit.log").read_text()
        return [json.loads(line) for line in text[: text.rfind("\n") + 1].splitlines()]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    made = Node(tmp_path_factory.mktemp("setup"))
    ready, log = made.directory / "ready.json", made.directory / "log"
    with log.open("w") as output:
        process = spawn([RIVVEN, "server", "--config", made.config, "--ready-file", ready], output)
    try:
        until(lambda: ready.exists() or process.poll() is not None, SECONDS)
        assert ready.exists(), log.read_text()
        yield made
    finally:
        process.send_signal(signal.SIGKILL)
        process.wait(SECONDS)


def errors_of(producer, topic, value):
    errors = []
    producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(SECONDS) == 0
    return [error for error in errors if error]


def test_node_from_setup_serves_its_administrator_and_stores_no_plaintext(node):
    node.create("orders")
    assert not errors_of(Producer(node.settings), "orders", b"two teas")
    with Consumer(node.settings | {"group.id": "readers", "enable.auto.commit": False}) as consumer:
        consumer.assign([TopicPartition("orders", 0, OFFSET_BEGINNING)])
        assert consumer.poll(SECONDS).value() == b"two teas"
    stored = [file.read_bytes() for file in filter(Path.is_file, (node.directory / "rivven").rglob("*"))]
    assert stored and not any(b"two teas" in content for content in stored)


def test_audit_trail_names_who_created_a_topic(node):
    node.create("invoices")
    about = until(lambda: [each for each in node.audit_events() if each["resource"] == "topic:invoices"])
    assert (about[0]["event_type"], about[0]["principal"]) == ("topic_create", "user:admin")


def test_replaced_certificate_is_served_while_open_connections_stay_up(node):
    """The client does not trust the new certificate, so it could not have connected again."""
    node.create("renewals")
    producer = Producer(node.settings)
    assert not errors_of(producer, "renewals", b"before")
    tls, renewed = node.etc / "tls", Authority().issue()
    files = [tls / "server.key", tls / "server.crt"]
    former = {file: file.read_bytes() for file in files}
    first = served_by(node.port)
    try:
        renewed.write(tls, "server")
        until(lambda: served_by(node.port) == renewed.der)
        assert not errors_of(producer, "renewals", b"after")
    finally:
        for file, content in former.items():
            file.write_bytes(content)
        until(lambda: served_by(node.port) == first)
