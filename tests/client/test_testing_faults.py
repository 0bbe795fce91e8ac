"""Faults on demand, as clients meet them: each with confluent-kafka, some with aiokafka and kafka-python."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, ConsumerRebalanceListener
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from kafka import KafkaConsumer, KafkaProducer
from kafka import TopicPartition as PythonPartition
from kafka.errors import NotLeaderForPartitionError

from rivven.testing import Broker
from rivven_client import sync
from tests.interop.programs import JavaPrograms

MAY = {"topic:*": ["produce", "consume", "create"], "group:*": ["join", "describe"]}
SECURE = {"tls": True, "users": {"ann": "pw", "bob": "pw"}, "allow": {"ann": MAY}}
QUICK = {"retry.backoff.ms": 10, "reconnect.backoff.ms": 10, "reconnect.backoff.max.ms": 50}
WAIT_S = 30.0

pytestmark = [pytest.mark.medium, pytest.mark.timeout(120)]


@pytest.fixture(scope="module", params=[SECURE, {}], ids=["secure", "open"])
def running(request: pytest.FixtureRequest) -> Iterator[Broker]:
    with Broker(topics=["t"], **request.param) as broker:
        yield broker


@pytest.fixture
def broker(running: Broker) -> Broker:
    running.reset()
    return running


def produced(broker: Broker, **settings: Any) -> KafkaError | None:
    """What a producer is told of one record."""
    return written(Producer({**broker.settings_for("confluent"), **QUICK, **settings}))


def written(producer: Producer) -> KafkaError | None:
    told: list[KafkaError | None] = []
    producer.produce("t", b"x", on_delivery=lambda error, _message: told.append(error))
    assert producer.flush(WAIT_S) == 0
    return told[0]


def until(seen: Callable[[], Any]) -> Any:
    """What `seen` returns, once that is something."""
    deadline = time.monotonic() + WAIT_S
    while not (found := seen()):
        assert time.monotonic() < deadline, "it did not happen"
    return found


@pytest.mark.nightly_variants
def test_injected_error_occurs_exactly_the_requested_number_of_times(broker: Broker) -> None:
    with broker.fails("Produce", "NOT_LEADER_OR_FOLLOWER", times=3) as fault:
        assert produced(broker) is None
        assert fault.met == 3
    assert len(broker.records("t")) == 1


def test_injected_error_lasts_until_it_is_removed(broker: Broker) -> None:
    fault = broker.fails("Produce", "TOPIC_AUTHORIZATION_FAILED")
    for _ in range(2):
        assert produced(broker).name() == "TOPIC_AUTHORIZATION_FAILED"
    fault.end()
    fault.end()
    assert fault.met == 2
    assert produced(broker) is None
    assert len(broker.records("t")) == 1


def test_injected_produce_error_disconnects_a_producer_with_acks_zero(broker: Broker) -> None:
    with broker.fails("Produce", "NOT_LEADER_OR_FOLLOWER", times=1) as fault:
        assert produced(broker, acks=0) is None
        until(lambda: fault.met)
    assert broker.records("t") == []


def test_injected_fetch_error_is_reported_for_each_partition(broker: Broker) -> None:
    assert produced(broker) is None
    consumer = Consumer({**broker.settings_for("confluent"), "group.id": "g", "fetch.error.backoff.ms": 10})
    with broker.fails("Fetch", "UNKNOWN_SERVER_ERROR"):
        consumer.assign([TopicPartition("t", 0, 0)])
        message = until(lambda: consumer.poll(0.1))
        assert message.error().code() == KafkaError.UNKNOWN
        assert len(broker.records("t")) == 1, "the fixture's own requests meet no faults"
    assert until(lambda: (got := consumer.poll(0.1)) and not got.error() and got).value() == b"x"
    consumer.close()


OF_A_GROUP = {
    "Metadata": "LEADER_NOT_AVAILABLE",
    "FindCoordinator": "COORDINATOR_NOT_AVAILABLE",
    "JoinGroup": "NOT_COORDINATOR",
    "SyncGroup": "REBALANCE_IN_PROGRESS",
    "OffsetFetch": "COORDINATOR_LOAD_IN_PROGRESS",
    "ListOffsets": "NOT_LEADER_OR_FOLLOWER",
    "Fetch": "NOT_LEADER_OR_FOLLOWER",
    "OffsetCommit": "COORDINATOR_LOAD_IN_PROGRESS",
}


@pytest.mark.nightly_variants
def test_consumer_group_recovers_from_one_injected_error_per_request_type(broker: Broker) -> None:
    assert produced(broker) is None
    faults = {api: broker.fails(api, error, times=1) for api, error in OF_A_GROUP.items()}
    consumer = Consumer(
        {**broker.settings_for("confluent"), **QUICK, "group.id": "g", "auto.offset.reset": "earliest"}
    )
    consumer.subscribe(["t"])
    message = until(lambda: (got := consumer.poll(0.1)) and not got.error() and got)
    assert message.value() == b"x"
    consumer.commit(message, asynchronous=False)
    assert {api: fault.met for api, fault in faults.items()} == dict.fromkeys(OF_A_GROUP, 1)
    assert broker.lag("g") == 0
    consumer.close()


def test_errors_can_be_injected_into_admin_requests_and_logins(broker: Broker) -> None:
    refused: list[KafkaError] = []
    settings = {**broker.settings_for("confluent"), **QUICK, "error_cb": refused.append}
    client = AdminClient(settings)
    with broker.fails("CreateTopics", "POLICY_VIOLATION"), pytest.raises(KafkaException) as failed:
        client.create_topics([NewTopic("new", 1)])["new"].result(WAIT_S)
    assert failed.value.args[0].name() == "POLICY_VIOLATION"
    if "sasl.username" in settings:
        with broker.fails("SaslAuthenticate", "SASL_AUTHENTICATION_FAILED"):
            client = AdminClient(settings)  # logs in anew
            until(lambda: (client.poll(0.1), refused)[1])
        assert refused[0].code() == KafkaError._AUTHENTICATION


def test_kafka_python_sees_injected_errors(broker: Broker) -> None:
    producer = KafkaProducer(**broker.settings_for("kafka-python"), retries=0)
    with broker.fails("Produce", "NOT_LEADER_OR_FOLLOWER"), pytest.raises(NotLeaderForPartitionError):
        producer.send("t", b"x").get(WAIT_S)
    assert producer.send("t", b"x").get(WAIT_S).offset == 0
    producer.close()


def test_kafka_python_consumes_in_a_fetch_session_with_injected_errors(broker: Broker) -> None:
    """Its later requests name no partitions, and those are what an error is about."""
    settings = broker.settings_for("kafka-python")
    consumer = KafkaConsumer(**settings, auto_offset_reset="earliest")
    consumer.assign([PythonPartition("t", 0)])
    for count in (1, 2):
        assert produced(broker) is None
        assert len(until(lambda: consumer.poll(100))) == 1
        fault = broker.fails("Fetch", "NOT_LEADER_OR_FOLLOWER", times=count)
        deadline = time.monotonic() + WAIT_S
        while fault.met < count:  # a fetch from before the fault would bring the next record without an error
            assert not consumer.poll(20) and time.monotonic() < deadline
    assert produced(broker) is None
    assert len(until(lambda: consumer.poll(100))) == 1
    assert fault.met == 2
    consumer.close()


@pytest.mark.nightly
def test_java_client_recovers_from_injected_errors(
    java: JavaPrograms, broker: Broker, tmp_path: Path
) -> None:
    file = tmp_path / "client.properties"
    file.write_text("".join(f"{key}={value}\n" for key, value in broker.settings_for("java").items()))
    where = ["--topic", "t", "--bootstrap-server", broker.bootstrap_servers, "--command-config", str(file)]
    with (
        broker.fails("Produce", "NOT_LEADER_OR_FOLLOWER", times=2) as producing,
        broker.fails("Fetch", "NOT_LEADER_OR_FOLLOWER", times=2) as fetching,
        broker.throttled(0.01),
    ):
        sent = java.tool("org.apache.kafka.tools.ConsoleProducer", *where, text="hello\n")
        assert sent.returncode == 0, sent.stdout + sent.stderr
        consumer = "org.apache.kafka.tools.consumer.ConsoleConsumer"
        read = java.tool(consumer, *where, "--from-beginning", "--max-messages", "1")
        assert read.stdout.split() == ["hello"], read.stdout + read.stderr
        assert (producing.met, fetching.met) == (2, 2)


@pytest.mark.nightly_variants
def test_injected_latency_delays_responses(broker: Broker) -> None:
    with broker.slow(0.05) as fault:
        assert produced(broker) is None
        assert fault.met > 1, "every request is"
    with broker.slow(60, "Produce") as fault:
        producer = Producer(broker.settings_for("confluent"))
        producer.produce("t", b"x")
        until(lambda: (producer.poll(0.02), fault.met)[1])
        assert producer.flush(1) == 1
        producer.purge()
    assert len(until(lambda: broker.records("t")[1:])) == 1, "a record whose answer is late was written"


def test_injected_throttling_is_reported_to_the_client(broker: Broker) -> None:
    throttled = []
    settings = {**broker.settings_for("confluent"), "throttle_cb": throttled.append}
    producer = Producer(settings)
    with broker.throttled(0.25, "Produce"):
        assert written(producer) is None
        until(lambda: (producer.poll(0.05), throttled)[1])
    assert throttled[0].throttle_time == 0.25


@pytest.mark.nightly_variants
def test_injected_disconnect_closes_client_connections(broker: Broker) -> None:
    producer = Producer({**broker.settings_for("confluent"), **QUICK})
    assert written(producer) is None
    assert broker.cut() >= 1
    assert written(producer) is None
    until(lambda: broker.cut() >= 1)  # librdkafka may be bootstrapping anew, with no connection open.


def test_aiokafka_reconnects_after_an_injected_disconnect(broker: Broker) -> None:
    async def there_and_back() -> list[bytes]:
        settings = broker.settings_for("aiokafka")
        consumer = AIOKafkaConsumer("t", auto_offset_reset="earliest", **settings, retry_backoff_ms=10)
        async with AIOKafkaProducer(**settings, retry_backoff_ms=10) as producer, consumer:
            await producer.send_and_wait("t", b"one")
            broker.cut()
            with broker.fails("Produce", "NOT_LEADER_OR_FOLLOWER", times=2) as fault:
                await producer.send_and_wait("t", b"two")
                assert fault.met == 2
            return [(await consumer.getone()).value, (await consumer.getone()).value]

    assert asyncio.run(there_and_back()) == [b"one", b"two"]


@pytest.mark.nightly_variants
def test_injected_outage_blocks_new_and_existing_connections(broker: Broker) -> None:
    producer = Producer({**broker.settings_for("confluent"), **QUICK})
    assert written(producer) is None
    with broker.unreachable():
        producer.produce("t", b"x")
        assert produced(broker, **{"message.timeout.ms": 1000}).code() == KafkaError._MSG_TIMED_OUT
        assert producer.flush(0) == 1, "nor does one get through that was connected"
        with pytest.raises(KafkaException):
            AdminClient({**broker.settings_for("confluent"), **QUICK}).list_topics(timeout=0.5)
        assert len(broker.records("t")) == 1
    assert producer.flush(WAIT_S) == 0
    assert produced(broker) is None


@pytest.mark.nightly_variants
def test_injected_silence_leaves_open_and_new_connections_unanswered(broker: Broker) -> None:
    """Neither on a connection that is open nor on one that comes; afterwards both are gone."""
    settings = {**broker.settings_for("confluent"), **QUICK, "socket.timeout.ms": 60_000}
    producer = Producer(settings)
    assert written(producer) is None
    late = KafkaProducer(**broker.settings_for("kafka-python"), max_block_ms=10_000)
    with broker.silent():
        producer.produce("t", b"unheard")
        assert producer.flush(0.5) == 1
        with pytest.raises(KafkaException):
            AdminClient(settings).list_topics(timeout=0.5)
    assert producer.flush(WAIT_S) == 0
    assert late.send("t", b"x").get(WAIT_S)
    late.close()


def test_injected_full_disk_makes_produce_fail(broker: Broker) -> None:
    assert produced(broker) is None
    with broker.full_disk():
        assert produced(broker, retries=0).code() == KafkaError.KAFKA_STORAGE_ERROR
        assert [record.value for record in broker.records("t")] == [b"x"]
    assert produced(broker, retries=0) is None


@pytest.mark.parametrize("protocol", [{"heartbeat.interval.ms": 100}, {"group.protocol": "consumer"}])
def test_injected_rebalance_reassigns_a_groups_partitions(
    broker: Broker, protocol: dict[str, object]
) -> None:
    with pytest.raises(ValueError, match="the group 'billing' has no members"):
        broker.rebalance("billing")
    told: list[str] = []
    consumer = Consumer({**broker.settings_for("confluent"), "group.id": "billing", **protocol})
    consumer.subscribe(
        ["t"],
        on_assign=lambda _, given: given and told.append("assigned"),
        on_revoke=lambda *_: told.append("revoked"),
    )
    until(lambda: (consumer.poll(0.05), told)[1])
    broker.rebalance("billing")
    until(lambda: (consumer.poll(0.05), len(told) == 3)[1])
    assert told == ["assigned", "revoked", "assigned"]
    consumer.close()


def test_aiokafka_notices_an_injected_rebalance(broker: Broker) -> None:
    class Told(ConsumerRebalanceListener):
        def __init__(self) -> None:
            self.assigned: asyncio.Queue[Any] = asyncio.Queue()

        def on_partitions_revoked(self, revoked: Any) -> None:
            pass

        def on_partitions_assigned(self, assigned: Any) -> None:
            self.assigned.put_nowait(assigned)

    async def assigned_twice() -> list[Any]:
        told, settings = Told(), broker.settings_for("aiokafka")
        consumer = AIOKafkaConsumer(**settings, group_id="billing", heartbeat_interval_ms=100)
        consumer.subscribe(["t"], listener=told)
        async with consumer:
            first = await told.assigned.get()
            broker.rebalance("billing")
            return [first, await told.assigned.get()]

    first, second = asyncio.run(assigned_twice())
    assert first == second
    assert len(first) == 1


def test_fixture_broker_reset_removes_all_injected_faults(broker: Broker) -> None:
    fault = broker.fails("Produce", "NOT_LEADER_OR_FOLLOWER")
    broker.slow(60)
    broker.throttled(60)
    broker.silent()
    broker.unreachable()
    broker.full_disk()
    broker.reset()
    assert fault.met == 0
    fault.end()
    assert produced(broker) is None


def test_unknown_fault_name_is_refused_with_the_closest_match(broker: Broker) -> None:
    for wrong, hint in (
        (
            lambda: broker.fails("Prodcue", "NOT_LEADER_OR_FOLLOWER"),
            "no Kafka API 'Prodcue'; the nearest is Produce",
        ),
        (lambda: broker.slow(1, "JOIN_GROUP"), "the nearest is JoinGroup"),
        (
            lambda: broker.fails("Produce", "NotLeader"),
            "no error 'NotLeader'; the nearest is NOT_LEADER_OR_FOLLOWER",
        ),
        (lambda: broker.fails("Produce", "NONE"), "no error 'NONE'"),
        (lambda: broker.fails("Produce", "NOT_LEADER_OR_FOLLOWER", times=0), "must be at least 1"),
        (lambda: broker.slow(-1), "duration must be above 0"),
    ):
        with pytest.raises(ValueError, match=hint):
            wrong()
    assert produced(broker) is None


@pytest.mark.slow
def test_fixture_broker_can_simulate_an_expiring_certificate() -> None:
    with Broker(topics=["t"], tls=True) as broker:
        reasons: list[str] = []
        settings = {**broker.settings_for("confluent"), **QUICK}
        client = AdminClient({**settings, "error_cb": lambda error: reasons.append(error.str())})

        def ended() -> bool:
            broker.cut()
            client.poll(0.1)
            return any("certificate" in reason for reason in reasons)

        with broker.expiring_certificate(600):
            assert produced(broker) is None
            with broker.expiring_certificate(1):
                until(ended)
                assert produced(broker, **{"message.timeout.ms": 1000}).code() == KafkaError._MSG_TIMED_OUT
            assert produced(broker) is None
        assert len(broker.records("t")) == 2
    with Broker() as open_to_all:
        with pytest.raises(ValueError, match="tls=True"):
            open_to_all.expiring_certificate()
        open_to_all.reset()


def test_fixture_broker_can_simulate_an_expiring_login() -> None:
    with Broker(topics=["t"], **SECURE) as broker:
        lasting = broker.settings_for("confluent", "ann", expires_in=600)
        assert "pw" not in lasting.values()
        assert written(Producer(lasting)) is None
        refused: list[KafkaError] = []
        ending = broker.settings_for("confluent", "ann", expires_in=1)
        producer = Producer({**ending, **QUICK, "message.timeout.ms": 1000, "error_cb": refused.append})

        def ended() -> bool:
            producer.poll(0.1)
            return any(error.code() == KafkaError._AUTHENTICATION for error in refused)

        until(ended)
        assert written(producer).code() == KafkaError._MSG_TIMED_OUT
        assert produced(broker) is None, "the user's password is as good as before"
    with Broker(users={"ann": "pw"}) as broker, pytest.raises(ValueError, match="tls=True"):
        broker.settings_for("confluent", expires_in=2)


@pytest.mark.slow
@pytest.mark.parametrize("error", ["COORDINATOR_LOAD_IN_PROGRESS", "NOT_COORDINATOR"])
def test_job_worker_that_starts_while_its_coordinator_moves_waits_for_it(error: str) -> None:
    done = []

    def handle(job):
        done.append(job.value)
        worker.stop()

    with Broker(topics=["t"]) as broker:
        assert produced(broker) is None
        worker = sync.Worker("t", group="g", handler=handle, **broker.settings_for("rivven"))
        with broker.fails("ConsumerGroupDescribe", error, times=2) as fault:
            worker.run()
            assert fault.met == 2
    assert done == [b"x"]
