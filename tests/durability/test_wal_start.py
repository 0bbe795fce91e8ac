"""A broker starts after a power failure and one more mishap, and a slow disk gets the write-ahead log."""

from __future__ import annotations

import shutil
import sys

import pytest
from confluent_kafka import Producer

from tests.interop.reference import Reference
from tests.shipped.broker import RIVVEN, BrokerDidNotStart, ShippedBroker
from tests.shipped.command import execute
from tests.shipped.wal import (
    WIDE,
    damage_record,
    in_wal,
    is_live,
    lose_unsynced,
    make_live,
    wait_for_witness,
    write_to_all,
)

pytestmark = [pytest.mark.slow, pytest.mark.durability]

VALUES = [b"in the segment", b"only in the log", b"the last payment"]

SLOW_DISK = """
import time
from rivven.log import files
files._sync_data = lambda fd: time.sleep(0.012)
files.OsFiles.sync_all = lambda self, path: False
from rivven_cli.entry import main
raise SystemExit(main())
"""


def test_start_refused_for_wal_problems_loses_no_record_and_each_printed_hint_fixes_it(tmp_path):
    with ShippedBroker(tmp_path / "broker") as broker:
        reference, data = Reference(broker.connection()), broker.data
        topic, wide = reference.create_topic("orders"), reference.create_topic("wide", WIDE)
        older_ends = (data / "durable-ends").read_bytes()
        make_live(broker.connection(), wide, broker)
        producer = Producer(broker.connection().librdkafka())
        for value in VALUES:
            write_to_all(producer, topic, value, 1)
        assert in_wal(broker, VALUES[-1])
        wait_for_witness(broker)
        broker.kill()
        assert lose_unsynced(broker)

        def refused(said):
            with pytest.raises(BrokerDidNotStart, match=said):
                broker.start()

        (data / "partitions").rename(tmp_path / "volume")
        (data / "partitions").mkdir()
        refused("mount its volume")
        shutil.rmtree(data / "partitions")
        (tmp_path / "volume").rename(data / "partitions")

        damage_record(broker, VALUES[-1])
        refused("was synced and may be acknowledged")
        assert execute([RIVVEN, "log", "verify", data]).returncode == 7
        damage_record(broker, VALUES[-1], undo=True)

        (data / "durable-ends").write_bytes(older_ends)
        refused("if durable-ends comes from a backup, remove it")
        (data / "durable-ends").unlink()

        broker.data = data.rename(tmp_path / "moved")
        broker.change(data_dir=str(broker.data))
        broker.start()
        assert [record.value for record in reference.read(topic)] == VALUES


def test_disk_that_takes_12_ms_per_sync_turns_the_wal_on(tmp_path):
    broker = ShippedBroker(tmp_path / "broker")
    broker.make_first_credential()
    broker.program = tmp_path / "on-a-slow-disk"
    broker.program.write_text(f"#!{sys.executable}{SLOW_DISK}")
    broker.program.chmod(0o700)
    with broker:
        topic = Reference(broker.connection()).create_topic("orders", 20)
        producer = Producer(broker.connection().librdkafka())
        broker.until(lambda: write_to_all(producer, topic, partitions=20) or is_live(broker))
