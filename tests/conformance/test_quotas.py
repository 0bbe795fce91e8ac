"""Whoever uses more than its share waits and is told so; nobody else notices, and nothing is lost."""

from __future__ import annotations

import contextlib
import json
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Producer

from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation, QuotaEntity, ResourceType
from tests.conformance.client import Client, batch, fetch_request, fresh, produce_request
from tests.conformance.settings import set_quotas
from tests.conformance.transactional import Transactional
from tests.conformance.wire import Closed
from tests.shipped.broker import RIVVEN, ShippedBroker
from tests.shipped.command import execute
from tests.shipped.connection import Connection

EXTRA = {
    "rate_limiting": {"per_topic": {"requests_per_second": 20, "burst": 400}},
    "validation": {
        "topic_name": {"pattern": "[a-z0-9-]+", "max_length": 60},
        "key": {"max_size": 10, "required": True},
        "headers": {"max_count": 1},
    },
    "limits": {"max_key_size": 8},
}
PLAIN_LISTENER = {"name": "sasl_plaintext", "bind": "127.0.0.1:0", "protocol": "sasl_plaintext"}
RATE = 100_000  # bytes a second: a few requests are over it at once, and the test waits for little


def described(client: Client, *components: tuple[str, int, str | None], strict: bool = False) -> Any:
    request = m.DescribeClientQuotasRequest
    wanted = [
        request.ComponentData(entity_type=kind, match_type=how, match=name) for kind, how, name in components
    ]
    answer = client.call(ApiKey.DESCRIBE_CLIENT_QUOTAS, 1, request(components=wanted, strict=strict))
    if answer.error_code:
        return answer.error_code
    return {
        tuple((item.entity_type, item.entity_name) for item in entry.entity): {
            value.key: value.value for value in entry.values
        }
        for entry in answer.entries
    }


class Limited(Client):
    """A connection whose user has quotas."""

    entity: QuotaEntity = ()


@pytest.fixture
def limited(admin: Client, broker: ShippedBroker) -> Iterator[Limited]:
    """A user of the test's own, who may do everything with topics."""
    account = admin.create_user()
    admin.allow(account.user, Operation.ALL, ResourceType.TOPIC, "*")
    with Limited(broker.connection("sasl_plaintext", account)) as client:
        client.entity = (("user", account.user),)
        yield client


def throttle_of_produce(client: Client, topic: str, size: int) -> int:
    answer = client.call(ApiKey.PRODUCE, 9, produce_request(topic, batch(b"v" * size)))
    assert answer.responses[0].partition_responses[0].error_code == 0
    return int(answer.throttle_time_ms)


def test_transactional_records_count_against_the_produce_quota(admin, limited):
    topic, producer = admin.create_topic(), Transactional(limited)
    admin.allow(limited.entity[0][1], Operation.WRITE, ResourceType.TRANSACTIONAL_ID, producer.name)
    assert producer.init() == producer.add(topic) == 0
    set_quotas(admin, limited.entity, producer_byte_rate=RATE / 10)
    answer = limited.call(ApiKey.PRODUCE, 9, producer.produce_request(topic, bytes(5 * RATE)))
    assert answer.responses[0].partition_responses[0].error_code == 0
    assert answer.throttle_time_ms > 0
    assert Transactional(admin, producer.name).init() == 0  # This aborts it.


@pytest.mark.medium
def test_producer_over_its_quota_gets_a_throttle_time_and_its_connection_is_muted(
    admin: Client, limited: Limited
) -> None:
    topic = admin.create_topic()
    set_quotas(admin, limited.entity, producer_byte_rate=RATE)
    assert throttle_of_produce(limited, topic, RATE // 2) == 0
    started = time.monotonic()  # The silence begins when the request is read, not with its answer.
    throttled = throttle_of_produce(limited, topic, RATE * 2)
    assert 900 < throttled <= 1600
    limited.metadata(topic)
    assert time.monotonic() - started > throttled / 1000 - 0.1, "the connection was read during its silence"
    time.sleep(0.01)  # The silence only repays the debt; the next batch needs an allowance of 2 ms.
    assert throttle_of_produce(limited, topic, 100) == 0
    assert admin.list_offset(topic, -1).offset == 3, "everything is there, throttled or not"


def test_consumer_over_its_quota_gets_a_throttle_time(admin: Client, limited: Limited) -> None:
    topic = admin.create_topic()
    admin.produced(topic, b"v" * (RATE * 2))
    set_quotas(admin, limited.entity, consumer_byte_rate=RATE)
    answer = limited.call(ApiKey.FETCH, 12, fetch_request(topic, 0))
    assert 700 < answer.throttle_time_ms <= 1300
    assert len(answer.responses[0].partitions[0].records) > RATE


def test_throttling_one_client_does_not_delay_other_clients(admin: Client, limited: Limited) -> None:
    topic, elsewhere = admin.create_topic(), admin.create_topic()
    set_quotas(admin, limited.entity, producer_byte_rate=RATE)
    for _ in range(20):
        limited.send(ApiKey.PRODUCE, 9, produce_request(topic, batch(b"v" * RATE)))
    for index in range(40):  # If each waited for a silence of the noisy client, that one would finish first.
        admin.produced(elsewhere, b"%d" % index)
    assert admin.list_offset(topic, -1).offset < 20, "the quiet client waited for the noisy one"


def test_topic_quota_applies_to_all_clients(admin: Client) -> None:
    topic = admin.create_topic()
    entity: QuotaEntity = (("topic", topic),)
    set_quotas(admin, entity, producer_byte_rate=RATE)
    assert throttle_of_produce(admin, topic, RATE + RATE // 2) > 300
    assert described(admin, ("topic", 0, topic)) == {entity: {"producer_byte_rate": RATE}}
    set_quotas(admin, entity, producer_byte_rate=None)


def test_creating_partitions_counts_against_the_mutation_quota(admin: Client, limited: Limited) -> None:
    set_quotas(admin, limited.entity, controller_mutation_rate=10)
    creatable = m.CreateTopicsRequest.CreatableTopic(name=fresh(), num_partitions=15, replication_factor=1)
    request = m.CreateTopicsRequest(topics=[creatable], timeout_ms=10_000)
    wrong = m.CreateTopicsRequest.CreatableTopic(name="no name", num_partitions=500, replication_factor=1)
    refused = limited.call(ApiKey.CREATE_TOPICS, 7, m.CreateTopicsRequest(topics=[wrong], timeout_ms=10_000))
    assert (bool(refused.topics[0].error_code), refused.throttle_time_ms) == (True, 0)
    answer = limited.call(ApiKey.CREATE_TOPICS, 7, request)
    assert answer.topics[0].error_code == 0, "the request that overdraws the quota is served"
    assert 300 < answer.throttle_time_ms <= 700
    set_quotas(admin, limited.entity, controller_mutation_rate=None)


def creation(*names: str, partitions: int = 1, **more: Any) -> m.CreateTopicsRequest:
    kind = m.CreateTopicsRequest
    topics = [
        kind.CreatableTopic(name=name, num_partitions=partitions, replication_factor=-1) for name in names
    ]
    return kind(topics=topics, timeout_ms=30_000, **more)


def test_mutation_quota_refuses_a_user_in_debt_over_new_connections(admin: Client, plain: Connection) -> None:
    account, present, first, second = admin.create_user(), admin.create_topic(), fresh(), fresh()
    admin.allow(account.user, Operation.ALL, ResourceType.TOPIC, "*")
    set_quotas(admin, entity := (("user", account.user),), controller_mutation_rate=0.001)
    over, connection = E.THROTTLING_QUOTA_EXCEEDED, plain.as_user(account)

    def ask(key: ApiKey, version: int, request: Any) -> Any:
        with Client(connection) as client:
            return client.call(key, version, request)

    def created(request: m.CreateTopicsRequest, version: int = 7) -> list[int]:
        return [each.error_code for each in ask(ApiKey.CREATE_TOPICS, version, request).topics]

    assert created(creation("no name", partitions=500)) == [E.INVALID_TOPIC_EXCEPTION]
    assert created(creation(first, second, partitions=-1)) == [0, over]
    answer = ask(ApiKey.CREATE_TOPICS, 6, creation(second))
    assert (answer.topics[0].error_code, answer.throttle_time_ms) == (over, 10_000)
    assert created(creation(present, second), version=4) == [E.TOPIC_ALREADY_EXISTS, over]
    assert created(creation(second, validate_only=True)) == [0]
    grown = m.CreatePartitionsRequest.CreatePartitionsTopic(name=present, count=2, assignments=None)
    request = m.CreatePartitionsRequest(topics=[grown], timeout_ms=30_000)
    assert ask(ApiKey.CREATE_PARTITIONS, 3, request).results[0].error_code == over
    doomed = m.DeleteTopicsRequest.DeleteTopicState(topic_id=admin.topic_id(present))
    deletion = m.DeleteTopicsRequest(topics=[doomed], timeout_ms=30_000)
    assert ask(ApiKey.DELETE_TOPICS, 6, deletion).responses[0].error_code == over
    with Client(connection) as client:
        assert client.metadata(second, auto_create=True).topics[0].error_code == E.LEADER_NOT_AVAILABLE
    assert len(admin.describe_topic(present).partitions) == 1
    assert admin.describe_topic(second).error_code == E.UNKNOWN_TOPIC_OR_PARTITION
    set_quotas(admin, entity, controller_mutation_rate=None)
    assert created(creation(second)) == [0]


@pytest.mark.medium
def test_older_request_waits_for_a_short_debt_of_the_mutation_quota_and_passes_whole(
    admin: Client, plain: Connection
) -> None:
    account = admin.create_user()
    admin.allow(account.user, Operation.ALL, ResourceType.TOPIC, "*")
    set_quotas(admin, entity := (("user", account.user),), controller_mutation_rate=4)
    with Client(plain.as_user(account)) as one, Client(plain.as_user(account)) as other:
        for client in one, other:
            answer = client.call(ApiKey.CREATE_TOPICS, 4, creation(fresh(), fresh(), partitions=5))
            assert [each.error_code for each in answer.topics] == [0, 0]
            assert answer.throttle_time_ms <= 2520, "the earlier debt was repaid first"
    set_quotas(admin, entity, controller_mutation_rate=None)


def test_client_over_its_request_percentage_quota_is_throttled(admin: Client, limited: Limited) -> None:
    set_quotas(admin, limited.entity, request_percentage=0.01)
    topic = admin.create_topic()
    assert any(limited.metadata(topic).throttle_time_ms > 0 for _ in range(100))
    set_quotas(admin, limited.entity, request_percentage=None)


def test_requests_above_a_topics_configured_request_rate_are_throttled(
    admin: Client, plain: Connection
) -> None:
    topic = admin.create_topic()
    with Client(plain) as client:
        waits: list[int] = []
        while not any(waits) and len(waits) < 2000:
            answer = client.call(ApiKey.FETCH, 12, fetch_request(topic, 0))
            waits.append(answer.throttle_time_ms)
    assert waits[0] == 0
    assert len(waits) > 400, "the burst passes"
    assert waits[-1] > 0, "a machine that does 25 a second is above 20 a second with a burst of 400"


def test_describe_client_quotas_returns_the_entities_that_match_the_filter(admin: Client) -> None:
    name = fresh("user")
    both: QuotaEntity = (("client-id", None), ("user", name))
    one: QuotaEntity = (("user", name),)
    set_quotas(admin, both, consumer_byte_rate=5)
    set_quotas(admin, one, producer_byte_rate=7)
    assert described(admin, ("user", 0, name)) == {
        both: {"consumer_byte_rate": 5.0},
        one: {"producer_byte_rate": 7.0},
    }
    assert described(admin, ("user", 0, name), strict=True) == {one: {"producer_byte_rate": 7.0}}
    assert described(admin, ("user", 0, name), ("client-id", 1, None)) == {both: {"consumer_byte_rate": 5.0}}
    assert described(admin, ("user", 0, name), ("client-id", 0, "x")) == {}
    assert one in described(admin, ("user", 2, None))
    assert described(admin, ("planet", 2, None)) == E.UNSUPPORTED_VERSION
    assert described(admin, ("user", 9, None)) == E.INVALID_REQUEST
    for entity in (both, one):
        set_quotas(admin, entity, consumer_byte_rate=None, producer_byte_rate=None)
    assert described(admin, ("user", 0, name)) == {}


@pytest.mark.slow
def test_quotas_survive_a_restart_and_need_permissions(
    admin: Client, broker: ShippedBroker, plain: Connection
) -> None:
    name = fresh("user")
    set_quotas(admin, (("user", name),), producer_byte_rate=7)
    broker.restart()
    with Client(plain) as client:
        assert described(client, ("user", 0, name)) == {(("user", name),): {"producer_byte_rate": 7.0}}
        account = client.create_user()
        with Client(broker.connection("sasl_plaintext", account)) as nobody:
            assert described(nobody) == E.CLUSTER_AUTHORIZATION_FAILED
            with pytest.raises(AssertionError, match="not authorised"):
                set_quotas(nobody, (("user", name),), producer_byte_rate=1)


# -- addresses -----------------------------------------------------------------------------------------------


@contextlib.contextmanager
def connection_rate(plain: Connection, per_second: int) -> Iterator[None]:
    with Client(plain) as admin:
        set_quotas(admin, (("ip", "127.0.0.1"),), connection_creation_rate=per_second)
        try:
            yield
        finally:
            set_quotas(admin, (("ip", "127.0.0.1"),), connection_creation_rate=None)


@pytest.mark.slow
def test_connection_that_gets_no_turn_is_held_and_closed(plain: Connection) -> None:
    host, _, port = plain.bootstrap.rpartition(":")
    started = time.monotonic()
    with connection_rate(plain, 0), socket.create_connection((host, int(port)), timeout=30) as late:
        with contextlib.suppress(ConnectionResetError):
            late.sendall(b"\0\0\0\x0a")
            assert late.recv(1) == b""
        assert time.monotonic() - started > 0.3


@pytest.mark.slow
def test_producers_above_their_address_connection_rate_all_deliver(
    broker: ShippedBroker, plain: Connection, admin: Client
) -> None:
    topic = admin.create_topic()
    errors = []
    with connection_rate(plain, 2), contextlib.ExitStack() as stack:
        producers = [stack.enter_context(Producer(plain.librdkafka())) for _ in range(6)]
        for producer in producers:
            stack.callback(producer.purge)
            producer.produce(topic, b"v", b"k", on_delivery=lambda error, _: errors.append(error))
        for producer in producers:
            assert producer.flush(60) == 0
    assert errors == [None] * 6
    assert broker.logs("127.0.0.1 connects faster than its quota connection_creation_rate")


@pytest.mark.parametrize(
    "extra",
    [
        {"security": {"ip_allowlist": {"enabled": True, "cidrs": ["192.0.2.0/24"]}}},
        {"listeners": [PLAIN_LISTENER | {"allowed_cidrs": ["192.0.2.0/24", "::1/128"]}]},
    ],
    ids=["allowlist", "listener"],
)
@pytest.mark.slow
def test_broker_sends_nothing_to_networks_that_are_not_allowed(
    own_directory: Any, extra: dict[str, Any]
) -> None:
    broker = ShippedBroker(own_directory, protocols=("sasl_plaintext",), extra=extra)
    with broker, pytest.raises((Closed, ConnectionError)):
        Client(broker.connection("sasl_plaintext"))


# -- shapes --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("name", ["Capital", "under_score", "x" * 61])
def test_topic_names_must_follow_the_configured_naming_policy(admin: Client, name: str) -> None:
    entry = admin.try_create_topic(name)
    assert entry.error_code == E.INVALID_TOPIC_EXCEPTION
    assert "validation.topic_name" in entry.error_message


@pytest.mark.parametrize("codec", [0, 3], ids=["plain", "lz4"])
def test_records_over_a_limit_are_refused_with_their_index_in_the_batch(admin: Client, codec: int) -> None:
    topic = admin.create_topic()
    keys = [b"12345678", b"123456789", None]
    entry = admin.produce(topic, batch(b"a", b"b", b"c", keys=keys, codec=codec))
    assert entry.error_code == E.INVALID_RECORD
    assert [(error.batch_index, error.batch_index_error_message) for error in entry.record_errors] == [
        (1, "the key is longer than 8 bytes"),
        (2, "a key is required (validation.key.required)"),
    ]
    assert admin.produced(topic, b"a", keys=[b"12345678"], codec=codec) == 0


# -- the command and the Admin API ---------------------------------------------------------------------------


@pytest.mark.medium
def test_quota_command_and_kafka_api_show_the_same_quotas(
    admin: Client, broker: ShippedBroker, tmp_path: Path
) -> None:
    profile = broker.connection("sasl_ssl").librdkafka_file(tmp_path / "admin.properties")
    with profile.open("a") as file:
        file.write(f"admin.url={broker.admin_url()}\n")

    def rivven(*arguments: str) -> subprocess.CompletedProcess[str]:
        command = [RIVVEN, "--command-config", profile, "quota", *arguments]
        return execute(command)

    name = fresh("user")
    done = rivven(
        "alter", "--user", name, "--client-id", "<default>", "producer_byte_rate=1000", "-o", "json"
    )
    assert done.returncode == 0, done.stderr
    entity: QuotaEntity = (("client-id", None), ("user", name))
    assert described(admin, ("user", 0, name)) == {entity: {"producer_byte_rate": 1000.0}}
    rows = json.loads(rivven("list", "-o", "json").stdout)
    assert {
        "entity": f"client-id=<default>,user={name}",
        "quota": "producer_byte_rate",
        "value": 1000.0,
    } in rows
    assert rivven("delete", "--user", name, "--client-id", "<default>", "producer_byte_rate").returncode == 0
    assert described(admin, ("user", 0, name)) == {}

    for arguments, reason in (
        (("alter", "--user", name, "nonsense=1"), "nonsense is not a quota for the entity type user"),
        (("alter", "--user", name, "producer_byte_rate=fast"), "NAME=NUMBER"),
        (("alter", "producer_byte_rate=1"), "--user, --client-id, --ip or --topic"),
        (("alter", "--ip", "nowhere", "connection_creation_rate=1"), "is not an IP address"),
    ):
        done = rivven(*arguments)
        assert done.returncode != 0
        assert reason in done.stderr
