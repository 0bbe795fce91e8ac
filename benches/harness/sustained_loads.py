"""Loads that last, from Kafka's own performance tools. docs/internals/benchmarks.md has the method."""

from __future__ import annotations

import math
import os
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import mean, median

from benches.harness import measures
from benches.harness.comparisons import KAFKA, KAFKA_SYNCED, RIVVEN
from benches.harness.deployments import MB, Deployment
from benches.harness.kafka_tools import KafkaTools, Produced
from benches.harness.loads import SECURE
from benches.harness.sustained_run import TWO_PROCESSES, Turn
from rivven.protocol.api import ApiKey
from rivven.protocol.messages import DescribeGroupsRequest
from tests.conformance.client import Client
from tests.shipped.page_cache import evict
from tests.shipped.waiting import until

RAMP_SECONDS = 2
"""A producer's first records wait for its login, so their latency does not count."""
CLIENTS, CLIENT_RATE, JOIN_SECONDS, SETTLE_SECONDS = 50, 20, 3, 4
POLL_RECORDS = 500
"""A consumer may take so many more than it has asked for."""
BACKLOG_RECORDS_MAX, BACKLOG_RECORD_BYTES = 240_000, 200
BACKLOG_BATCH_BYTES = 276
"""As it is delivered: the batch's header, a key of six digits, the value, and the record's framing."""
LIVE_RATE = 100
"""Of the producer whose latency is measured while the backlog is read."""
UPDATE_RATE, UPDATED_KEYS = 100_000, 100_000
COMPACTED_MEGABYTES = 55
"""A cleaner has nothing to do below this: four active segments, and twice the 11 MB of live records."""
LARGE_BATCHES, LONG_LINGER = "batch.size=262144", "linger.ms=20"
DRAINED_RECORDS_MAX = 500_000
START = "start"
"""The row of start-up and idle memory, which needs no load."""

TakeTurn = Callable[[float], Turn]


@dataclass(frozen=True)
class Bench:
    """One side: its broker, the settings of its topics, and the clients."""

    broker: Deployment
    topic_config: Mapping[str, str]
    tools: KafkaTools

    def topic(self, partitions: int, **config: object) -> AbstractContextManager[str]:
        named = {name.replace("_", "."): str(value) for name, value in config.items()}
        return self.broker.side.topic(SECURE, partitions, {**self.topic_config, **named})

    def total(self, measure: Callable[[int], float]) -> float:
        return sum(map(measure, self.broker.side.pids))

    def later_segments(self) -> Callable[[], dict[Path, int]]:
        """Returns a function that lists the segments of the topics that are created after this call."""
        earlier = {path.parent for path in self.broker.segments()}
        return lambda: {
            path: size for path, size in self.broker.segments().items() if path.parent not in earlier
        }


@dataclass(frozen=True)
class Load:
    """`prepared` takes a side and the length of its turns."""

    name: str
    title: str
    prepared: Callable[[Bench, float], AbstractContextManager[TakeTurn]]
    sides: tuple[str, ...] = (KAFKA, RIVVEN, KAFKA_SYNCED)
    nodes: int = 1
    limited: bool = False
    """Whether the clients set the rate, so that all brokers that keep up have the same throughput."""


@contextmanager
def _sampling(measure: Callable[[], float]) -> Iterator[list[float]]:
    """At the start, every second, and at the end."""
    samples, done = [measure()], threading.Event()

    def sample() -> None:
        while not done.wait(1):
            samples.append(measure())

    with ThreadPoolExecutor(1) as threads:
        sampler = threads.submit(sample)
        try:
            yield samples
        finally:
            done.set()
    sampler.result()
    samples.append(measure())


@contextmanager
def _metered(bench: Bench) -> Iterator[dict[str, float]]:
    """Adds what the block has cost to the figures. The block sets `records`."""

    def clocks() -> list[float]:
        kinds = measures.family_seconds, measures.compiler_seconds
        return [time.monotonic(), *map(bench.total, kinds), *(clock(bench.tools.pid) for clock in kinds)]

    figures, before, stolen = {}, clocks(), measures.stolen_seconds()
    with _sampling(partial(bench.total, measures.anonymous_megabytes)) as memory:
        yield figures
    wall, broker, jit, clients, clients_jit = (now - then for now, then in zip(clocks(), before, strict=True))
    figures["cost"] = 1e6 * (broker - jit) / figures["records"]
    figures["cores"] = (broker - jit) / wall
    figures["memory"] = max(memory)
    figures["steal"] = 100 * (measures.stolen_seconds() - stolen) / (wall * os.cpu_count())
    figures["client_cores"] = clients / wall
    figures["client_jit"] = 100 * clients_jit / clients
    if bench.broker.is_kafka:
        figures["jit"] = 100 * jit / broker


def _of_producers(producers: Sequence[Produced], offered: int) -> dict[str, float]:
    rates, p50s, p99s = zip(*producers, strict=True)
    rate = sum(rates)
    return {"rate": rate, "kept_up": 100 * rate / offered, "p50": median(p50s), "p99": median(p99s)}


def _require_read(read: float, written: int) -> None:
    if read < written:
        raise RuntimeError(f"the consumers got {read:.0f} of {written} records")


def _steady(rate: int, partitions: int, bench: Bench, seconds: float) -> Turn:
    broker, tools, records = bench.broker, bench.tools, int(rate * (RAMP_SECONDS + seconds))
    with (
        bench.topic(partitions, segment_bytes=4 * MB, retention_bytes=12 * MB) as topic,
        _metered(bench) as figures,
    ):
        consumer = tools.consume(broker, topic, records)
        producer = tools.produce(broker, topic, records, rate, 1024, ramp_records=rate * RAMP_SECONDS)
        figures.update(_of_producers([producer()], rate), records=records)
        _require_read(consumer().records, records)
    return Turn(figures)


def _flat(rate: int, partitions: int, settings: Sequence[str], bench: Bench, seconds: float) -> Turn:
    """The tool takes a count and no time, so every side gets the records of `seconds` at this `rate`."""
    records = int(rate * seconds)
    with bench.topic(partitions) as topic:
        os.sync()  # What another side has left unsynced must not be written in this turn.
        measures.warm_memory(min(2 << 30, 1200 * records * len(bench.broker.processes)))
        with _metered(bench) as figures:
            produced = bench.tools.produce(
                bench.broker, topic, records, -1, 1024, ramp_records=records // 10, settings=settings
            )()
            figures.update(rate=produced.rate, records=records)
    return Turn(figures)


@contextmanager
def _drain(bench: Bench, turn_seconds: float) -> Iterator[TakeTurn]:
    broker, tools = bench.broker, bench.tools
    records = min(DRAINED_RECORDS_MAX, int(50_000 * turn_seconds))

    def turn(seconds: float) -> Turn:
        drains, end = [], time.monotonic() + seconds
        with _metered(bench) as figures:
            while time.monotonic() < end:
                drains.append(tools.consume(broker, topic, records)())
                _require_read(drains[-1].records, records)
            figures["records"] = sum(each.records for each in drains)
        return Turn(figures | {"rate": 1000 * figures["records"] / sum(each.milliseconds for each in drains)})

    with bench.topic(16) as topic:
        tools.produce(broker, topic, records, -1, 1024)()
        os.sync()
        yield turn


def _many(bench: Bench, seconds: float) -> Turn:
    """A consumer ends only at a count, and cannot know its share. So it asks for more, and filler follows."""
    broker, tools, producers, consumers = bench.broker, bench.tools, [], []
    wanted = int(1.5 * CLIENT_RATE * (JOIN_SECONDS + SETTLE_SECONDS + seconds))
    with bench.topic(2 * CLIENTS) as topic:
        for _ in range(CLIENTS):
            consumers.append(tools.consume(broker, topic, wanted, group=topic))
            time.sleep(JOIN_SECONDS / CLIENTS)
        with Client(broker.connection) as client:
            until(partial(_all_have_joined, client, topic))
        for number in range(CLIENTS):
            ramp = int(CLIENT_RATE * (SETTLE_SECONDS + JOIN_SECONDS * (1 - number / CLIENTS)))
            records = ramp + int(CLIENT_RATE * seconds)
            producers.append(tools.produce(broker, topic, records, CLIENT_RATE, 1024, ramp_records=ramp))
            time.sleep(JOIN_SECONDS / CLIENTS)
        time.sleep(SETTLE_SECONDS)
        with _metered(bench) as figures:
            time.sleep(seconds)
            figures["records"] = CLIENTS * CLIENT_RATE * seconds
        figures |= _of_producers([producer() for producer in producers], CLIENTS * CLIENT_RATE)
        figures["cost"] *= 100 / figures["kept_up"]  # A side that fell behind has served fewer records.
        tools.produce(broker, topic, CLIENTS * (wanted + POLL_RECORDS), -1, 2, settings=["linger.ms=200"])()
        for consumer in consumers:
            _require_read(consumer().records, wanted)
    return Turn(figures)


def _all_have_joined(client: Client, name: str) -> bool:
    [group] = client.call(ApiKey.DESCRIBE_GROUPS, 5, DescribeGroupsRequest(groups=[name]), 60).groups
    return group.group_state == "Stable" and len(group.members) == CLIENTS


@contextmanager
def _backlog(bench: Bench, turn_seconds: float) -> Iterator[TakeTurn]:
    broker, tools = bench.broker, bench.tools
    records = min(BACKLOG_RECORDS_MAX, int(8000 * turn_seconds))

    def turn(seconds: float) -> Turn:
        drains, read_before = [], bench.total(measures.bytes_read)
        with bench.topic(12) as live, _metered(bench) as figures:
            ramp, end = LIVE_RATE * RAMP_SECONDS, time.monotonic() + RAMP_SECONDS + seconds
            producer = tools.produce(
                broker, live, ramp + int(LIVE_RATE * seconds), LIVE_RATE, 1024, ramp_records=ramp
            )
            while time.monotonic() < end:
                for file in files:
                    evict(file)
                drains.append(tools.consume(broker, backlog, records)())
                _require_read(drains[-1].records, records)
            figures.update(
                _of_producers([producer()], LIVE_RATE), records=sum(each.records for each in drains)
            )
            read = bench.total(measures.bytes_read) - read_before
        figures["rate"] = 1000 * figures["records"] / sum(each.milliseconds for each in drains)
        figures["read"] = read / (figures["records"] * BACKLOG_BATCH_BYTES)
        return Turn(figures)

    segments = bench.later_segments()
    with bench.topic(12) as backlog:
        unbatched = "batch.size=0", "buffer.memory=1000000"
        tools.produce(broker, backlog, records, -1, BACKLOG_RECORD_BYTES, settings=unbatched)()
        if not broker.is_kafka:  # Rivven would answer from its cache of the newest batches.
            broker.stop(1)
            broker.start(1)
        files = list(segments())
        os.sync()
        yield turn


def _compacted(bench: Bench, seconds: float) -> Turn:
    """The CPU time includes what the cleaner does afterwards, for another `seconds` at most."""

    def megabytes() -> float:
        return sum(segments().values()) / MB

    segments, ramp = bench.later_segments(), UPDATE_RATE * RAMP_SECONDS
    records = ramp + int(UPDATE_RATE * seconds)
    with bench.topic(4, cleanup_policy="compact", segment_bytes=8 * MB) as topic, _metered(bench) as figures:
        producer = bench.tools.produce(
            bench.broker, topic, records, UPDATE_RATE, 100, ramp_records=ramp, keys=UPDATED_KEYS
        )
        with _sampling(megabytes) as disk:
            figures.update(_of_producers([producer()], UPDATE_RATE), records=records)
        ended = time.monotonic()
        while megabytes() > COMPACTED_MEGABYTES and time.monotonic() < ended + seconds:
            time.sleep(0.5)
        figures.update(catch_up=time.monotonic() - ended, disk=max(disk), disk_left=megabytes())
    _, middle, last = _parts(disk, 3)
    figures["disk_growth"] = mean(last) / mean(middle)
    return Turn(figures, [max(part) for part in _parts(disk, 10)])


def _parts(samples: Sequence[float], count: int) -> list[Sequence[float]]:
    """None is empty, so neighbours may share a sample."""
    size = len(samples) / count
    return [samples[int(part * size) : math.ceil((part + 1) * size)] for part in range(count)]


def _latency(bench: Bench, seconds: float) -> Turn:
    """The tool takes a count and no time, so it runs until the time is up. The longest run is reported."""
    runs, records = [], 300
    with bench.topic(1) as topic, _metered(bench) as figures:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            trips = bench.tools.round_trips(bench.broker, topic, records)()
            runs.append((records, trips))
            records = 100 + int(1000 * (end - time.monotonic()) / trips.mean)
        figures["records"] = sum(count for count, _ in runs)
    _, longest = max(runs)
    return Turn(figures | {"rate": 1000 / longest.mean, "p50": longest.p50, "p99": longest.p99})


def _unprepared(
    turn: Callable[[Bench, float], Turn],
) -> Callable[[Bench, float], AbstractContextManager[TakeTurn]]:
    return lambda bench, _: nullcontext(partial(turn, bench))


def _at_full_speed(
    rate: int, partitions: int, *settings: str
) -> Callable[[Bench, float], AbstractContextManager[TakeTurn]]:
    return _unprepared(partial(_flat, rate, partitions, settings))


LOADS = (
    Load(
        "flat",
        "full speed, default producer",
        _at_full_speed(50_000, 16),
        (KAFKA, RIVVEN, KAFKA_SYNCED, TWO_PROCESSES),
    ),
    Load("flat_one", "full speed, one partition", _at_full_speed(15_000, 1)),
    Load(
        "flat_large",
        "full speed, 256 KiB batches and 20 ms of linger",
        _at_full_speed(80_000, 16, LARGE_BATCHES, LONG_LINGER),
    ),
    Load("flat_batch", "full speed, only `batch.size`", _at_full_speed(80_000, 16, LARGE_BATCHES), (RIVVEN,)),
    Load("flat_linger", "full speed, only `linger.ms`", _at_full_speed(50_000, 16, LONG_LINGER), (RIVVEN,)),
    Load("flat_replicas", "full speed on three nodes", _at_full_speed(15_000, 16), nodes=3),
    Load("drain", "one consumer at full speed", _drain),
    Load(
        "steady",
        "20,000 records/s with retention",
        _unprepared(partial(_steady, 20_000, 16)),
        (KAFKA, RIVVEN, KAFKA_SYNCED, TWO_PROCESSES),
        limited=True,
    ),
    Load("many", "50 producers and 50 consumers", _unprepared(_many), limited=True),
    Load("backlog", "cold backlog of one-record batches", _backlog, (KAFKA, RIVVEN)),
    Load("compacted", "100,000 updates/s, compacted", _unprepared(_compacted), limited=True),
    Load("latency", "one record at a time", _unprepared(_latency)),
    Load(
        "replicas",
        "2,000 records/s on three nodes",
        _unprepared(partial(_steady, 2000, 6)),
        nodes=3,
        limited=True,
    ),
)
BY_NAME = {load.name: load for load in LOADS}
