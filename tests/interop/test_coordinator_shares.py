"""One user fills the pools of the coordinators. librdkafka reports that to it, and works for another user."""

import itertools
from contextlib import closing

import confluent_kafka as confluent
import pytest

from rivven.errors import ErrorCode as E
from rivven.types import Operation, PatternType, ResourceType
from tests.conformance.client import Client
from tests.conformance.member import Member
from tests.conformance.sharing import Sharer
from tests.conformance.streaming import Thread, part
from tests.conformance.transactional import Transactional, worst
from tests.shipped.broker import ShippedBroker
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

SETTINGS = {
    "group.members.max.bytes": 400_000,
    "group.offsets.max.bytes": 400_000,
    "transactional.ids.max.bytes": 40_000,
    "group.consumer.session.timeout.ms": 600_000,
    "group.consumer.max.session.timeout.ms": 600_000,
}


@pytest.fixture
def small(tmp_path):
    """A broker with small pools and the topic "t", and the login of a user who owns the prefix "app"."""
    with ShippedBroker(tmp_path, settings=SETTINGS).unharmed() as broker:
        with Client(broker.connection()) as admin:
            admin.produced(admin.create_topic("t"), b"record")
            admin.create_topic("app-share")
            account = admin.create_user()
            admin.allow(account.user, Operation.ALL, ResourceType.TOPIC, "*")
            for kind in (ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID):
                admin.allow(account.user, Operation.ALL, kind, "app", pattern=PatternType.PREFIXED)
        yield broker, account


def fill(take):
    """The refusal that ends large items, and then small ones."""
    numbers = itertools.count()
    for size in (900, 0):
        codes = (take(f"app{number}", "x" * size) for number in itertools.islice(numbers, 1_000))
        refusal = next(filter(None, codes))
    return refusal


def consumer(login, group, **settings):
    own = {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    return closing(confluent.Consumer(login.librdkafka(**own | settings)))


def first_message(client):
    client.subscribe(["t"])
    return until(lambda: client.poll(0.1))


def test_user_who_exhausts_the_group_member_pool_does_not_block_other_users(small):
    broker, account = small
    with Client(broker.connection(account=account)) as app:
        first = Member(app, "app", "t")
        assert first.join() == 0
        refusal = fill(lambda group, text: Member(app, group, "t", rack_id=text or None).join())
        assert refusal == E.GROUP_MAX_SIZE_REACHED
    assert 340_000 < broker.metric("rivven_group_members_bytes") < 400_000
    broker.restart()
    # The pool counts only the shards that are loaded, and each of the four has about a quarter.
    until(lambda: broker.metric("rivven_group_members_bytes") > 320_000)
    with Client(first_login := broker.connection(account=account)) as first.client:
        assert first.beat() == 0
        # A loaded member is a little smaller until its first heartbeat.
        assert [Member(first.client, "app", "t").join() for _ in range(5)][-1] == refusal
        assert worst(Sharer(first.client, "app-share").joined) == refusal
        assert (thread := Thread(first.client, "app-streams", part("t"))).join() == refusal
        assert "group.members.max.bytes" in thread.answer.error_message
    for protocol in ("classic", "consumer"):
        with consumer(first_login, "app", **{"group.protocol": protocol}) as refused:
            assert "maximum size" in first_message(refused).error().str()
        with consumer(broker.connection(), protocol, **{"group.protocol": protocol}) as other:
            assert first_message(other).value() == b"record"


def test_user_who_exhausts_offset_and_transactional_id_pools_does_not_block_other_users(small):
    broker, account = small
    with Client(broker.connection(account=account)) as app:
        assert fill(lambda group, text: app.commit(group, "t", 1, text * 4)) == E.INVALID_COMMIT_OFFSET_SIZE
        assert fill(lambda name, text: Transactional(app, name + text).init()) == E.POLICY_VIOLATION
    assert 340_000 < broker.metric("rivven_group_offsets_bytes") < 400_000
    ids_bytes = broker.metric("rivven_transactional_ids_bytes")
    assert 34_000 < ids_bytes < 40_000
    broker.restart()
    # Each shard is served once it is loaded, while the ids of the others do not count yet.
    until(lambda: broker.metric("rivven_transactional_ids_bytes") == ids_bytes)
    login, offsets = broker.connection(account=account), [confluent.TopicPartition("t", 0, 2)]
    with Client(login) as app:
        assert Transactional(app, "app-new").init() == E.POLICY_VIOLATION
        known = Transactional(app, "app0" + "x" * 900)
        assert known.init() == known.send_offset("app0", "t", 2) == known.end() == 0
    with consumer(login, "app1") as client:
        client.commit(offsets=offsets, asynchronous=False)
    with Client(login) as app:
        fill(lambda group, text: app.commit(group, "app-share", 1))
    with (
        consumer(login, "app-new") as client,
        pytest.raises(confluent.KafkaException, match="INVALID_COMMIT"),
    ):
        client.commit(offsets=offsets, asynchronous=False)
    with consumer(broker.connection(), "other") as other:
        producer = confluent.Producer(broker.connection().librdkafka(**{"transactional.id": "other"}))
        producer.init_transactions(60)
        producer.begin_transaction()
        producer.send_offsets_to_transaction(offsets, other.consumer_group_metadata(), 60)
        producer.commit_transaction(60)
        assert other.committed(offsets, 60)[0].offset == 2
