"""What is taken away ends live connections; what is only forbidden does not end them."""

from __future__ import annotations

import socket
import time
from contextlib import closing

import pytest
from confluent_kafka import Consumer, KafkaError, Message, TopicPartition

from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client, batch, fetch_request
from tests.conformance.live import KINDS, Live
from tests.conformance.process import LogTail
from tests.conformance.wire import Closed, Refused
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account, Connection

SETTINGS = {"connection.failed.authentication.delay.ms": 0}
TIMED_OUT = "closing took too long"
"""The reason of the time-out that ends a connection which the revocation has failed to close."""


@pytest.fixture
def topic(admin: Client, user: Account) -> str:
    """One that the user may write and read."""
    name = admin.create_topic()
    for operation in (Operation.READ, Operation.WRITE):
        admin.allow(user.user, operation, ResourceType.TOPIC, name)
    return name


def forget(admin: Client, user: str) -> None:
    """Delete every credential of a user."""
    for code in (1, 2):
        one = m.AlterUserScramCredentialsRequest.ScramCredentialDeletion(name=user, mechanism=code)
        request = m.AlterUserScramCredentialsRequest(deletions=[one])
        assert admin.call(ApiKey.ALTER_USER_SCRAM_CREDENTIALS, 0, request).results[0].error_code == 0


@pytest.mark.medium
@pytest.mark.parametrize("protocol", ["sasl_plaintext", "sasl_ssl"])
@pytest.mark.parametrize("kind", KINDS)
def test_deleted_user_is_disconnected(
    broker: ShippedBroker, admin: Client, user: Account, topic: str, kind: str, protocol: str
) -> None:
    log = LogTail(broker)
    with Client(broker.connection(protocol, user)) as client:
        live = Live(client, kind, topic)
        forget(admin, user.user)
        live.wait_until_closed()
    with pytest.raises(Refused):
        Client(broker.connection(protocol, user))
    log.wait_for("authentication from")  # The lines about the close come before this one.
    assert log.lines(f"User:{user.user} ended")
    assert not log.lines(TIMED_OUT)


def test_deleted_user_is_disconnected_even_if_the_client_reads_no_responses(
    broker: ShippedBroker, plain: Connection, admin: Client, user: Account, topic: str
) -> None:
    for _ in range(8):
        admin.produced(topic, b"v" * 900_000)
    with Client(plain.as_user(user), receive_buffer=4096) as client:
        client.send(ApiKey.FETCH, 12, fetch_request(topic, 0))
        assert client.sock.recv(1, socket.MSG_PEEK)  # the answer is larger than all buffers on the way
        log = LogTail(broker)
        forget(admin, user.user)
        assert TIMED_OUT not in log.wait_for("closed sasl_plaintext")
        with pytest.raises((Closed, TimeoutError)):
            client.receive_frame(2)


def test_password_change_ends_the_sessions_of_the_old_password(
    plain: Connection, admin: Client, user: Account, topic: str
) -> None:
    with Client(plain.as_user(user)) as client:
        live = Live(client, "idle", topic)
        admin.create_user(user.user, "Another word 42!")
        live.wait_until_closed()


def test_deleting_a_user_leaves_other_users_connected(
    plain: Connection, admin: Client, user: Account, topic: str
) -> None:
    other = admin.create_user()
    with Client(plain.as_user(other)) as client:
        forget(admin, user.user)
        assert client.metadata().brokers
        assert admin.metadata().brokers


def test_revoked_grant_denies_the_next_request_and_parked_requests(
    plain: Connection, admin: Client, user: Account, topic: str
) -> None:
    with Client(plain.as_user(user)) as parked, Client(plain.as_user(user)) as writer:
        assert writer.produce(topic, batch(b"before")).error_code == 0
        correlation = parked.send(ApiKey.FETCH, 12, fetch_request(topic, 1, max_wait_ms=15_000))
        time.sleep(0.1)
        admin.revoke_all(user.user)
        assert writer.produce(topic, batch(b"x")).error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
        admin.produced(topic, b"secret")
        answer = parked.receive(ApiKey.FETCH, 12, correlation)
        [entry] = answer.responses[0].partitions
        assert entry.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
        assert not entry.records
        assert parked.metadata().brokers, "the connection itself goes on"


def test_revoked_grant_denies_a_topic_id_without_naming_the_topic(
    plain: Connection, admin: Client, user: Account, topic: str
) -> None:
    topic_id = admin.topic_id(topic)
    by_id = m.MetadataRequest(topics=[m.MetadataRequest.MetadataRequestTopic(name=None, topic_id=topic_id)])
    with Client(plain.as_user(user)) as client:
        for _ in range(3):  # Repeated requests take the fast paths.
            assert client.produce("", batch(b"x"), version=13, topic_id=topic_id).error_code == 0
            assert client.fetch("", 0, version=16, topic_id=topic_id).error_code == 0
        admin.revoke_all(user.user)
        produced = client.produce("", batch(b"x"), version=13, topic_id=topic_id)
        fetched = client.fetch("", 0, version=16, topic_id=topic_id)
        [described] = client.call(ApiKey.METADATA, 12, by_id).topics
    for answer in (produced, fetched, described):
        assert answer.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
        assert topic not in repr(answer)
    assert described.topic_id == topic_id


def test_running_librdkafka_consumer_is_told_that_its_last_grant_is_gone(
    plain: Connection, admin: Client, user: Account, topic: str
) -> None:
    admin.produced(topic, b"first")
    settings = {"group.id": topic, "enable.auto.commit": False, "fetch.wait.max.ms": 20}
    with closing(Consumer(plain.as_user(user).librdkafka(**settings))) as consumer:
        consumer.assign([TopicPartition(topic, 0, 0)])
        assert next_of(consumer, topic).value() == b"first"
        admin.revoke_all(user.user)
        assert next_of(consumer, topic).error().code() == KafkaError.TOPIC_AUTHORIZATION_FAILED


def next_of(consumer: Consumer, topic: str) -> Message:
    """The topic's next record or error. Those of the group, which the user may not use, are skipped."""
    while (message := consumer.poll(30)) is not None:
        if message.topic() == topic:
            return message
    raise AssertionError("the consumer was told nothing")


def test_responses_in_flight_are_sent_before_a_revoked_session_closes(
    plain: Connection, admin: Client, user: Account, topic: str
) -> None:
    """Whatever was acknowledged is there, and nothing was written twice."""
    with Client(plain.as_user(user)) as client:
        live = Live(client, "busy", topic)
        time.sleep(0.2)
        forget(admin, user.user)
        live.wait_until_closed()
    assert set(live.errors) == {0}
    stored = len(admin.values(topic))
    assert live.acknowledged <= stored <= live.acknowledged + 1, "one may be written whose answer was cut off"


def test_ended_session_is_logged_with_its_principal_and_reason(
    broker: ShippedBroker, plain: Connection, admin: Client
) -> None:
    user = admin.create_user()
    log = LogTail(broker)
    with Client(plain.as_user(user)) as client:
        forget(admin, user.user)
        assert client.is_closed()
    log.wait_for(f"User:{user.user}")


@pytest.mark.medium
def test_deleting_a_user_closes_all_of_its_many_connections(
    plain: Connection, admin: Client, user: Account, topic: str
) -> None:
    clients = [Client(plain.as_user(user)) for _ in range(20)]
    lives = [Live(client, KINDS[index % 3], topic) for index, client in enumerate(clients)]
    forget(admin, user.user)
    for live in lives:
        live.wait_until_closed()
    for client in clients:
        client.close()
