"""The loads that brokers are compared under. The clients are those of `rivven bench`."""

from __future__ import annotations

import json
import os
import random
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from functools import cache, partial
from itertools import product
from typing import NamedTuple

from benches.harness import live, measures
from benches.harness.brokers import RELAXED, Rivven
from benches.harness.comparisons import Sample
from benches.harness.java import JAVA_BATCHES, JAVA_LIVE
from benches.harness.librdkafka import yielding
from benches.harness.live import Traffic
from benches.harness.sides import Side
from rivven_cli.bench_batches import BatchProducer, read
from rivven_cli.bench_clients import back_to_back
from rivven_cli.bench_sockets import FETCH_WAIT_S, Crowd
from rivven_client.connection import Connection
from rivven_client.profile import Profile

RECORD_BYTES, SMALL_BYTES, PARTITIONS = 1024, 100, 12
SECURE, PLAIN = "sasl_ssl", "plaintext"
SYNCED = {"flush.messages": "1"}
FETCHED_RECORDS_PER_S = 700_000
TOPIC_MEGABYTES_MAX = 1500
"""Of all replicas. Then a producer gets a new topic, so that the page cache never fills the memory."""

Turn = Callable[[], Sample]
Prepared = Callable[[Side, float], AbstractContextManager[Turn]]
Writer = Callable[[Side, str, str, int], AbstractContextManager[Callable[[float], int]]]


class Shape(NamedTuple):
    """The Rivven that a load needs."""

    size: int = 1
    encrypted: bool = False


@dataclass(frozen=True)
class Load:
    """`prepared` takes a side and the seconds of a turn. Targets are ratios, by the figures of a sample."""

    name: str
    title: str
    unit: str
    prepared: Prepared
    to_kafka: Mapping[str, float] = field(default_factory=dict)
    to_baseline: Mapping[str, float] = field(default_factory=dict)
    figures: tuple[str, ...] = ("rate", "cost")
    shape: Shape = field(default_factory=Shape)
    headline: bool = False
    kafkas_defaults: Prepared | None = None
    """The same work without TLS, login, quota and syncs."""


@contextmanager
def _sampled(side: Side) -> Iterator[Sample]:
    """The block sets the work that it has done."""

    def clocks() -> tuple[float, ...]:
        nodes = (sum(map(clock, side.pids)) for clock in (measures.compiler_seconds, measures.family_seconds))
        return *nodes, time.process_time() + JAVA_BATCHES.processor_seconds() + JAVA_LIVE.processor_seconds()

    before, sample = clocks(), Sample(time.monotonic())
    yield sample
    sample.wall = time.monotonic() - sample.began
    sample.compiler, whole, sample.client = (end - start for start, end in zip(before, clocks(), strict=True))
    sample.broker = whole - sample.compiler
    sample.rate = sample.rate or sample.work / sample.wall


def settings_of(broker: Side | Rivven, protocol: str = PLAIN) -> dict[str, str]:
    return {name: str(value) for name, value in broker.connection(protocol).librdkafka().items()}


@cache
def _values() -> list[bytes]:
    """JSON text, a little more than one batch of it, so that no record repeats within a batch."""
    chance = random.Random(1)
    words = [chance.randbytes(4).hex() for _ in range(500)]

    def event() -> dict[str, object]:
        return {
            "id": chance.getrandbits(40),
            "user": chance.choice(words),
            "tags": chance.choices(words, k=3),
        }

    return [json.dumps([event() for _ in range(16)]).encode()[:RECORD_BYTES] for _ in range(1200)]


@contextmanager
def _librdkafka(
    side: Side, protocol: str, topic: str, partitions: int, codec: str = "none"
) -> Iterator[Callable[[float], int]]:
    # Without retries, every error in an answer fails the row. A longer queue would outlast the turn.
    settings = {**settings_of(side, protocol), "compression.type": codec, "retries": 0}
    settings["queue.buffering.max.kbytes"] = 65_536 if codec == "none" else 16_384

    def write(seconds: float) -> int:
        before = producer.sent
        producer.write(partitions)
        producer.write_for(seconds)
        producer.flush()
        return producer.sent - before

    with yielding(BatchProducer)(settings, topic, partitions, _values()) as producer:
        yield yielding(write)


@contextmanager
def _java(side: Side, protocol: str, topic: str, partitions: int) -> Iterator[Callable[[float], int]]:
    with JAVA_BATCHES.client("producer", side.connection(protocol), topic, partitions, RECORD_BYTES) as run:
        yield lambda seconds: run(seconds)[0]


@contextmanager
def _live(
    client: Callable, traffic: Traffic, config: Mapping[str, str], side: Side, seconds: float
) -> Iterator[Turn]:
    def turn() -> Sample:
        with _sampled(side) as sample:
            sample.work, sample.p50, sample.p99 = run(3 * seconds)
        os.sync()  # What is not synced would be written back during the turn of another side.
        return sample

    with (
        side.topic(SECURE, traffic.partitions, config) as topic,
        client(side.connection(SECURE), topic, traffic) as run,
    ):
        yield turn


@contextmanager
def _produce(
    writer: Writer, protocol: str, partitions: int, config: Mapping[str, str], side: Side, seconds: float
) -> Iterator[Turn]:
    write, stored, most = None, 0.0, 0.0

    def turn() -> Sample:
        nonlocal write, stored, most
        if write is None:
            topic = stack.enter_context(side.topic(protocol, partitions, config))
            write, stored = stack.enter_context(writer(side, protocol, topic, partitions)), 0
            write(0)
        measures.warm_memory(int(1.3e6 * most))
        with _sampled(side) as sample:
            sample.work = write(seconds) * RECORD_BYTES / 1e6
        megabytes = sample.work * len(side.pids)
        stored, most = stored + megabytes, max(most, megabytes)
        # What is not synced would be written back during the turn of another side.
        if config != SYNCED or stored > TOPIC_MEGABYTES_MAX:
            write = None
            stack.close()
        return sample

    with ExitStack() as stack:
        yield turn


@contextmanager
def _filled(side: Side, protocol: str, count: int) -> Iterator[str]:
    """Every side gets full batches, and has nothing left to write back while it is read."""
    with side.topic(protocol, PARTITIONS, SYNCED) as topic:
        settings = {**settings_of(side, protocol), "linger.ms": 200}
        with BatchProducer(settings, topic, PARTITIONS, _values()) as producer:
            producer.write(count)
            producer.flush()
        yield topic


@contextmanager
def _fetch(protocol: str, side: Side, seconds: float) -> Iterator[Turn]:
    count = int(seconds * FETCHED_RECORDS_PER_S)

    def turn() -> Sample:
        with _sampled(side) as sample:
            _, rate = read(settings_of(side, protocol), topic, [0] * PARTITIONS, count)
            sample.work, sample.rate = count * RECORD_BYTES / 1e6, rate * RECORD_BYTES / 1e6
        return sample

    with _filled(side, protocol, count) as topic:
        yield yielding(turn)


@contextmanager
def _java_fetch(protocol: str, side: Side, seconds: float) -> Iterator[Turn]:
    count = int(seconds * FETCHED_RECORDS_PER_S / 3)

    def turn() -> Sample:
        with _sampled(side) as sample:
            sample.work = fetch(count)[0] * RECORD_BYTES / 1e6
        return sample

    with (
        _filled(side, protocol, count) as topic,
        JAVA_BATCHES.client("consumer", side.connection(protocol), topic, PARTITIONS, RECORD_BYTES) as fetch,
    ):
        yield turn


def _timed(side: Side, requests: Callable[[], list[float]]) -> Sample:
    with _sampled(side) as sample:
        durations = requests()
        sample.work = len(durations)
    found = measures.percentiles(durations)
    sample.p50, sample.p99 = found.p50, found.p99
    return sample


@contextmanager
def _latency(protocol: str, config: Mapping[str, str], side: Side, seconds: float) -> Iterator[Turn]:
    connection = Connection(Profile("bench", settings_of(side, protocol)))
    with side.topic(protocol, 1, config) as topic:
        yield partial(_timed, side, partial(back_to_back(connection, topic, SMALL_BYTES), seconds))


@contextmanager
def _crowd(side: Side, protocol: str, config: Mapping[str, str]) -> Iterator[Crowd]:
    with (
        side.topic(protocol, PARTITIONS, config) as topic,
        closing(Crowd(settings_of(side, protocol), topic)) as crowd,
    ):
        yield crowd


@contextmanager
def _connections(protocol: str, config: Mapping[str, str], side: Side, seconds: float) -> Iterator[Turn]:
    with _crowd(side, protocol, config) as crowd:
        crowd.add_producers(50, bytes(SMALL_BYTES))
        yield partial(_timed, side, partial(crowd.run, seconds))


@contextmanager
def _parked(count: int, side: Side, seconds: float) -> Iterator[Turn]:
    def turn() -> Sample:
        sample = _timed(side, partial(crowd.run, seconds))
        if sample.p50 < 0.95e6 * FETCH_WAIT_S:
            raise RuntimeError(f"{side.name} did not let the fetches wait")
        return sample

    with _crowd(side, PLAIN, RELAXED) as crowd:
        crowd.add_idle_consumers(count, [0] * PARTITIONS)
        yield turn


def _headline() -> Iterator[Load]:
    """What users run. Kafka cannot encrypt its disk, so it promises less there and sets no target."""
    clients = (("librdkafka", _librdkafka, _fetch), ("Java", _java, _java_fetch))
    for size, encrypted, (client, writer, fetch) in product((1, 3), (True, False), clients):
        shape = Shape(size, encrypted)
        first = "-".join(["default" if size == 1 else "replicas"] + ["encrypted"] * encrypted)
        first = "java-" * (client == "Java") + first
        how = f"{client}, {'one node' if size == 1 else 'three replicas'}{', encrypted' * encrypted}"
        load = partial(Load, unit="MB", shape=shape, headline=True)
        yield load(
            f"{first}-produce",
            f"produce, {how}",
            prepared=partial(_produce, writer, SECURE, PARTITIONS, SYNCED),
            to_kafka={} if encrypted else {"rate": 1.7, "cost": 0.6} if size == 1 else {"rate": 1.5},
            to_baseline={"cost": 0.7} if shape == Shape(3) else {},
            kafkas_defaults=None if encrypted else partial(_produce, writer, PLAIN, PARTITIONS, RELAXED),
        )
        target = {"cost": 0.5} if shape == Shape() else {}
        yield load(f"{first}-fetch", f"fetch, {how}", prepared=partial(fetch, SECURE), to_kafka=target)


def _others() -> Iterator[Load]:
    for name, how, protocol, config in (
        ("connections-50", "no sync, plaintext", PLAIN, RELAXED),
        ("connections-synced-50", "synced, SASL_SSL", SECURE, SYNCED),
    ):
        load = partial(_connections, protocol, config)
        yield Load(name, f"small requests, {how}", "request", load, {"rate": 1}, {"cost": 0.7})
    for name, how, config, target, size in (
        ("latency-tls", "no sync, SASL_SSL", RELAXED, 0.9, 1),
        ("replicas-latency", "synced, SASL_SSL, three replicas", SYNCED, 1, 3),
    ):
        load, figures = partial(_latency, SECURE, config), ("p50", "p99", "cost")
        yield Load(name, f"one record, {how}", "request", load, {"p50": target}, {}, figures, Shape(size))
    load = partial(_produce, _librdkafka, SECURE, 1, RELAXED)
    yield Load("produce-tls-1", "produce, 1 partition, no sync, SASL_SSL", "MB", load, {"cost": 0.5})
    load = partial(_produce, _librdkafka, PLAIN, PARTITIONS, RELAXED)
    yield Load("produce-12", "produce, no sync, plaintext", "MB", load, {"rate": 2.5})
    yield Load("fetch-12", "fetch, plaintext", "MB", partial(_fetch, PLAIN), {"cost": 1.1})
    load = partial(_parked, 1000)
    yield Load("parked-1000", "1,000 idle consumers", "request", load, {"cost": 1}, figures=("cost",))
    load = partial(
        _produce, partial(_librdkafka, codec="lz4"), PLAIN, 1, RELAXED | {"compression.type": "zstd"}
    )
    yield Load("recompress-lz4-zstd", "recompress lz4 to zstd", "MB", load, {"cost": 1}, figures=("cost",))


def _lives() -> Iterator[Load]:
    traffics = {
        f"{p}x{r or 'max'}": Traffic(p, r)
        for p, r in ((100, 5000), (1000, 5000), (1000, 200), (10, 200), (100, 0))
    }
    for name, traffic in (traffics | {"fan": Traffic(16, 2000, 4, 4)}).items():
        for last, config in (("", RELAXED), ("-synced", SYNCED)):
            load = partial(_live, live.java, traffic, config)
            yield Load(
                f"live-{name}{last}",
                f"live, {name}{last}",
                "request",
                load,
                figures=("p50", "p99", "rate", "cost"),
            )


LOADS = (*_lives(), *_headline(), *_others())
WARMING: tuple[Prepared, ...] = (
    partial(_connections, SECURE, RELAXED),
    partial(_produce, _java, SECURE, PARTITIONS, RELAXED),
    partial(_produce, _librdkafka, SECURE, PARTITIONS, RELAXED),
)
"""Kafka gets these before any row. Without syncs it runs its code often enough to compile it soon."""


def select(names: Sequence[str]) -> list[Load]:
    """The loads with these names or first words. Raises ValueError for a name that selects none."""
    found = {name: [load for load in LOADS if f"{load.name}-".startswith(f"{name}-")] for name in names}
    if not all(found.values()):
        raise ValueError(f"the rows are {', '.join(load.name for load in LOADS)}")
    return [load for load in LOADS if any(load in loads for loads in found.values())]


def by_shape(loads: Sequence[Load]) -> dict[Shape, list[Load]]:
    """The loads that can share their brokers."""
    return {each.shape: [load for load in loads if load.shape == each.shape] for each in loads}
