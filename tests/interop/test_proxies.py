"""The snippets for Kafka listeners in docs/operate/proxies.md, run with HAProxy, nginx and librdkafka.

Only their addresses and paths are replaced. Each proxy gets a few lines that a system's own file would have.
"""

from __future__ import annotations

import os
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest
import yaml
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.conformance.proxied import ClientFrom
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Connection
from tests.shipped.ports import free_ports
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

PAGE = Path(__file__).parents[2] / "docs/operate/proxies.md"
STREAM_MODULE = Path("/usr/lib/nginx/modules/ngx_stream_module.so")
PASSED, ENDED = "Pass TLS through", "End TLS at the proxy"
CLIENT = "127.0.0.7"


def snippet(heading: str, language: str, public_port: int, broker_port: int, directory: Path) -> str:
    section = PAGE.read_text().partition(f"### {heading}\n")[2].partition("\n##")[0]
    [text] = re.findall(rf"^```{language}\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
    for written, here in {
        "kafka.example.com:9093": f"127.0.0.1:{public_port}",
        "10.0.0.2:9093": f"127.0.0.1:{public_port}",
        "10.0.0.5:9095": f"127.0.0.1:{broker_port}",
        "10.0.0.2": "127.0.0.1",
        "/etc/ssl/kafka": str(directory),
    }.items():
        text = text.replace(written, here)
    assert "10.0.0." not in text
    return text


def write_certificates(broker: ShippedBroker, directory: Path) -> None:
    chain, key = broker.pki.certificate.read_text(), broker.pki.key.read_text()
    for name, text in {"chain.pem": chain, "key.pem": key, "chain-and-key.pem": chain + key}.items():
        (directory / name).write_text(text)


def command_of(name: str, text: str, directory: Path) -> list[str | Path]:
    program = shutil.which(name, path=os.environ["PATH"] + os.pathsep + "/usr/sbin")
    if program is None:
        pytest.skip(f"{name} is not installed")
    file = directory / f"{name}.conf"
    if name == "haproxy":
        file.write_text("global\n    maxconn 100\n    nbthread 1\n" + text)
        return [program, "-db", "-f", file]
    if not STREAM_MODULE.exists():
        pytest.skip("nginx has no stream module (Debian package libnginx-mod-stream)")
    own = f"load_module {STREAM_MODULE};\ndaemon off;\nmaster_process off;\npid {directory}/nginx.pid;\n"
    file.write_text(own + "events {}\n" + text)
    return [program, "-p", directory, "-e", "stderr", "-c", file]


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def running(name: str, text: str, directory: Path, port: int) -> Iterator[None]:
    log = directory / f"{name}.log"
    command = command_of(name, text, directory)
    with log.open("ab") as output, subprocess.Popen(command, stdout=output, stderr=output) as proxy:
        try:
            until(lambda: proxy.poll() is not None or listens(port), 60, log.read_text)
            assert proxy.poll() is None, log.read_text()
            yield
        finally:
            proxy.kill()


def write_and_read(connection: Connection, assignment: list[list[int]]) -> None:
    """Sends one record to each partition of a new topic, and reads them back."""
    admin = AdminClient(connection.librdkafka())
    topic = NewTopic("orders", len(assignment), replica_assignment=assignment)
    admin.create_topics([topic])["orders"].result(60)
    values = [b"%d" % index * 100_000 for index in range(len(assignment))]
    producer = Producer(connection.librdkafka())
    for index, value in enumerate(values):
        producer.produce("orders", value, partition=index)
    assert producer.flush(60) == 0
    with closing(Consumer(connection.librdkafka(group_id="g", enable_auto_commit=False))) as consumer:
        consumer.assign([TopicPartition("orders", index, 0) for index in range(len(values))])
        assert sorted(consumer.poll(60).value() for _ in values) == values


@pytest.mark.parametrize("proxy", ["haproxy", "nginx"])
@pytest.mark.parametrize(("heading", "mechanism"), [(PASSED, "SCRAM-SHA-256"), (ENDED, "PLAIN")])
def test_manuals_proxy_serves_clients_under_their_own_address(
    tmp_path: Path, heading: str, mechanism: str, proxy: str
) -> None:
    port = free_ports(2)
    broker = ShippedBroker(tmp_path / "broker")
    broker.change(**yaml.safe_load(snippet(heading, "yaml", port, port + 1, tmp_path)))
    write_certificates(broker, tmp_path)
    text = snippet(heading, proxy, port, port + 1, tmp_path)
    with broker.unharmed(), running(proxy, text, tmp_path, port):
        connection = Connection(f"127.0.0.1:{port}", broker.pki.ca, broker.admin, mechanism)
        write_and_read(connection, [[1]])
        with ClientFrom(CLIENT, connection) as client:  # librdkafka cannot choose its own address.
            client.create_topic("from-afar")
        events = trail.wait_for(broker, lambda event: "from-afar" in str(event))
        assert {event["client_ip"] for event in events} == {CLIENT}
        logged = broker.logged()
    assert not re.search("PROXY header|refused .* on proxied|insecure: true", logged), logged


@pytest.mark.cluster
def test_each_of_several_processes_takes_the_header_on_its_own_port(tmp_path: Path) -> None:
    port, step = free_ports(8), 4
    broker = ShippedBroker(tmp_path / "broker")
    broker.change(
        **yaml.safe_load(snippet(PASSED, "yaml", port, port + 1, tmp_path)),
        admin={"bind": f"127.0.0.1:{port + 2}"},
        processes={"count": 2, "port_step": step, "peer_port": port + 3},
    )
    first = snippet(PASSED, "haproxy", port, port + 1, tmp_path)
    second = snippet(PASSED, "haproxy", port + step, port + step + 1, tmp_path).replace("kafka", "second")
    with broker.unharmed(), running("haproxy", first + second, tmp_path, port + step):
        connection = Connection(f"127.0.0.1:{port}", broker.pki.ca, broker.admin)
        write_and_read(connection, [[1], [1001]])
        with ClientFrom(CLIENT, replace(connection, bootstrap=f"127.0.0.1:{port + step}")):
            second_trail = broker.data / "processes/1001/audit/audit.log"
            assert broker.until(lambda: f'"{CLIENT}"' in second_trail.read_text())
