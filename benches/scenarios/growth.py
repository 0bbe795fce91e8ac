"""What a broker needs at a usual size and at ten times that size, each time on a new data directory."""

from __future__ import annotations

import shutil
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

from confluent_kafka.admin import ResourcePatternType

from benches.harness import measures
from benches.harness.brokers import MANY_CONNECTIONS, RELAXED, Rivven
from benches.harness.clusters import until
from benches.harness.loads import settings_of
from benches.harness.report import Report, number, table
from benches.harness.sparse_log import write_sparse_log
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven_cli.bench.librdkafka_batches import BatchProducer
from rivven_cli.bench.simulated_clients import Crowd
from tests.conformance.client import Client, batch, produce_request

SAME, TENFOLD = 1, 10
TOLERANCE = 1.5
PARTITIONS_OF_A_TOPIC = 100
METHOD = f"""\
Times are the broker's processor time, from one run. "Job" is how much more there is to do; a ratio above
{TOLERANCE:g} times that is bold. Segments of the large topic are sparse files with valid batches of 10 MB, so
its figures include no time of a disk, and its indexes are small. A crash is `kill -9`. Removing a rule
is not in the table: it arranges all rules anew, so its time grows with their number."""

Figures = Iterator[tuple[str, int, float]]
"""What was measured, by what factor its job grows, and the value."""


def measure(report: Report, directory: Path) -> None:
    rows = []
    for name, usual, item in (
        ("partitions", 1000, _partitions),
        ("connections", 1000, _connections),
        ("groups", 100, _groups),
        ("rules", 1000, _rules),
        ("GB in a topic", 10, _large_topic),
        ("MB not synced", 50, _unsynced),
    ):
        found = []
        for size in (usual, 10 * usual):
            broker = Rivven(directory, protocols=("sasl_plaintext", "plaintext"), extra=MANY_CONNECTIONS)
            with broker.shipped:
                measures.wait_until_idle(broker.pid)
                found.append(list(item(broker, size)))
            shutil.rmtree(directory)
        sizes = f"{usual:,} and {10 * usual:,} {name}"
        for (what, job, small), (_, _, large) in zip(*found, strict=True):
            mark = "**" if large / small > TOLERANCE * job else ""
            rows.append(
                [sizes, what, number(small), number(large), f"{mark}{large / small:.1f}{mark}", str(job)]
            )
            print(*rows[-1], sep="  ", flush=True)
            sizes = ""
    head = ["sizes", "figure", "usual", "ten times", "ratio", "job"]
    report.section("growth", f"{table(head, rows)}\n\n{METHOD}")


def _ms(broker: Rivven, work: Callable[[], object]) -> float:
    before = measures.family_seconds(broker.pid)
    work()
    return 1000 * (measures.family_seconds(broker.pid) - before)


def _least_ms(broker: Rivven, work: Callable[[], object], times: int = 1) -> float:
    """For work that can be repeated. A disturbance only adds time."""
    return min(_ms(broker, lambda: [work() for _ in range(times)]) for _ in range(5)) / times


def _client(broker: Rivven) -> Client:
    return Client(broker.connection("plaintext"))


def _everyday(broker: Rivven) -> Figures:
    broker.make_topic("everyday", 1, RELAXED)
    with _client(broker) as client:
        yield (
            "write one record, µs",
            SAME,
            1000 * _least_ms(broker, partial(client.produced, "everyday", b"x"), 200),
        )
    yield "memory, MB", TENFOLD, measures.resident_megabytes(broker.pid)


def _after_crash(broker: Rivven, serves: Callable[[Client], bool]) -> Figures:
    broker.shipped.kill()
    broker.start()
    with _client(broker) as client:
        until(partial(serves, client))
    yield "start after a crash, ms", TENFOLD, 1000 * measures.family_seconds(broker.pid)


def _partitions(broker: Rivven, count: int) -> Figures:
    names = [f"topic-{index}" for index in range(count // PARTITIONS_OF_A_TOPIC)]

    def write() -> None:
        for name in names:
            request = produce_request(name, *[batch(b"x")] * PARTITIONS_OF_A_TOPIC, timeout_ms=60_000)
            [answer] = client.call(ApiKey.PRODUCE, 9, request, 60).responses
            assert not any(each.error_code for each in answer.partition_responses)

    with _client(broker) as client:
        yield (
            "create all, ms",
            TENFOLD,
            _ms(broker, lambda: [client.create_topic(name, PARTITIONS_OF_A_TOPIC) for name in names]),
        )
        yield "first record in each, ms", TENFOLD, _ms(broker, write)
    yield from _everyday(broker)
    yield from _after_crash(
        broker, lambda client: all(client.list_offset(name, -1).offset == 1 for name in names)
    )


def _connections(broker: Rivven, count: int) -> Figures:
    broker.make_topic("crowded", 12, RELAXED)
    with closing(Crowd(settings_of(broker), "crowded")) as crowd:
        yield "open all, ms", TENFOLD, _ms(broker, partial(crowd.add_producers, count, bytes(100)))
        yield "one record from each, ms", TENFOLD, _least_ms(broker, partial(crowd.run, 0))
        yield from _everyday(broker)


def _groups(broker: Rivven, count: int) -> Figures:
    names = [f"group-{index}" for index in range(count)]

    def join() -> None:
        for name in names:
            assert client.commit(name, topic, 1) == 0
            request = m.ConsumerGroupHeartbeatRequest(
                group_id=name,
                member_id=uuid.uuid4().hex,
                rebalance_timeout_ms=60_000,
                subscribed_topic_names=[topic],
                topic_partitions=[],
            )
            assert client.call(ApiKey.CONSUMER_GROUP_HEARTBEAT, 1, request).error_code == 0

    def commit() -> None:
        assert client.commit("other", topic, 1) == 0

    def loaded(client: Client) -> bool:
        return len(client.call(ApiKey.LIST_GROUPS, 4, m.ListGroupsRequest()).groups) > count

    with _client(broker) as client:
        topic = client.create_topic(None, 12)
        client.call(ApiKey.FIND_COORDINATOR, 3, m.FindCoordinatorRequest(key="other"))
        until(lambda: client.commit("other", topic, 1) == 0)
        yield "commit and join in each, ms", TENFOLD, _ms(broker, join)
        yield "commit one offset, µs", SAME, 1000 * _least_ms(broker, commit, 40)
        yield "list all, ms", TENFOLD, _least_ms(broker, partial(loaded, client))
    yield "memory, MB", TENFOLD, measures.resident_megabytes(broker.pid)
    yield from _after_crash(broker, loaded)


def _rules(broker: Rivven, count: int) -> Figures:
    account = broker.make_user("writer")
    rules = [("writer", f"team-{index}-", ResourcePatternType.PREFIXED) for index in range(count)]
    broker.make_topic("team-0-orders", 1, RELAXED)
    yield "create all, ms", TENFOLD, _ms(broker, partial(broker.allow_writing, rules))
    with Client(broker.connection("sasl_plaintext").as_user(account)) as client:
        write = partial(client.produced, "team-0-orders", b"x")

        def change() -> None:
            broker.allow_writing([("writer", uuid.uuid4().hex, ResourcePatternType.LITERAL)])
            write()

        yield "write one record, µs", SAME, 1000 * _least_ms(broker, write, 200)
        yield "add one rule and write, ms", SAME, _least_ms(broker, change)
    yield "memory, MB", TENFOLD, measures.resident_megabytes(broker.pid)


def _large_topic(broker: Rivven, gigabytes: int) -> Figures:
    with _client(broker) as client:
        topic = client.create_topic("large")
        client.produced(topic, b"x")
        topic_id = client.topic_id(topic)
    broker.stop()
    end = write_sparse_log(broker.shipped.data, topic_id, gigabytes, time.time_ns() // 1_000_000)
    broker.start()
    with _client(broker) as client:

        def fetch() -> None:
            assert client.fetch(topic, end // 2, max_bytes=1).records

        assert client.produced(topic, b"x") == end
        yield "fetch a batch from the middle, ms", SAME, _least_ms(broker, fetch)
        yield (
            "write one synced record, µs",
            SAME,
            1000 * _least_ms(broker, partial(client.produced, topic, b"x"), 40),
        )
    yield "memory, MB", SAME, measures.resident_megabytes(broker.pid)
    yield from _after_crash(broker, lambda client: client.list_offset(topic, -1).offset > end)


def _unsynced(broker: Rivven, megabytes: int) -> Figures:
    broker.make_topic("unsynced", 1, RELAXED)
    with BatchProducer(settings_of(broker), "unsynced", 1, [bytes(1000)] * 1000) as producer:
        producer.write(1000 * megabytes)
        producer.flush()
    yield from _after_crash(broker, lambda client: client.list_offset("unsynced", -1).offset == producer.sent)
