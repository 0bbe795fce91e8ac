"""A bridge beside MirrorMaker 2. They take turns at copying one backlog from Apache Kafka into one broker."""

from __future__ import annotations

import os
import signal
import statistics
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec

from benches.harness import measures
from benches.harness.report import Report
from benches.harness.sides import JAVA_OPTIONS, kafka_classpath
from rivven_client.admin.http import path
from tests.shipped.apache_kafka import ApacheKafka
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Connection
from tests.shipped.tenants import admin_of, api_of
from tests.shipped.waiting import until

GROUP = "bridges"
ROUNDS = 3
"""One more comes first, in which Java compiles."""
PARTITIONS = 6
RECORD_BYTES = 1000
RECORDS_PER_SECOND_ASKED = 100_000
TOPIC, COPY_OF_MIRROR_MAKER = "load", "kafka.load"
MIRROR_MAKER = """\
clusters=kafka,rivven
kafka.bootstrap.servers={kafka}
rivven.bootstrap.servers={rivven}
kafka->rivven.enabled=true
kafka->rivven.topics=load
rivven->kafka.emit.heartbeats.enabled=false
kafka.plugin.discovery=service_load
rivven.plugin.discovery=service_load
sync.topic.acls.enabled=false
tasks.max=2
rivven.session.timeout.ms=120000
rivven.rebalance.timeout.ms=120000
rivven.producer.batch.size=524288
rivven.producer.linger.ms=10
replication.factor=1
""" + "".join(
    f"{name}.replication.factor=1\n"
    for name in (
        *("checkpoints.topic", "heartbeats.topic", "offset-syncs.topic"),
        *("config.storage", "offset.storage", "status.storage"),
    )
)


class Copied(NamedTuple):
    """The processor time and the memory are those of the target broker, and of MirrorMaker in its turns."""

    megabytes_per_second: float
    seconds_per_gigabyte: float
    resident_megabytes: float


def measure(report: Report, directory: Path, seconds: float) -> None:
    from tests.ecosystem.installing import jars  # Only this scenario needs MirrorMaker.
    from tests.ecosystem.manual import Tool

    records, classpath = int(RECORDS_PER_SECOND_ASKED * seconds), kafka_classpath()
    extra = {"authorization": {"super_users": ["User:admin", "User:ANONYMOUS"]}}
    with ExitStack() as stack:
        kafka = ApacheKafka(directory / "kafka", lambda main: ["java", *JAVA_OPTIONS, "-cp", classpath, main])
        source = Connection(stack.enter_context(kafka).bootstrap)
        broker = ShippedBroker(directory / "broker", protocols=("sasl_ssl", "plaintext"), extra=extra)
        target = AdminClient(stack.enter_context(broker).connection("plaintext").librdkafka())
        creating = AdminClient(source.librdkafka())
        creating.create_topics([NewTopic(TOPIC, PARTITIONS)])[TOPIC].result()
        with admin_of(broker) as admin:
            admin.create_bridge("b", source.librdkafka_file(directory / "kafka.properties"), topics=[TOPIC])
        places = {"kafka": kafka.bootstrap, "rivven": broker.connection("plaintext").bootstrap}
        (settings := directory / "mirror.properties").write_text(MIRROR_MAKER.format(**places))
        main = "org.apache.kafka.connect.mirror.MirrorMaker"
        maker = Tool(
            ["java", "-Xmx1G", "-cp", f"{jars('connect')}/*", main, settings], directory / "maker.log"
        )
        stack.callback(maker.kill)
        total = _fill(source, 100)
        maker.until(lambda: _end(target, COPY_OF_MIRROR_MAKER) == total == _end(target, TOPIC))
        api, rounds = api_of(broker), []
        for number in range(ROUNDS + 1):
            api.post(path("bridges", "b", "pause"))
            maker.process.send_signal(signal.SIGSTOP)
            total += _fill(source, records)
            turns = {
                TOPIC: (lambda: api.post(path("bridges", "b", "resume")), [broker.pid]),
                COPY_OF_MIRROR_MAKER: (
                    lambda: maker.process.send_signal(signal.SIGCONT),
                    [broker.pid, maker.process.pid],
                ),
            }
            order = sorted(turns, reverse=number % 2 == 1)
            rounds.append({name: _copy(target, name, total, *turns[name]) for name in order})
    _tell(report, [each[COPY_OF_MIRROR_MAKER] for each in rounds[1:]], [each[TOPIC] for each in rounds[1:]])


def _tell(report: Report, maker: list[Copied], bridge: list[Copied]) -> None:
    rows = ("speed", "MB/s"), ("processor time", "s/GB"), ("memory", "MB")
    for index, (what, unit) in enumerate(rows):
        found = measures.Pair([each[index] for each in maker], [each[index] for each in bridge])
        case = f"{what}, records of {RECORD_BYTES} bytes"
        report.add(GROUP, "MirrorMaker 2", case, statistics.median(found.first), unit)
        report.add(GROUP, "a bridge", case, statistics.median(found.second), unit)
        report.add(GROUP, "a bridge", f"that {what}, of MirrorMaker's", found.ratio(), "x")


def _fill(source: Connection, records: int) -> int:
    settings = {"linger_ms": 20, "enable_idempotence": True, "queue_buffering_max_messages": 10**7}
    producer, value = Producer(source.librdkafka(**settings)), os.urandom(RECORD_BYTES)
    for number in range(records):
        producer.produce(TOPIC, value, partition=number % PARTITIONS)
    assert not producer.flush(120)
    return records


def _end(target: AdminClient, topic: str) -> int:
    known = target.list_topics(timeout=30).topics.get(topic)
    asked = {
        TopicPartition(topic, index): OffsetSpec.latest() for index in (known.partitions if known else ())
    }
    return sum(each.result().offset for each in target.list_offsets(asked).values()) if asked else 0


def _copy(
    target: AdminClient, topic: str, total: int, begin: Callable[[], object], pids: list[int]
) -> Copied:
    """The time counts from the first copied record, so that neither side's waking does."""
    measures.warm_memory(1 << 30)
    before, used = _end(target, topic), sum(map(measures.family_seconds, pids))
    begin()
    first = until(lambda: (end := _end(target, topic)) > before and end, 120)
    began = time.perf_counter()
    while _end(target, topic) < total:
        time.sleep(0.02)
    elapsed, used = time.perf_counter() - began, sum(map(measures.family_seconds, pids)) - used
    return Copied(
        (total - first) * RECORD_BYTES / 1e6 / elapsed,
        used / ((total - before) * RECORD_BYTES / 1e9),
        sum(map(measures.resident_megabytes, pids)),
    )
