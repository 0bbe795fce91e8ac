"""A broker with a write-ahead log loses power, fills its disk, and goes back to the released version."""

from __future__ import annotations

import os
import signal

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from rivven.testing import Broker
from tests.durability.ledger import Ledger
from tests.durability.load import PARTITIONS, SETTLE_SECONDS_MAX, Load, Site, stored
from tests.interop.reference import Reference
from tests.shipped.broker import ShippedBroker
from tests.shipped.file_systems import fill, small_ext4
from tests.shipped.wal import WIDE, in_wal, is_live, lose_unsynced, make_live, wal_files, write_to_all

pytestmark = [pytest.mark.slow, pytest.mark.durability]

SOON_AGAIN = {"retry.backoff.ms": 50, "reconnect.backoff.max.ms": 200}
SMALL_ROUNDS = {"max_in_flight": 1, "batch_size": 32_000}
"""On a busy host, a round could otherwise get so much for each partition that none is copied."""
PAUSE_SECONDS = 0.003
"""The load runs beside all steps of a test, which need only some hundred records."""


def logging_site(broker: ShippedBroker) -> Site:
    reference = Reference(broker.connection())
    topic = reference.create_topic("ledger", PARTITIONS, {"segment.bytes": "262144"})
    make_live(broker.connection(), reference.create_topic("wide", WIDE), broker)
    return Site(broker, reference, topic, Ledger(), {})


def wait_for_records(site: Site, count: int = 300) -> None:
    wanted = site.ledger.acknowledged + count
    site.broker.until(lambda: site.ledger.acknowledged >= wanted)


def check(site: Site, load: Load, stop) -> None:
    wait_for_records(site)
    stop.set()
    load.join(SETTLE_SECONDS_MAX)
    assert load.producer.flush(SETTLE_SECONDS_MAX) == 0
    site.ledger.check(stored(site))


@pytest.mark.parametrize("sealed", [True, False], ids=["sealed", "plain"])
@pytest.mark.nightly_variants
def test_records_offsets_and_transactions_survive_a_power_failure(tmp_path, stop, sealed):
    extra = {"storage": {"encryption": {"enabled": sealed}}}
    with ShippedBroker(tmp_path / "broker", extra=extra).unharmed() as broker:
        site, connection = logging_site(broker), broker.connection()
        topic = site.reference.create_topic("transacted")
        producer = Producer(connection.librdkafka(transactional_id="copier") | SOON_AGAIN)
        consumer = Consumer(connection.librdkafka(group_id="group") | SOON_AGAIN)
        producer.init_transactions(30)
        (load := Load(site, "load", 0, stop, PAUSE_SECONDS, **SMALL_ROUNDS)).start()
        for number in range(6):  # Every second one is aborted, and the last stays open.
            producer.begin_transaction()
            producer.produce(topic, b"%d" % number)
            offsets = [TopicPartition(topic, 0, number)]
            producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), 30)
            assert producer.flush(30) == 0
            if number < 5:
                (producer.abort_transaction if number % 2 else producer.commit_transaction)(30)
        consumer.commit(offsets=[TopicPartition(site.topic, 0, 7)], asynchronous=False)
        names = site.topic, topic, "__consumer_offsets", "__transaction_state"
        ids = {name: site.reference.topic_id(name) for name in names}
        wait_for_records(site)
        broker.kill()
        lost = lose_unsynced(broker)
        assert [name for name in names if ids[name] not in lost] == []
        broker.start()
        assert broker.logs("frames of the write-ahead log were replayed")
        producer.commit_transaction(60)
        asked = [TopicPartition(topic, 0), TopicPartition(site.topic, 0)]
        assert {row.topic: row.offset for row in consumer.committed(asked, 30)} == {topic: 5, site.topic: 7}
        consumer.close()
        broker.until(lambda: [each.value for each in site.reference.read(topic)] == [b"0", b"2", b"4", b"5"])
        check(site, load, stop)


def test_wal_files_are_removed_to_free_space_when_the_disk_fills(tmp_path, stop):
    with small_ext4(tmp_path / "disk", 800) as disk:
        broker = ShippedBroker(tmp_path / "broker", settings={"log.dir.reserve.bytes": 0})
        broker.data = disk / "data"
        broker.change(data_dir=str(broker.data))

        def free() -> int:
            found = os.statvfs(disk)
            return found.f_bavail * found.f_frsize

        with broker.unharmed():
            site = logging_site(broker)
            (load := Load(site, "load", 0, stop, PAUSE_SECONDS, **SMALL_ROUNDS)).start()
            wait_for_records(site)
            assert in_wal(broker, b"load:")
            broker.signal(signal.SIGSTOP)  # Or the filling might take the room that it gives back.
            with (disk / "most").open("wb") as file:
                os.posix_fallocate(file.fileno(), 0, free() - (1 << 20))
            fill(disk / "rest")
            broker.signal(signal.SIGCONT)
            broker.until(lambda: not wal_files(broker) and free() > 64 << 20)
            wait_for_records(site)
            broker.kill()
            assert not is_live(broker) and not wal_files(broker)
            broker.start()
            check(site, load, stop)


def write_widely(settings) -> None:
    """Ten times what would make a broker want the log."""
    producer = Producer(settings)
    for _ in range(80):
        write_to_all(producer, "wide")


def test_wal_can_be_turned_off(tmp_path):
    with ShippedBroker(tmp_path / "broker", settings={"log.wal.enable": False}).unharmed() as broker:
        Reference(broker.connection()).create_topic("wide", WIDE)
        write_widely(broker.connection().librdkafka())
        assert not wal_files(broker)


def test_broker_of_the_pytest_fixture_has_no_wal():
    with Broker(topics={"wide": WIDE}) as broker:
        write_widely(broker.settings_for("confluent"))
        names = os.listdir(broker._directory / "data")
        assert "durable-ends" in names and not [name for name in names if name.startswith("wal")]
