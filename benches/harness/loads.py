"""The loads that brokers are compared under."""

from __future__ import annotations

import json
import os
import random
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from functools import cache, partial
from itertools import product
from typing import Any

from benches.harness import applications, live, measures
from benches.harness.brokers import RELAXED, Rivven
from benches.harness.comparisons import ENCRYPTED, KAFKA, KAFKA_SYNCED, RIVVEN, SYNCED, SYNCS, Sample, Target
from benches.harness.java import JAVA_BATCHES, JAVA_LIVE
from benches.harness.librdkafka import yielding
from benches.harness.live import RECORD_BYTES, Traffic
from benches.harness.sides import Side
from rivven_cli.bench.clients import back_to_back
from rivven_cli.bench.librdkafka_batches import BatchProducer, read
from rivven_cli.bench.simulated_clients import FETCH_WAIT_S, Crowd
from rivven_client.connection import Connection
from rivven_client.profile import Profile

SMALL_BYTES, PARTITIONS = 100, 12
SECURE, PLAIN = "sasl_ssl", "plaintext"
SYNCING = {"flush.messages": "1"}
USUAL = (KAFKA, RIVVEN, SYNCED)
DELAYS = ("p50", "p99", "cost")
"""The figures of a load that measures delays."""
BEFORE_PACING = "409de0c46"
"""0.7.0, the last release that began each commit round at once."""
FETCHED_RECORDS_PER_S = 700_000
TOPIC_MEGABYTES_MAX = 1500
"""Of all replicas. Then a producer gets a new topic, so that the page cache never fills the memory."""
LAP_TURNS = 12
"""So many live turns fill a file of the write-ahead log at 5,000 records a second, and cause a checkpoint."""
WAL_SECONDS_MAX = 5

Turn = Callable[[], Sample]
Prepared = Callable[[Mapping[str, str], Side, float], AbstractContextManager[Turn]]
Writer = Callable[[Side, str, str, int], AbstractContextManager[Callable[[float], int]]]


@dataclass(frozen=True)
class Load:
    """`prepared` takes the settings of a topic, a broker and the seconds of a turn."""

    name: str
    title: str
    unit: str
    prepared: Prepared
    sides: tuple[str, ...]
    figures: tuple[str, ...] = ("rate", "cost")
    targets: Sequence[Target] = ()
    nodes: int = 1
    rounds: int = 5
    traffic: Traffic | None = None
    """That of a live load."""
    stretch: int = 1
    """How many usual turns a measured turn of a live load lasts, on every side."""
    beside_device: bool = False
    """Whether each round also measures what the device alone can sync."""

    @property
    def our_sides(self) -> list[str]:
        """Those of this checkout without encryption. The synced one is last."""
        return [side for side in (RIVVEN, SYNCED) if side in self.sides]

    def on(self, broker: Side, side: str, seconds: float) -> AbstractContextManager[Turn]:
        return self.prepared(SYNCING if side.endswith(SYNCS) else RELAXED, broker, seconds)

    def unit_of(self, figure: str) -> str:
        rate = "MB/s" if self.unit == "MB" else f"{self.unit}s/s"
        return {"rate": rate, "cost": f"µs/{self.unit}"}.get(
            figure, f"{'ms' if self.traffic else 'µs'} {figure}"
        )

    def shown(self, value: float, figure: str) -> float:
        """A sample's figure in the unit of `unit_of`."""
        return value / 1000 if self.traffic and figure in ("p50", "p99") else value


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
def live_run(client: Callable, traffic: Traffic, config: Mapping[str, str], side: Side) -> Iterator[live.Run]:
    """Clients of a new topic. A broker that would make its write-ahead log for them has done so."""
    with (
        side.topic(SECURE, traffic.partitions, config) as topic,
        client(side.connection(SECURE), topic, traffic) as run,
    ):
        _run_until_wal_exists(run, config, side)
        yield run


def _run_until_wal_exists(run: live.Run, config: Mapping[str, str], side: Side) -> None:
    for _ in range(0 if config == RELAXED else WAL_SECONDS_MAX):
        if not all(file.exists() for file in side.wal_files):
            run(1)


@contextmanager
def _live(
    client: Callable, traffic: Traffic, config: Mapping[str, str], side: Side, seconds: float
) -> Iterator[Turn]:
    def turn(stretch: int = 1) -> Sample:
        if stretch == LAP_TURNS:  # The turns of the other sides may have left the log idle for a minute.
            _run_until_wal_exists(run, config, side)
        with _sampled(side) as sample:
            sample.work, sample.p50, sample.p99 = run(2 * seconds * stretch)
        os.sync()  # What is not synced would be written back during the turn of another side.
        return sample

    with live_run(client, traffic, config, side) as run:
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
        if config != SYNCING or stored > TOPIC_MEGABYTES_MAX:
            write = None
            stack.close()
        return sample

    with ExitStack() as stack:
        yield turn


@contextmanager
def _application(
    application: applications.Application, config: Mapping[str, str], side: Side, seconds: float
) -> Iterator[Turn]:
    def turn() -> Sample:
        with _sampled(side) as sample:
            sample.work = run(2 * seconds)
        os.sync()  # What is not synced would be written back during the turn of another side.
        return sample

    with (
        side.topic(SECURE, applications.PARTITIONS, config) as topic,
        application(side.connection(SECURE), topic) as run,
    ):
        yield turn


def _recompress(config: Mapping[str, str], side: Side, seconds: float) -> AbstractContextManager[Turn]:
    writer = partial(_librdkafka, codec="lz4")
    return _produce(writer, PLAIN, 1, {**config, "compression.type": "zstd"}, side, seconds)


@contextmanager
def _filled(side: Side, protocol: str, config: Mapping[str, str], count: int) -> Iterator[str]:
    """Every side gets full batches, and has nothing left to write back while it is read."""
    with side.topic(protocol, PARTITIONS, config) as topic:
        settings = {**settings_of(side, protocol), "linger.ms": 200}
        with BatchProducer(settings, topic, PARTITIONS, _values()) as producer:
            producer.write(count)
            producer.flush()
        os.sync()
        yield topic


@contextmanager
def _fetch(protocol: str, config: Mapping[str, str], side: Side, seconds: float) -> Iterator[Turn]:
    count = int(seconds * FETCHED_RECORDS_PER_S)

    def turn() -> Sample:
        with _sampled(side) as sample:
            _, rate = read(settings_of(side, protocol), topic, [0] * PARTITIONS, count)
            sample.work, sample.rate = count * RECORD_BYTES / 1e6, rate * RECORD_BYTES / 1e6
        return sample

    with _filled(side, protocol, config, count) as topic:
        yield yielding(turn)


@contextmanager
def _java_fetch(protocol: str, config: Mapping[str, str], side: Side, seconds: float) -> Iterator[Turn]:
    count = int(seconds * FETCHED_RECORDS_PER_S / 3)

    def turn() -> Sample:
        with _sampled(side) as sample:
            sample.work = fetch(count)[0] * RECORD_BYTES / 1e6
        return sample

    with (
        _filled(side, protocol, config, count) as topic,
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
def _parked(count: int, config: Mapping[str, str], side: Side, seconds: float) -> Iterator[Turn]:
    def turn() -> Sample:
        sample = _timed(side, partial(crowd.run, seconds))
        if sample.p50 < 0.95e6 * FETCH_WAIT_S:
            raise RuntimeError(f"{side.name} did not let the fetches wait")
        return sample

    with _crowd(side, PLAIN, config) as crowd:
        crowd.add_idle_consumers(count, [0] * PARTITIONS)
        yield turn


def _live_load(client: Callable, traffic: Traffic, nodes: int = 1, **facts: Any) -> Load:
    name, title = f"{traffic.partitions}x{traffic.rate or 'max'}", f"{traffic.partitions:,} partitions, "
    title += f"{traffic.rate:,} records/s" if traffic.rate else "as fast as it goes"
    if traffic.consumers > 1:
        name, title = "fan", f"{title}, {traffic.producers} producers and {traffic.consumers} consumers"
    name = f"live-{name}"
    if client is live.librdkafka:
        name, title = f"librdkafka-{name}", f"{title}, librdkafka"
    if nodes > 1:
        name, title = f"replicas-{name}", f"{title}, three replicas"
    figures = DELAYS if traffic.rate else ("rate", "cost")
    facts = {"sides": USUAL, "figures": figures, "nodes": nodes, "traffic": traffic} | facts
    return Load(name, title, "record", partial(_live, client, traffic), **facts)


def _lives() -> Iterator[Load]:
    usual, quiet = Traffic(100, 5000), Traffic(1000, 200)
    yield _live_load(live.java, usual, stretch=LAP_TURNS, rounds=4)
    yield _live_load(live.java, Traffic(1000, 5000), stretch=2, rounds=3)
    yield _live_load(live.java, quiet, rounds=3)
    yield _live_load(live.java, Traffic(10, 200), rounds=3)
    yield _live_load(live.java, Traffic(16, 2000, 4, 4), stretch=2)
    yield _live_load(live.java, Traffic(100, 0))
    for rate in (20_000, 1000, 200):
        yield _live_load(live.java, Traffic(100, rate), rounds=3)
    # With librdkafka or three replicas on two cores, Kafka does not keep up with the usual rate. Its delay
    # shows only that, so the last rows with three replicas have lower rates.
    yield _live_load(live.librdkafka, usual, rounds=3)
    yield _live_load(live.librdkafka, quiet, rounds=3)
    yield _live_load(live.java, usual, 3, rounds=3)
    yield _live_load(live.java, Traffic(100, 200), 3, rounds=3)
    yield _live_load(live.java, Traffic(100, 1000), 3)


def _applications() -> Iterator[Load]:
    """What Python applications do."""

    def load(name: str, title: str, unit: str, application: applications.Application) -> Load:
        return Load(name, title, unit, partial(_application, application), USUAL)

    commits = load("commits-8", "commits, 8 consumers that wait", "commit", applications.commits)
    # Rivven syncs offsets, whatever the topic says.
    yield replace(commits, sides=(KAFKA, SYNCED))
    yield load("transactions-4", "transactions, 4 producers", "transaction", applications.transactions)
    web = load("web-20", "sends, 20 aiokafka producers that wait", "record", applications.web)
    yield replace(web, targets=[Target("cost", 0.75, SYNCED, BEFORE_PACING + SYNCS)])
    for kind, traffic in product(("idempotent", "stream"), (Traffic(12, 2000), Traffic(100, 4000))):
        idempotent = kind == "idempotent"
        client = partial(live.librdkafka, record_bytes=applications.EVENT_BYTES, idempotent=idempotent)
        name = f"{kind}-{traffic.partitions}x{traffic.rate}"
        title = f"{traffic.partitions} partitions, {traffic.rate:,} events/s, "
        title += "idempotent librdkafka" if idempotent else "librdkafka"
        yield Load(name, title, "record", partial(_live, client, traffic), USUAL, DELAYS, traffic=traffic)
    for codec in ("lz4", "zstd"):
        yield load(f"bulk-{codec}", f"bulk, {codec}", "record", partial(applications.bulk, codec))
    yield load("bulk-none", "bulk, not compressed", "record", partial(applications.bulk, "none"))
    yield load("scripts", "scripts, a new producer for each event", "record", applications.scripts)


def _batches() -> Iterator[Load]:
    """Full batches, read later."""
    clients = (("librdkafka", _librdkafka, _fetch), ("Java", _java, _java_fetch))
    for nodes, (client, writer, fetch) in product((1, 3), clients):
        first = "java-" * (client == "Java") + ("default" if nodes == 1 else "replicas")
        how, more = client + ", three replicas" * (nodes > 1), (ENCRYPTED,) * (nodes == 1)
        facts = {"nodes": nodes, "rounds": 4 if nodes == 1 else 3}
        load, sides = partial(_produce, writer, SECURE, PARTITIONS), (*USUAL, KAFKA_SYNCED, *more)
        produce = Load(f"{first}-produce", f"produce, {how}", "MB", load, sides, **facts)
        if (nodes, client) == (1, "Java"):
            # The rounds of this load differ by a factor of three, so its median needs more of them.
            produce = replace(produce, rounds=7, beside_device=True)
        yield produce
        load = partial(fetch, SECURE)
        yield Load(f"{first}-fetch", f"fetch, {how}", "MB", load, (KAFKA, SYNCED, *more), **facts)


def _others() -> Iterator[Load]:
    unsynced, synced = (KAFKA, RIVVEN), (KAFKA_SYNCED, SYNCED)

    def of_megabytes(name: str, title: str, prepared: Prepared, **facts: Any) -> Load:
        return Load(name, title, "MB", prepared, unsynced, rounds=3, **facts)  # Each turn needs a new topic.

    load = partial(_connections, PLAIN)
    yield Load("connections-50", "small requests, plaintext", "request", load, unsynced)
    load = partial(_connections, SECURE)
    yield Load("connections-synced-50", "small requests", "request", load, synced)
    load = partial(_latency, SECURE)
    yield Load("latency-tls", "one record", "request", load, unsynced, DELAYS)
    yield Load("replicas-latency", "one record, three replicas", "request", load, synced, DELAYS, nodes=3)
    yield of_megabytes("produce-tls-1", "produce, 1 partition", partial(_produce, _librdkafka, SECURE, 1))
    yield of_megabytes("produce-12", "produce, plaintext", partial(_produce, _librdkafka, PLAIN, PARTITIONS))
    yield of_megabytes("fetch-12", "fetch, plaintext", partial(_fetch, PLAIN))
    load = partial(_parked, 1000)
    yield Load("parked-1000", "1,000 idle consumers, plaintext", "request", load, unsynced, ("cost",))
    title = "recompress lz4 to zstd, plaintext"
    yield of_megabytes("recompress-lz4-zstd", title, _recompress, figures=("cost",))


def select(names: Sequence[str]) -> list[Load]:
    """The loads with these names or first words. Raises ValueError for a name that selects none."""
    found = {name: [load for load in LOADS if f"{load.name}-".startswith(f"{name}-")] for name in names}
    if not all(found.values()):
        raise ValueError(f"the rows are {', '.join(load.name for load in LOADS)}")
    return [load for load in LOADS if any(load in loads for loads in found.values())]


LOADS = (*_lives(), *_applications(), *_batches(), *_others())
APPLICATIONS = select(["commits", "transactions", "web", "bulk-lz4", "bulk-zstd"])
"""They are measured first, after the longest warm-up."""
DEFAULT_LOADS = [*APPLICATIONS, *select(["live-1000x200", "live-10x200", "default", "connections", "parked"])]
"""Those without `--rows`. None measures what a sustained load does, so each quantity is given once."""
WARMING = {
    1: select(["live-100x5000", "live-100x20000", "connections-synced", "java-default-produce"]),
    3: select(["live-100x5000"]),
}
"""By nodes, what Kafka gets before any row. Without syncs its code runs often, and is compiled soon."""
WIDE, NARROW = "live-1000x200", "live-10x200"
"""Together they show what idle partitions cost."""
