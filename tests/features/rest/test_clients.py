"""Programs of others send records to a broker, or are refused. A Kafka client reads what was stored."""

import json
import os
import subprocess
from contextlib import contextmanager
from urllib.parse import quote
from urllib.request import Request, urlopen

import pytest

from tests.conformance.client import fresh
from tests.deployment.programs import required, run
from tests.features.rest.bridge_python import bridge_python
from tests.interop.reference import Reference
from tests.shipped.ports import free_port
from tests.shipped.waiting import until, until_served

pytestmark = [pytest.mark.slow, pytest.mark.interop]

BRIDGE_PROGRAM = """
import sys
from kafka_bridge_client import KafkaBridgeProducer, Message
from kafka_bridge_client.exceptions import KafkaBridgeError

url, *topics = sys.argv[1:]
producer = KafkaBridgeProducer(url, timeout=60)
for topic in topics:
    try:
        producer.sends(topic, [Message(key="a", value={"total": 1.5}), Message(key=None, value="text")])
        producer.send(topic, Message(key="b", value=bytes([0, 255])), binary=True)
        print("stored")
    except KafkaBridgeError as error:
        print(type(error).__name__)
"""


class Sender:
    """A user with a token. It may write and read one topic, and only describe another."""

    def __init__(self, door):
        self.own, self.forbidden, self.missing = door.topic(), door.topic(), fresh()
        rights = [(self.own, "produce"), (self.own, "consume"), (self.forbidden, "describe")]
        rights.append((self.missing, "produce"))
        self.user = door.user(*[(f"topic:{topic}", action) for topic, action in rights]).user
        self.token = door.token_of(self.user)
        self._kafka = Reference(door.broker.connection())

    def stored(self, topic):
        return [(sample.key, sample.value) for sample in self._kafka.read(topic)]


@pytest.fixture
def sender(door):
    return Sender(door)


def test_curl_stores_a_record_and_reads_it_with_the_rights_of_its_token(door, sender):
    def curl(topic, query, *options):
        url = f"{door.url}/topics/{topic}/records?{query}"
        login = ["--cacert", door.ca, "--header", f"Authorization: Bearer {sender.token}"]
        output = run(required("curl"), "-sS", "--write-out", "\n%{http_code}", *login, *options, url)
        body, _, status = output.rpartition("\n")
        return int(status), json.loads(body)

    # curl calls this body a form, which must not make the broker decode it.
    status, answer = curl(sender.own, "key=door%201", "--data", "a=1+2&b=%20")
    assert (status, answer["offsets"][0]["offset"]) == (200, 0)
    status, answer = curl(sender.own, "from=earliest")
    assert (status, [(row["key"], row["value"]) for row in answer["records"]]) == (
        200,
        [("door 1", "a=1+2&b=%20")],
    )
    assert sender.stored(sender.own) == [(b"door 1", b"a=1+2&b=%20")]

    for query, *options in (["key=k", "--data", "no"], ["from=earliest"]):
        status, answer = curl(sender.forbidden, query, *options)
        assert (status, answer["error_code"]) == (403, 40301)
    assert sender.stored(sender.forbidden) == []


def test_kafka_bridge_client_produces_json_and_bytes_and_raises_for_a_refusal(door, sender):
    """The client has no option for a login, but sends the one of its URL as Basic."""
    login = f"{sender.user}:{quote(sender.token, safe='')}"
    url = door.own_url.replace("://", f"://{login}@")
    topics = sender.own, sender.forbidden, sender.missing
    trusting = os.environ | {"REQUESTS_CA_BUNDLE": str(door.ca)}
    output = run(bridge_python(), "-c", BRIDGE_PROGRAM, url, *topics, env=trusting)
    assert output.split() == ["stored", "KafkaBridgeResourceException", "KafkaBridgeTopicNotFoundError"]
    assert sender.stored(sender.own) == [(b'"a"', b'{"total":1.5}'), (None, b'"text"'), (b"b", b"\0\xff")]
    assert sender.stored(sender.forbidden) == []


@contextmanager
def alertmanager_with(directory, webhooks):
    """Gives a function that fires an alert, and the path of the log."""
    config = {
        "route": {"receiver": "rivven", "group_wait": "0s"},
        "receivers": [{"name": "rivven", "webhook_configs": webhooks}],
    }
    (directory / "alertmanager.yml").write_text(json.dumps(config))
    address, log = f"127.0.0.1:{free_port()}", directory / "alertmanager.log"
    command = [
        required("prometheus-alertmanager"),
        "--config.file=alertmanager.yml",
        "--storage.path=silences",
    ]
    command += [f"--web.listen-address={address}", "--cluster.listen-address="]

    def ask(path, body=None):
        urlopen(Request(f"http://{address}/{path}", body, {"Content-Type": "application/json"})).close()

    def fire(name):
        ask("api/v2/alerts", json.dumps([{"labels": {"alertname": name}}]).encode())

    with log.open("w") as output, subprocess.Popen(command, cwd=directory, stderr=output) as process:
        try:
            until_served(process, log, 60, lambda: ask("-/ready"), [OSError])
            yield fire, log
        finally:
            process.kill()


def test_webhook_of_alertmanager_stores_an_alert_and_reports_a_refusal(door, sender, tmp_path):
    login = {"authorization": {"credentials": sender.token}, "tls_config": {"ca_file": str(door.ca)}}
    webhooks = [
        {"url": f"{door.url}/topics/{topic}/records?key=alerts", "http_config": login}
        for topic in (sender.own, sender.forbidden)
    ]
    with alertmanager_with(tmp_path, webhooks) as (fire, log):
        fire("DiskFull")
        until(lambda: "status code 403" in log.read_text(), why=log.read_text)
        [(key, value)] = until(lambda: sender.stored(sender.own), why=log.read_text)
    [alert] = json.loads(value)["alerts"]
    assert (key, alert["status"], alert["labels"]) == (b"alerts", "firing", {"alertname": "DiskFull"})
    assert sender.stored(sender.forbidden) == []
