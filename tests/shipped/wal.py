"""The write-ahead log of a shipped broker: making it begin, looking into it, and losing what only it has."""

from __future__ import annotations

import mmap
import os
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from uuid import UUID

from confluent_kafka import Producer

from rivven.log.files import OsFiles
from rivven.log.wal_format import WAL_NAMES, segment_of
from rivven.log.wal_inspection import WalInspection, inspect_wal
from rivven.log.wal_segment_check import entries_in
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Connection

WIDE = 64
"""The partitions of a topic that makes a broker want the log after a few requests."""


def wal_files(broker: ShippedBroker) -> list[Path]:
    return [path for name in WAL_NAMES if (path := broker.data / name).exists()]


def is_live(broker: ShippedBroker) -> bool:
    """Whether `durable-ends` asks for a replay."""
    with (broker.data / "durable-ends").open("rb") as file:
        return file.read(6) == b"RVDE\0\2"


def write_to_all(producer: Producer, topic: str, value: bytes = b"noise", partitions: int = WIDE) -> None:
    failures = []
    for partition in range(partitions):
        producer.produce(topic, value, partition=partition, on_delivery=lambda no, _: failures.append(no))
    assert producer.flush(60) == 0 and not any(failures), failures


def make_live(connection: Connection, wide_topic: str, *brokers: ShippedBroker) -> None:
    producer = Producer(connection.librdkafka())

    def all_live() -> bool:
        for _ in range(4):
            write_to_all(producer, wide_topic)
        return all(map(is_live, brokers))

    brokers[0].until(all_live, 180)  # It takes 100 syncs a second, which a busy host reaches only at times.


def in_wal(broker: ShippedBroker, text: bytes) -> bool:
    for name in WAL_NAMES:
        with (
            suppress(FileNotFoundError),
            (broker.data / name).open("rb") as file,
            mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content,
        ):
            if content.find(text) >= 0:
                return True
    return False


def lose_unsynced(broker: ShippedBroker) -> set[UUID]:
    """Take from a killed broker's segments all that frames have, as a power failure may. Returns the topics
    that lost something."""
    files, topics, ranges = OsFiles(), set(), defaultdict(list)
    found = inspect_wal(files, str(broker.data)) or WalInspection()
    assert not found.damage
    for entry in entries_in(files, found.frames):
        topics.add(UUID(bytes=entry.name[:16]))
        ranges[segment_of(f"{broker.data}/partitions", entry)].append((entry.position, len(entry.stored)))
    for path, found in ranges.items():
        with suppress(FileNotFoundError), open(path, "r+b", buffering=0) as file:
            for position, size in reversed(found):
                if position + size == file.seek(0, os.SEEK_END):
                    file.truncate(position)
                else:
                    os.pwrite(file.fileno(), bytes(size), position)
    return topics


def wait_for_witness(broker: ShippedBroker) -> None:
    """Wait until `log-witness` knows the frames that are there now."""
    last = inspect_wal(OsFiles(), str(broker.data)).frames[-1].number
    broker.until(lambda: inspect_wal(OsFiles(), str(broker.data)).witness.synced >= last)


def damage_record(broker: ShippedBroker, text: bytes, *, undo: bool = False) -> None:
    """Flip one bit in the log's copy of a record."""
    damaged = bytes([text[0] ^ 1]) + text[1:]
    old, new = (damaged, text) if undo else (text, damaged)
    for path in wal_files(broker):
        with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as content:
            if (position := content.find(old)) >= 0:
                content[position : position + len(new)] = new
