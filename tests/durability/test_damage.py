"""One wrong byte on the disk of a shipped broker: the place is named, nothing else goes."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from confluent_kafka import Producer

from tests.features.bridges.sites import Site
from tests.interop.logs import assert_logs
from tests.interop.programs import NodePrograms
from tests.interop.reference import Reference
from tests.shipped.broker import RIVVEN, ShippedBroker
from tests.shipped.command import execute
from tests.shipped.tenants import rivven_as

pytestmark = [pytest.mark.slow, pytest.mark.durability]

COUNT = 400
ROLLING = {"segment.bytes": "1024", "min.insync.replicas": "1"}
SECONDS_MAX = 30.0


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[ShippedBroker]:
    storage = {"check_interval_secs": 0.2}
    with ShippedBroker(tmp_path, extra={"storage": storage}) as running:
        yield running


def fill(broker: ShippedBroker, topic: str) -> Path:
    """COUNT acknowledged records, each a batch of its own; the partition's directory."""
    reference = Reference(broker.connection())
    reference.create_topic(topic, 1, ROLLING)
    producer = Producer(broker.connection().librdkafka() | {"acks": "all", "batch.num.messages": 1})
    for number in range(COUNT):
        producer.produce(topic, f"{number:04d}".encode() * 25)
    assert producer.flush(SECONDS_MAX) == 0
    return broker.data / "partitions" / f"{reference.topic_id(topic)}-0"


def values(broker: ShippedBroker, topic: str) -> list[int]:
    return [int(sample.value[:4]) for sample in Reference(broker.connection()).read(topic) if sample.value]


def rivven(*arguments: object) -> subprocess.CompletedProcess[str]:
    return execute([RIVVEN, *map(str, arguments)])


def flip(path: Path, at: int = -60) -> bytes:
    content = bytearray(path.read_bytes())
    content[at] ^= 1
    with path.open("r+b") as file:  # A running check must never see the file empty.
        file.write(content)
    return bytes(content)


def test_damaged_byte_costs_one_record_and_only_after_an_explicit_log_repair(
    broker: ShippedBroker,
) -> None:
    directory = fill(broker, "hurt")
    fill(broker, "whole")
    broker.kill()
    segments = sorted(directory.glob("*.log"))
    assert len(segments) > 40
    before = {path.name: path.read_bytes() for path in segments}
    before[segments[1].name] = flip(segments[1])
    broker.start()
    assert values(broker, "whole") == list(range(COUNT)), "other partitions are served"
    assert_logs(broker, f"{segments[1]}, position ")
    assert {path.name: path.read_bytes() for path in sorted(directory.glob("*.log"))} == before
    refused = rivven("log", "repair", directory, "--yes")
    assert refused.returncode == 5 and "stop the broker first" in refused.stderr
    broker.stop()

    assert rivven("log", "verify", broker.data).returncode == 7
    shown = rivven("log", "repair", directory)
    assert shown.returncode == 2 and "Add --yes" in shown.stderr and segments[1].name in shown.stdout
    done = rivven("log", "repair", directory, "--yes")
    assert done.returncode == 0, done.stderr
    assert rivven("log", "verify", broker.data).returncode == 0
    broker.start()
    found = values(broker, "hurt")
    assert len(found) == COUNT - 1 and found == sorted(found)


def give_up_last_segment(broker: ShippedBroker, topic: str) -> list[int]:
    """Fill a topic, lose its last segment and repair it; the values that are left."""
    directory = fill(broker, topic)
    broker.stop()
    last = max(directory.glob("*.log"))
    last.unlink()
    assert rivven("log", "repair", directory, "--yes").returncode == 0
    broker.start()
    return list(range(int(last.stem)))


@pytest.mark.nightly
def test_kafkajs_reads_the_next_record_after_log_repair_dropped_the_last_segment(
    broker: ShippedBroker, node: NodePrograms
) -> None:
    kept = give_up_last_segment(broker, "cut")
    stored_bytes = sum(path.stat().st_size for path in broker.data.glob("partitions/*/*.log"))
    with ThreadPoolExecutor() as threads:
        asked = {"topic": "cut", "group": "late", "count": len(kept) + 1}
        reading = threads.submit(node.run, "kafkajs", "consume", broker.connection(), **asked)
        broker.until(lambda: broker.metric("rivven_fetched_bytes_total") > stored_bytes, SECONDS_MAX)
        producer = Producer(broker.connection().librdkafka())
        producer.produce("cut", f"{COUNT:04d}".encode())
        assert producer.flush(SECONDS_MAX) == 0
        assert [int(row["value"][:4]) for row in reading.result()["records"]] == [*kept, COUNT]


def test_consumers_and_mirrors_reach_the_partition_end_after_log_repair_dropped_its_last_records(
    broker: ShippedBroker, tmp_path: Path
) -> None:
    kept = give_up_last_segment(broker, "cut")
    assert values(broker, "cut") == kept
    consumed = rivven_as(broker, None, "consume", "cut", "--from-beginning", "--exit-at-end")
    assert len(consumed.stdout.splitlines()) == len(kept), consumed.stderr
    counted = rivven_as(broker, None, "query", "select count(*) as n from cut", "-o", "json")
    assert json.loads(counted.stdout) in ({"n": len(kept)}, [{"n": len(kept)}]), counted.stderr

    (tmp_path / "away").mkdir()
    with ShippedBroker(tmp_path / "away") as away:
        target = Site(away)
        target.bridge("west", Site(broker), ["cut"])
        target.until_status("west", lambda status: status["lag"] == 0 and len(status["partitions"]) == 1)
        assert values(away, "cut") == kept

        # After its restart, the mirror compares its empty last batch with a source that no longer sends it.
        away.stop()
        producer = Producer(broker.connection().librdkafka())
        producer.produce("cut", f"{COUNT:04d}".encode())
        assert producer.flush(SECONDS_MAX) == 0
        away.start()
        away.until(lambda: values(away, "cut") == [*kept, COUNT], SECONDS_MAX)


@pytest.mark.nightly_variants
@pytest.mark.parametrize("at", [-60, 7, 15], ids=["record", "base offset", "leader epoch"])
def test_flipped_bit_in_a_segment_is_detected_while_the_broker_runs(broker: ShippedBroker, at: int) -> None:
    directory = fill(broker, "rotten")
    path = sorted(directory.glob("*.log"))[3]
    flip(path, at)
    broker.until(lambda: f"{path}, position " in broker.logged(), SECONDS_MAX)
    broker.stop()
    assert rivven("log", "verify", broker.data).returncode == 7
    assert rivven("log", "repair", directory, "--yes").returncode == 0
    assert rivven("log", "verify", broker.data).returncode == 0
    broker.start()
    assert len(values(broker, "rotten")) == COUNT - 1


def test_data_directory_restored_without_its_log_checkpoint_serves_all_records(broker: ShippedBroker) -> None:
    fill(broker, "restored")
    broker.kill()
    for name in ("log-checkpoint", "durable-ends"):
        (broker.data / name).unlink()
    broker.start()
    assert values(broker, "restored") == list(range(COUNT))


def test_segments_of_an_earlier_backup_bring_no_overwritten_value_back(tmp_path: Path) -> None:
    def write(value: bytes) -> None:
        producer = Producer(broker.connection().librdkafka() | {"batch.num.messages": 1})
        for key in range(30):
            producer.produce("table", value.ljust(100), str(key))
        assert producer.flush(SECONDS_MAX) == 0

    def stored() -> bytes:
        return b"".join(sample.value for sample in Reference(broker.connection()).read("table"))

    with ShippedBroker(tmp_path, settings={"log.cleaner.backoff.ms": 100}) as broker:
        reference = Reference(broker.connection())
        compacted = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01"}
        reference.create_topic("table", 1, ROLLING | compacted)
        directory = broker.data / "partitions" / f"{reference.topic_id('table')}-0"
        write(b"former")
        earlier = {path: path.read_bytes() for path in directory.glob("*.log")}

        def compacted_away() -> bool:
            write(b"later")
            return b"former" not in stored() and not all(path.exists() for path in earlier)

        broker.until(compacted_away, 120)
        broker.kill()
        for path, content in earlier.items():  # As a copy into the backup's folder leaves them.
            if not path.exists():
                path.write_bytes(content)
        assert rivven("log", "verify", broker.data).returncode == 7
        broker.start()
        assert_logs(broker, "compaction has replaced this segment")
        broker.stop()

        repaired = rivven("log", "repair", broker.data, "--yes", "-o", "json")
        assert repaired.returncode == 0, repaired.stderr
        facts = json.loads(repaired.stdout)
        assert facts["set_aside"] and not facts["given_up"]
        assert rivven("log", "verify", broker.data).returncode == 0
        broker.start()
        assert b"later" in stored() and b"former" not in stored()
