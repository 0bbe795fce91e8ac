"""An offset belongs to a topic id: a consumer skips no record of a re-created topic, and leaves no position
of the old one committed for it."""

from __future__ import annotations

import asyncio
import logging
import re
import uuid
from contextlib import closing, contextmanager, suppress
from itertools import count, islice

import pytest
from confluent_kafka import KafkaException, TopicPartition

from rivven.testing import Broker
from rivven.testing.broker import ADMINISTRATOR
from rivven_client import Consumer, Producer, Refused, sync
from rivven_client.admin.groups import committed_offsets
from rivven_client.consumer.record_reader import RecordReader, Start
from rivven_shared.commit_topic_ids import metadata_for
from tests.shipped.broker import ShippedBroker
from tests.shipped.ports import free_port
from tests.shipped.relay import Relay
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

OLD, NEW = list(range(10)), list(range(100, 115))
WARNING = "was deleted and created again"
_numbers = count()


class Topic:
    """A topic with the records `OLD` in partition 0, and a group of the same name."""

    def __init__(self, login, partitions=1, name=None):
        self.login, self.name = login, name or f"orders-{next(_numbers):03}"
        self.admin = sync.Admin(**login)
        self.create(OLD, partitions)

    def create(self, values, partitions=1):
        self.admin.create_topic(self.name, partitions=partitions)
        self.write(values)

    def recreate(self, values=NEW, partitions=1):
        self.admin.delete_topic(self.name)
        self.create(values, partitions)

    def undo_recreation(self):
        [first] = [each for each in self.admin.deleted_topics() if each["topic"] == self.name]
        self.admin.delete_topic(self.name)
        self.admin.restore_topic(self.name, topic_id=first["id"])
        self.write([10])

    def write(self, values, partition=0):
        with sync.PipelinedClient(**self.login) as client:
            for value in values:
                client.submit(self.name, str(value), partition=partition)

    def consumer(self, kind=sync.Consumer, **options):
        return kind(self.name, **{"group": self.name, **self.login, **options})

    def committed(self):
        """The group's offsets that would skip a record."""
        parts = committed_offsets(self.admin.connection, self.name)
        return {part.partition: part.offset for part in parts if part.offset > 0}


@pytest.fixture(scope="module")
def broker():
    with Broker(settings={"delete.topic.grace.ms": 3_600_000}) as running:
        yield running


@pytest.fixture
def topic(broker):
    made = Topic(broker.settings_for("rivven"))
    with made.admin:
        yield made


def read(consumer, number):
    values = []
    while len(values) < number:
        with suppress(Refused):  # It may have seen the topic missing.
            values.append(int(next(consumer).value))
    return values


def poll_until(consumer, condition):
    def poll():
        with suppress(Refused):
            consumer._reading.fetch(0.05)
        return condition()

    until(poll)


@contextmanager
def paused(consumer):
    """No fetch finds the new topic still short, which would send librdkafka to its start."""
    consumer.pause()
    yield
    consumer.resume()


@pytest.mark.parametrize("reader", ["member", "alone", "pattern", "new protocol"])
def test_new_topic_is_read_from_its_start_with_a_logger_of_the_program(topic, caplog, reader):
    caplog.set_level(logging.DEBUG, "own")
    name = f"^{topic.name}.*" if reader == "pattern" else topic.name
    group = None if reader == "alone" else topic.name
    settings = {"logger": logging.getLogger("own")}
    if reader == "new protocol":
        settings["group.protocol"] = "consumer"
    with sync.Consumer(name, group=group, settings=settings, **topic.login) as consumer:
        assert read(consumer, 10) == OLD
        with paused(consumer):
            topic.recreate()
        assert read(consumer, 15) == NEW
    assert caplog.text.count(WARNING) == 1
    assert not [entry for entry in caplog.records if entry.name == "own" and entry.levelno == logging.DEBUG]


def test_new_topic_that_ends_at_the_old_offset_is_read_although_no_record_arrives(topic):
    with topic.consumer() as consumer:
        read(consumer, 10)
        with paused(consumer):
            topic.recreate(NEW[:10])
        assert read(consumer, 10) == NEW[:10]


@pytest.mark.parametrize("commit", ["on_next", "manual"])
@pytest.mark.parametrize("commits", [False, True])
def test_close_or_commit_just_after_the_recreation_leaves_no_old_offset(topic, commit, commits):
    with topic.consumer(commit=commit) as consumer:
        read(consumer, 10)
        topic.recreate()
        if commits:
            consumer.commit()
            assert topic.committed() == {}
    assert topic.committed() == {}


def test_close_without_a_group_warns_of_a_recreation_that_no_poll_has_noticed(topic, caplog):
    with topic.consumer(group=None) as consumer:
        read(consumer, 10)
        topic.recreate()
    assert caplog.text.count(WARNING) == 1


def commit_as_the_timer_does(consumer):
    """Commits librdkafka's stored offsets, without a poll that could notice a re-creation."""
    consumer._reading.buffer.release()
    consumer._reading._store()
    consumer._reading.client.commit(asynchronous=False)


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_broker_refuses_an_old_offset_of_a_consumer_that_has_not_noticed(topic, protocol):
    with topic.consumer(commit_every_s=3600, settings={"group.protocol": protocol}) as consumer:
        read(consumer, 5)
        commit_as_the_timer_does(consumer)
        [part] = committed_offsets(topic.admin.connection, topic.name)
        assert (part.offset, part.metadata) == (5, None)
        read(consumer, 5)
        topic.recreate()
        with pytest.raises(KafkaException, match="UNKNOWN_TOPIC_ID"):
            commit_as_the_timer_does(consumer)
        assert topic.committed() == {}


def test_timer_commits_for_the_new_topic_once_it_is_noticed(topic):
    with topic.consumer(commit_every_s=0.1) as consumer:
        read(consumer, 10)
        with paused(consumer):
            topic.recreate()
        read(consumer, 15)
        poll_until(consumer, lambda: topic.committed() == {0: 15})


def test_tool_copies_an_offset_whose_metadata_names_a_topic_of_another_cluster(topic):
    copied = TopicPartition(topic.name, 0, 7, metadata_for(uuid.uuid4()))
    with closing(topic.admin.connection.consumer({"group.id": topic.name})) as tool:
        tool.commit(offsets=[copied], asynchronous=False)
    assert topic.committed() == {0: 7}


def test_close_takes_back_an_old_offset_that_an_older_broker_has_accepted(topic):
    with topic.consumer() as consumer:
        read(consumer, 10)
        topic.recreate()
        consumer._reading.client.commit(offsets=[TopicPartition(topic.name, 0, 10)], asynchronous=False)
        assert topic.committed() == {0: 10}
    assert topic.committed() == {}


@pytest.mark.parametrize("strategy", ["range", "cooperative-sticky"])
def test_rebalance_just_after_the_recreation_leaves_no_old_offset(topic, strategy):
    revoked = []
    settings = {"partition.assignment.strategy": strategy}
    with topic.consumer(on_revoked=revoked.append, settings=settings) as consumer:
        read(consumer, 10)
        topic.recreate()
        consumer._reading.client.unsubscribe()
        poll_until(consumer, lambda: revoked)
    assert topic.committed() == {}


@pytest.mark.parametrize("partitions", [1, 2])
def test_transaction_just_after_the_recreation_commits_no_old_offset(broker, partitions):
    topic = Topic(broker.settings_for("rivven"), partitions=2)
    producer = sync.Producer(transactional_id=topic.name, **topic.login)
    with topic.admin, topic.consumer() as consumer, producer:
        with producer.transaction() as transaction:
            transaction.consumed(consumer)
            read(consumer, 10)
            topic.recreate(partitions=partitions)
        assert topic.committed() == {}
        assert read(consumer, 15) == NEW


async def test_asyncio_consumer_leaves_no_old_offset_and_reads_the_new_topic(topic):
    async with (
        topic.consumer(Consumer) as consumer,
        Producer(transactional_id=topic.name, **topic.login) as producer,
    ):
        async with producer.transaction() as transaction:
            transaction.consumed(consumer)
            assert [int((await anext(consumer)).value) for _ in OLD] == OLD
            await asyncio.to_thread(topic.recreate)
        assert await asyncio.to_thread(topic.committed) == {}
        values = []
        while len(values) < len(NEW):
            with suppress(Refused):
                values.append(int((await anext(consumer)).value))
    assert values == NEW


@pytest.mark.parametrize("in_group", [True, False])
@pytest.mark.parametrize("partitions", [1, 3])
def test_new_topic_with_fewer_or_more_partitions_is_read_whole(broker, in_group, partitions):
    topic = Topic(broker.settings_for("rivven"), partitions=2)
    topic.write(OLD, partition=1)
    settings = {"topic.metadata.refresh.interval.ms": 1000}  # A group sees other partitions only then.
    with topic.admin, topic.consumer(group=topic.name if in_group else None, settings=settings) as consumer:
        read(consumer, 20)
        with paused(consumer):
            topic.recreate(partitions=partitions)
            topic.write([200], partition=partitions - 1)
        assert sorted(read(consumer, 16)) == [*NEW, 200]
        poll_until(consumer, lambda: len(consumer.assignment()) == partitions)
        consumer.commit()
        assert not any(consumer.lag().values())


def test_reader_of_the_command_leaves_no_old_offset(topic):
    connection = topic.admin.connection
    with closing(RecordReader(connection, [topic.name], start=Start("earliest"), group=topic.name)) as reader:
        list(islice(reader, 10))
        topic.recreate()
    assert topic.committed() == {}


@pytest.mark.parametrize("in_group", [True, False])
def test_restored_topic_has_its_id_and_repeats_nothing(topic, caplog, in_group):
    with topic.consumer(group=topic.name if in_group else None) as consumer:
        read(consumer, 10)
        consumer.commit()
        with paused(consumer):
            topic.admin.delete_topic(topic.name)
            consumer._reading._watch.check()
            topic.admin.restore_topic(topic.name)
            topic.write([10])
        assert read(consumer, 1) == [10]
    assert WARNING not in caplog.text


@pytest.mark.parametrize("commit", ["on_next", "manual"])
@pytest.mark.parametrize("between", [NEW[:1], NEW], ids=["shorter", "longer"])
def test_member_resumes_at_the_groups_offset_after_a_recreation_is_undone(topic, commit, between):
    with topic.consumer(commit=commit) as consumer:
        read(consumer, 8)
        consumer.commit()
        with paused(consumer):
            topic.recreate(between)
        assert read(consumer, len(between)) == between
        consumer.commit()
        with paused(consumer):
            topic.undo_recreation()
        consumer.commit()
        assert topic.committed() == {0: 8}
        assert read(consumer, 3) == [8, 9, 10]
        with paused(consumer):
            topic.recreate()
        assert read(consumer, 15) == NEW


def test_commit_that_arrives_after_a_recreation_is_undone_skips_nothing(topic):
    with topic.consumer(commit="manual") as consumer:
        read(consumer, 2)
        consumer.commit()
        with paused(consumer):
            topic.recreate()
        read(consumer, 5)
        consumer.commit()
        with paused(consumer):
            topic.undo_recreation()
            consumer._reading.client.commit(offsets=[TopicPartition(topic.name, 0, 5)], asynchronous=False)
        assert read(consumer, 11) == [*OLD, 10]


def test_reader_of_the_command_resumes_after_a_recreation_is_undone(topic):
    options = {"start": Start("earliest"), "group": topic.name}
    with closing(RecordReader(topic.admin.connection, [topic.name], **options)) as reader:
        client = reader._consumer
        assert len(list(islice(reader, 10))) == 10
        reader.mark_processed()
        until(lambda: topic.committed() == {0: 10})
        for change, first in ((topic.recreate, NEW[0]), (topic.undo_recreation, 10)):
            client.pause(client.assignment())
            change()
            reader._check_topics()
            values = []
            while not values:
                with suppress(Refused):  # It may have seen the topic missing.
                    values.append(int(next(iter(reader)).value))
            assert values == [first]


def test_topic_that_was_recreated_while_the_broker_was_away_is_noticed(broker):
    topic = Topic(broker.settings_for("rivven"))
    with topic.admin, topic.consumer() as consumer:
        read(consumer, 10)
        with paused(consumer), broker.unreachable():
            own = broker.connection().admin()  # Faults leave its listener alone.
            own.delete_topics([topic.name])[topic.name].result(30)
            consumer._reading._watch.check()
        topic.create(NEW)
        consumer.commit()
        assert topic.committed() == {}
        assert read(consumer, 15) == NEW


def test_rights_to_consume_and_join_suffice_and_asking_is_not_audited(caplog):
    rights = {"ann": {"topic:orders": ["consume"], "group:orders": ["join"]}}
    with Broker(users={"ann": "ann's password"}, allow=rights) as broker:
        topic = Topic(broker.settings_for("rivven", ADMINISTRATOR), name="orders")
        # The login is in `settings` alone, which the client for the ids must use too.
        settings = broker.settings_for("confluent", "ann")
        consumer = sync.Consumer(
            "orders", group="orders", servers=broker.bootstrap_servers, settings=settings
        )
        with topic.admin, consumer:
            read(consumer, 10)
            events = events_of(topic.admin, "User:ann")
            for _ in range(20):
                consumer.commit()
            with paused(consumer):
                topic.recreate()
            assert read(consumer, 15) == NEW
            assert events_of(topic.admin, "User:ann") == events
    assert "cannot ask" not in caplog.text


def events_of(admin, principal):
    return [event for event in admin.audit() if principal in event.values()]


def test_tenant_notices_its_own_and_an_imported_topic():
    with Broker(tenants=["acme/prod", "zeta/prod"]) as broker:
        topic = Topic(broker.settings_for("rivven", namespace="acme/prod"), name="orders")
        zeta = broker.settings_for("rivven", namespace="zeta/prod")
        with topic.admin, sync.Admin(**zeta) as importer:
            topic.admin.export_topic("orders", to="zeta/prod")
            importer.import_topic("acme/prod/orders", alias="theirs")
            with (
                topic.consumer(commit_every_s=3600) as own,
                sync.Consumer("theirs", group="readers", commit_every_s=3600, **zeta) as other,
            ):
                assert read(own, 10) == read(other, 10) == OLD
                commit_as_the_timer_does(own)
                commit_as_the_timer_does(other)
                with paused(own), paused(other):
                    topic.recreate()
                    topic.admin.export_topic("orders", to="zeta/prod")
                    importer.withdraw_import("theirs")
                    importer.import_topic("acme/prod/orders", alias="theirs")
                assert read(own, 15) == read(other, 15) == NEW


class RelayWithoutIds(Relay):
    """Lowers the offered versions of Metadata and Fetch to the last ones without topic ids."""

    def _pump(self, source, sink):
        if source.getpeername()[1] == next(self._targets)[1]:
            with suppress(OSError):
                versions = source.recv(65_536)
                versions = re.sub(rb"(\x00\x03\x00\x00\x00)\x0d", b"\\1\x09", versions, count=1)
                sink.sendall(
                    re.sub(rb"(\x00\x01\x00[\x00\x04]\x00)[\x0d-\x20]", b"\\1\x0c", versions, count=1)
                )
        super()._pump(source, sink)


def test_broker_without_topic_ids_repeats_nothing_and_a_shorter_topic_is_read(tmp_path, caplog):
    own = f"127.0.0.1:{free_port()}"
    with RelayWithoutIds(f"http://{own}") as relay:
        address = relay.url.removeprefix("http://")
        listener = {"name": "plaintext", "protocol": "plaintext", "bind": own, "advertised": address}
        with ShippedBroker(tmp_path, protocols=("plaintext",), extra={"listeners": [listener]}):
            topic = Topic({"servers": address})
            with topic.admin, topic.consumer() as consumer:
                assert read(consumer, 10) == OLD
                consumer.commit()
                assert consumer._reading._watch.sizes == {topic.name: 1}
                assert consumer._reading._watch.ids == {}
                topic.write([10])
                assert read(consumer, 1) == [10]
                with paused(consumer):
                    topic.recreate(NEW[:3])
                assert read(consumer, 3) == NEW[:3]
    assert "cannot ask" not in caplog.text
