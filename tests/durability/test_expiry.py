"""The shipped broker lets old records expire although compaction or a restore has put new ones beside them.

Timestamps stand for the days, and a shorter retention.ms for the time that passes.
"""

import time
from contextlib import closing

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from tests.conformance.client import Client, batch
from tests.features.tiered_storage.backups import (
    FEW_PARTITIONS,
    backed_up,
    lose_disks,
    restore,
    wait_for_backup,
)
from tests.features.tiered_storage.tiered import QUICK, alter
from tests.shipped.broker import ShippedBroker
from tests.shipped.command import RIVVEN, execute
from tests.shipped.earlier import RELEASED, program_of

pytestmark = [pytest.mark.durability, pytest.mark.slow]

DAY_MS = 86_400_000
MONTH = {"retention_ms": str(30 * DAY_MS), "segment_ms": str(DAY_MS)}
SETTINGS = FEW_PARTITIONS | QUICK | {"log.cleaner.backoff.ms": 100}


def send(broker, topic, *records):
    """Each record is a key and its age in days, and gets its own batch."""
    producer, failures = Producer(broker.connection().librdkafka()), []
    for key, days in records:
        timestamp = int(time.time() * 1000) - days * DAY_MS
        producer.produce(
            topic, b"value", key, timestamp=timestamp, on_delivery=lambda error, _: failures.append(error)
        )
        assert producer.flush(60) == 0
    assert not any(failures)


def keys_in(broker, topic):
    settings = broker.connection().librdkafka(
        group_id="unused", auto_offset_reset="earliest", enable_partition_eof=True, fetch_wait_max_ms=50
    )
    with closing(Consumer(settings)) as consumer:
        consumer.assign([TopicPartition(topic, 0, 0)])
        keys = []
        while not (message := consumer.poll(60)).error():
            keys.append(message.key())
        return keys


def let_ten_days_remain(broker, topic):
    with Client(broker.connection()) as client:
        assert not alter(client, topic, retention_ms=str(10 * DAY_MS)).error_code


def test_compaction_does_not_keep_an_old_record_with_new_ones(tmp_path):
    with ShippedBroker(tmp_path, settings=SETTINGS) as broker:
        with Client(broker.connection()) as client:
            topic = client.create_topic(
                cleanup_policy="compact,delete", min_cleanable_dirty_ratio="0", **MONTH
            )
        send(broker, topic, (b"left", 20), (b"regular", 20), (b"regular", 5), (b"new", 0))
        assert broker.stop() == 0  # Compaction waits for a checkpoint.
        broker.start()
        broker.until(lambda: keys_in(broker, topic) == [b"left", b"regular", b"new"])

        let_ten_days_remain(broker, topic)
        broker.until(lambda: keys_in(broker, topic) == [b"regular", b"new"])


def test_restore_does_not_keep_an_old_record_with_new_ones(tmp_path):
    execute([RIVVEN, "remote", "init-folder", tmp_path / "folder", "--same-disk"], check=True)
    remote = {"folder": str(tmp_path / "folder"), "backup": True, "backup_interval": 0.3}
    with ShippedBroker(tmp_path / "node", settings=SETTINGS, extra=backed_up(remote)) as broker:
        with Client(broker.connection()) as client:
            topic = client.create_topic(**MONTH)
        send(broker, topic, (b"old", 20), (b"recent", 5), (b"new", 0))
        wait_for_backup(broker)
        broker.kill()
        done = restore(broker, "--force", "--keyring", lose_disks(broker, tmp_path / "kept"))
        assert done.returncode == 0, done.stderr
        broker.start()
        assert keys_in(broker, topic) == [b"old", b"recent", b"new"]

        let_ten_days_remain(broker, topic)
        broker.until(lambda: keys_in(broker, topic) == [b"recent", b"new"])


def segment_count(broker):
    """Of the partition that has the most."""
    return max(len(list(partition.glob("*.log"))) for partition in (broker.data / "partitions").iterdir())


def test_import_with_a_short_segment_ms_makes_few_segments(tmp_path):
    with ShippedBroker(tmp_path, settings=SETTINGS) as broker:
        with Client(broker.connection()) as client:
            topic = client.create_topic(retention_ms=str(3650 * DAY_MS), segment_ms=str(DAY_MS // 24))
        history = [(b"%d" % days, days) for days in range(100, 0, -1)]
        send(broker, topic, *history)
        assert segment_count(broker) == 3  # 1 % of the retention is 36.5 days.
        assert keys_in(broker, topic) == [key for key, _ in history]


def test_compaction_merges_the_segments_of_a_short_segment_ms(tmp_path):
    with ShippedBroker(tmp_path, settings=SETTINGS) as broker:
        with Client(broker.connection()) as client:
            topic = client.create_topic(segment_ms="1", min_cleanable_dirty_ratio="0")
            keys = [b"%d" % number for number in range(100)]
            send(broker, topic, *((key, 0) for key in keys))
            assert segment_count(broker) > 10
            assert not alter(client, topic, cleanup_policy="compact,delete").error_code
        broker.restart()  # Compaction waits for a checkpoint.
        broker.until(lambda: keys_in(broker, topic) == keys and segment_count(broker) <= 3)


SLOW_ROLLS = """
import time
from rivven.log import segment_roll
save_index = segment_roll.save_index
segment_roll.save_index = lambda *arguments: (time.sleep(1), save_index(*arguments))
"""


def test_stop_is_clean_although_finishing_the_rolls_would_outlast_its_limit(tmp_path):
    with ShippedBroker(tmp_path, settings=SETTINGS).patch(SLOW_ROLLS, after_imports=True) as broker:
        with Client(broker.connection()) as client:
            topic = client.create_topic(retention_ms=str(100 * DAY_MS), segment_ms=str(DAY_MS // 2))
        history = [(b"%d" % days, days) for days in range(98, 0, -2)]
        send(broker, topic, *history, (b"now", 0))
        assert segment_count(broker) == 50
        assert broker.stop() == 0
        broker.start()
        assert keys_in(broker, topic) == [*(key for key, _ in history), b"now"]


@pytest.mark.parametrize("by_release", [False, True])
def test_producers_are_exact_after_a_stop_with_unfinished_rolls(tmp_path, by_release):
    program = program_of(RELEASED, tmp_path) if by_release else RIVVEN
    now = int(time.time() * 1000)
    with ShippedBroker(tmp_path, settings=SETTINGS).patch(SLOW_ROLLS, after_imports=True) as broker:
        with Client(broker.connection()) as client:
            topic = client.create_topic(retention_ms=str(100 * DAY_MS), segment_ms=str(DAY_MS // 2))
            producers = [client.producer_id() for _ in range(40)]

            def numbered(index, sequence):
                producer, epoch = producers[index]
                ids = {"producer_id": producer, "producer_epoch": epoch, "base_sequence": sequence}
                return batch(b"v", timestamps=[now - (80 - 2 * index) * DAY_MS], **ids)

            assert not any(client.produce(topic, numbered(index, 0)).error_code for index in range(40))
        assert broker.stop() == 0
        assert len(list(broker.data.rglob("*.index"))) < segment_count(broker) - 1
        verified = execute([program, "log", "verify", broker.data])
        assert verified.returncode == 0, verified.stdout + verified.stderr
        broker.program = program
        broker.start()
        with Client(broker.connection()) as client:
            for index in range(40):
                assert client.produce(topic, numbered(index, 0)).base_offset == index  # A retry.
                assert client.produce(topic, numbered(index, 1)).base_offset == 40 + index
            assert len(client.values(topic)) == 80
