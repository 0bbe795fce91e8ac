"""Dead letters on one broker: what they hold, whose rights they take, and when they wait."""

import pytest
from confluent_kafka import AcknowledgeType, Producer, ShareConsumer

from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.records.batch import Record, build_batch
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client, now_ms, read_all
from tests.conformance.sharing import (
    ACCEPT,
    RENEW,
    TAKES_LETTERS,
    Sharer,
    ask,
    configure,
    delete_offsets,
    reset,
    send_dead_letters,
)
from tests.conformance.transactional import worst
from tests.features.dead_letters.queues import copies, letters, queue, reject_all
from tests.features.tiered_storage import backups, tiered
from tests.features.tiered_storage.conftest import seaweed as seaweed
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import admin_of, api_of, make_tenant

pytestmark = pytest.mark.slow

SETTINGS = {"group.share.min.record.lock.duration.ms": 1, "group.share.record.lock.duration.ms": 600_000}
GIVEN_UP = "Offset delivery count exceeded the threshold."


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("letters"), settings=SETTINGS).unharmed() as running:
        yield running


@pytest.fixture
def admin(broker):
    with Client(broker.connection()) as client:
        yield client


def waits(broker, name, reason):
    broker.until(lambda: f"{name}' wait: {reason}" in broker.logged())


@pytest.mark.parametrize("when", ["write", "read"])
def test_mask_keeps_the_brokers_dead_letter_headers_but_not_forged_ones(broker, admin, when):
    card, user = b"4111111111111111", admin.create_user()
    name = queue(admin, b'{"card":"%s"}' % card)
    config = {"when": when, "fields": ["card"]}
    with admin_of(broker) as api:
        api.add_data_rules([{"name": name, "topics": [f"dlq.{name}"], "type": "MaskField", "config": config}])
    admin.allow(user.user, Operation.READ, ResourceType.TOPIC, f"dlq.{name}")
    assert len(copies(reject_all(admin, name))) == 1
    real = read_all(admin.fetch(f"dlq.{name}", 0).records)[0].headers
    forged = [[*real[:at], (key, card), *real[at + 1 :]] for at, (key, _) in enumerate(real)]
    forged += [real[:-1], [(real[0][0], card), *real], [*real, (real[0][0], card)]]
    batch = build_batch([Record(at, now_ms(), None, b"{}", each) for at, each in enumerate(forged)])
    assert admin.produce(f"dlq.{name}", bytes(batch)).error_code == 0
    with Client(broker.connection(account=user)) as reader:
        letter, *others = letters(reader, name)
    assert (letter["topic"], letter["offset"], letter["group"]) == (name, "0", name)
    assert card not in letter["value"] and others == [{"value": b"{}"}] * len(forged)


def test_records_that_librdkafka_rejects_or_keeps_releasing_become_dead_letters(broker, admin):
    name = queue(admin, b"ACCEPT")
    producer = Producer(broker.connection().librdkafka(compression_type="zstd"))
    for verdict in b"REJECT", b"RELEASE":
        producer.produce(name, verdict, b"key" * 100, headers={"own": "header"})
    assert not producer.flush(60)
    settings = broker.connection().librdkafka(group_id=name, share_acknowledgement_mode="explicit")
    with ShareConsumer(settings) as consumer:
        consumer.subscribe([name])

        def work():
            for message in consumer.poll(0.1):
                consumer.acknowledge(message, AcknowledgeType[message.value().decode()])
            return len(letters(admin, name)) == 2

        broker.until(work)
    same = {"topic": name, "partition": "0", "group": name}
    assert letters(admin, name) == [
        same | {"value": b"REJECT", "offset": "1", "count": "1", "message": "Offset rejected by client."},
        same | {"value": b"RELEASE", "offset": "2", "count": "5", "message": GIVEN_UP},
    ]
    assert {each.key for each in read_all(admin.fetch(f"dlq.{name}", 0).records)} == {b"key" * 100}


def test_expiry_of_the_last_delivery_lock_writes_a_dead_letter_without_a_request(broker, admin):
    name = queue(admin, b"a", copy="false")
    assert configure(admin, name, record_lock_duration_ms=50, delivery_count_limit=2) == 0
    member = Sharer(admin, name)
    assert member.wait() + member.wait() == [(b"a", 1), (b"a", 2)]
    assert broker.until(lambda: letters(admin, name))[0]["message"] == GIVEN_UP
    assert copies(member) == [None]


def test_dead_letters_are_split_into_batches_and_a_large_record_blocks_none(admin):
    values = [b"%d" % number for number in range(1200)]
    name = queue(admin, b"a", b"x" * 30_000, *values, target=TAKES_LETTERS | {"max_message_bytes": "20000"})
    assert copies(reject_all(admin, name)) == [b"a", "refused", *values]


def test_pending_dead_letters_survive_a_crash_and_retention(broker, admin):
    name = queue(admin, b"a", b"b", b"c", target=None)
    assert broker.logs(f"will wait: the topic dlq.{name} does not exist")
    member = reject_all(admin, name)
    waits(broker, name, f"the topic dlq.{name} does not exist")
    broker.until(lambda: broker.metric("rivven_dead_letters_blocked") == 3)
    kind = m.DeleteRecordsRequest
    first_two = kind.DeleteRecordsTopic(name=name, partitions=[kind.DeleteRecordsPartition(offset=2)])
    assert worst(ask(admin, kind(topics=[first_two], timeout_ms=30_000))) == 0
    admin.produced(name, b"healthy")
    assert (member.wait(), member.acknowledge((3, 3, ACCEPT))) == ([(b"healthy", 1)], 0)
    assert member.beat(member_epoch=-1).error_code == 0
    for request in (
        reset(member.names),
        delete_offsets(member.names),
        m.DeleteGroupsRequest(groups_names=[name]),
    ):
        assert worst(ask(admin, request)) == E.NON_EMPTY_GROUP
    broker.kill()
    with Client(broker.start().connection()) as client:
        client.create_topic(f"dlq.{name}", **TAKES_LETTERS)
        assert copies(member, client) == ["gone", "gone", b"c"]
        assert worst(ask(client, m.DeleteGroupsRequest(groups_names=[name]))) == 0
    broker.until(lambda: broker.metric("rivven_dead_letters_blocked") == 0)


def test_dead_letter_topic_must_opt_in_and_a_full_backlog_stops_the_share_group(broker, admin):
    name = queue(admin, *[b"a"] * 100, b"next", target={})
    assert configure(admin, name, partition_max_record_locks=100) == 0
    member = reject_all(admin, name)
    waits(broker, name, f"the topic dlq.{name} lacks errors.deadletterqueue.group.enable=true")
    other = admin.create_topic(**TAKES_LETTERS)
    assert send_dead_letters(admin, name, other) == 0
    waits(broker, name, f"the name {other} does not begin with 'dlq.'")
    assert member.fetch() == letters(admin, name) == admin.values(other) == []
    for wrong in "__consumer_offsets", "dlq.a b", "@acme/prod.1/dlq.a":
        assert send_dead_letters(admin, name, wrong) == E.INVALID_CONFIG
    assert (send_dead_letters(admin, name, ""), member.wait()) == (0, [(b"next", 1)])


def test_dead_letter_record_copy_uses_current_rights_of_the_user_who_configured_it(broker, admin):
    name, account = queue(admin, b"secret", copy="false"), admin.create_user()
    admin.allow(user := account.user, Operation.ALTER_CONFIGS, ResourceType.GROUP, name)
    with Client(broker.connection(account=account)) as client:
        for code in E.TOPIC_AUTHORIZATION_FAILED, 0:
            assert configure(client, name, "errors.deadletterqueue", copy_record_enable="true") == code
            admin.allow(user, Operation.WRITE, ResourceType.TOPIC, f"dlq.{name}")
    assert configure(admin, name, delivery_count_limit=3) == 0  # This does not lend the admin's rights.
    member = reject_all(admin, name)
    waits(broker, name, f"User:{user} lacks Read on the topic {name}")
    denial = {"principal": f"user:{user}", "resource": f"topic:{name}", "result": "denied"}
    broker.until(lambda: any(denial.items() <= each.items() for each in trail.events(broker)))
    api_of(broker).delete(f"/v1/users/{user}")
    admin.allow(user, Operation.READ, ResourceType.TOPIC, name)
    waits(broker, name, f"User:{user} is disabled or deleted")
    assert letters(admin, name) == []
    assert (send_dead_letters(admin, name, f"dlq.{name}"), copies(member)) == (0, [b"secret"])


def test_dead_letters_stay_in_the_namespace_of_their_share_group(broker, admin):
    acme, zeta = make_tenant(broker, "acme"), make_tenant(broker, "zeta")
    with Client(acme.connection()) as owner, Client(zeta.connection()) as importer:
        name = queue(owner, b"a")
        for client in admin, importer:
            client.create_topic(f"dlq.{name}", **TAKES_LETTERS)
        assert copies(reject_all(owner, name)) == [b"a"]
        assert letters(admin, name) == letters(importer, name) == []
        with acme.admin() as giver, zeta.admin() as taker:
            giver.export_topic(name, to="zeta/prod")
            taker.import_topic(f"acme/prod/{name}", alias="theirs")
        importer.create_topic("dlq.theirs", **TAKES_LETTERS)
        assert send_dead_letters(importer, "theirs", "dlq.theirs") == 0
        assert copies(reject_all(importer, "theirs")) == [b"a"]
        for client, known in (owner, name), (importer, "theirs"):
            assert [(each["topic"], each["group"]) for each in letters(client, known)] == [(known, known)]


def test_share_group_can_forbid_lock_renewals(admin):
    member = Sharer(admin, name := queue(admin, b"a"))
    assert (configure(admin, name, renew_acknowledge_enable="false"), member.wait()) == (0, [(b"a", 1)])
    assert member.acknowledge((0, 0, RENEW), is_renew_ack=True) == E.INVALID_RECORD_STATE
    assert member.acknowledge((0, 0, ACCEPT), is_renew_ack=True) == 0


def test_dead_letters_copy_encrypted_and_tiered_records_to_an_auto_created_topic(tmp_path, seaweed):
    settings = (
        backups.FEW_PARTITIONS | tiered.QUICK | {"errors.deadletterqueue.auto.create.topics.enable": True}
    )
    broker = ShippedBroker(tmp_path, settings=settings, extra=backups.backed_up(seaweed.settings()))
    with broker.unharmed(), Client(broker.connection()) as admin:
        name = queue(admin, b"a", target=TAKES_LETTERS | {"encryption_enabled": "false"})
        assert copies(reject_all(admin, name)) == ["encrypted"]
        member = Sharer(admin, name := queue(admin, b"old", target=None, **tiered.TIERED))
        assert configure(admin, name, record_lock_duration_ms=60_000) == 0 and member.wait()
        for _ in range(4):
            admin.produced(name, b"x" * 15_000)
        broker.until(lambda: tiered.segments(broker, member.names.topic_id)[0] > 0)
        assert member.acknowledge((0, 0, AcknowledgeType.REJECT)) == 0
        broker.until(lambda: member.progress()[0] == 1)
        assert admin.values(f"dlq.{name}") == [b"old"]
