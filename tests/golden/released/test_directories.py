"""Data directories that an earlier version's command filled: this version serves everything in them.

The archives never change; a version that stores something new adds one. Passwords and keys in them were made
for these tests alone.
"""

from __future__ import annotations

import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from tests.conformance.client import Client
from tests.conformance.encrypted import encryption
from tests.shipped.broker import ADMIN, RIVVEN, ShippedBroker, unpack
from tests.shipped.command import execute
from tests.shipped.connection import Account, Connection

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
PASSWORD = "Released-1234!"
FIRST_MS = 1_790_000_000_000
SECONDS_MAX = 20.0


@pytest.fixture(scope="module", params=["plain", "encrypted"])
def broker(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[ShippedBroker]:
    """This version on a copy of the directory. Nothing in it may end by its age, whenever the test runs."""
    extra = {
        "storage": encryption(enabled=request.param == "encrypted"),
        "authorization": {"super_users": [f"User:{ADMIN}", "User:operator"], "authorizers": ["acl", "rbac"]},
        "audit": {"retention": {"max_age_days": None}},
    }
    made = ShippedBroker(
        tmp_path_factory.mktemp(request.param) / "broker",
        settings={"offsets.retention.minutes": 100 * 366 * 24 * 60},
        extra=extra,
    )
    with tarfile.open(HERE / f"{request.param}.tar.xz") as archive:
        unpack(archive, made.directory)
    made.admin = Account(ADMIN, PASSWORD)
    with made:
        # The stored password has so many hash rounds that each connection of librdkafka takes two seconds.
        with Client(made.connection()) as admin:
            made.admin = admin.create_user("operator")
        yield made


def stored(connection: Connection, *partitions: tuple[str, int]) -> list[list[Any]]:
    """Every record of each partition: offset, time, key, value, headers."""
    consumer = Consumer(connection.librdkafka(group_id="reader", enable_partition_eof=True))
    consumer.assign([TopicPartition(*each, OFFSET_BEGINNING) for each in partitions])
    found, unread = {each: [] for each in partitions}, set(partitions)
    while unread:
        message = consumer.poll(SECONDS_MAX)
        assert message is not None, unread
        if message.error() is None:
            found[message.topic(), message.partition()].append(
                (message.offset(), message.timestamp()[1], message.key(), message.value(), message.headers())
            )
        else:
            assert message.error().name() == "_PARTITION_EOF", message
            unread.discard((message.topic(), message.partition()))
    consumer.close()
    return list(found.values())


def test_users_read_all_their_permitted_records_from_an_earlier_versions_directory(
    broker: ShippedBroker,
) -> None:
    """Alice may read `orders` by a rule and `latest` by a role."""
    Client(broker.connection(account=Account("alice", PASSWORD))).close()  # Her stored password works.
    with Client(broker.connection()) as admin:  # A new one spares librdkafka the many hash rounds.
        alice = broker.connection(account=admin.create_user("alice"))
    *orders, latest = stored(alice, ("orders", 0), ("orders", 1), ("latest", 0))
    for partition in (0, 1):
        assert orders[partition] == [
            (n // 2, FIRST_MS + n, b"key-%d" % n, b"value %d " % n * 20, [("n", b"%d" % n)])
            for n in range(partition, 400, 2)
        ]
    assert latest == [(n, FIRST_MS + n, b"key-%d" % n, b"value %d" % n, None) for n in range(20)]


def test_groups_resume_at_their_offsets_in_an_earlier_versions_directory(broker: ShippedBroker) -> None:
    admin = AdminClient(broker.connection().librdkafka())
    [answer] = admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions("billing")]).values()
    offsets = answer.result(SECONDS_MAX).topic_partitions
    assert {(offset.partition, offset.offset, offset.metadata or "") for offset in offsets} == {
        (0, 17, "half way"),
        (1, 23, ""),
    }


def test_new_records_follow_those_of_an_earlier_version_across_a_restart(broker: ShippedBroker) -> None:
    producer = Producer(broker.connection().librdkafka())
    producer.produce("latest", b"new", b"new", partition=0)
    assert producer.flush(SECONDS_MAX) == 0
    broker.restart()
    Client(broker.connection(account=Account(ADMIN, PASSWORD))).close()  # The old login still works.
    [records] = stored(broker.connection(), ("latest", 0))
    assert [offset for offset, *_ in records] == list(range(21))
    assert records[-1][2:4] == (b"new", b"new")


@pytest.mark.parametrize("broker", ["encrypted"], indirect=True)
def test_audit_trail_of_an_earlier_version_continues_as_one_chain(broker: ShippedBroker) -> None:
    """The plain directory was made without a trail: the key that signs it would lie there readably."""
    command = [RIVVEN, "audit", "verify", broker.data / "audit"]
    done = execute(command)
    assert done.returncode == 0, done.stdout + done.stderr
