"""A distributed Kafka Connect worker, with the file connectors and with Debezium."""

from __future__ import annotations

import json
from contextlib import suppress

import httpx
import pytest

from tests.ecosystem.installing import jars, java_command
from tests.ecosystem.manual import WAIT_SECONDS_MAX
from tests.ecosystem.postgresql import postgresql
from tests.ecosystem.three_nodes import also_in_a_namespace
from tests.shipped.pki import make_pki
from tests.shipped.ports import free_port

pytestmark = pytest.mark.nightly

REST = "127.0.0.1:8083"
TOPIC_OF_TABLE = {
    "Order Items": "shop.public.Order_Items",
    "größe": "shop.public.gr__e",
    "v1.prices": "shop.public.v1.prices",
    "net$total": "shop.public.net_total",
    "select": "shop.public.select",
}


def start_worker(manual, *headings):
    manual.replaced[REST] = f"127.0.0.1:{free_port()}"
    manual.follow("connect", "Kafka Connect", *headings)
    (manual.directory / "plugins").mkdir(exist_ok=True)
    main = "org.apache.kafka.connect.cli.ConnectDistributed"
    worker = manual.start("connect", java_command("connect", main, "connect.properties"))
    worker.until(lambda: is_healthy(manual))
    return worker


def rest(manual, method, path, body=None):
    url = f"http://{manual.replaced[REST]}{path}"
    return httpx.request(method, url, json=body, timeout=WAIT_SECONDS_MAX, trust_env=False)


def is_healthy(manual):
    with suppress(httpx.ConnectError):
        return rest(manual, "GET", "/health").is_success


def add_connector(manual, connector):
    answer = rest(manual, "POST", "/connectors", connector)
    assert answer.is_success, answer.text


class Files:
    """The file that the source reads, and the one that the sink writes."""

    def __init__(self, directory):
        self.written = []
        self._source, self._sink = directory / "in.txt", directory / "out.txt"
        self._sink.touch()

    def feed(self):
        lines = [f"line {len(self.written) + n}" for n in range(200)]
        with self._source.open("a") as file:
            file.write("\n".join(lines) + "\n")
        self.written += lines

    def copied(self):
        return self._sink.read_text().splitlines()

    def arrived(self):
        return self.written[-1] in self.copied()


def test_kafka_connect_copies_a_file_across_a_restart_of_worker_and_broker(manual):
    files = Files(manual.directory)
    files.feed()
    worker = start_worker(manual, "File source and sink")
    for text in manual.blocks("File source and sink", "json"):
        add_connector(manual, json.loads(text))
    worker.until(files.arrived)

    worker.stop()
    manual.broker.restart()
    files.feed()
    worker.start()
    worker.until(files.arrived)

    assert files.copied() == files.written
    assert not manual.unused_rights()


@also_in_a_namespace
def test_kafka_connect_exactly_once_source_writes_no_duplicates_when_killed(manual):
    files = Files(manual.directory)
    files.feed()
    worker = start_worker(manual, "File source and sink", "Exactly once in Connect")
    source, sink = map(json.loads, manual.blocks("File source and sink", "json"))
    source["config"] |= json.loads(*manual.blocks("Exactly once in Connect", "json"))
    add_connector(manual, source)
    worker.until(lambda: manual.topics.values("lines"))

    manual.crash_in_a_transaction(worker, "lines", files.feed)
    files.feed()
    worker.start()
    worker.until(lambda: files.written[-1] in manual.topics.values("lines"))
    add_connector(manual, sink)  # Only now, because a sink that is killed repeats lines.
    worker.until(files.arrived)

    assert files.copied() == manual.topics.values("lines") == files.written
    assert not manual.unused_rights()


def test_debezium_captures_tables_with_odd_names(manual):
    port = free_port()
    manual.replaced |= {"db.example.com": "localhost", "5432": str(port)}
    (manual.directory / "plugins").mkdir()
    (manual.directory / "plugins/debezium").symlink_to(jars("debezium"))
    (manual.directory / "db-ca.crt").symlink_to(manual.broker.pki.ca)

    def changes(topic):
        events = [
            message.value() and json.loads(message.value()) for message in manual.topics.messages(topic)
        ]
        return [event and (event["source"]["table"], event["op"], event["after"]) for event in events]

    with postgresql(manual, port) as sql:
        for table in TOPIC_OF_TABLE:
            sql(f'create table "{table}" (id int primary key, n int); insert into "{table}" values (1, 1)')
        sql(*manual.blocks("Debezium", "sql"))
        worker = start_worker(manual, "Debezium")

        distrusting = json.loads(*manual.blocks("Debezium", "json"))
        distrusting["config"]["database.sslrootcert"] = str(make_pki(manual.directory / "other").ca)
        refusal = rest(manual, "POST", "/connectors", distrusting)
        assert refusal.status_code == 400 and "PKIX" in refusal.text + worker.log.read_text()

        add_connector(manual, json.loads(*manual.blocks("Debezium", "json")))
        worker.until(lambda: all(map(changes, TOPIC_OF_TABLE.values())))
        for table in TOPIC_OF_TABLE:
            sql(f'update "{table}" set n = 2; delete from "{table}"; insert into "{table}" values (2, 3)')
        worker.until(lambda: all(len(changes(topic)) >= 5 for topic in TOPIC_OF_TABLE.values()))

    for table, topic in TOPIC_OF_TABLE.items():
        assert changes(topic) == [
            (table, "r", {"id": 1, "n": 1}),
            (table, "u", {"id": 1, "n": 2}),
            (table, "d", None),
            None,  # The tombstone.
            (table, "c", {"id": 2, "n": 3}),
        ]
    assert not manual.unused_rights()
