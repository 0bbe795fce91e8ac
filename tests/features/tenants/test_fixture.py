"""The broker of `rivven.testing` with `tenants=`."""

import pytest
from confluent_kafka import KafkaError, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from rivven.testing.broker import Broker
from rivven_client.admin.security import Rule, create_rules, list_rules, list_users, put_user

pytestmark = pytest.mark.slow

TENANTS = {
    "acme": {"namespaces": ["prod"], "users": {"alice": "a"}, "topics": ["orders"], "quotas": {"topics": 3}},
    "zeta/prod": {"users": {"alice": "z"}, "topics": {"orders": 2}},
}


@pytest.fixture(scope="module")
def started():
    with Broker(tenants=TENANTS, topics=["orders"], tls=True) as broker:
        yield broker


@pytest.fixture
def broker(started):
    started.reset()
    return started


def write(settings, value):
    producer = Producer(settings)
    producer.produce("orders", value)
    assert producer.flush(60) == 0


def values(broker, namespace):
    return [record.value for record in broker.records("orders", namespace=namespace)]


def test_fixture_broker_gives_each_namespace_its_own_topic_of_the_same_name(broker):
    with broker.assert_produces("orders", namespace="acme/prod"):
        write(broker.settings_for("confluent", "alice@acme/prod"), b"of acme")
    write(broker.settings_for("confluent", namespace="zeta/prod", expires_in=600), b"of zeta")
    found = [values(broker, namespace) for namespace in ("acme/prod", "zeta/prod", "acme/default", None)]
    assert found == [[b"of acme"], [b"of zeta"], [], []]


def test_fixture_broker_enforces_a_tenant_quota(broker):
    client = AdminClient(broker.settings_for("confluent", namespace="acme/prod"))
    client.create_topics([NewTopic("third")])["third"].result(60)
    with pytest.raises(KafkaException, match="quota topics=3") as refused:
        client.create_topics([NewTopic("fourth")])["fourth"].result(60)
    assert refused.value.args[0].code() == KafkaError.POLICY_VIOLATION


def test_fixture_broker_reset_removes_what_a_tenant_created(broker):
    inside = broker.connection("acme/prod")
    write(broker.settings_for("confluent", namespace="acme/prod"), b"left")
    put_user(inside, "bob", "a password", ("SCRAM-SHA-256",), 4096)
    create_rules(inside, [Rule("User:bob", "*", "topic", "orders", "literal", "read", "allow")])
    broker.reset()
    assert [each.user for each in list_users(inside)] == ["alice"]
    assert list_rules(inside, [{}]) == values(broker, "acme/prod") == []


def test_fixture_broker_refuses_unknown_users_and_invalid_tenant_definitions(broker):
    with pytest.raises(ValueError, match="without a user 'alice@acme/test'"):
        broker.settings_for("confluent", "alice@acme/test")
    with pytest.raises(ValueError, match="'user' is not one of"):
        Broker(tenants={"acme": {"user": {}}})
    with pytest.raises(ValueError, match="lower-case letters"):
        Broker(tenants=["Acme"]).start()
