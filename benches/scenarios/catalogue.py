"""The rows of the result table: which broker, which setting, which number."""

from __future__ import annotations

import contextlib
import importlib.util
import itertools
import shutil
import statistics
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from confluent_kafka.admin import ResourcePatternType

from benches import calls, loop_turns
from benches.compare import compare
from benches.harness import measures
from benches.harness.brokers import RELAXED, Rivven
from benches.harness.checkouts import OURS, ROOT, Candidate
from benches.harness.report import Report
from benches.idle_loop import IdleLoop
from benches.scenarios import (
    beside_celery,
    bridges,
    budgets,
    clients,
    cluster_limits,
    cluster_size,
    data_rules,
    device_limit,
    disk_stall,
    django_enqueue,
    erasure,
    fixture,
    growth,
    ldap_logins,
    postgres,
    processes,
    record_checks,
    remote_reads,
    replication,
    rest,
    security,
    sends,
    suites,
    tenants,
    tiering,
    tls_engines,
    transactions,
    waiting_jobs,
    work_queue,
)
from benches.scenarios.encryption import CONFIG, EncryptionBench, cold_reads
from benches.scenarios.query import query_memory
from tests.shipped.connection import Account

SIZES = (100, 1024, 10_240)
PARTITIONS = (1, 12)
DIRTY = (1, 12, 100, 1000)
RULES, POLICIES = 10_000, 1_000
AUTHORISATION_ROUNDS = 8  # even: see below
STALL_SAMPLES = 2000  # a 99.9th percentile of fewer than a thousand is the maximum


class Scenarios:
    """Runs everything once; `seconds` is how long one throughput measurement lasts."""

    def __init__(
        self, report: Report, directory: Path, seconds: float, candidates: Sequence[Candidate]
    ) -> None:
        self._report, self._directory, self._seconds = report, directory, seconds
        self._candidates = candidates
        self._number = 0
        self._stolen_before = 0.0
        self._beside: IdleLoop | None = None

    def calls(self) -> None:
        """Python calls and system calls for each batch."""
        calls.measure(self._report, self._directory, [OURS])

    def suites(self) -> None:
        """The codec and the authorizers, without a broker."""
        suites.measure(self._report, self._directory, self._seconds / 30)

    def budgets(self) -> None:
        """What must happen within a fixed time. It fails if one takes longer."""
        budgets.measure(self._report, self._directory)

    def growth(self) -> None:
        """The usual size beside ten times that."""
        growth.measure(self._report, self._directory / "growth")

    def processes(self) -> None:
        """One machine with 1, 2, 4 and 8 processes."""
        processes.measure(self._report, self._directory / "processes", [1, 2, 4, 8], 1.0, 3)

    def stalls(self) -> None:
        """How long the broker's loop is held up under full load, for as long as a p99.9 takes."""
        for size, partitions in itertools.product(SIZES, PARTITIONS):
            for candidate in self._candidates:
                with self._rivven(candidate=candidate) as rivven:
                    self._load_until_sampled(rivven, size, partitions)
                    self._stalls(rivven, f"throughput {size} B x {partitions}")

    def turns(self) -> None:
        """The longest turn of the loop while requests name as much as they may."""
        loop_turns.measure(self._report, self._directory, self._candidates)

    def clients(self) -> None:
        """Python programs on `rivven_client`, its earlier releases, confluent-kafka and aiokafka."""
        clients.run(self._report, self._directory, 40 * self._seconds)

    def work_queue(self) -> None:
        """The SDK's workers, beside a bare loop on their library."""
        work_queue.measure(self._report)

    def celery(self) -> None:
        """Jobs a second beside Celery on Redis, with the durability of each."""
        beside_celery.measure(self._report, self._directory / "celery", self._seconds)

    def sends(self) -> None:
        """Confirmed sends beside bare confluent-kafka: one by one, from threads, and in bursts."""
        sends.measure(self._report, self._directory / "sends", self._seconds)

    def django(self) -> None:
        """Django's `enqueue`, with results and without."""
        django_enqueue.measure(self._report, self._directory / "django", self._seconds)

    def waiting_jobs(self) -> None:
        """Quick and due jobs in a queue with 100,000 waiting ones."""
        waiting_jobs.measure(self._report)

    def erasure(self) -> None:
        """A live load's delay while an erasure rewrites another topic's segments."""
        erasure.measure(self._report, self._directory / "erasure")

    def rest(self) -> None:
        """Records over HTTP beside Kafka's Produce, a live load's delay in a flood, and idle memory."""
        rest.measure(self._report, self._directory / "rest", self._seconds * 2 / 3)

    def disk_stall(self) -> None:
        """The peak memory while the disk stalls under 150 producers, for each shape of request."""
        disk_stall.measure(self._report, self._directory)

    def ldap(self) -> None:
        """The binds that reconnects cost, and a live load's delay while the directory hangs."""
        ldap_logins.measure(self._report, self._directory / "ldap", self._seconds)

    def transactions(self) -> None:
        """Short and long transactions beside Apache Kafka, and the cost of read_committed."""
        transactions.measure(self._report, self._directory / "transactions", self._seconds)

    def tenants(self) -> None:
        """What a namespace, a flooding neighbour and idle tenants cost, and how nodes share a rate."""
        tenants.measure(self._report, self._directory / "tenants", self._seconds)

    def rules(self) -> None:
        """The engine beside the formats' libraries, and what rules cost those whom they do not concern."""
        data_rules.measure(self._report, self._directory / "rules")

    def remote_reads(self) -> None:
        """Reading from the bucket, beside boto3 alone."""
        remote_reads.measure(self._report, self._directory / "remote-reads", self._seconds)

    def tiering(self) -> None:
        """Producing with and without tiering, and a replaced node with ten times the remote data."""
        tiering.measure(self._report, self._directory / "tiering", self._seconds)

    def bridges(self) -> None:
        """A bridge from Apache Kafka beside MirrorMaker 2."""
        bridges.measure(self._report, self._directory / "bridges", self._seconds)

    def postgres(self) -> None:
        """The source `postgres-cdc` beside Debezium."""
        postgres.measure(self._report, self._directory / "postgres")

    def fail_over(self) -> None:
        """How soon a cluster replaces a killed node."""
        if self._can_cluster():
            replication.fail_over(self._report, self._directory / "fail-over")

    def device_limit(self) -> None:
        """What the device can sync for Java's producer of large batches, without a broker."""
        device_limit.measure(self._report, self._directory, self._seconds)

    def cluster_limits(self) -> None:
        """The disk alone, and a profile of three replicas and of one."""
        if self._can_cluster():
            cluster_limits.measure(self._report, self._directory / "cluster-limits", self._seconds)

    def cluster_scale(self) -> None:
        """10,000 partitions with three replicas."""
        if self._can_cluster():
            replication.at_scale(self._report, self._directory / "cluster-scale", self._seconds)

    def cluster_size(self) -> None:
        """3, 10 and 30 nodes, without topics and with 10,000."""
        if self._can_cluster():
            cluster_size.measure(self._report, self._directory / "cluster-size", 2 * self._seconds)

    def _can_cluster(self) -> bool:
        if not (built := importlib.util.find_spec("rivven_raft") is not None):
            print("no cluster is measured: the Raft engine is not built (it needs cargo)")
        return built

    def fixture(self) -> None:
        """How long a test waits for a broker of its own."""
        fixture.run(self._report)

    def query_memory(self) -> None:
        """The memory of `rivven query` at a million records and at ten million."""
        query_memory(self._report, self._directory)

    def event_loops(self) -> None:
        """The same broker on uvloop and on asyncio, in interleaved pairs."""
        if importlib.util.find_spec("uvloop") is None:
            self._report.note("event loops: uvloop is not installed")
            return
        base, new = (Candidate(name, ROOT, name) for name in ("asyncio", "uvloop"))
        compare(self._report, "event loops", base, new, pairs=6)

    def tls_engines(self) -> None:
        """rustls beside `ssl`."""
        tls_engines.measure(self._report, self._directory)

    def dirty_partitions(self) -> None:
        """One request that writes to many partitions: what one group commit costs."""
        with self._rivven() as rivven:
            for partitions in DIRTY:
                topic = f"dirty-{partitions}"
                rivven.make_topic(topic, partitions, {})
                latency = measures.request_latency(
                    rivven.connection("plaintext"), topic, partitions=partitions, seconds=self._seconds
                )
                self._report.add(
                    "commit", rivven.name, f"{partitions} dirty partitions", latency.p50, "us p50"
                )
                self._report.add(
                    "commit", rivven.name, f"{partitions} dirty partitions", latency.p99, "us p99"
                )

    def authorisation(self) -> None:
        """Produce throughput of an ordinary user under many rules and policies, beside hardly any."""
        few = self._ruled(1, None)
        many = self._ruled(RULES, self._directory / "policies")
        speeds: dict[str, list[float]] = {}
        crowded = f"{RULES} rules and {POLICIES} policies"
        with few as small, many as large:
            for round_ in range(AUTHORISATION_ROUNDS):
                pairs = [("1 rule", small), (crowded, large)]
                # Each goes first as often as the other: what the first leaves behind burdens the second.
                for case, (rivven, account) in pairs if round_ % 2 == 0 else reversed(pairs):
                    topic = f"orders-{round_}"
                    rivven.make_topic(topic, 1, RELAXED)
                    connection = rivven.connection("sasl_plaintext").as_user(account)
                    speed = measures.produce_megabytes(connection, topic, 1, 100, self._seconds)[1]
                    speeds.setdefault(case, []).append(speed)
                    rivven.drop_topic(topic)
        for case, values in speeds.items():
            self._report.add("authorisation", "Rivven", f"100 B, {case}", statistics.median(values), "MB/s")
        small_speed, large_speed = (statistics.median(values) for values in speeds.values())
        cost = 100 * (1 - large_speed / small_speed)
        self._report.add("authorisation", "Rivven", "cost of the rules", cost, "%")

    def security(self) -> None:
        """Logins a second, and the live load with Cedar, encryption and the audit trail beside none."""
        security.measure(self._report, self._directory / "security", self._seconds)

    def record_checks(self) -> None:
        """What opening every produced batch costs, in processor time."""
        with self._rivven() as rivven:
            record_checks.measure(self._report, rivven)

    def encryption(self) -> None:
        """Encryption at rest beside none, in turns on one broker; cold reads without a broker."""
        with self._rivven(extra=CONFIG) as rivven:
            EncryptionBench(self._report, rivven, self._seconds).run()
            self._stalls(rivven, "encryption")
        cold = self._directory / "cold"
        cold.mkdir()
        cold_reads(self._report, cold)
        shutil.rmtree(cold)

    @contextlib.contextmanager
    def _ruled(self, rules: int, policies: Path | None) -> Iterator[tuple[Rivven, Account]]:
        """A broker with a user who may write topics by one of many rules, and where given by policies."""
        engines: dict[str, object] = {"authorizers": ["acl"]}
        if policies is not None:
            policies.mkdir()
            policies.joinpath("many.cedar").write_text(
                "".join(
                    f'@id("team-{number}")\npermit (principal == User::"user-{number}",'
                    f' action == Action::"Write", resource == Topic::"team-{number}");\n'
                    for number in range(POLICIES)
                )
            )
            engines = {"authorizers": ["acl", "cedar"], "cedar": {"policy_dir": str(policies)}}
        with self._rivven(authorization=engines, protocols=("sasl_plaintext",)) as rivven:
            account = rivven.make_user("writer")
            bindings = [("writer", "orders-", ResourcePatternType.PREFIXED)]
            bindings += [(f"user-{n}", f"topic-{n}", ResourcePatternType.LITERAL) for n in range(rules - 1)]
            rivven.allow_writing(bindings)
            yield rivven, account

    def _measured(
        self, broker: Rivven, protocol: str, durability: str, size: int, partitions: int
    ) -> tuple[str, float, float | None]:
        """The topic, MB/s written to it, and read from it unless that would only repeat the reading."""
        topic = self._topic()
        broker.make_topic(topic, partitions, RELAXED if durability == "os-flush" else {})
        connection = broker.connection(protocol)
        measures.warm_memory()
        records, produced = measures.produce_megabytes(connection, topic, partitions, size, self._seconds)
        fetched = None
        if durability != "fsync":  # reading is the same whatever the writer waited for
            records = min(records, 2_000_000)
            fetched = measures.fetch_megabytes(connection, topic, partitions, size, records)
        time.sleep(measures.SETTLE_SECONDS)
        return topic, produced, fetched

    def _topic(self) -> str:
        """A name as long as the others: librdkafka lays out its requests by it."""
        self._number += 1
        return f"load-{self._number:04d}"

    def _load_until_sampled(self, rivven: Rivven, size: int, partitions: int) -> None:
        """Produce and fetch, each transport and durability in turn, until the stalls have a p99.9."""
        address = rivven.shipped.metrics_address()
        loads = itertools.product(("plaintext", "sasl_ssl"), ("os-flush", "fsync"))
        for protocol, durability in itertools.cycle(loads):
            if measures.metric(address, "rivven_loop_stall_seconds_count") >= STALL_SAMPLES:
                return
            topic, *_ = self._measured(rivven, protocol, durability, size, partitions)
            rivven.drop_topic(topic)

    def _stalls(self, rivven: Rivven, case: str) -> None:
        address = rivven.shipped.metrics_address()
        p999 = measures.metric(address, "rivven_loop_stall_p999_seconds") * 1000
        longest = measures.metric(address, "rivven_loop_stall_max_seconds") * 1000
        group = f"loop stalls ({case.partition(' ')[0]})"
        self._report.add(group, rivven.name, case, p999, "ms p99.9")
        self._report.add(group, rivven.name, f"{case}, longest", longest, "ms")
        assert self._beside is not None
        p999, longest = self._beside.stop()
        self._beside = None
        idle = f"idle loop beside {rivven.name}"
        self._report.add(group, idle, case, p999 * 1000, "ms p99.9")
        self._report.add(group, idle, f"{case}, longest", longest * 1000, "ms")
        stolen = measures.stolen_seconds() - self._stolen_before
        self._report.add(
            group, f"hypervisor beside {rivven.name}", f"{case}, stolen from all cores", stolen * 1000, "ms"
        )

    @contextlib.contextmanager
    def _rivven(
        self,
        settings: dict[str, object] | None = None,
        protocols: tuple[str, ...] = ("sasl_ssl", "plaintext"),
        authorization: dict[str, object] | None = None,
        extra: dict[str, object] | None = None,
        candidate: Candidate = OURS,
    ) -> Iterator[Rivven]:
        self._number += 1
        self._stolen_before = measures.stolen_seconds()
        directory = self._directory / f"rivven-{self._number}"
        broker = Rivven(directory, settings, protocols, authorization, extra)
        broker.name = candidate.name
        candidate.install([broker.shipped])
        with _stopped(broker.start()):
            self._beside = IdleLoop()
            yield broker
        if self._beside is not None:
            self._beside.stop()
            self._beside = None
        shutil.rmtree(directory)  # its pages would be written back while the next broker is measured


@contextlib.contextmanager
def _stopped(broker: Rivven) -> Iterator[Rivven]:
    try:
        yield broker
    finally:
        broker.stop()
