"""Transactions over the raw wire. The tests that take `either` also run against Apache Kafka, nightly."""

import copy
from uuid import uuid4

import pytest

from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.records.compression import GZIP
from rivven.transactions.machine import ID_BYTES_MAX
from rivven.types import Operation, ResourceType
from tests.conformance.answers import error_codes
from tests.conformance.client import Client, batch, fresh, produce_request
from tests.conformance.encrypted import encryption
from tests.conformance.in_a_namespace import OFFSETS_TOPIC
from tests.conformance.transactional import Transactional, committed_values, settled, stable_offset, worst
from tests.shipped.apache_kafka import ApacheKafka
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Connection
from tests.shipped.waiting import until

both_protocols = pytest.mark.parametrize("protocol", [1, 2])


@pytest.fixture(scope="module", params=["rivven", pytest.param("kafka", marks=pytest.mark.nightly)])
def either(request, plain, tmp_path_factory):
    if request.param == "rivven":
        with Client(plain) as client:
            yield client
        return
    command = request.getfixturevalue("java").tool_command
    with (
        ApacheKafka(tmp_path_factory.mktemp("kafka"), command) as kafka,
        Client(Connection(kafka.bootstrap, None, None), login=False) as client,
    ):
        settled(client, 3, m.FindCoordinatorRequest(key="makes the topic of the groups"))
        yield client


def begun(client, protocol=1, **arguments):
    producer, topic = Transactional(client, protocol=protocol), client.create_topic()
    producer.coordinator()
    until(lambda: client.fetch(topic, 0).error_code == 0)
    assert producer.init(**arguments) == 0
    return producer, topic


@both_protocols
def test_transactional_records_and_offsets_become_visible_at_the_commit(either, protocol):
    (producer, topic), group = begun(either, protocol), fresh()
    for offset, commit in ((1, False), (2, True), (3, False)):
        before = committed_values(either, topic)
        assert producer.send(topic, b"%d" % offset) == producer.send_offset(group, topic, offset) == 0
        assert committed_values(either, topic) == before
        assert stable_offset(either, group, topic) == "UNSTABLE_OFFSET_COMMIT"
        assert either.committed(group, topic).committed_offset < offset
        assert {entry.topic for entry in producer.described().topics} == {topic, *OFFSETS_TOPIC}
        assert producer.end(commit) == 0
        producer.wait_for("CompleteCommit" if commit else "CompleteAbort")
    assert (committed_values(either, topic), stable_offset(either, group, topic)) == ([b"2"], 2)
    assert producer.epoch == (3 if protocol == 2 else 0)


def test_describe_producers_reports_the_start_offset_of_an_open_transaction(either):
    def start():
        kind = m.DescribeProducersRequest
        answer = settled(either, 0, kind(topics=[kind.TopicRequest(name=topic, partition_indexes=[0])]))
        [described] = answer.topics[0].partitions[0].active_producers
        assert described.producer_id == producer.id
        return described.current_txn_start_offset

    producer, topic = begun(either)
    either.produced(topic, b"before")
    assert producer.send(topic, b"a") == producer.send(topic, b"b") == 0
    assert start() == 1
    assert producer.end() == 0
    until(lambda: start() == -1)


@both_protocols
def test_end_txn_may_be_repeated_but_not_with_the_opposite_outcome(either, protocol):
    producer, topic = begun(either, protocol)
    assert producer.end() == E.INVALID_TXN_STATE
    assert producer.end(False) == (E.NONE if protocol == 2 else E.INVALID_TXN_STATE)
    assert producer.send(topic, b"a") == 0
    again = copy.copy(producer)
    assert (producer.end(), again.end(False), again.end()) == (0, E.INVALID_TXN_STATE, 0)
    assert again.who == producer.who


@both_protocols
def test_new_producer_epoch_fences_every_request_of_the_zombie_producer(either, protocol):
    zombie, topic = begun(either, protocol)
    assert zombie.send(topic, b"zombie") == 0
    successor = Transactional(either, zombie.name, protocol)
    assert (successor.init(), successor.id, successor.epoch) == (0, zombie.id, 2)
    assert {zombie.add(topic), zombie.add_offsets("g"), zombie.end(), zombie.end(False), zombie.init()} == {
        E.PRODUCER_FENCED
    }
    assert {
        zombie.produce(topic, b"late"),
        zombie.add(topic, version=1),
        zombie.end(version=1),
        zombie.init(version=3),
        worst(settled(either, 3 + protocol, zombie.offset_request("g", topic, 1))),
    } == {E.INVALID_PRODUCER_EPOCH}
    assert successor.send(topic, b"new") == successor.end() == 0
    assert until(lambda: committed_values(either, topic)) == [b"new"]


def test_repeated_init_producer_id_with_the_same_epoch_bumps_the_epoch_only_once(either):
    producer, _ = begun(either)
    again = copy.copy(producer)
    assert (producer.init(), again.init(), producer.epoch, again.epoch) == (0, 0, 1, 1)
    name, claimed = fresh(), (1 << 40, 0)
    assert [Transactional(either, name, producer=claimed).init() for _ in range(2)] == [0, E.PRODUCER_FENCED]


def test_produce_to_a_partition_not_added_to_the_transaction_is_refused(either):
    producer, topic = begun(either)
    answer = settled(either, 3, producer.add_request(topic, "missing"))
    assert set(error_codes(answer)) == {E.OPERATION_NOT_ATTEMPTED, E.UNKNOWN_TOPIC_OR_PARTITION}
    assert producer.add("__consumer_offsets") == (
        E.TOPIC_AUTHORIZATION_FAILED if OFFSETS_TOPIC else E.UNKNOWN_TOPIC_OR_PARTITION
    )
    assert producer.produce(topic, b"a", 10) == E.INVALID_TXN_STATE
    assert producer.produce(topic, b"a", 11) == E.TRANSACTION_ABORTABLE
    assert worst(settled(either, 3, producer.offset_request("g", topic, 1))) == E.INVALID_TXN_STATE
    assert worst(settled(either, 4, producer.offset_request("g", topic, 1))) == E.TRANSACTION_ABORTABLE
    assert either.values(topic) == []


def test_invalid_transaction_requests_get_their_error_codes(either):
    producer, topic = begun(either, 2)
    assert producer.init(0) == producer.init(900_001) == E.INVALID_TRANSACTION_TIMEOUT
    assert (
        Transactional(either, "").init()
        == Transactional(either, producer=(1, -1)).init()
        == E.INVALID_REQUEST
    )
    assert producer.send_offset(fresh(), topic, 1, generation_id=3, member_id="m") == E.ILLEGAL_GENERATION
    for name in (producer.name, fresh()):
        other = Transactional(either, name, producer=(1 << 40, 0))
        assert other.add(topic) == other.end() == other.produce(topic, b"a") == E.INVALID_PRODUCER_ID_MAPPING
    assert other.described().error_code == E.TRANSACTIONAL_ID_NOT_FOUND


def test_list_transactions_applies_its_filters(either):
    producer, topic = begun(either)
    assert producer.add(topic) == 0

    def listed(**filters):
        answer = settled(either, 2, m.ListTransactionsRequest(producer_id_filters=[producer.id], **filters))
        return [entry.transactional_id for entry in answer.transaction_states] + answer.unknown_state_filters

    assert listed(state_filters=["Ongoing", "Odd"]) == [producer.name, "Odd"]
    assert listed(state_filters=["Empty"]) == listed(duration_filter=3_600_000) == []
    assert [listed(transactional_id_pattern=each) for each in ("tx-.*", "tx-")] == [[producer.name], []]
    assert (
        worst(settled(either, 2, m.ListTransactionsRequest(transactional_id_pattern="(")))
        == E.INVALID_REGULAR_EXPRESSION
    )


def test_deleted_topic_does_not_block_the_end_of_a_transaction(either):
    producer, topic = begun(either)
    assert producer.send(topic, b"a") == either.delete_topic(topic) == producer.end() == 0
    producer.wait_for("CompleteCommit")


@both_protocols
def test_a_transaction_that_times_out_is_aborted(admin, protocol):
    producer, topic = begun(admin, protocol, timeout_ms=50)
    assert producer.add(topic) == 0
    producer.wait_for("CompleteAbort")
    assert (producer.produce(topic, b"late"), producer.end()) == (E.INVALID_PRODUCER_EPOCH, E.PRODUCER_FENCED)
    assert producer.end(False) == (E.NONE if protocol == 2 else E.PRODUCER_FENCED)
    assert producer.init() == producer.send(topic, b"a") == producer.end() == 0


def test_transactional_batches_keep_their_order_while_the_first_is_being_verified(admin):
    producer, topic = begun(admin, 2)
    values = [b"a", b"b" * 900_000, b"c", b"d" * 900_000, b"e"]
    requests = [producer.produce_request(topic, value, codec=GZIP) for value in values]
    assert worst(admin.call(ApiKey.PRODUCE, 12, requests[2])) == E.OUT_OF_ORDER_SEQUENCE_NUMBER
    sent = [admin.send(ApiKey.PRODUCE, 12, request) for request in requests]
    assert {worst(admin.receive(ApiKey.PRODUCE, 12, number)) for number in sent} == {producer.end()} == {0}
    assert until(lambda: committed_values(admin, topic)) == values


def test_operator_can_abort_a_transaction_but_not_commit_it_or_fence_the_coordinator(admin):
    producer, topic = begun(admin)
    assert producer.send(topic, b"hangs") == 0
    admin.produced(topic, b"behind")
    assert (
        worst(settled(admin, 1, producer.abort_request(topic, transaction_result=True))) == E.INVALID_REQUEST
    )
    assert worst(settled(admin, 1, producer.abort_request(topic, coordinator_epoch=999))) == 0
    assert (committed_values(admin, topic), producer.end(False)) == ([b"behind"], 0)
    producer.wait_for("CompleteAbort")


def test_producing_needs_write_on_the_transactional_id(admin, plain, user):
    producer, topic = begun(admin, 2)
    admin.allow(user.user, Operation.WRITE, ResourceType.TOPIC, topic)
    admin.allow(user.user, Operation.DESCRIBE, ResourceType.TRANSACTIONAL_ID, producer.name)
    assert producer.send(topic, b"a") == producer.send(admin.create_topic(), b"hidden") == 0
    with Client(plain.as_user(user)) as client:
        producer.client = client
        assert producer.init() == producer.send(topic, b"b") == E.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
        assert Transactional(client).coordinator() == -1
        assert [entry.topic for entry in producer.described().topics] == [topic]
        request = producer.produce_request(topic, b"c")
        for request.transactional_id in (None, ""):
            assert worst(client.call(ApiKey.PRODUCE, 12, request)) == E.INVALID_RECORD
        request.transactional_id, request.acks = producer.name, 0
        client.send(ApiKey.PRODUCE, 12, request)
        assert client.is_closed()
    assert admin.values(topic) == [b"a"]


def test_produce_by_topic_id_reports_unknown_ids_partitions_and_denials(admin, plain, user):
    def code(client, topic_id, partition=0):
        request = produce_request("", batch(b"a"), partition=partition)
        request.topic_data[0].topic_id = topic_id
        answer = client.call(ApiKey.PRODUCE, 13, request)
        assert answer.responses[0].topic_id == topic_id
        return worst(answer)

    topic_id = admin.topic_id(topic := admin.create_topic())
    assert (code(admin, uuid4()), code(admin, topic_id, 1)) == (
        E.UNKNOWN_TOPIC_ID,
        E.UNKNOWN_TOPIC_OR_PARTITION,
    )
    admin.allow(user.user, Operation.DESCRIBE, ResourceType.TOPIC, topic)
    with Client(plain.as_user(user)) as client:
        assert code(client, topic_id) == E.TOPIC_AUTHORIZATION_FAILED


def test_overlong_transactional_id_and_weaker_transaction_log_durability_are_refused(admin):
    assert Transactional(admin, "x" * ID_BYTES_MAX).init() == 0
    assert Transactional(admin, "x" * (ID_BYTES_MAX + 1)).init() == E.INVALID_REQUEST
    kind = m.IncrementalAlterConfigsRequest
    configs = [kind.AlterableConfig(name="flush.messages", value="9")]
    resource = kind.AlterConfigsResource(
        resource_type=2, resource_name="__transaction_state", configs=configs
    )
    assert worst(settled(admin, 1, kind(resources=[resource]))) == E.INVALID_CONFIG


@pytest.mark.medium
def test_transaction_state_is_encrypted_survives_a_kill_and_expires(own_directory):
    with ShippedBroker(own_directory, extra={"storage": encryption()}) as broker:
        with Client(broker.connection()) as client:
            assert settled(client, 1, m.ListTransactionsRequest()).transaction_states == []
            assert client.describe_topic("__transaction_state").error_code == E.UNKNOWN_TOPIC_OR_PARTITION
            (done, topic), (resumed, _) = begun(client, 2), begun(client)
            assert done.send(topic, b"a") == copy.copy(done).end() == 0
            assert resumed.send(topic, b"b") == resumed.send_offset("g", topic, 5) == 0
        broker.kill()
        assert [
            path
            for path in broker.data.rglob("*")
            if path.is_file() and "audit" not in str(path) and done.name.encode() in path.read_bytes()
        ] == []
        with Client(broker.start().connection()) as client:
            done.client = resumed.client = client
            assert stable_offset(client, "g", topic) == "UNSTABLE_OFFSET_COMMIT"
            assert done.end() == resumed.send(topic, b"c") == resumed.end() == 0
            resumed.wait_for("CompleteCommit")
            assert (committed_values(client, topic), stable_offset(client, "g", topic)) == (
                [b"a", b"b", b"c"],
                5,
            )
        broker.change(broker={"transactional.id.expiration.ms": 1})
        broker.restart()
        with Client(broker.connection()) as done.client:
            until(lambda: done.described().error_code == E.TRANSACTIONAL_ID_NOT_FOUND)


@pytest.mark.medium
def test_large_encrypted_coordinator_batches_are_reloaded_after_a_restart(own_directory):
    with ShippedBroker(own_directory, extra={"storage": encryption()}) as broker:
        with Client(broker.connection()) as client:
            topic = client.create_topic()
            until(lambda: client.commit("g", topic, 7, "m" * 4096) == 0)
        broker.restart()
        with Client(broker.connection()) as client:
            until(lambda: "cannot load" in broker.logged() or not client.committed("g", topic).error_code)
            assert client.committed("g", topic).committed_offset == 7


def test_transactional_id_named_many_times_is_described_once(admin):
    request = m.DescribeTransactionsRequest(transactional_ids=[begun(admin)[0].name] * 3)
    assert len(settled(admin, 0, request).transaction_states) == 1
