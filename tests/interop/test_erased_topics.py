"""Unmodified clients read across every kind of gap that an erasure leaves, with every codec."""

import asyncio
import shutil
import subprocess
from types import SimpleNamespace

import aiokafka
import confluent_kafka
import kafka
import pytest

from tests.conformance.client import Client, fresh
from tests.interop.programs import CLIENTS
from tests.shipped.broker import ShippedBroker
from tests.shipped.erasures import ERASABLE, NO_WAIT, erase, let_erase, plant_gaps, stored_batches
from tests.shipped.tenants import api_of
from tests.shipped.waiting import until

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def erased(tmp_path_factory):
    settings = NO_WAIT | {"offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1}
    with ShippedBroker(tmp_path_factory.mktemp("erased"), settings=settings).unharmed() as broker:
        with Client(broker.connection()) as client:
            planted = plant_gaps(client, client.create_topic(fresh("erased"), **ERASABLE))
            let_erase(api_of(broker), broker.admin.user)
            erase(api_of(broker), client, planted.topic)
            headers = [header for header, _ in stored_batches(client, planted.topic)]
        thinned = {each.codec for each in headers if 0 < each.record_count <= each.last_offset_delta}
        assert headers[0].base_offset > 0 and not headers[-1].record_count and len(thinned) == 5
        planted.connection = broker.connection()
        yield planted


@pytest.fixture(params=[1, 1 << 20], ids=["batch by batch", "at once"])
def fetch_bytes(request):
    """With one batch in each answer, some answers have nothing but an empty one, or a marker."""
    return request.param


@pytest.fixture(params=["read_committed", "read_uncommitted"])
def isolation(request):
    return request.param


def test_librdkafka_reads_across_erasure_gaps(erased, fetch_bytes, isolation):
    settings = erased.connection.librdkafka(
        group_id=fresh("g"),
        isolation_level=isolation,
        enable_partition_eof=True,
        check_crcs=True,
        max_partition_fetch_bytes=fetch_bytes,
        fetch_wait_max_ms=10,
    )
    consumer, rows = confluent_kafka.Consumer(settings), []
    try:
        consumer.assign([confluent_kafka.TopicPartition(erased.topic, 0, 0)])
        while not (message := until(lambda: consumer.consume(1, 1))[0]).error():
            rows.append((message.offset(), message.value()))
    finally:
        consumer.close()
    assert (message.error().name(), message.offset()) == ("_PARTITION_EOF", erased.end)
    assert rows == erased.rows(isolation)


def test_kafka_python_reads_across_erasure_gaps(erased, fetch_bytes, isolation):
    place, rows = kafka.TopicPartition(erased.topic, 0), []
    consumer = kafka.KafkaConsumer(
        **erased.connection.kafka_python(),
        isolation_level=isolation,
        max_partition_fetch_bytes=fetch_bytes,
        auto_offset_reset="earliest",
        fetch_max_wait_ms=10,
    )

    def at_the_end():
        rows.extend((record.offset, record.value) for record in consumer.poll(100).get(place, ()))
        return consumer.position(place) == erased.end

    try:
        consumer.assign([place])
        until(at_the_end)
    finally:
        consumer.close()
    assert rows == erased.rows(isolation)


async def test_aiokafka_reads_across_erasure_gaps(erased, fetch_bytes, isolation):
    place, rows = aiokafka.TopicPartition(erased.topic, 0), []
    consumer = aiokafka.AIOKafkaConsumer(
        **erased.connection.aiokafka(),
        isolation_level=isolation,
        max_partition_fetch_bytes=fetch_bytes,
        auto_offset_reset="earliest",
        fetch_max_wait_ms=10,
    )
    async with asyncio.timeout(60), consumer:
        consumer.assign([place])
        while await consumer.position(place) < erased.end:
            found = (await consumer.getmany(timeout_ms=100)).get(place, ())
            rows += [(record.offset, record.value) for record in found]
    assert rows == erased.rows(isolation)


def printed(command, text=""):
    done = subprocess.run(command, input=text.encode(), capture_output=True, check=False, timeout=60)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def test_kcat_reads_across_erasure_gaps(erased, fetch_bytes, isolation, kcat, tmp_path):
    command = [kcat, "-F", erased.connection.librdkafka_file(tmp_path / "client.properties")]
    command += ["-X", f"isolation.level={isolation}", "-X", f"max.partition.fetch.bytes={fetch_bytes}"]
    assert printed([*command, "-C", "-t", erased.topic, "-o", "beginning", "-e"]) == erased.values(isolation)


def test_java_client_reads_across_erasure_gaps(erased, fetch_bytes, isolation, java, tmp_path):
    def java_file(path):
        with erased.connection.java_file(path).open("a") as file:
            file.write(f"isolation.level={isolation}\nmax.partition.fetch.bytes={fetch_bytes}\n")

    asked = {"topic": erased.topic, "group": fresh("g"), "count": len(erased.rows(isolation))}
    read = java.run("consume", SimpleNamespace(java_file=java_file), tmp_path / "client.properties", **asked)
    assert [row["value"].encode() for row in read["records"]] == erased.values(isolation)


@pytest.mark.parametrize("client", ["kafkajs", "platformatic", "platformatic1"])
def test_nodejs_clients_read_across_erasure_gaps(erased, fetch_bytes, isolation, node, client):
    if client == "platformatic1" and isolation == "read_committed":
        pytest.xfail("@platformatic/kafka 1 returns some aborted records, also without gaps")
    values = erased.values(isolation)
    asked = {"topic": erased.topic, "group": fresh("g"), "count": len(values)}
    read = node.run(client, "consume", erased.connection, isolation=isolation, bytes=fetch_bytes, **asked)
    assert [row["value"].encode() for row in read["records"]] == values


@pytest.fixture(scope="module")
def franz_go(tmp_path_factory):
    if shutil.which("go") is None:
        pytest.skip("go is not installed")
    program = tmp_path_factory.mktemp("go") / "reader"
    subprocess.run(["go", "build", "-o", program, "./reader"], cwd=CLIENTS / "go", check=True, timeout=280)
    return program


def test_franz_go_reads_across_erasure_gaps(erased, fetch_bytes, isolation, franz_go):
    login, values = erased.connection, erased.values(isolation)
    command = [franz_go, login.bootstrap, login.ca, login.account.user, erased.topic, isolation]
    assert printed([*command, str(fetch_bytes), str(len(values))], login.account.password) == values
