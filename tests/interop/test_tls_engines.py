"""librdkafka, Java, Go and Node on both engines of TLS, with and without certificates, through a swap."""

from __future__ import annotations

import json
import shutil
import subprocess
from contextlib import contextmanager
from dataclasses import replace

import pytest
from confluent_kafka import Producer

from tests.conformance.tls_peers import served_by
from tests.interop.programs import CLIENTS
from tests.interop.reference import Reference
from tests.shipped.authority import Authority, rsa_key
from tests.shipped.broker import ShippedBroker
from tests.shipped.tls_engines import BOTH, handshakes

pytestmark = pytest.mark.slow

VALUE = "x" * 40_000  # several records of TLS


@pytest.fixture(scope="module", params=BOTH)
def engine(request):
    return request.param


@pytest.fixture(scope="module")
def broker(tmp_path_factory, authority, engine):
    directory = tmp_path_factory.mktemp("engines")
    certificate, key = Authority().issue().write(directory, "leaf")
    pair = {"cert_path": str(certificate), "key_path": str(key)}
    sections = {
        "sasl_ssl": {},
        "without": {"tls": pair},
        "with": {"tls": authority.required_by(directory) | pair},
    }
    listeners = [
        {"name": name, "bind": "127.0.0.1:0", "protocol": "sasl_ssl", **tls} for name, tls in sections.items()
    ]
    broker = ShippedBroker(directory, extra={"listeners": listeners})
    broker.choose_tls_engine(engine)
    with broker.unharmed():
        yield broker


def swap(broker, listener, ca, key=None):
    """Show a certificate of a new authority, which is written to `ca`."""
    root = Authority()
    ca.write_bytes(root.pem)
    leaf = root.issue(key=key)
    leaf.write(broker.directory, "leaf")
    port = int(broker.ready["listeners"][listener].rpartition(":")[2])
    broker.until(lambda: served_by(port) == leaf.der, 30)
    return ca


@contextmanager
def program(command):
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def send():
            print(0, VALUE, file=process.stdin, flush=True)
            return int(process.stdout.readline().split()[0])

        try:
            assert process.stdout.readline() == "ready\n"
            yield send
        finally:
            process.kill()


def as_json(connection, directory):
    path = directory / "connection.json"
    path.write_text(json.dumps(connection.node()))
    return path


@pytest.fixture
def of_librdkafka():
    @contextmanager
    def start(connection, topic):
        producer, answers = Producer(connection.librdkafka()), []

        def send():
            producer.produce(
                topic, VALUE, on_delivery=lambda error, sent: answers.append(error or sent.offset())
            )
            assert producer.flush(30) == 0
            return answers.pop()

        yield send

    return start


@pytest.fixture
def of_java(java, tmp_path):
    properties = tmp_path / "client.properties"
    return lambda connection, topic: program([*java.line_producer(), connection.java_file(properties), topic])


@pytest.fixture
def of_node(node, tmp_path):
    return lambda connection, topic: program([*node.line_producer(), as_json(connection, tmp_path), topic])


@pytest.fixture(scope="session")
def go_producer(tmp_path_factory):
    if shutil.which("go") is None:
        pytest.skip("go is not installed")
    built = tmp_path_factory.mktemp("go") / "producer"
    subprocess.run(["go", "build", "-o", built, "./producer"], cwd=CLIENTS / "go", check=True)
    return built


@pytest.fixture
def of_go(go_producer, tmp_path):
    return lambda connection, topic: program([go_producer, as_json(connection, tmp_path), topic])


LATER = [pytest.mark.nightly, pytest.mark.timeout(480)]  # The first use downloads the client.


@pytest.mark.parametrize("listener", ["without", "with"])
@pytest.mark.parametrize(
    "client", ["librdkafka", *(pytest.param(name, marks=LATER) for name in ("java", "go", "node"))]
)
@pytest.mark.nightly_variants
def test_tls_certificate_swap_keeps_open_clients_and_accepts_new_ones(
    request, broker, engine, authority, name, tmp_path, client, listener
):
    start = request.getfixturevalue(f"of_{client}")
    reference = Reference(broker.connection())
    reference.create_topic(name)
    connection = broker.connection()
    address = broker.ready["listeners"][listener].replace("127.0.0.1", "localhost")
    shown = authority.issue(client) if listener == "with" else None
    connection = replace(connection, bootstrap=address, client=shown)
    before = handshakes(broker, listener)
    # Each client trusts one authority. So the first cannot connect again, and the second needs the new pair.
    with start(connection.with_ca(swap(broker, listener, tmp_path / "old.crt")), name) as send:
        assert send() == 0
        renewed = swap(broker, listener, tmp_path / "new.crt", rsa_key())
        assert send() == 1
        with start(connection.with_ca(renewed), name) as send_anew:
            assert send_anew() == 2
        assert send() == 3
    assert [sample.value for sample in reference.read(name)] == [VALUE.encode()] * 4
    used = {each for each, count in handshakes(broker, listener).items() if count != before.get(each)}
    assert used == {"ssl" if shown else engine}
