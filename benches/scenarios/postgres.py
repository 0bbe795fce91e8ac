"""The source `postgres-cdc` beside Debezium in Kafka Connect, on one PostgreSQL and one broker."""

from __future__ import annotations

import time
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import median

import orjson
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from benches.harness import measures
from benches.harness.report import Report
from tests.connect.debezium import debezium, version
from tests.connect.postgres import Postgres
from tests.features.transforms.runners import Runner
from tests.shipped.broker import ShippedBroker
from tests.shipped.waiting import until

GROUP = "postgres"
CHANGES, ROWS_OF_A_TRANSACTION, ROUNDS = 30_000, 100, 3
JVM = ["-Xms256M", "-Xmx2G", "-XX:+UseG1GC"]
"""As Kafka Connect's own script starts it."""

TABLE = """create table orders (id bigserial primary key, customer text, total numeric(10,2), paid boolean,
    created timestamptz, details jsonb)"""
ROWS = """insert into orders (customer, total, paid, created, details)
    select 'customer ' || n, n * 1.25, n % 2 = 0, now(), '{"item": "tea"}' from generate_series(1, COUNT) n"""
LOAD = f"""do $$ begin for t in 1..{CHANGES // ROWS_OF_A_TRANSACTION} loop
    {ROWS.replace("COUNT", str(ROWS_OF_A_TRANSACTION))}; commit; end loop; end $$"""


class Side:
    """A database, and the topic that one of the two fills from it."""

    def __init__(self, stack: ExitStack, pg: Postgres, client: dict[str, object], prefix: str) -> None:
        self._pg, self._database, self._topic = pg, pg.new_database(), f"{prefix}.public.orders"
        self._rows = 1
        self.config = pg.source_config(self._database, ["orders"])
        pg.execute(f"{TABLE}; {ROWS.replace('COUNT', '1')}", database=self._database)
        admin = AdminClient(client)
        admin.create_topics([NewTopic(self._topic, 1)])[self._topic].result(60)
        reading = client | {"group.id": prefix, "enable.auto.commit": False, "fetch.wait.max.ms": 10}
        self._consumer = stack.enter_context(closing(Consumer(reading)))

    def wait(self) -> None:
        """Until the last row is committed in the topic. Reading all would take the processor from both."""
        place = TopicPartition(self._topic, 0, self._rows - 1)
        until(lambda: self._consumer.get_watermark_offsets(place, 10)[1] >= self._rows, 60)
        self._consumer.assign([place])
        while orjson.loads(self._consumer.poll(60).key())["id"] != self._rows:
            pass
        self._consumer.unassign()

    def round(self, pid: int) -> tuple[float, float, float]:
        """Changes a second, processor microseconds for a change, and megabytes."""
        began, spent = time.perf_counter(), measures.family_seconds(pid)
        self._pg.execute(LOAD, database=self._database)
        self._rows += CHANGES
        self.wait()
        elapsed, spent = time.perf_counter() - began, measures.family_seconds(pid) - spent
        return CHANGES / elapsed, 1e6 * spent / CHANGES, measures.resident_megabytes(pid)


def measure(report: Report, directory: Path) -> None:
    with ExitStack() as stack:
        name = f"Debezium {version()}"
        pg = stack.enter_context(Postgres())
        rights = {"authorization": {"super_users": ["User:admin", "User:ANONYMOUS"]}}
        broker = ShippedBroker(directory / "broker", protocols=("sasl_ssl", "plaintext"), extra=rights)
        plain = stack.enter_context(broker).connection("plaintext")
        ours, theirs = (Side(stack, pg, plain.librdkafka(), prefix) for prefix in ("ours", "theirs"))
        sources = {"ours": {"connector": "postgres-cdc", "config": ours.config}}
        runner = Runner(broker, directory / "runner", sources=sources)
        plain.librdkafka_file(runner.login)
        worker = debezium(directory / "debezium", plain.bootstrap, theirs.config, "theirs", JVM)
        sides = {
            "Rivven": (ours, stack.enter_context(runner).process.pid),
            name: (theirs, stack.enter_context(worker).pid),
        }
        for side, _ in sides.values():
            side.wait()
        # The first round only warms up.
        rounds = [[side.round(pid) for side, pid in sides.values()] for _ in range(ROUNDS + 1)][1:]
    for who, samples in zip(sides, zip(*rounds, strict=True), strict=True):
        rate, spent, memory = zip(*samples, strict=True)
        report.add(GROUP, who, "inserts, from the database to the topic", median(rate), "changes/s")
        report.add(GROUP, who, "processor time of the runner or worker", median(spent), "µs/change")
        report.add(GROUP, who, "resident memory under load", max(memory), "MB")
    report.note(
        f"postgres: medians of {ROUNDS} interleaved rounds of {CHANGES:,} rows with six columns, after one to"
        " warm up. Rivven writes exactly once, and Debezium, with its defaults, at least once"
    )
