"""The loads that brokers are compared under. The clients are those of `rivven bench`."""

from __future__ import annotations

import json
import random
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass
from functools import cache, partial

from benches import measures
from benches.brokers import RELAXED, Measured
from benches.librdkafka import yielding
from rivven_cli.bench_batches import BatchProducer, read
from rivven_cli.bench_clients import back_to_back
from rivven_cli.bench_sockets import FETCH_WAIT_S, Crowd
from rivven_client.connection import Connection
from rivven_client.profile import Profile

RECORD_BYTES, SMALL_BYTES, PARTITIONS = 1024, 100, 12
SYNCED = {"flush.messages": "1"}
MANY_CONNECTIONS = {"limits": {"max_connections": 20_000, "max_connections_per_ip": 20_000}}
FETCHED_RECORDS_PER_S = 900_000


@dataclass
class Sample:
    """One turn of one broker. Times are in seconds, and `work` is in megabytes or requests."""

    began: float
    wall: float = 0
    broker: float = 0
    compiler: float = 0
    client: float = 0
    work: float = 0
    rate: float = 0
    p50: float = 0
    p99: float = 0

    @property
    def cost(self) -> float:
        """Microseconds of the broker's processor time for a unit of work, without the Java compiler's."""
        return 1e6 * self.broker / self.work


Turn = Callable[[], Sample]


@dataclass(frozen=True)
class Load:
    """`prepared` takes a broker and the seconds of a turn. `targets` are ratios to Kafka, by figure."""

    name: str
    title: str
    unit: str
    prepared: Callable[[Measured, float], AbstractContextManager[Turn]]
    targets: Mapping[str, float]


@contextmanager
def _sampled(broker: Measured) -> Iterator[Sample]:
    """The block sets the work that it has done."""
    compiler, whole = measures.compiler_seconds(broker.pid), measures.family_seconds(broker.pid)
    client, sample = time.process_time(), Sample(time.monotonic())
    yield sample
    sample.wall, sample.client = time.monotonic() - sample.began, time.process_time() - client
    whole = measures.family_seconds(broker.pid) - whole
    sample.compiler = measures.compiler_seconds(broker.pid) - compiler
    sample.broker = whole - sample.compiler
    sample.rate = sample.rate or sample.work / sample.wall


@contextmanager
def _topic(broker: Measured, partitions: int, config: Mapping[str, str]) -> Iterator[str]:
    name = f"load-{uuid.uuid4().hex[:8]}"
    broker.make_topic(name, partitions, config)
    yield name
    broker.drop_topic(name)
    measures.wait_until_idle(broker.pid)


def settings_of(broker: Measured, protocol: str = "plaintext") -> dict[str, str]:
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
def _produce(
    partitions: int, config: Mapping[str, str], protocol: str, codec: str, broker: Measured, seconds: float
) -> Iterator[Turn]:
    # Without retries, every error in an answer ends the run.
    settings = {**settings_of(broker, protocol), "compression.type": codec, "retries": 0}
    if codec != "none":
        settings["queue.buffering.max.kbytes"] = 16_384  # A longer queue would outlast the turn.
    megabytes = [0.0]

    def turn() -> Sample:
        with (
            _topic(broker, partitions, config) as topic,
            BatchProducer(settings, topic, partitions, _values()) as producer,
        ):
            producer.write(partitions)
            producer.flush()
            measures.warm_memory(int(1.3e6 * max(megabytes)))
            with _sampled(broker) as sample:
                producer.write_for(seconds)
                producer.flush()
                sample.work = (producer.sent - partitions) * RECORD_BYTES / 1e6
        megabytes.append(sample.work)
        return sample

    yield yielding(turn)


@contextmanager
def _fetch(partitions: int, protocol: str, broker: Measured, seconds: float) -> Iterator[Turn]:
    count = int(seconds * FETCHED_RECORDS_PER_S)

    def turn() -> Sample:
        with _sampled(broker) as sample:
            _, rate = read(settings_of(broker, protocol), topic, [0] * partitions, count)
            sample.work, sample.rate = count * RECORD_BYTES / 1e6, rate * RECORD_BYTES / 1e6
        return sample

    # Every broker gets full batches, and has nothing left to write back while it is read.
    with _topic(broker, partitions, SYNCED) as topic:
        with BatchProducer(
            {**settings_of(broker), "linger.ms": 200}, topic, partitions, _values()
        ) as producer:
            producer.write(count)
            producer.flush()
        yield yielding(turn)


def _timed(broker: Measured, requests: Callable[[], list[float]]) -> Sample:
    with _sampled(broker) as sample:
        durations = requests()
        sample.work = len(durations)
    found = measures.percentiles(durations)
    sample.p50, sample.p99 = found.p50, found.p99
    return sample


@contextmanager
def _latency(protocol: str, broker: Measured, seconds: float) -> Iterator[Turn]:
    connection = Connection(Profile("bench", settings_of(broker, protocol)))
    with _topic(broker, 1, RELAXED) as topic:
        yield partial(_timed, broker, partial(back_to_back(connection, topic, SMALL_BYTES), seconds))


@contextmanager
def _connections(count: int, config: Mapping[str, str], broker: Measured, seconds: float) -> Iterator[Turn]:
    with _topic(broker, PARTITIONS, config) as topic, closing(Crowd(settings_of(broker), topic)) as crowd:
        crowd.add_producers(count, bytes(SMALL_BYTES))
        yield partial(_timed, broker, partial(crowd.run, seconds))


@contextmanager
def _parked(count: int, broker: Measured, seconds: float) -> Iterator[Turn]:
    def turn() -> Sample:
        sample = _timed(broker, partial(crowd.run, seconds))
        if sample.p50 < 0.95e6 * FETCH_WAIT_S:
            raise RuntimeError(f"{broker.name} did not let the fetches wait")
        return sample

    with _topic(broker, PARTITIONS, RELAXED) as topic, closing(Crowd(settings_of(broker), topic)) as crowd:
        crowd.add_idle_consumers(count, [0] * PARTITIONS)
        yield turn


def _loads() -> Iterator[Load]:
    """Small requests come first, because they warm up most of Kafka's code."""
    durabilities = (("", "no sync", RELAXED), ("-synced", "synced", SYNCED))
    layouts = ((1, "1 partition"), (PARTITIONS, f"{PARTITIONS} partitions"))
    for suffix, how, config in durabilities:
        for count, target in ((50, 1.0), (500, 0.8)):
            title, load = f"{count} connections, one record each, {how}", partial(_connections, count, config)
            yield Load(f"connections{suffix}-{count}", title, "request", load, {"rate": target})
    for suffix, protocol in (("plain", "plaintext"), ("tls", "sasl_ssl")):
        title, load = f"one record, no sync, {protocol.upper()}", partial(_latency, protocol)
        yield Load(f"latency-{suffix}", title, "request", load, {"p50": 0.7, "p99": 0.7})
    for count in (3000, 1000):
        yield Load(
            f"parked-{count}", f"{count:,} idle consumers", "request", partial(_parked, count), {"cost": 1}
        )
    for suffix, how, config in durabilities:
        for count, layout in layouts:
            load = partial(_produce, count, config, "plaintext", "none")
            yield Load(f"produce{suffix}-{count}", f"produce, {layout}, {how}", "MB", load, {"rate": 2.5})
    for count, layout in layouts:
        load = partial(_produce, count, RELAXED, "sasl_ssl", "none")
        yield Load(f"produce-tls-{count}", f"produce, {layout}, SASL_SSL", "MB", load, {"cost": 0.5})
    for count, layout in layouts:
        yield Load(
            f"fetch-{count}", f"fetch, {layout}", "MB", partial(_fetch, count, "plaintext"), {"rate": 1.5}
        )
    yield Load("fetch-tls-1", "fetch, 1 partition, SASL_SSL", "MB", partial(_fetch, 1, "sasl_ssl"), {})
    for sent, stored in (("lz4", "zstd"), ("zstd", "lz4")):
        load = partial(_produce, 1, RELAXED | {"compression.type": stored}, "plaintext", sent)
        yield Load(f"recompress-{sent}-{stored}", f"recompress {sent} to {stored}", "MB", load, {"cost": 1})


LOADS = tuple(_loads())


def select(names: Sequence[str]) -> list[Load]:
    """The loads with these names or first words. Raises ValueError for a name that selects none."""
    found = {name: [load for load in LOADS if f"{load.name}-".startswith(f"{name}-")] for name in names}
    if not all(found.values()):
        raise ValueError(f"the rows are {', '.join(load.name for load in LOADS)}")
    return [load for load in LOADS if any(load in loads for loads in found.values())]
