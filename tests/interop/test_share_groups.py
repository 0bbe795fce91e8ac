"""Stock share consumers and Kafka's tool for share groups, over SASL_SSL, with encryption on."""

import re
from collections import Counter

import pytest
from confluent_kafka import AcknowledgeType, Producer, ShareConsumer

from tests.conformance.client import now_ms
from tests.conformance.encrypted import encryption
from tests.conformance.member import listed
from tests.conformance.sharing import ACCEPT, Sharer, configure
from tests.conformance.transactional import Transactional
from tests.interop.programs import CLIENTS
from tests.shipped.broker import ShippedBroker
from tests.shipped.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

DELIVERIES = Counter(ACCEPT1=2501, REJECT1=1, RELEASE1=1, RELEASE2=1)


@pytest.fixture(scope="module")
def login(tmp_path_factory):
    with ShippedBroker(
        tmp_path_factory.mktemp("broker"),
        settings={"group.share.heartbeat.interval.ms": 500},
        extra={"storage": encryption()},
    ).unharmed() as broker:
        yield broker.connection()


@pytest.fixture
def name(wire):
    """A topic with an aborted transaction, and with a batch that has more records than can be locked."""
    name, producer = wire.create_topic(partitions=2), Transactional(wire)
    assert not configure(
        wire, name, auto_offset_reset="earliest", delivery_count_limit=2, isolation_level="read_committed"
    )
    assert producer.init() == producer.send(name, b"aborted") == producer.end(commit=False) == 0
    producer.wait_for("CompleteAbort")
    wire.produced(name, b"ACCEPT", b"RELEASE", b"REJECT")
    wire.produced(name, *[b"ACCEPT"] * 2500, partition=1)
    return name


@pytest.mark.nightly
def test_java_share_consumer_gets_redeliveries_according_to_its_acknowledgements(
    java, login, wire, name, tmp_path
):
    wire.produced(name, b"RENEW")
    expected, file = DELIVERIES + Counter(RENEW1=2), login.java_file(tmp_path / "share.properties")
    file.write_text(f"{file.read_text()}\ngroup.id={name}\ndeliveries={expected.total()}\n")
    assert Counter(java.run_file(CLIENTS / "java/Sharing.java", tmp_path).split()) == expected
    assert (listed(wire, name), Sharer(wire, name).progress()) == (("share", "Empty"), (6, 0))


def test_librdkafka_share_consumer_gets_redeliveries_according_to_its_acknowledgements(login, wire, name):
    settings, seen = {"group.id": name, "share.acknowledgement.mode": "explicit"}, Counter()
    with ShareConsumer(login.librdkafka() | settings) as consumer:
        consumer.subscribe([name])

        def done():
            for message in consumer.poll(0.2):
                seen[f"{message.value().decode()}{message.delivery_count()}"] += 1
                consumer.acknowledge(message, AcknowledgeType[message.value().decode()])
            assert not any(consumer.commit_sync().values())
            return seen.total() >= DELIVERIES.total()

        until(done)
    assert (seen, Sharer(wire, name).progress()) == (DELIVERIES, (5, 0))


def delay_jobs(login, wire, seconds):
    """One compressed batch with a job for later, one for soon, and one for now. Returns the second's date."""
    name, due_ms = wire.create_topic(), now_ms() + 1000 * seconds
    assert not configure(wire, name, auto_offset_reset="earliest", jobs_enable="true")
    producer = Producer(login.librdkafka(compression_type="zstd", linger_ms=100))
    for value, date in (b"REJECT", due_ms + 3_600_000), (b"ACCEPT", due_ms), (b"ACCEPT", 0):
        producer.produce(name, value, headers={"rivven-not-before-ms": str(date), "padding": "x" * 200})
    assert not producer.flush(60)
    return name, due_ms


def test_librdkafka_delays_jobs_only_for_a_group_that_has_opted_in(login, wire):
    def received(group, count):
        with ShareConsumer(login.librdkafka(group_id=group)) as consumer:
            consumer.subscribe([name])
            seen = []

            def has_all():
                seen.extend((each.offset(), each.delivery_count(), now_ms()) for each in consumer.poll(0.2))
                return len(seen) >= count

            until(has_all)
            assert not any(consumer.commit_sync().values())
        return sorted(seen)

    name, due_ms = delay_jobs(login, wire, 3)
    soon, now = received(name, 2)
    assert (soon[:2], now[:2], Sharer(wire, name).progress()) == ((1, 1), (2, 1), (0, 1))
    assert soon[2] >= due_ms
    assert not configure(wire, f"plain-{name}", auto_offset_reset="earliest")
    assert [each[:2] for each in received(f"plain-{name}", 3)] == [(0, 1), (1, 1), (2, 1)]


@pytest.mark.nightly
def test_java_gets_delayed_jobs_when_they_are_due(java, login, wire, tmp_path):
    (name, due_ms), file = delay_jobs(login, wire, 15), login.java_file(tmp_path / "share.properties")
    file.write_text(f"{file.read_text()}\ngroup.id={name}\ndeliveries=2\n")
    assert java.run_file(CLIENTS / "java/Sharing.java", tmp_path).split() == ["ACCEPT1"] * 2
    assert now_ms() >= due_ms and Sharer(wire, name).progress() == (0, 1)


@pytest.mark.nightly
def test_kafka_share_groups_tool_describes_resets_and_deletes_a_group(java, login, wire, name, tmp_path):
    def run(arguments):
        file = login.java_file(tmp_path / "command.properties")
        where = "--bootstrap-server", login.bootstrap, "--command-config", str(file)
        done = java.tool(
            "org.apache.kafka.tools.consumer.group.ShareGroupCommand", *where, *arguments.split()
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    member, group = Sharer(wire, name), f"--group {name}"
    assert member.wait() and member.acknowledge((2, 2, ACCEPT)) == 0
    assert re.search(f"{member.names.member}.*{name}:0,1", run(f"--describe --members {group}"))
    member.beat(member_epoch=-1)
    assert re.search(rf"{name} +Empty", run("--list --state"))
    assert re.search(rf"{name} +0 +3 +2\b", run(f"--describe {group}"))
    run(f"--reset-offsets --to-latest --execute --topic {name} {group}")
    assert member.progress() == (5, 0)
    run(f"--delete-offsets --topic {name} {group}")
    assert member.progress() == (-1, -1)
    assert "successful" in run(f"--delete {group}") and listed(wire, name) is None
