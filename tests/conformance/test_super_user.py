"""The first administrator may do everything without any rule, until it is demoted or gone."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation, PatternType, Permission, ResourceType
from tests.conformance.client import Client, batch, fresh
from tests.shipped.broker import ADMIN, RIVVEN, ShippedBroker
from tests.shipped.command import execute

pytestmark = pytest.mark.slow

EVERY_RULE = m.DescribeAclsRequest(
    resource_type_filter=ResourceType.ANY,
    pattern_type_filter=PatternType.ANY,
    operation=Operation.ANY,
    permission_type=Permission.ANY,
)


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[ShippedBroker]:
    """A broker with one user, whose engines are Kafka's rules alone."""
    extra = {"authorization": {"authorizers": ["acl"], "allow_everyone_if_no_acl_found": True}}
    with ShippedBroker(tmp_path, extra={**extra, "admin": {"enabled": True, "bind": "127.0.0.1:0"}}) as one:
        yield one


def user(broker: ShippedBroker, *arguments: str) -> subprocess.CompletedProcess[str]:
    file = broker.connection().librdkafka_file(broker.directory / "admin.properties")
    command = [RIVVEN, "--command-config", file, "--admin-url", broker.admin_url(), "user", *arguments]
    return execute(command)


def test_super_user_needs_no_acls_so_topics_without_acls_stay_open(broker: ShippedBroker) -> None:
    with Client(broker.connection()) as admin:
        assert admin.call(ApiKey.DESCRIBE_ACLS, 3, EVERY_RULE).resources == []
        topic, ruled = admin.create_topic(), admin.create_topic()
        admin.allow("somebody", Operation.READ, ResourceType.TOPIC, ruled)
        with Client(broker.connection(account=admin.create_user())) as alice:
            assert alice.produce(topic, batch(b"v")).error_code == 0
            assert alice.produce(ruled, batch(b"v")).error_code == E.TOPIC_AUTHORIZATION_FAILED
        assert admin.produce(ruled, batch(b"v")).error_code == 0


def test_no_acl_binds_the_super_user_until_it_is_demoted(broker: ShippedBroker) -> None:
    topic = fresh()
    with Client(broker.connection()) as admin:
        admin.create_topic(topic)
        admin.allow(ADMIN, Operation.ALL, ResourceType.TOPIC, topic, permission=Permission.DENY)
        assert admin.produce(topic, batch(b"v")).error_code == 0
    broker.restart()
    with Client(broker.connection()) as admin:
        assert admin.produce(topic, batch(b"v")).error_code == 0
        assert '"super_user": true' in user(broker, "describe", ADMIN, "-o", "json").stdout
        assert user(broker, "demote", ADMIN, "--yes").returncode == 0
        assert admin.produce(topic, batch(b"v")).error_code == E.TOPIC_AUTHORIZATION_FAILED
        assert '"super_user": false' in user(broker, "describe", ADMIN, "-o", "json").stdout


def test_later_user_with_the_name_of_a_deleted_super_user_is_an_ordinary_user(broker: ShippedBroker) -> None:
    with Client(broker.connection()) as admin:
        topic = admin.create_topic()
        admin.allow("somebody", Operation.READ, ResourceType.TOPIC, topic)
        other = admin.create_user()
        with Client(broker.connection(account=other)) as client:
            assert user(broker, "delete", ADMIN, "--yes").returncode == 0
            again = client.create_user(ADMIN)
    with Client(broker.connection(account=again)) as client:
        assert client.produce(topic, batch(b"v")).error_code == E.TOPIC_AUTHORIZATION_FAILED
