"""Stock transactional producers over SASL_SSL, with encryption on.

Each commits "first", aborts "aborted", and leaves "zombie" open. Then a successor commits "second", and the
zombie must fail to commit. The topic's name is also the transactional id and the group.
"""

import shutil
import subprocess
from functools import partial

import aiokafka
import confluent_kafka as confluent
import kafka
import pytest

from rivven.errors import ErrorCode
from rivven.types import CLUSTER_NAME, Operation, ResourceType
from rivven_cli.exits import Exit
from tests.cli.operating import Cli
from tests.conformance.client import Client
from tests.conformance.encrypted import encryption
from tests.conformance.transactional import Transactional, committed_values, stable_offset
from tests.interop.programs import CLIENTS
from tests.shipped.broker import ShippedBroker
from tests.shipped.trail import wait_for


@pytest.fixture(scope="module")
def encrypted(tmp_path_factory):
    broker = ShippedBroker(tmp_path_factory.mktemp("broker"), extra={"storage": encryption()})
    with broker.unharmed():
        yield broker


@pytest.fixture
def login(encrypted):
    return encrypted.connection()


@pytest.fixture
def topic(wire):
    return wire.create_topic()


def outcome(wire, topic):
    Transactional(wire, topic).wait_for("CompleteCommit")
    return b" ".join(committed_values(wire, topic)), stable_offset(wire, topic, topic)


def test_confluent_kafka_commits_transactions_and_its_zombie_producer_is_fenced(login, wire, topic):
    def begin(producer, value):
        producer.begin_transaction()
        producer.produce(topic, value)
        assert producer.flush(60) == 0

    zombie, successor = (confluent.Producer(login.librdkafka(transactional_id=topic)) for _ in range(2))
    consumer = confluent.Consumer(login.librdkafka(group_id=topic))
    zombie.init_transactions(60)
    begin(zombie, "first")
    zombie.send_offsets_to_transaction(
        [confluent.TopicPartition(topic, 0, 7)], consumer.consumer_group_metadata(), 60
    )
    zombie.commit_transaction(60)
    begin(zombie, "aborted")
    zombie.abort_transaction(60)
    begin(zombie, "zombie")
    successor.init_transactions(60)
    begin(successor, "second")
    successor.commit_transaction(60)
    consumer.close()
    with pytest.raises(confluent.KafkaException, match="_FENCED"):
        zombie.commit_transaction(60)
    assert outcome(wire, topic) == (b"first second", 7)


async def test_aiokafka_commits_transactions_and_its_zombie_producer_is_fenced(login, wire, topic):
    async def begin(producer, value):
        await producer.begin_transaction()
        await producer.send_and_wait(topic, value)

    zombie, successor = (
        aiokafka.AIOKafkaProducer(**login.aiokafka(), transactional_id=topic) for _ in range(2)
    )
    async with zombie:
        await begin(zombie, b"first")
        await zombie.send_offsets_to_transaction({aiokafka.TopicPartition(topic, 0): 7}, topic)
        await zombie.commit_transaction()
        await begin(zombie, b"aborted")
        await zombie.abort_transaction()
        await begin(zombie, b"zombie")
        async with successor:
            await begin(successor, b"second")
            await successor.commit_transaction()
        with pytest.raises(aiokafka.errors.ProducerFenced):
            await zombie.commit_transaction()
    assert outcome(wire, topic) == (b"first second", 7)


@pytest.mark.medium
def test_kafka_python_commits_transactions_and_its_zombie_producer_is_fenced(login, wire, topic):
    def begin(producer, value):
        producer.begin_transaction()
        producer.send(topic, value).get(60)

    zombie, successor = (
        kafka.KafkaProducer(**login.kafka_python(), transactional_id=topic) for _ in range(2)
    )
    zombie.init_transactions()
    begin(zombie, b"first")
    zombie.commit_transaction()
    begin(zombie, b"aborted")
    zombie.abort_transaction()
    begin(zombie, b"zombie")
    successor.init_transactions()
    begin(successor, b"second")
    successor.commit_transaction()
    successor.close()
    with pytest.raises(kafka.errors.ProducerFencedError):
        zombie.commit_transaction()
    zombie.close(timeout=5)
    assert outcome(wire, topic) == (b"first second", -1)


@pytest.mark.slow
def test_java_client_uses_transaction_protocol_v2(java, login, wire, topic, tmp_path):
    result = java.run("transaction", login, tmp_path / "client.properties", topic=topic)
    assert result["error"].startswith("ProducerFencedException")
    assert outcome(wire, topic) == (b"first second", 7)
    assert Transactional(wire, topic).described().producer_epoch == 5  # It would be 2 in the first protocol.


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("client", "error"), [("kafkajs", "INVALID_PRODUCER_EPOCH"), ("platformatic", "PRODUCER_FENCED")]
)
def test_nodejs_clients_commit_transactions_and_a_zombie_producer_is_fenced(
    node, login, wire, topic, client, error
):
    assert error in node.run(client, "transaction", login, topic=topic)["error"]
    assert outcome(wire, topic) == (b"first second", -1)


def kafka_tool(java, login, directory, main, words):
    where = ["--bootstrap-server", login.bootstrap, "--command-config", str(login.java_file(directory / "p"))]
    done = java.tool(f"org.apache.kafka.tools.{main}", *where, *words.split())
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.nightly
@pytest.mark.timeout(300)
def test_kafkas_tool_finds_and_aborts_a_transaction_that_its_coordinator_has_lost(java, tmp_path):
    with ShippedBroker(tmp_path) as broker:
        with Client(broker.connection()) as wire:
            producer, topic = Transactional(wire), wire.create_topic()
            assert producer.init() == producer.send(topic, b"open") == 0
            wire.produced(topic, b"behind")
            lost = wire.topic_id("__transaction_state")
        broker.kill()
        # As a restored backup that has the records, but not the coordinator's state.
        segments = list(broker.data.glob(f"partitions/{lost}-*/*.log"))
        assert segments
        for path in (*segments, broker.data / "log-checkpoint", broker.data / "durable-ends"):
            path.unlink(missing_ok=True)
        login = broker.start().connection()
        tool = partial(kafka_tool, java, login, tmp_path, "TransactionsCommand")
        with Client(login) as wire:
            assert committed_values(wire, topic) == []
            _, row = tool("find-hanging --broker-id 1 --max-transaction-timeout 0").splitlines()
            assert row.split()[:4] == [topic, "0", str(producer.id), str(producer.epoch)]
            tool(f"abort --topic {topic} --partition 0 --start-offset {row.split()[5]}")
            assert committed_values(wire, topic) == [b"behind"]


@pytest.mark.nightly
@pytest.mark.timeout(300)
def test_kafka_transactions_tool_inspects_an_open_transaction(java, login, wire, topic, tmp_path):
    tool = partial(kafka_tool, java, login, tmp_path)
    producer, partition = Transactional(wire), f"--topic {topic} --partition 0"
    assert producer.init() == producer.send(topic, b"open") == 0
    wire.produced(topic, b"behind")
    assert producer.name in tool("TransactionsCommand", "list")
    assert f"{topic}-0" in tool("TransactionsCommand", f"describe --transactional-id {producer.name}")
    assert topic not in tool("TransactionsCommand", f"find-hanging {partition} --max-transaction-timeout 0")
    tool("TransactionsCommand", f"forceTerminateTransaction --transactionalId {producer.name}")
    assert committed_values(wire, topic) == [b"behind"]
    assert producer.described().transaction_state == "Empty"
    formatter = "org.apache.kafka.tools.consumer.TransactionLogMessageFormatter"
    count = sum(wire.fetch("__transaction_state", 0, partition=index).high_watermark for index in range(4))
    stored = tool(
        "consumer.ConsoleConsumer",
        f"--topic __transaction_state --from-beginning --max-messages {count} --formatter {formatter}",
    )
    assert f'"transactionPartitions":[{{"topic":"{topic}","partitionIds":[0]}}]' in stored


@pytest.mark.nightly
@pytest.mark.timeout(600)
def test_franz_go_commits_transactions_and_its_zombie_producer_is_fenced(login, wire, topic):
    if shutil.which("go") is None:
        pytest.skip("go is not installed")
    command = ["go", "run", ".", login.bootstrap, login.ca, login.account.user, topic]
    done = subprocess.run(
        command, cwd=CLIENTS / "go", input=login.account.password, capture_output=True, text=True, check=False
    )
    assert "PRODUCER_FENCED" in done.stdout, done.stdout + done.stderr
    assert outcome(wire, topic) == (b"first second", -1)


@pytest.mark.slow
def test_transaction_commands_list_describe_and_abort_an_open_transaction(
    encrypted, login, wire, topic, tmp_path
):
    producer, user = Transactional(wire, f"a/b {topic}"), wire.create_user()
    name = producer.name
    assert producer.init() == producer.send(topic, b"open") == 0
    wire.allow(user.user, Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME)
    admin = Cli(login, encrypted.admin_url(), tmp_path / "admin")
    viewer = Cli(login.as_user(user), encrypted.admin_url(), tmp_path / "viewer")
    assert [(row["id"], row["state"]) for row in admin.json("transaction", "list")] == [(name, "Ongoing")]
    assert f"{topic}-0" in admin("transaction", "describe", name).stdout
    assert encrypted.metric("rivven_transactions_open") == 1
    assert viewer.json("transaction", "list") == []
    wire.allow(user.user, Operation.DESCRIBE, ResourceType.TRANSACTIONAL_ID, name)
    assert viewer.json("transaction", "describe", name)["partitions"] == {}
    assert viewer("transaction", "abort", name, "--yes").returncode == Exit.DENIED
    assert "would abort" in admin("transaction", "abort", name, "--dry-run").stdout
    assert admin.json("transaction", "abort", name, "--yes") == {"aborted": name}
    producer.wait_for("CompleteAbort")
    assert producer.end() == producer.init() == ErrorCode.PRODUCER_FENCED
    wait_for(
        encrypted,
        lambda event: (
            (event["event_type"], event["resource"]) == ("records_delete", f"transactional-id:{name}")
        ),
        2,
    )
    assert "CompleteAbort" in admin("transaction", "abort", name, "--yes").stderr
    assert admin.json("transaction", "list") == []
    assert name in admin("transaction", "list", "--all").stdout
    assert admin("transaction", "describe", "missing").returncode == Exit.NOT_FOUND


@pytest.mark.slow
def test_operator_deletes_idle_transactional_ids_and_the_deletion_is_audited(
    encrypted, login, wire, topic, tmp_path
):
    busy, *idle = (Transactional(wire, f"{topic}/{number}") for number in range(5))
    assert {each.init() for each in (busy, *idle)} == {busy.send(topic, b"open")} == {0}
    user = wire.create_user()
    wire.allow(user.user, Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME)
    wire.allow(user.user, Operation.WRITE, ResourceType.TRANSACTIONAL_ID, idle[0].name)
    admin = Cli(login, encrypted.admin_url(), tmp_path / "admin")
    other = Cli(login.as_user(user), encrypted.admin_url(), tmp_path / "other")
    delete, many = ("transaction", "delete", "--yes"), ("transaction", "delete", "--yes", "--prefix", topic)
    assert other(*delete, idle[1].name).returncode == Exit.DENIED
    assert other.json(*many) == {"deleted": 1, "kept": 0}
    assert "abort that first" in admin(*delete, busy.name).stderr
    assert admin.json(*delete, idle[1].name) == {"deleted": idle[1].name}
    assert admin(*delete, idle[1].name).returncode == Exit.NOT_FOUND
    assert idle[1].add_offsets(topic) == ErrorCode.INVALID_PRODUCER_ID_MAPPING
    assert admin.json(*many, "--unused-for", "1h") == {"deleted": 0, "kept": 3}
    assert admin.json(*many, "--dry-run") == {"deleted": 2, "kept": 1, "dry_run": True}
    assert admin.json(*many) == {"deleted": 2, "kept": 1}
    assert busy.end() == 0
    listed = {row["id"] for row in admin.json("transaction", "list", "--all")}
    assert listed & {each.name for each in (busy, *idle)} == {busy.name}
    for name in (idle[1].name, f"{topic}*"):
        audited = {"event_type": "records_delete", "resource": f"transactional-id:{name}"}
        wait_for(encrypted, lambda event, audited=audited: audited.items() <= event.items(), 2)
